//! The work that is done to batches of events. Only this and `define` know their types.

mod actors;
#[cfg(feature = "serve")]
pub(crate) mod ask;
mod doubts;
pub(crate) mod keyed;
pub(crate) mod passages;
pub(crate) mod plain;
pub(crate) mod scope;
#[cfg(feature = "serve")]
pub(crate) mod served;
pub(crate) mod table;
pub(crate) mod tallies;
pub(crate) mod watch;

use std::collections::BTreeMap;

use bytes::Bytes;
use mobula_node::check::Description;
use serde::{Deserialize, Serialize};

pub(crate) use self::doubts::Doubt;
pub(crate) use self::scope::{Refusal, Remark, Scope};
use crate::batch::{Batch, Unsendable};
use crate::declared::Declaration;
use crate::error::{Halt, Work};
use crate::format::{Shards, Tick};
use crate::spool::Piece;
use crate::time::Millis;

/// Work without a state. It keeps the order of the events.
pub(crate) trait Step: Send + Sync {
    fn run<'a>(&'a self, batch: Batch, scope: &'a mut Scope) -> Work<'a, Batch>;

    /// The name under which its time is shown. Without one, that counts for the stage before it.
    fn name(&self) -> Option<String> {
        None
    }
}

/// The definition of a keyed stage.
pub(crate) trait Keyed: Send + Sync {
    fn kind(&self) -> &str;
    /// Returns the names of the fields of its state. Old code would drop a new field of a key that it gets.
    fn fields(&self) -> Vec<String>;
    /// Returns after how long without an event its actors are deleted.
    fn keep(&self) -> Option<Millis> {
        None
    }
    /// Adds the type of a state in Rust.
    fn describe(&self, _subject: &str, _program: &mut Description) {}
    /// Returns the fields of a state in Python.
    fn declared_fields(&self) -> Option<Fields> {
        None
    }
    /// Returns what the program has said about it, unless it has handlers.
    fn declaration(&self) -> Option<&Declaration> {
        None
    }
    /// Divides its input among the workers, and sets events with an invalid key aside.
    fn split(&self, batch: Batch, workers: usize, scope: &mut Scope) -> Vec<Batch>;
    /// Decodes input from another node.
    fn decode(&self, bytes: &[u8]) -> Result<Batch, Unsendable>;
    /// Creates one worker's share of the stage with this number.
    fn start(&self, number: usize, lateness: Millis) -> Box<dyn Stage>;
}

/// The keys of a stage in one worker.
pub(crate) trait Stage: Send {
    /// Loads a section of a checkpoint.
    fn restore(&mut self, keys: &[u8]) -> Result<(), Halt>;
    /// Prepares for the first round, after the checkpoint has been loaded.
    fn open<'a>(&'a mut self, _scope: &'a mut Scope) -> Work<'a, ()> {
        Box::pin(async { Ok(()) })
    }
    /// Handles sorted events together with the timers that are due.
    fn run<'a>(
        &'a mut self,
        events: Option<Batch>,
        tick: Tick,
        scope: &'a mut Scope,
    ) -> Work<'a, Batch>;
    /// Whether [`run`](Self::run) has returned only a piece of its round, and goes on when it is called again.
    /// Only the last stage of a stream may pause.
    fn has_paused(&self) -> bool {
        false
    }
    /// Returns the sections of a checkpoint, each with its shard.
    fn save<'a>(
        &'a mut self,
        whole: Shards,
        now: Millis,
        scope: &'a mut Scope,
    ) -> Work<'a, Vec<(u8, Piece)>>;
    /// Returns `None` if the key has no state. [`Halt::Transient`] restarts the stream. Any other error is
    /// passed to the caller, and the stream continues.
    fn read<'a>(
        &'a mut self,
        key: &'a str,
        form: Form,
        now: Millis,
        scope: &'a mut Scope,
    ) -> Work<'a, Option<Bytes>>;
    fn holdings(&self) -> Holdings;
}

/// The fields of a class in Python, and what it says about its earlier versions.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Fields {
    /// The annotation of each.
    pub(crate) types: BTreeMap<String, String>,
    pub(crate) renamed: BTreeMap<String, String>,
    pub(crate) retired: Vec<String>,
    /// The fields of events by which it is keyed, unless a function does that.
    #[serde(default)]
    pub(crate) key: Option<String>,
    /// The length of each field that is a window.
    #[serde(default)]
    pub(crate) windows: BTreeMap<String, Millis>,
}

/// What a read returns.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Form {
    /// The state, encoded as it is stored.
    State,
    /// The actor's view, as JSON.
    View,
    /// The result so far of the declared window that ends next, as JSON.
    Window,
}

/// What a stage or a reader keeps between rounds.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct Holdings {
    pub(crate) keys: u64,
    pub(crate) bytes: u64,
    /// The earliest timer or waiting event.
    pub(crate) due: Option<Millis>,
    /// The time at which expired keys are to be removed next.
    pub(crate) sweep_at: Option<Millis>,
}

/// Returns the worker that has a shard.
#[inline]
pub(crate) fn owner(shard: u8, workers: usize) -> usize {
    usize::from(shard) % workers
}
