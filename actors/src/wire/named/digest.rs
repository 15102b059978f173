//! Hashes of a value that do not depend on the node that has encoded it.

use super::{Item, walk};
use crate::wire::erased::Error;
use crate::wire::shape::fnv;

/// Returns a hash of a value, and one that ignores the order of all elements, which hash maps and hash sets
/// choose at random. Of a reference, only the actor counts, and not where it was last seen.
pub(crate) fn digests(mut rest: &[u8]) -> Result<(u64, u64), Error> {
    let (mut ordered, mut unordered, mut label) = (0, 0_u64, 0);
    let mut left = 1_usize;
    while left > 0 {
        let before = rest;
        let item = Item::take(&mut rest)?;
        let (values, mut parts) = item.extent();
        let mut hash = fnv(0, &before[..before.len() - rest.len()]);
        match item {
            Item::Field(_) | Item::Variant(..) => label = hash,
            Item::Reference => (hash, parts) = (actor(&mut rest)?, 0),
            _ => {}
        }
        left = left.saturating_sub(values).saturating_add(parts);
        ordered = fnv(ordered, &hash.to_le_bytes());
        // A label is only mixed into the value right behind it, since the next may be of another element.
        let is_label = matches!(item, Item::Field(_) | Item::Variant(..));
        let context = if is_label { 0 } else { std::mem::take(&mut label) };
        unordered = unordered.wrapping_add(fnv(context, &hash.to_le_bytes()));
    }
    Ok((ordered, unordered))
}

/// Removes an address from `rest`, and returns a hash of the id of its actor, which are its first two values.
fn actor(rest: &mut &[u8]) -> Result<u64, Error> {
    let (mut hash, mut values) = (0, 0);
    walk(rest, &mut |item, data| {
        if matches!(item, Item::Value(..)) && values < 2 {
            (hash, values) = (fnv(hash, data), values + 1);
        }
        Ok(())
    })?;
    Ok(hash)
}
