//! What a stream needs of a sink.

use bytes::Bytes;

use crate::{Outcome, unknown_option};

/// In the JSON of an item, this comes right before a string that is the Base64 of bytes, to tell it from text.
/// It is white space to whoever does not know that, and cannot occur within a string.
///
/// Internals: no promise of stability.
#[doc(hidden)]
pub const BYTES_MARK: u8 = b'\r';

/// The description of a sink. Creating one does no I/O.
pub trait Output: Send + Sync + 'static {
    /// Identifies the sink within its stream, as in `kafka:alerts`. It has no address of a server, which
    /// may change, and no secret.
    fn name(&self) -> String;

    /// Sets an option, or returns why it is refused.
    fn set(&mut self, option: &str, _value: &str) -> Result<(), String> {
        Err(unknown_option(&self.name(), option))
    }

    /// Whether the sink stores the [keys](Item::key) of items.
    fn has_keys(&self) -> bool {
        false
    }

    /// Whether the content of items may be other than JSON.
    fn takes_any_bytes(&self) -> bool {
        false
    }

    /// Whether an item replaces the earlier one with the same key. Otherwise the sink only appends, and a
    /// revised window would be in it twice.
    fn replaces_items(&self) -> bool {
        false
    }

    /// Whether output becomes visible only with [`Writer::publish`].
    fn waits_for_checkpoints(&self) -> bool {
        false
    }

    /// Takes the sink over for a stream. An earlier writer may still run, and both together must deliver
    /// no round twice. This and the writer run on a thread of their own, which they may block.
    fn open<'a>(&'a self, stream: &'a str) -> Outcome<'a, Box<dyn Writer>>;
}

/// Delivers rounds, whose numbers grow but have gaps. After any fault it is dropped, and a new writer is opened.
pub trait Writer: Send {
    /// Returns the last round that had been delivered when this writer was opened.
    fn delivered(&self) -> Option<u64>;

    /// Delivers the items of all rounds since the last call, together with the number of the last one:
    /// either all of this or nothing. There is at least one item.
    fn write<'a>(&'a mut self, round: u64, items: &'a [Item]) -> Outcome<'a, ()>;

    /// Does the same, and is told the standing of each item.
    fn write_changes<'a>(
        &'a mut self,
        round: u64,
        items: &'a [Item],
        _standings: &'a [Standing],
    ) -> Outcome<'a, ()> {
        self.write(round, items)
    }

    /// Makes all that was written durable and visible, because `round` is a checkpoint. Possibly nothing
    /// was written. A stream that repeats rounds has its checkpoints at the same rounds.
    fn publish(&mut self, _round: u64) -> Outcome<'_, ()> {
        Box::pin(async { Ok(()) })
    }

    /// Returns the index of the item for which the last [`write`](Self::write) has failed permanently, if one
    /// item is to blame. An operator can then skip it.
    fn refused_item(&self) -> Option<usize> {
        None
    }

    /// Returns the column of the sink's key in which the [refused item](Self::refused_item) has null, if any. An
    /// operator can then skip all such items at once. By default there is none.
    fn null_key(&self) -> Option<String> {
        None
    }

    /// Returns what a person should know of the sink and has not been told yet, such as a column whose type
    /// has changed. Each is a sentence with its remedy.
    fn take_warnings(&mut self) -> Vec<String> {
        Vec::new()
    }
}

/// An encoded result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Item {
    /// Its event time in Unix milliseconds.
    pub time: i64,
    /// The key, if the sink has a function for it.
    pub key: Option<Bytes>,
    /// The content, which is JSON unless the sink has another encoding.
    pub value: Bytes,
}

/// Whether an item is final, may be retracted, or is a retraction. A sink gets only final items unless it
/// [replaces items](Output::replaces_items).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// It is never retracted.
    Final,
    /// It is the result of a window, and a late event may retract it.
    Provisional,
    /// It takes an earlier item with the same content and time back.
    Retraction,
}
