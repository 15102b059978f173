//! Formats numbers, sizes, times and names for people.

use std::time::{Duration, SystemTime};

use mobula_actors::demand::Demand;
use mobula_decisions::placement::Dimension;

/// The end of the year 9999, the last time that RFC 3339 can express.
const UNIX_US_MAX: u64 = 253_402_300_799_000_000;

pub(crate) fn count(number: u64) -> String {
    match number {
        0..1_000 => number.to_string(),
        _ => format!("{},{:03}", count(number / 1_000), number % 1_000),
    }
}

/// Formats a number with a noun whose plural is regular.
pub(crate) fn plural(number: u64, noun: &str) -> String {
    format!("{} {noun}{}", count(number), if number == 1 { "" } else { "s" })
}

pub(crate) fn bytes(bytes: u64) -> String {
    bytesize::ByteSize(bytes).to_string()
}

pub(crate) fn cores(cpu_milli: u64) -> String {
    format!("{:.2} cores", cpu_milli as f64 / 1e3)
}

pub(crate) fn amount(dimension: &Dimension, amount: u64) -> String {
    match dimension {
        Dimension::Cpu => cores(amount),
        Dimension::Memory => format!("{} of memory", bytes(amount)),
        Dimension::Gpu if amount > 1_000 => format!("{} devices", amount as f64 / 1e3),
        Dimension::Gpu => format!("{}% of a device", amount as f64 / 10.0),
        Dimension::Vram => format!("{} of device memory", bytes(amount)),
        Dimension::Actors => plural(amount, "actor slot"),
        Dimension::Counter(name) => format!("{} × {name}", count(amount)),
    }
}

pub(crate) fn demand(demand: &Demand) -> String {
    let dimensions = [Dimension::Cpu, Dimension::Memory, Dimension::Gpu, Dimension::Vram];
    let needed = dimensions.into_iter().filter(|one| one.needed(demand) > 0);
    let mut parts: Vec<_> = needed.map(|one| amount(&one, one.needed(demand))).collect();
    let resources = demand.resources().filter(|(_, amount)| *amount > 0.0);
    parts.extend(resources.map(|(name, amount)| format!("{amount} × {name}")));
    parts.extend(demand.required_labels.iter().map(|label| format!("the label {label}")));
    match parts.split_last() {
        None => "an actor slot".into(),
        Some((only, [])) => only.clone(),
        Some((last, others)) => format!("{} and {last}", others.join(", ")),
    }
}

pub(crate) fn duration(duration: Duration) -> String {
    let seconds = duration.as_secs();
    match seconds {
        0 => format!("{:.1} ms", duration.as_secs_f64() * 1e3),
        1..60 => format!("{:.1} s", duration.as_secs_f64()),
        60..3_600 => format!("{} min {} s", seconds / 60, seconds % 60),
        3_600..86_400 => format!("{} h {} min", seconds / 3_600, seconds / 60 % 60),
        _ => format!("{} d {} h", seconds / 86_400, seconds / 3_600 % 24),
    }
}

pub(crate) fn date(unix_us: u64) -> String {
    let time = SystemTime::UNIX_EPOCH + Duration::from_micros(unix_us.min(UNIX_US_MAX));
    humantime::format_rfc3339_millis(time).to_string()
}

/// Removes the module paths from the name of a type.
pub(crate) fn type_name(name: &str) -> String {
    let parts = name.split_inclusive(['<', '>', ',', ' ', '(', '[']);
    parts.filter_map(|part| part.rsplit("::").next()).collect()
}

/// Returns a kind that nodes host. Mobula's own, such as `mobula.code.replica`, lose their prefix.
pub(crate) fn kind(kind: &str) -> &str {
    match kind.strip_prefix("mobula.code.") {
        Some("actor") => "Python actor",
        Some("keyed") => "Python classes",
        Some("keyed-journal") => "Python classes with a journal",
        Some(rest) => rest,
        None => kind,
    }
}

/// Returns the path of a child without a root that the user has not named.
pub(crate) fn path(path: &str) -> &str {
    let is_made_up = |(root, child): &(&str, &str)| {
        *root == "tree" || root.strip_prefix("python:") == Some(child)
    };
    path.split_once('/').filter(is_made_up).map_or(path, |(_, child)| child)
}

/// Reads a printed actor id: the upper half of its origin, and its number.
pub(crate) fn parse_actor_id(printed: &str) -> Option<(u64, u64)> {
    let (origin, number) = printed.split_once('.').filter(|(origin, _)| origin.len() == 8)?;
    Some((u64::from_str_radix(origin, 16).ok()?, number.parse().ok()?))
}

/// Shortens a text to `bytes_max` bytes and marks the cut.
pub(crate) fn truncate(text: &mut String, bytes_max: usize) {
    if text.len() > bytes_max {
        *text = format!("{}…", &text[..text.floor_char_boundary(bytes_max)]);
    }
}

/// Adds figures that other nodes have reported, which may be arbitrarily large.
pub(crate) fn total(values: impl IntoIterator<Item = u64>) -> u64 {
    values.into_iter().fold(0, u64::saturating_add)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_have_separators_and_units() {
        assert_eq!(plural(1_002_030, "actor"), "1,002,030 actors");
        assert_eq!(bytes(3 << 29), "1.5 GiB");
        assert_eq!(duration(Duration::from_secs(3_725)), "1 h 2 min");
        assert_eq!(date(u64::MAX), "9999-12-31T23:59:59.000Z");
        assert_eq!(type_name("shop::Pool<shop::carts::Cart, u8>"), "Pool<Cart, u8>");
    }
}
