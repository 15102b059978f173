//! Changes the bytes of a value with names.

use super::{FIELD, Item, STRUCT, TUPLE, append, walk};

/// Gives another name to the field, the variant or the key at a position.
pub(crate) fn renamed(named: &[u8], at: usize, name: &str) -> Vec<u8> {
    let (mut bytes, mut behind) = (named[..=at].to_vec(), &named[at..]);
    match Item::take(&mut behind) {
        Ok(Item::Variant(number, _)) => append(&mut bytes, (number, name)),
        _ => append(&mut bytes, name),
    }
    bytes.extend_from_slice(behind);
    bytes
}

/// Turns a tuple into a struct with these fields.
pub(crate) fn tuple_to_struct(mut tuple: &[u8], fields: &[&str]) -> Option<Vec<u8>> {
    let mut bytes = [&[STRUCT], tuple.get(1..5)?].concat();
    if !matches!(Item::take(&mut tuple), Ok(Item::Tuple(count)) if count == fields.len()) {
        return None;
    }
    for field in fields {
        bytes.push(FIELD);
        append(&mut bytes, field);
        bytes.extend_from_slice(take_value(&mut tuple)?);
    }
    Some(bytes)
}

/// Turns a struct into a tuple, and also returns its fields.
pub(crate) fn struct_to_tuple(mut named: &[u8]) -> Option<(Vec<u8>, Vec<&str>)> {
    let (mut bytes, mut fields) = ([&[TUPLE], named.get(1..5)?].concat(), Vec::new());
    let Ok(Item::Struct(count)) = Item::take(&mut named) else { return None };
    for _ in 0..count {
        let Ok(Item::Field(field)) = Item::take(&mut named) else { return None };
        fields.push(field);
        bytes.extend_from_slice(take_value(&mut named)?);
    }
    named.is_empty().then_some((bytes, fields))
}

pub(super) fn take_value<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let before = *rest;
    walk(rest, &mut |_, _| Ok(())).ok()?;
    Some(&before[..before.len() - rest.len()])
}
