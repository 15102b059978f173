//! Windows, top lists, joins and lookups that a program declares, and whose state and timers the stream owns.
//!
//! A late event does not change a result that has been sent. The stage *retracts* it, by sending it again with a
//! mark, and then sends the new result. A retraction has the value of its result, so `map`, `filter` and the
//! keys of later stages take it exactly where that has gone.
//!
//! - **DQ-1** The results that have been sent and not retracted are those of all events that were not left out.
//! - **DQ-2** A stage retracts only if everything after it can take a result back. Otherwise it sends each
//!   result once, and leaves late events out.
//! - **DQ-3** A window is not sent if its stage may have missed a part of it.
//! - **DQ-4** A result is not retracted once a deploy has changed the steps on its way or the value of a
//!   column, or has added or removed an earlier stage, nor after a quiet rewind.

pub(crate) mod aggregation;
pub(crate) mod columns;
mod group;
pub(crate) mod join;
mod keys;
pub(crate) mod lookup;
pub(crate) mod retractions;
pub(crate) mod shape;
pub(crate) mod sides;
pub(crate) mod top;
pub(crate) mod windowing;

use std::ops::Range;

use bytes::Bytes;
use mobula_actors::Wire;
use mobula_node::check::Description;
use serde::Serialize;

use self::shape::Shape;
use crate::batch::{self, Batch, Unsendable};
use crate::error::Halt;
use crate::format::Gap;
use crate::steps::keyed::{KeyOf, split};
use crate::steps::{Keyed, Scope, Stage};
use crate::time::Millis;

/// What a program has said about a stage.
#[derive(Clone)]
pub(crate) struct Declaration {
    /// All that is known of how it computes. A state does not fit a stage with another text.
    pub(crate) text: String,
    pub(crate) reach: Reach,
}

/// Which events a result of a stage depends on.
#[derive(Clone, Copy)]
pub(crate) enum Reach {
    Window(Shape),
    /// The events that are at most this far apart.
    Join(Millis),
}

/// The definition of a declared stage that gets events of the type `T`.
pub(crate) struct Declared<T> {
    kind: String,
    declaration: Declaration,
    describe: fn(&str, &mut Description),
    key_of: KeyOf<T>,
    start: Box<dyn Fn(usize, Millis) -> Box<dyn Stage> + Send + Sync>,
}

impl Declaration {
    /// Returns up to when results are missing, if events up to a time are (DQ-3).
    pub(crate) fn missed_after(&self, missed_until: Millis) -> Millis {
        match self.reach {
            Reach::Window(shape) => shape.last_end(missed_until) - 1,
            Reach::Join(within) => missed_until.saturating_add(within),
        }
    }
}

impl Gap {
    /// Returns the window that ends next after a time. If it is partial, no result would pass for no events.
    fn window_at(&self, shape: Shape, now: Millis) -> Result<Range<Millis>, Halt> {
        let window = shape.windows_of(now).swap_remove(0);
        if self.missed_until.is_some_and(|time| shape.reaches_back_to(&window, time)) {
            let why = "its stage has seen only a part of the current window: wait, or rewind the stream to before the start of that";
            return Err(Halt::stuck(why.to_owned()));
        }
        Ok(window)
    }
}

impl<T: Wire> Keyed for Declared<T> {
    fn kind(&self) -> &str {
        &self.kind
    }

    fn fields(&self) -> Vec<String> {
        vec![self.declaration.text.clone()]
    }

    fn describe(&self, subject: &str, program: &mut Description) {
        (self.describe)(subject, program);
    }

    fn declaration(&self) -> Option<&Declaration> {
        Some(&self.declaration)
    }

    fn split(&self, batch: Batch, workers: usize, scope: &mut Scope) -> Vec<Batch> {
        split(&self.kind, &*self.key_of, batch, workers, scope)
    }

    fn decode(&self, bytes: &[u8]) -> Result<Batch, Unsendable> {
        batch::decode::<T>(bytes)
    }

    fn start(&self, number: usize, lateness: Millis) -> Box<dyn Stage> {
        (self.start)(number, lateness)
    }
}

/// Returns the view of a key.
fn as_json(view: &impl Serialize) -> Result<Option<Bytes>, Halt> {
    let json = serde_json::to_vec(view).map_err(|why| Halt::stuck(why.to_string()))?;
    Ok(Some(json.into()))
}
