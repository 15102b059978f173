//! Tells a field that was renamed from one that was removed while another was added.
//!
//! Serde ignores a field that it does not know, and gives a missing one its default. A renamed field would
//! therefore lose its value without an error. Names cannot tell the two cases apart, so a struct is refused
//! if a field that it lacks could hold the value of a field that it ignores, or if it finds none of its fields. This
//! needs no `Serialize`, unlike `losses`, which does the same where serde hides the fields.

use super::{Item, Target, malformed, walk};
use crate::wire::erased::Error;
use crate::wire::shape::{Node, What, shown};

/// Checks the `count` fields at the start of `rest` for a struct that has `fields`. Serde lists aliases among
/// `fields`, so a name that is missing may be no field at all. Returns the refusal that holds in that case, unless
/// `losses` can tell.
#[cold]
pub(super) fn check_renames(
    mut rest: &[u8],
    count: usize,
    fields: &'static [&'static str],
    target: Target<'_>,
) -> Result<Option<Error>, Error> {
    let (mut missing, mut ignored) = (fields.to_vec(), Vec::new());
    for _ in 0..count {
        let mut value = rest;
        let (Item::Field(name) | Item::Skipped(name)) = Item::take(&mut value)? else {
            return Err(malformed());
        };
        let name = target.aliases.known_name(name, fields);
        missing.retain(|field| *field != name);
        walk(&mut rest, &mut |_, _| Ok(()))?;
        if !fields.contains(&name) && value.len() > rest.len() {
            ignored.push((name, value));
        }
    }
    if missing.is_empty() {
        return Ok(None);
    }
    let mut doubt = None;
    let (shape, is_unrelated) = ((target.shape)(), missing.len() == fields.len());
    for (old, value) in ignored {
        for new in &missing {
            match shape.field(fields, new) {
                None if !is_unrelated => doubt = doubt.or_else(|| Some(refusal(old, new))),
                Some(field) if !is_unrelated && !could_hold(field, value) => {}
                _ => return Err(refusal(old, new)),
            }
        }
    }
    Ok(doubt)
}

pub(super) fn refusal(old: &str, new: &str) -> Error {
    let (old, new) = (shown(old), shown(new));
    Error::new(&format!(
        "it was written with the field `{old}`, and its reader has `{new}` instead: if the \
         field was renamed, add `#[serde(alias = \"{old}\")]`; otherwise keep `{old}` for now"
    ))
}

/// The entries of a map are data, so a struct must not ignore them as it does the fields of an earlier version.
pub(super) fn lost_entry(key: &str) -> Error {
    Error::new(&format!(
        "it was written as a map, and its reader has no field for the entry `{}`: keep the map, or \
         convert it with `#[serde(from = ..)]`",
        shown(key)
    ))
}

/// Whether the type whose nodes come first is of the same sort as the value that comes first.
fn could_hold(mut nodes: &[Node], mut value: &[u8]) -> bool {
    let mut is_optional = false;
    // Options and newtypes say nothing about the sort.
    while let [node, inner, ..] = nodes
        && node.parts == 1
        && inner.label.is_empty()
        && (node.what == What::Option || node.what == What::Struct && !node.name.starts_with('$'))
    {
        is_optional |= node.what == What::Option;
        nodes = &nodes[1..];
    }
    let item =
        std::iter::repeat_with(|| Item::take(&mut value)).find(|it| !matches!(it, Ok(Item::Some)));
    let (Some(node), Some(Ok(item))) = (nodes.first(), item) else { return true };
    match (node.what, item) {
        (What::Unknown, _) => true,
        (_, Item::None) => is_optional,
        (What::Value, Item::Value(name, _)) => sort(&node.name) == sort(name),
        (What::List | What::Array | What::Tuple, Item::Seq(_) | Item::Tuple(_))
        | (What::Map, Item::Map(_))
        | (What::Struct, Item::Struct(_) | Item::Tuple(_) | Item::Reference)
        | (What::Enum, Item::Variant(..)) => true,
        _ => false,
    }
}

pub(super) fn sort(name: &str) -> &str {
    match name {
        "unit" | "bool" | "bytes" => name,
        "text" | "char" => "text",
        _ => "number",
    }
}
