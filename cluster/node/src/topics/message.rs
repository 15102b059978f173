//! Messages as a node holds them: encoded, and decoded at most once for all its subscribers.
//!
//! They are written with the names of their fields, since the reader may be another version of the program.

use std::any::Any;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use mobula_actors::id::NodeId;
use mobula_actors::wire::stored;
use mobula_actors::{Engine, Wire, interchange};

use super::error::{Missed, TopicError};
use super::limits::{TOPIC_BACKLOG_BYTES_MAX, TOPIC_BACKLOG_MAX};

/// The first byte of a value says how the others are read.
const NAMED: u8 = 0;
const MESSAGE_PACK: u8 = 1;

/// What a subscriber gets next.
pub type Item = Result<Arc<Message>, Missed>;

/// A published value.
#[derive(Debug)]
pub struct Message {
    /// The node that has published it.
    pub(super) origin: NodeId,
    /// It grows with each message of that node, in whichever topic.
    pub(super) number: u64,
    /// The value.
    pub body: Encoded,
}

/// A value of any type.
pub struct Encoded {
    pub(super) bytes: Bytes,
    /// A `Result<T, Missed>`, for the first `T` that was asked for.
    decoded: OnceLock<Box<dyn Any + Send + Sync>>,
}

/// An amount of messages.
#[derive(Clone, Copy, Default)]
pub(super) struct Load {
    pub(super) messages: usize,
    pub(super) bytes: usize,
}

impl Encoded {
    /// Wraps a value that another language has written.
    #[must_use]
    pub fn from_message_pack(bytes: &[u8]) -> Self {
        Self::new([&[MESSAGE_PACK], bytes].concat().into())
    }

    /// Returns the value if it has been written by another language.
    #[must_use]
    pub fn message_pack(&self) -> Option<&[u8]> {
        self.bytes.strip_prefix(&[MESSAGE_PACK])
    }

    /// Returns a copy of the value.
    ///
    /// # Errors
    /// Returns [`Missed::Unreadable`] if it is no `T`.
    pub fn read<T: Wire + Clone + Sync>(&self, engine: &Engine) -> Result<T, Missed> {
        let decoded = self.decoded.get_or_init(|| Box::new(self.decode::<T>(engine)));
        let decoded = decoded.downcast_ref::<Result<T, Missed>>();
        decoded.cloned().unwrap_or_else(|| self.decode(engine))
    }

    pub(super) fn new(bytes: Bytes) -> Self {
        Self { bytes, decoded: OnceLock::new() }
    }

    pub(super) fn of<T: Wire>(engine: &Engine, value: &T) -> Result<Self, TopicError> {
        let mut bytes = Vec::with_capacity(64);
        bytes.push(NAMED);
        let bytes = stored::write_value(engine, value, bytes).map_err(TopicError::Unencodable)?;
        Ok(Self::new(bytes.into()))
    }

    #[inline(never)]
    fn decode<T: Wire>(&self, engine: &Engine) -> Result<T, Missed> {
        let decode = || match self.bytes.split_first() {
            Some((&NAMED, named)) => stored::read_value(engine, named),
            Some((&MESSAGE_PACK, packed)) => interchange::read(packed),
            _ => Err("it has the format of a later release".into()),
        };
        let decoded = catch_unwind(AssertUnwindSafe(decode));
        let decoded = decoded.unwrap_or_else(|_| Err("its type panicked during decoding".into()));
        decoded.map_err(|why| Missed::Unreadable(why.into()))
    }
}

impl Message {
    pub(super) fn len(&self) -> usize {
        self.body.bytes.len()
    }
}

impl Load {
    pub(super) fn add(&mut self, message: &Message) {
        self.messages += 1;
        self.bytes += message.len();
    }

    pub(super) fn remove(&mut self, message: &Message) {
        self.messages -= 1;
        self.bytes -= message.len();
    }

    pub(super) fn is_full(self) -> bool {
        self.fills(1)
    }

    /// Whether it is enough for so many full backlogs.
    pub(super) fn fills(self, backlogs: usize) -> bool {
        self.messages >= backlogs * TOPIC_BACKLOG_MAX
            || self.bytes >= backlogs * TOPIC_BACKLOG_BYTES_MAX
    }
}

impl fmt::Debug for Encoded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Encoded({} bytes)", self.bytes.len())
    }
}
