//! Takes the data out of a value, and leaves its form.

use std::collections::BTreeSet;

use super::{DEPTH_MAX, Item, append};

/// The `u8` that stands for the elements of a run.
const BYTE: [u8; 2] = [2, 2];

/// Returns a value with the same fields and variants, in which each text is `text`, each number is made up, and lists
/// and maps have one element of each form. Returns `None` if the bytes are malformed.
pub(crate) fn form(mut named: &[u8], text: &str) -> Option<Vec<u8>> {
    take_form(&mut named, text, 0)
}

fn take_form(rest: &mut &[u8], text: &str, depth: usize) -> Option<Vec<u8>> {
    let before = *rest;
    let item = Item::take(rest).ok().filter(|_| depth < DEPTH_MAX)?;
    let (tag, data) = before[..before.len() - rest.len()].split_first()?;
    let (mut bytes, mut parts, mut left) = (vec![*tag], Vec::new(), item.extent().1);
    while left > 0 {
        let mut behind = *rest;
        if let Item::Run(run) = Item::take(&mut behind).ok()? {
            parts.push(BYTE.to_vec());
            (*rest, left) = (behind, left.checked_sub(run.len())?);
        } else {
            parts.push(take_form(rest, text, depth + 1)?);
            left -= 1;
        }
    }
    match item {
        Item::Seq(_) | Item::Map(_) => {
            let width = if matches!(item, Item::Map(_)) { 2 } else { 1 };
            parts = Vec::from_iter(parts.chunks(width).map(<[_]>::concat).collect::<BTreeSet<_>>());
            bytes.extend(u32::try_from(parts.len()).ok()?.to_le_bytes());
        }
        Item::Value("unit", _) => {}
        Item::Value("bool", _) => append(&mut bytes, true),
        Item::Value("f32" | "f64", _) => bytes.resize(1 + data.len(), 0),
        Item::Value("char", _) => append(&mut bytes, 'a'),
        Item::Value("text", _) => append(&mut bytes, text),
        // A UUID has this length.
        Item::Value("bytes", _) => append(&mut bytes, &[1_u8; 16][..]),
        Item::Value(..) => bytes.push(2),
        Item::Variant(_, name) if !name.is_empty() => append(&mut bytes, (0, name)),
        _ => bytes.extend_from_slice(data),
    }
    bytes.extend(parts.concat());
    Some(bytes)
}
