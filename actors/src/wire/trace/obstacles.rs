//! Finds what serde can derive and postcard cannot carry, so that it is named before it fails.
//!
//! A value that is written by position has neither names nor types. A type that asks for them cannot be
//! read from it, and a field that is left out shifts the fields behind it.

use std::cell::RefCell;
use std::collections::BTreeSet;

use scoped_tls::scoped_thread_local;

use super::{Trace, skips::Skips};
use crate::engine::Engine;
use crate::wire::Wire;
use crate::wire::erased::{Decode, Encode, Source};

/// What to do about a type that serde can derive and nodes cannot exchange.
pub const INSTEAD: &str = "use a plain enum or struct, or upgrade Mobula on all nodes";

scoped_thread_local!(static SKIPPED: RefCell<BTreeSet<String>>);

/// Why a part of a type cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Asks {
    /// For the type of its value.
    Type,
    /// For the names of its fields.
    Names,
}

/// Returns the parts of `T` that cannot be sent between nodes, each with the attribute to remove.
pub(crate) fn obstacles<T: Wire>(engine: &Engine) -> Vec<String> {
    obstacles_of(engine, |walker| {
        let mut value = None::<T>;
        let is_made = value.decode_from(walker).is_ok();
        if let Some(value) = &value {
            note_skipped(&value);
        }
        is_made
    })
}

fn obstacles_of(engine: &Engine, make: fn(&mut dyn Source<'_>) -> bool) -> Vec<String> {
    let skipped = RefCell::default();
    let mut trace = Trace { is_thorough: true, ..Trace::default() };
    SKIPPED.set(&skipped, || trace.explore(engine, &make));
    let unreadable = trace.unreadable.iter().map(|&(at, asks)| {
        let place = trace.path(at);
        match asks {
            Asks::Type => format!(
                "{place} has `#[serde(untagged)]` or `#[serde(tag = ..)]`, or is a `serde_json::Value`"
            ),
            Asks::Names => format!("{place} has `#[serde(flatten)]`"),
        }
    });
    let unreadable: BTreeSet<String> = unreadable.collect();
    let skipped = skipped.into_inner().into_iter();
    let skipped = skipped.map(|field| format!("{field} has `#[serde(skip_serializing_if = ..)]`"));
    unreadable.into_iter().chain(skipped).collect()
}

/// Notes the fields that an artificial value leaves out.
pub(crate) fn note_skipped(value: &dyn Encode) {
    if SKIPPED.is_set() {
        // What cannot be written leaves nothing out.
        let _ = value.encode_to(&mut Skips::default());
    }
}

pub(super) fn skipped(field: String) {
    SKIPPED.with(|skipped| skipped.borrow_mut().insert(field));
}

impl Trace {
    /// Returns the way to a place from the root, such as `ChatMsg.Say.0`.
    fn path(&self, at: usize) -> String {
        let Some(parent) = self.places[at].parent else { return self.places[at].shown_name() };
        let (place, around) = (&self.places[at], &self.places[parent]);
        let number = || around.parts.iter().position(|&part| part == at).unwrap_or_default();
        let label =
            if place.label.is_empty() { number().to_string() } else { place.label.to_owned() };
        format!("{}.{label}", self.path(parent))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde::{Deserialize, Serialize};

    use super::*;
    use crate::{ActorRef, Payload, Reply, protocol};

    fn found<T: Wire>() -> Vec<String> {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        obstacles::<T>(&Engine::new(1, runtime.handle().clone()))
    }

    #[derive(Serialize, Deserialize)]
    #[serde(untagged)]
    enum Untagged {
        Number(u8),
        Text(String),
    }

    #[derive(Serialize, Deserialize)]
    #[serde(tag = "kind")]
    enum Tagged {
        One { number: u8 },
    }

    #[derive(Serialize, Deserialize)]
    #[serde(tag = "kind", content = "body")]
    enum Adjacent {
        One { number: u8 },
    }

    #[derive(Serialize, Deserialize)]
    struct Flat {
        id: u8,
        #[serde(flatten)]
        rest: BTreeMap<String, u8>,
    }

    #[derive(Serialize, Deserialize)]
    struct Item {
        id: u8,
        #[serde(skip_serializing_if = "Option::is_none")]
        note: Option<String>,
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        tags: Vec<u8>,
        #[serde(default, skip_serializing_if = "String::is_empty")]
        text: String,
    }

    #[derive(Serialize, Deserialize)]
    enum Bad {
        Fine(u8),
        Untagged(u8, Untagged),
        Tagged {
            body: Vec<Tagged>,
        },
        Adjacent(Adjacent),
        Flat(Option<Flat>),
        Items(BTreeMap<u8, Vec<Item>>),
        Left {
            #[serde(skip_serializing_if = "Option::is_none")]
            out: Option<u8>,
        },
    }
    protocol!(Bad = "test.bad/1");

    #[test]
    fn every_attribute_that_does_not_travel_is_named_with_its_place() {
        let any = "has `#[serde(untagged)]` or `#[serde(tag = ..)]`, or is a `serde_json::Value`";
        let skipped = "has `#[serde(skip_serializing_if = ..)]`";
        let expected = [
            format!("Bad.Adjacent.0 {any}"),
            "Bad.Flat.0.0 has `#[serde(flatten)]`".to_owned(),
            format!("Bad.Tagged.body.0 {any}"),
            format!("Bad.Untagged.1 {any}"),
            format!("Bad::Left.out {skipped}"),
            format!("Item.note {skipped}"),
            format!("Item.tags {skipped}"),
            format!("Item.text {skipped}"),
        ];
        assert_eq!(found::<Bad>(), expected);
    }

    #[derive(Serialize, Deserialize)]
    enum Good {
        Go(Option<Vec<(char, f32)>>),
        Refer(ActorRef<Self>, Payload),
    }
    protocol!(Good = "test.good/1");

    #[derive(Serialize, Deserialize)]
    enum Tree {
        Fork(Vec<Self>, Option<Box<Self>>),
        Leaf {
            #[serde(skip_serializing_if = "Option::is_none")]
            note: Option<u8>,
        },
    }

    /// TC-2.
    #[test]
    fn a_type_without_end_is_searched_as_far_as_possible() {
        assert_eq!(found::<Tree>(), ["Tree::Leaf.note has `#[serde(skip_serializing_if = ..)]`"]);
    }

    #[derive(Serialize, Deserialize)]
    enum Asks {
        Item(Reply<Result<Item, u8>>),
    }

    #[test]
    fn answers_are_looked_at_and_what_travels_is_not_named() {
        assert_eq!(found::<Good>(), Vec::<String>::new());
        let answers = found::<Asks>();
        assert!(answers.iter().any(|why| why.starts_with("Item.note")), "{answers:?}");
    }
}
