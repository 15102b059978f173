//! Looks into made-up values, and varies them.

use super::{Item, NONE, append, walk};

/// Returns the value with the largest number of each type, with the smallest, and with empty options.
pub(crate) fn extremes(named: &[u8]) -> Vec<Vec<u8>> {
    let with = |is_largest: bool| {
        let (mut bytes, mut read) = (Vec::new(), 0);
        let walked = walk(&mut { named }, &mut |item, data| {
            bytes.push(named[read]);
            read += 1 + data.len();
            match item {
                Item::Value(name, _) if append_extreme(&mut bytes, name, is_largest) => {}
                _ => bytes.extend_from_slice(data),
            }
            Ok(())
        });
        walked.ok().map(|()| bytes).filter(|bytes| bytes != named)
    };
    let emptied = [true, false].into_iter().filter_map(|is_any| with_none(named, is_any));
    [true, false].into_iter().filter_map(with).chain(emptied).collect()
}

/// Returns the value with `None` for each outermost option, or only for the options of a number, a text or the
/// like.
fn with_none(named: &[u8], is_any: bool) -> Option<Vec<u8>> {
    let (mut rest, mut bytes) = (named, Vec::new());
    while !rest.is_empty() {
        let before = rest;
        let is_some = matches!(Item::take(&mut rest).ok()?, Item::Some);
        if is_some && (is_any || matches!(Item::take(&mut { rest }), Ok(Item::Value(..)))) {
            walk(&mut rest, &mut |_, _| Ok(())).ok()?;
            bytes.push(NONE);
        } else {
            bytes.extend_from_slice(&before[..before.len() - rest.len()]);
        }
    }
    (bytes != named).then_some(bytes)
}

/// Names each reply in a message by the variant in which it stands, and its place there.
pub(crate) fn places_of_replies(mut named: &[u8]) -> Vec<String> {
    let (mut variants, mut open, mut places) = (Vec::<(&str, usize)>::new(), 1_usize, Vec::new());
    let mut is_attachment = false;
    // What was found before an error is all that can be said.
    let _ = walk(&mut named, &mut |item, _| {
        // A variant ends when no more values are open than were behind it.
        variants.retain(|(_, behind)| open > *behind);
        if let Item::Variant(_, name) = item {
            variants.push((name, open - 1));
        }
        // The attachment of a payload is only its number.
        if is_attachment && !matches!(item, Item::Value(..)) {
            let path = Vec::from_iter(variants.iter().map(|(name, _)| *name)).join(".");
            let earlier = places.iter().filter(|(other, _)| *other == path).count();
            places.push((path, earlier));
        }
        is_attachment = matches!(item, Item::Attachment);
        let (values, parts) = item.extent();
        open = open.saturating_sub(values).saturating_add(parts);
        Ok(())
    });
    places.into_iter().map(|(path, number)| format!("{path}#{number}")).collect()
}

/// Returns `false` if the type is no number.
fn append_extreme(bytes: &mut Vec<u8>, name: &str, is_largest: bool) -> bool {
    macro_rules! of {
        ($($number:ident)*) => {
            match name {
                $(stringify!($number) => append(bytes, if is_largest { $number::MAX } else { $number::MIN }),)*
                _ => return false,
            }
        };
    }
    of!(u8 u16 u32 u64 u128 i8 i16 i32 i64 i128 f32 f64);
    true
}
