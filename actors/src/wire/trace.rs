//! Derives the shape of a type by deserialising artificial values.
//!
//! The deserialiser records what the type asks for. One pass sees one variant of each enum, so the
//! passes are repeated until all variants have been seen. A text that the type rejects is tried again as a
//! date, a URL and so on. If it takes none of them, the pass ends, and the parts after it remain unknown.
//!
//! The crate `serde-reflection` (0.6) cannot replace this: each nested enum must be named to it by
//! hand, and it fails on a generic type that is used with two different arguments.
//!
//! Invariants:
//! - **TC-1** The shape depends only on the type.
//! - **TC-2** Tracing terminates and does not panic, whatever the code of the type does.

mod obstacles;
mod skips;
#[cfg(test)]
mod tests;
mod walker;

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use scoped_tls::scoped_thread_local;
use serde::de::DeserializeOwned;

use self::obstacles::Asks;
pub use self::obstacles::INSTEAD;
pub(crate) use self::obstacles::{note_skipped, obstacles};
pub(super) use self::walker::SAMPLES;
use self::walker::Walker;
use super::decoding::outside_decoding;
use super::erased::{Decode, Source};
use super::offline::Offline;
use super::shape::{DEPTH_MAX, Node, Shape, What};
use crate::carrier::Carrier;
use crate::cell::Cell;
use crate::engine::Engine;
use crate::id::ActorId;
use crate::reference::{ActorRef, Route};

/// The name of a `Reply` in the deserialiser.
pub(crate) const REPLY: &str = "$Reply";
/// The name of an `ActorRef` in the deserialiser.
pub(crate) const ACTOR_REF: &str = "$ActorRef";
/// The name of a `Payload` in the deserialiser.
pub(crate) const PAYLOAD: &str = "$Payload";

/// The maximum number of recorded places per type.
const PLACES_MAX: usize = 16_384;
/// The maximum number of passes per type.
const READINGS_MAX: usize = 16_384;
/// How often a type is followed within itself, since recursive types have no end.
const NESTED_MAX: usize = 2;

scoped_thread_local!(static TRACING: Engine);

impl Shape {
    /// Derives the shape of `T`. `engine` is only used for artificial references and is not
    /// changed.
    #[must_use]
    pub fn of<T: DeserializeOwned>(engine: &Engine) -> Self {
        trace(&Offline::beside(engine), &None::<T>.maker())
    }
}

/// Derives the shape of the type that `make` reads. The made-up values belong to `carrier`.
pub(super) fn trace(
    carrier: &Arc<dyn Carrier>,
    make: &dyn Fn(&mut dyn Source<'_>) -> bool,
) -> Shape {
    let mut trace = Trace::default();
    outside_decoding(carrier, || trace.explore(&carrier.engine(), make));
    trace.shape()
}

/// Creates a reference to an actor that has ended, for a type that is being traced.
#[inline(never)]
pub(crate) fn made_up_reference<M: Send + 'static>() -> Option<ActorRef<M>> {
    let engine = TRACING.is_set().then(|| TRACING.with(Clone::clone))?;
    let nobody = ActorId { origin: 0, number: 0 };
    Some(ActorRef(Route::Local(Cell::ended(engine, nobody))))
}

#[derive(Default)]
struct Trace {
    places: Vec<Place>,
    /// This pass has found something new.
    news: bool,
    /// The places where this pass had a choice.
    chosen: Vec<usize>,
    /// The innermost of these places whose value was rejected.
    refused: Option<usize>,
    /// The place that got a sample last in this pass, unless the type has asked for more since.
    sampled: Option<usize>,
    /// Options, lists and texts are also made empty, to see what their type does with that.
    is_thorough: bool,
    /// The places that ask for what messages do not contain.
    unreadable: Vec<(usize, Asks)>,
}

struct Place {
    what: What,
    label: &'static str,
    name: String,
    parts: Vec<usize>,
    parent: Option<usize>,
    depth: usize,
    /// The number of samples that it has rejected.
    rejected: usize,
    /// A value of it was created.
    made: bool,
    /// It is completely known, or cannot be explored further.
    closed: bool,
}

/// The error that ends a pass early.
#[derive(Debug)]
struct Ended;

impl fmt::Display for Ended {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the pass over the type has ended")
    }
}

impl std::error::Error for Ended {}

impl Trace {
    /// Lets `make` deserialise values until all parts of their type have been seen. It returns whether the
    /// type has accepted the value.
    fn explore(&mut self, engine: &Engine, make: &dyn Fn(&mut dyn Source<'_>) -> bool) {
        self.add(None, "");
        for _ in 0..READINGS_MAX {
            self.begin();
            // What is done with the value, if only its `Drop`, is also code of the type (TC-2).
            let read = || make(&mut Walker::new(self));
            let ended = catch_unwind(AssertUnwindSafe(|| TRACING.set(engine, read)));
            let failed = !matches!(ended, Ok(true));
            if failed && self.tries_another_sample() {
                continue;
            }
            if self.is_complete(0) || !self.goes_on(failed) {
                break;
            }
        }
    }

    fn begin(&mut self) {
        self.news = false;
        self.chosen.clear();
        self.refused = None;
        self.sampled = None;
    }

    /// Whether the pass has ended at a sample, and there is another one to try.
    fn tries_another_sample(&mut self) -> bool {
        let Some(place) = self.sampled.map(|at| &mut self.places[at]) else { return false };
        let has_more = place.rejected < walker::SAMPLES.len();
        place.rejected += usize::from(has_more);
        // A place that takes anything must be visited again, and so must those around it.
        let around = self.sampled.filter(|_| has_more);
        let around = Vec::from_iter(std::iter::successors(around, |&at| self.places[at].parent));
        around.into_iter().for_each(|at| self.places[at].closed = false);
        has_more
    }

    /// Whether another pass can find more. If this one found nothing new, the next one makes
    /// another choice.
    fn goes_on(&mut self, failed: bool) -> bool {
        if self.news {
            return true;
        }
        let refused = self.refused.filter(|_| failed);
        let last = |trace: &mut Self| {
            let chosen = std::mem::take(&mut trace.chosen);
            chosen.into_iter().rev().find(|&at| !trace.is_complete(at))
        };
        match refused.filter(|&at| !self.is_complete(at)).or_else(|| last(self)) {
            Some(at) => {
                self.places[at].closed = true;
                true
            }
            None => false,
        }
    }

    fn add(&mut self, parent: Option<usize>, label: &'static str) -> usize {
        let depth = parent.map_or(1, |parent| self.places[parent].depth + 1);
        self.places.push(Place {
            what: What::Unknown,
            label,
            name: String::new(),
            parts: Vec::new(),
            parent,
            depth,
            rejected: 0,
            made: false,
            closed: false,
        });
        self.news = true;
        self.places.len() - 1
    }

    /// Records the type at `at` and creates its parts.
    fn set(&mut self, at: usize, what: What, name: &str, labels: &[&'static str]) -> Seen<()> {
        if self.places[at].what != What::Unknown {
            return if self.places[at].parts.len() == labels.len() { Ok(()) } else { Err(Ended) };
        }
        let nested = matches!(what, What::Struct | What::Enum) && !name.is_empty();
        if nested && self.times_inside(at, what, name) >= NESTED_MAX {
            self.places[at].closed = true;
            return Err(Ended);
        }
        let fits = self.places.len() + labels.len() <= PLACES_MAX;
        if !fits || (self.places[at].depth >= DEPTH_MAX && !labels.is_empty()) {
            self.places[at].closed = true;
            return Err(Ended);
        }
        let parts = labels.iter().map(|label| self.add(Some(at), label)).collect();
        let place = &mut self.places[at];
        (place.what, place.name, place.parts) = (what, name.to_owned(), parts);
        self.news = true;
        Ok(())
    }

    fn times_inside(&self, at: usize, what: What, name: &str) -> usize {
        let around = std::iter::successors(self.places[at].parent, |&at| self.places[at].parent);
        around.filter(|&at| self.places[at].what == what && self.places[at].name == name).count()
    }

    fn part(&self, at: usize, number: usize) -> Seen<usize> {
        self.places[at].parts.get(number).copied().ok_or(Ended)
    }

    fn made(&mut self, at: usize) {
        self.news |= !std::mem::replace(&mut self.places[at].made, true);
    }

    fn refuse(&mut self, at: usize) {
        self.refused.get_or_insert(at);
    }

    fn is_complete(&mut self, at: usize) -> bool {
        if self.places[at].closed {
            return true;
        }
        let place = &self.places[at];
        let made = place.made || place.what == What::Enum;
        let known = place.what != What::Unknown && made;
        let parts = place.parts.clone();
        self.places[at].closed = known && parts.into_iter().all(|part| self.is_complete(part));
        self.places[at].closed
    }

    fn shape(&self) -> Shape {
        let mut nodes = Vec::new();
        self.put(0, &mut nodes);
        Shape::new(nodes)
    }

    /// Appends the subtree of `at`. Equal parts of a tuple are only added once.
    fn put(&self, at: usize, nodes: &mut Vec<Node>) {
        let place = &self.places[at];
        let (what, label, name) = (place.what, place.label.to_owned(), place.name.clone());
        let start = nodes.len();
        nodes.push(Node { what, label, name, parts: place.parts.len() as u32 });
        let mut begins = Vec::with_capacity(place.parts.len());
        for &part in &place.parts {
            begins.push(nodes.len());
            self.put(part, nodes);
        }
        begins.push(nodes.len());
        let parts: Vec<&[Node]> = begins.windows(2).map(|ends| &nodes[ends[0]..ends[1]]).collect();
        let equal = parts.windows(2).all(|pair| pair[0] == pair[1]);
        if what == What::Tuple && parts.len() > 1 && equal {
            let (count, end) = (parts.len(), begins[1]);
            nodes.truncate(end);
            nodes[start].what = What::Array;
            nodes[start].name = count.to_string();
            nodes[start].parts = 1;
        }
    }
}

impl Place {
    fn shown_name(&self) -> String {
        if self.name.is_empty() { "it".to_owned() } else { self.name.clone() }
    }
}

type Seen<T> = Result<T, Ended>;
