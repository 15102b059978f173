//! Describes the variants of a message type, so that Python can build messages and place their reply.

use mobula_actors::wire::Shape;
use serde::{Deserialize, Serialize};

/// The numbers of two kinds of parts in an encoded shape, and the name of a reply there.
const UNKNOWN: u32 = 0;
const ENUM: u32 = 8;
const REPLY: &str = "$Reply";

#[derive(Serialize)]
pub(super) struct Variant {
    name: String,
    /// The names of its fields, which are empty in a tuple.
    fields: Vec<String>,
    /// The index of its reply.
    reply: Option<usize>,
    /// The type of that field is unknown, so it is a reply only if the caller leaves it out.
    is_guess: bool,
}

/// A node of a shape as it is sent between nodes. Its own parts follow it.
#[derive(Deserialize)]
struct Part {
    kind: u32,
    label: String,
    name: String,
    parts: u32,
}

/// Returns `None` unless the shape is that of an enum.
pub(super) fn variants(shape: &Shape) -> Option<Vec<Variant>> {
    let mut parts = postcard::from_bytes::<Vec<Part>>(&shape.encode()).ok()?.into_iter();
    let root = parts.next().filter(|root| root.kind == ENUM)?;
    (0..root.parts).map(|_| variant(&mut parts)).collect()
}

fn variant(parts: &mut impl Iterator<Item = Part>) -> Option<Variant> {
    let variant = parts.next()?;
    let fields: Vec<_> = (0..variant.parts).map(|_| subtree(parts)).collect::<Option<_>>()?;
    let known = fields.iter().position(|field| field.name == REPLY);
    // A shape ends at a field that accepts only certain values, such as a date.
    let named = fields.iter().position(|field| field.label == "reply");
    let guess = named.or_else(|| fields.len().checked_sub(1));
    let guess = guess.filter(|index| fields[*index].kind == UNKNOWN);
    Some(Variant {
        name: variant.label,
        fields: fields.into_iter().map(|field| field.label).collect(),
        reply: known.or(guess),
        is_guess: known.is_none(),
    })
}

/// Returns the next part, and skips the parts in it.
fn subtree(parts: &mut impl Iterator<Item = Part>) -> Option<Part> {
    let root = parts.next()?;
    let mut left = root.parts;
    while left > 0 {
        left = left - 1 + parts.next()?.parts;
    }
    Some(root)
}
