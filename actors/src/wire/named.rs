//! The encoding with names, for values whose reader may have another version of their type.
//!
//! Each part of a value is a tag and its data. Numbers and texts are written as postcard writes them, and
//! counts as four bytes. MessagePack cannot take this place, because it loses what a strict reader needs:
//! it writes `Some(None)` like `None`, a variant like a text, and a `u128` like an `i128`.
//!
//! Invariants:
//! - **NM-1** A value is read as it was written, or it is refused with its type and field.
//! - **NM-2** The bytes say all that postcard would, so they can be converted without their type.

mod digest;
mod edits;
mod forms;
mod losses;
mod order;
mod reader;
mod renames;
mod samples;
#[cfg(test)]
mod tests;
mod tree;
mod writer;

use serde::Serialize;

pub(super) use self::digest::digests;
pub(super) use self::edits::{renamed, struct_to_tuple, tuple_to_struct};
pub(super) use self::forms::form;
pub use self::order::{in_own_order, with_order};
pub(super) use self::reader::{Label, Target, labels, read};
pub(super) use self::samples::{extremes, places_of_replies};
pub(super) use self::tree::Tree;
pub(super) use self::writer::write;
use super::erased::{Error, Token};
use super::positional::{take, take_value};

/// The values without parts by their tags, under the names that they have in shapes.
const VALUES: [&str; 17] = [
    "unit", "bool", "u8", "u16", "u32", "u64", "u128", "i8", "i16", "i32", "i64", "i128", "f32",
    "f64", "char", "text", "bytes",
];

/// The maximum number of values within each other, which bounds the stack of the type's code.
const DEPTH_MAX: usize = 512;

const NONE: u8 = 32;
const SOME: u8 = 33;
const SEQ: u8 = 34;
const RUN: u8 = 35;
const TUPLE: u8 = 36;
const MAP: u8 = 37;
const STRUCT: u8 = 38;
const FIELD: u8 = 39;
const SKIPPED: u8 = 40;
const VARIANT: u8 = 41;
const ATTACHMENT: u8 = 42;
const REFERENCE: u8 = 43;

/// One tag with its data. The parts of a value follow it.
#[derive(Clone, Copy)]
enum Item<'de> {
    /// A value without parts, and the name of its type.
    Value(&'static str, Token<'de>),
    None,
    Some,
    Seq(usize),
    /// Elements of a sequence that are all a `u8`.
    Run(&'de [u8]),
    Tuple(usize),
    Map(usize),
    /// Its parts are fields, skipped ones included.
    Struct(usize),
    Field(&'de str),
    /// A field that `skip_serializing_if` has left out.
    Skipped(&'de str),
    /// A variant without a name is known by its number.
    Variant(u32, &'de str),
    /// Marks a reply or a payload, which would be lost if it were skipped.
    Attachment,
    /// Marks the address of an actor.
    Reference,
}

/// Converts a value with names to the bytes that postcard would have written (NM-2).
///
/// # Errors
/// Returns the reason if the value leaves a field out, since that would shift the fields behind it.
pub fn to_positional(mut named: &[u8]) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::with_capacity(named.len() / 2);
    let converted = walk(&mut named, &mut |item, data| {
        match item {
            Item::Value(..) => bytes.extend_from_slice(data),
            Item::Run(run) => bytes.extend_from_slice(run),
            Item::None => bytes.push(0),
            Item::Some => bytes.push(1),
            Item::Seq(count) | Item::Map(count) => append(&mut bytes, count),
            Item::Variant(number, _) => append(&mut bytes, number),
            Item::Skipped(field) => return Err(skipped(field)),
            _ => {}
        }
        Ok(())
    });
    converted.and_then(|()| Error::unless_empty(named)).map(|()| bytes).map_err(Error::into_text)
}

/// Encodes a struct whose last field is `last`, and leaves out the value of that field, which the caller
/// appends. With `variant`, that value is wrapped in the variant of this number.
///
/// # Errors
/// Returns a description of the problem.
pub fn struct_before(
    fields: &impl Serialize,
    last: &str,
    variant: Option<u8>,
) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    write(&fields, &mut bytes)?;
    let Some([STRUCT, count, ..]) = bytes.first_chunk_mut::<5>() else {
        return Err("only a struct can be extended".into());
    };
    *count += 1;
    bytes.push(FIELD);
    append(&mut bytes, last);
    if let Some(number) = variant {
        bytes.push(VARIANT);
        append(&mut bytes, (u32::from(number), ""));
    }
    Ok(bytes)
}

/// Returns the name of the variant that a value is, if it is one.
#[must_use]
pub fn outermost_variant(mut named: &[u8]) -> Option<&str> {
    if let Ok(Item::Variant(_, name)) = Item::take(&mut named) { Some(name) } else { None }
}

/// Names the variants in a value for an error, such as " with `Pay.Card`"; empty if it has none.
pub(super) fn variants(mut named: &[u8]) -> String {
    let mut names = Vec::new();
    // What was found before an error is all that can be said.
    let _ = walk(&mut named, &mut |item, _| {
        names.extend(if let Item::Variant(_, name) = item { Some(name) } else { None });
        Ok(())
    });
    if names.is_empty() { String::new() } else { format!(" with `{}`", names.join(".")) }
}

/// The error for a field that a value leaves out where only positions tell fields apart.
pub(super) fn skipped(field: &str) -> Error {
    Error::new(&format!("`#[serde(skip_serializing_if = ..)]` leaves out its field `{field}`"))
}

impl<'de> Item<'de> {
    /// Removes the next item from `rest`.
    fn take(rest: &mut &'de [u8]) -> Result<Self, Error> {
        let tag = *rest.split_off_first().ok_or_else(malformed)?;
        let item = match tag {
            NONE => Some(Self::None),
            SOME => Some(Self::Some),
            SEQ => count(rest).map(Self::Seq),
            RUN => count(rest).and_then(|count| rest.split_off(..count)).map(Self::Run),
            TUPLE => count(rest).map(Self::Tuple),
            MAP => count(rest).map(Self::Map),
            STRUCT => count(rest).map(Self::Struct),
            FIELD => take(rest).ok().map(Self::Field),
            SKIPPED => take(rest).ok().map(Self::Skipped),
            VARIANT => take(rest).ok().map(|(number, name)| Self::Variant(number, name)),
            ATTACHMENT => Some(Self::Attachment),
            REFERENCE => Some(Self::Reference),
            _ => VALUES
                .get(usize::from(tag))
                .and_then(|name| Some(Self::Value(name, take_value(name, rest)?.ok()?))),
        };
        item.ok_or_else(malformed)
    }

    /// Returns how many values the item stands for, and how many follow as its parts.
    fn extent(self) -> (usize, usize) {
        match self {
            Self::Run(run) => (run.len(), 0),
            Self::Value(..) | Self::None | Self::Skipped(_) => (1, 0),
            Self::Seq(count) | Self::Tuple(count) | Self::Struct(count) => (1, count),
            Self::Map(count) => (1, count.saturating_mul(2)),
            _ => (1, 1),
        }
    }

    /// Describes the item for an error.
    fn described(self) -> &'static str {
        match self {
            Self::Value(name, _) => name,
            Self::None => "`None`",
            Self::Some => "an option",
            Self::Seq(_) | Self::Run(_) => "a list",
            Self::Tuple(_) => "a tuple",
            Self::Map(_) => "a map",
            Self::Struct(_) | Self::Field(_) | Self::Skipped(_) => "a struct",
            Self::Variant(..) => "an enum",
            Self::Attachment => "a reply or a payload",
            Self::Reference => "a reference to an actor",
        }
    }
}

/// Removes one value from `rest`, and shows each of its items to `visit`, with the bytes behind the tag.
fn walk<'de>(
    rest: &mut &'de [u8],
    visit: &mut dyn FnMut(Item<'de>, &'de [u8]) -> Result<(), Error>,
) -> Result<(), Error> {
    let mut left = 1_usize;
    while left > 0 {
        let before = *rest;
        let item = Item::take(rest)?;
        let (values, parts) = item.extent();
        left = left.checked_sub(values).ok_or_else(malformed)?.saturating_add(parts);
        visit(item, &before[1..before.len() - rest.len()])?;
    }
    Ok(())
}

fn count(rest: &mut &[u8]) -> Option<usize> {
    let count;
    (count, *rest) = rest.split_first_chunk()?;
    usize::try_from(u32::from_le_bytes(*count)).ok()
}

fn append(bytes: &mut Vec<u8>, value: impl Serialize) {
    // Numbers and texts can always be written to memory.
    let _ = postcard::to_extend(&value, bytes);
}

#[cold]
fn malformed() -> Error {
    Error::new("the bytes are malformed")
}
