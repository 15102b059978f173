//! Amounts of custom resources, in the counters of a demand or of a node.
//!
//! The counter with the name of a resource has its whole units. A fraction has a second counter,
//! which nodes of earlier releases lack, so they refuse the demand instead of rounding it down.
//!
//! Internals: no promise of stability.

use std::collections::BTreeMap;

use super::terms::is_term;

/// The number of parts into which one unit of a custom resource can be divided.
pub const PARTS: u64 = 10_000;
/// The beginning of the name of a counter that has the parts beyond the whole units.
pub const PARTS_PREFIX: &str = "mobula.parts.";

type Counters = BTreeMap<String, u64>;

/// Returns the name of each resource and its amount in parts.
pub fn each(counters: &Counters) -> impl Iterator<Item = (&str, u128)> {
    let names = counters.keys().filter(|name| !is_term(name) && !name.starts_with(PARTS_PREFIX));
    names.map(|name| (name.as_str(), get(counters, name)))
}

/// Returns the amount of a resource in parts.
#[must_use]
pub fn get(counters: &Counters, name: &str) -> u128 {
    let count = |name: &str| u128::from(counters.get(name).copied().unwrap_or(0));
    count(name) * u128::from(PARTS) + count(&format!("{PARTS_PREFIX}{name}"))
}

/// Sets the amount of a resource in parts.
pub fn set(counters: &mut Counters, name: &str, parts: u128) {
    let (whole, rest) = (parts / u128::from(PARTS), (parts % u128::from(PARTS)) as u64);
    counters.insert(name.to_owned(), u64::try_from(whole).unwrap_or(u64::MAX));
    match rest {
        0 => counters.remove(&format!("{PARTS_PREFIX}{name}")),
        _ => counters.insert(format!("{PARTS_PREFIX}{name}"), rest),
    };
}

/// Converts units to parts, rounding down. An amount above zero has at least one part.
#[must_use]
pub fn to_parts(units: f64) -> u128 {
    // As a float, 0.7 is slightly less than 0.7, more so if it has had only 32 bits.
    let rest = (units.fract() * PARTS as f64 + 0.000_9) as u128;
    let parts = u128::from(units as u64) * u128::from(PARTS) + rest;
    parts.max((units > 0.0).into())
}

/// Converts parts to units.
#[must_use]
pub fn to_units(parts: u128) -> f64 {
    parts as f64 / PARTS as f64
}

#[cfg(test)]
mod tests {
    use crate::demand::Demand;

    #[test]
    fn a_fraction_is_kept_to_a_ten_thousandth_and_a_whole_amount_is_a_plain_counter() {
        let amount = |units| Demand::default().fraction("a", units).resources().next().unwrap().1;
        assert_eq!([2.25, 0.1, 1e-9, -1.0, f64::NAN].map(amount), [2.25, 0.1, 0.0001, 0.0, 0.0]);
        let two = Demand::default().counter("a", 2);
        assert_eq!(Demand::default().fraction("a", 2.0), two);
        assert_eq!(Demand::default().fraction("a", 0.5).counter("a", 2), two);
    }
}
