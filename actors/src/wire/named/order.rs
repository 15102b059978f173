//! Keeps the order of the arguments in a stored message of a `#[subscriber]`, which are a tuple.
//!
//! A variant with a name is found by that name, so its number is free to hold a hash of the names of its arguments.
//! A stored reminder without it is read by position.

use std::sync::Once;

use super::edits::take_value;
use super::{Item, TUPLE, VARIANT, append};
use crate::wire::Protocol;
use crate::wire::shape::fnv;

/// Sets a hash apart from the number of a variant.
const MARK: u32 = 1 << 31;
/// The largest number of arguments whose orders are all tried.
const REORDERED_MAX: usize = 8;

/// Adds the order of its arguments to a message that this program has written.
#[must_use]
pub fn with_order<M: Protocol>(named: Vec<u8>) -> Vec<u8> {
    let marked = split(&named, M::TUPLE_ARGUMENTS)
        .map(|(_, variant, names, values)| joined(variant, names, &values));
    marked.unwrap_or(named)
}

/// Puts the arguments of a stored message into the order of this program.
#[must_use]
pub fn in_own_order<M: Protocol>(named: &[u8]) -> Vec<u8> {
    reordered(named, M::TUPLE_ARGUMENTS).unwrap_or_else(|| named.to_vec())
}

fn reordered(named: &[u8], variants: &[(&str, &[&str])]) -> Option<Vec<u8>> {
    static WARNING: Once = Once::new();
    let (hash, variant, names, values) = split(named, variants)
        .filter(|(hash, _, names, _)| *hash >= MARK && *hash != hash_of(names))?;
    let mut stored = names.to_vec();
    if names.len() > REORDERED_MAX || !find_order(&mut stored, 0, hash) {
        WARNING.call_once(|| tracing::warn!(
            target: "mobula::actors", variant, ?names,
            "a reminder was stored with other names for its arguments, so they are matched by their position"
        ));
        return None;
    }
    let value_of = |name| Some(values[stored.iter().position(|it| it == name)?]);
    Some(joined(variant, names, &names.iter().map(value_of).collect::<Option<Vec<_>>>()?))
}

/// Permutes the names from `from` on until all of them have this hash.
fn find_order(names: &mut [&str], from: usize, hash: u32) -> bool {
    for other in from..names.len() {
        names.swap(from, other);
        if find_order(names, from + 1, hash) {
            return true;
        }
        names.swap(from, other);
    }
    from == names.len() && hash_of(names) == hash
}

fn hash_of(names: &[&str]) -> u32 {
    (fnv(0, names.join(",").as_bytes()) >> 32) as u32 | MARK
}

/// The number and the name of a variant, the names that this program has for its arguments, and their values.
type Parts<'a> = (u32, &'a str, &'a [&'a str], Vec<&'a [u8]>);

fn split<'a>(mut named: &'a [u8], variants: &[(&str, &'a [&'a str])]) -> Option<Parts<'a>> {
    let Ok(Item::Variant(number, variant)) = Item::take(&mut named) else { return None };
    let (_, names) = variants.iter().find(|(name, _)| *name == variant)?;
    Item::take(&mut named)
        .ok()
        .filter(|it| matches!(it, Item::Tuple(count) if *count == names.len()))?;
    let mut values = Vec::new();
    while !named.is_empty() {
        values.push(take_value(&mut named)?);
    }
    (values.len() == names.len()).then_some((number, variant, names, values))
}

fn joined(variant: &str, names: &[&str], values: &[&[u8]]) -> Vec<u8> {
    let mut bytes = vec![VARIANT];
    append(&mut bytes, (hash_of(names), variant));
    [&bytes[..], &[TUPLE], &(values.len() as u32).to_le_bytes(), &values.concat()].concat()
}
