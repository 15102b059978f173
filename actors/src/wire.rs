//! Encodes and decodes messages.
//!
//! Encoding and decoding use a temporary thread-local context. Through it, an ordinary serde type
//! can contain an [`ActorRef`](crate::ActorRef), a [`Reply`](crate::Reply) or a [`Payload`]. A
//! reference writes its address, a reply registers a pending call and writes its number, and a
//! payload writes its index, while its bytes are sent separately without a copy.
//!
//! Invariants:
//! - **W-1** If an encoded message is not sent, every call that it registered is removed.
//! - **W-2** Received bytes never cause a panic. Extra bytes after a message are an error.
//! - **W-3** If a message is dropped without being handled, its replies return `Rejected`. A reply
//!   that another actor has forwarded returns `Unknown`, because its original message was handled.

mod admission;
mod aliases;
mod analysis;
pub(crate) mod arguments;
mod decoding;
#[doc(hidden)]
pub mod detached;
mod discard;
mod encoding;
pub(crate) mod erased;
#[doc(hidden)]
pub mod named;
mod offline;
mod outgoing;
mod payload;
mod positional;
mod postcard_errors;
mod shape;
#[doc(hidden)]
pub mod stored;
mod trace;
mod trial;

use std::any::TypeId;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use scoped_tls::scoped_thread_local;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

use crate::carrier::Carrier;
use crate::engine::Engine;
use crate::id::NodeId;
pub(crate) use crate::wire::admission::admit;
#[doc(hidden)]
pub use crate::wire::admission::{Request, is_built_in};
#[doc(hidden)]
pub use crate::wire::aliases::Aliases;
#[doc(hidden)]
pub use crate::wire::analysis::Analysis;
pub(crate) use crate::wire::analysis::{note_answer, sample, sampler_of_state};
pub(crate) use crate::wire::decoding::{
    DecodeContext, Place, Slot, decode_into, decode_message, is_decoding_message_pack,
    refuse_after_decoding, with_decoding,
};
#[doc(hidden)]
pub use crate::wire::decoding::{Reading, decode_passed_on};
pub use crate::wire::decoding::{decode, decode_cold, sender};
pub use crate::wire::discard::discarding;
#[doc(hidden)]
pub use crate::wire::discard::discarding_for;
pub(crate) use crate::wire::discard::{discarding_by, unanswered};
#[doc(hidden)]
pub use crate::wire::encoding::pass_on_named;
pub(crate) use crate::wire::encoding::{
    EncodeContext, Mode, NotPushed, encode_answer_as, encode_message, push_message, with_encoding,
};
pub use crate::wire::encoding::{encode, encode_cold, pass_on, when_sent, when_withdrawn};
pub use crate::wire::outgoing::Outgoing;
pub(crate) use crate::wire::outgoing::Rollback;
pub use crate::wire::payload::Payload;
#[doc(hidden)]
pub use crate::wire::postcard_errors::{why_unreadable, why_unwritable};
pub use crate::wire::shape::{Fit, Misfit, SHAPE_BYTES_MAX, Shape};
pub use crate::wire::trace::INSTEAD;
pub(crate) use crate::wire::trace::{ACTOR_REF, REPLY, made_up_reference, note_skipped};

/// The maximum number of payloads of a message.
pub const PAYLOADS_PER_MESSAGE_MAX: usize = 64;
/// The maximum number of replies in a message.
pub const REPLIES_PER_MESSAGE_MAX: usize = 64;

/// A value that can be sent between nodes.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be sent between nodes",
    note = "derive `serde::Serialize` and `serde::Deserialize` for it"
)]
pub trait Wire: Serialize + DeserializeOwned + Send + 'static {}
impl<T: Serialize + DeserializeOwned + Send + 'static> Wire for T {}

/// A message type that can be sent between nodes under a stable name.
///
/// Implement it with [`protocol!`](crate::protocol). References to actors with this protocol can
/// then be part of other messages:
///
/// ```
/// # use mobula_actors::{ActorRef, protocol};
/// # use serde::{Deserialize, Serialize};
/// #[derive(Serialize, Deserialize)]
/// enum CounterMsg { Add(i64) }
/// protocol!(CounterMsg = "shop.counter/1");
///
/// #[derive(Serialize, Deserialize)]
/// enum FeedMsg { Count(ActorRef<CounterMsg>) }
/// protocol!(FeedMsg = "shop.feed/1");
/// ```
///
/// A message is read as it was written, or it is refused with its type and field. Two nodes send
/// values by position once they have proved that their types are the same, and otherwise with names.
/// So a type can have any attribute of serde, and can differ between versions of a program.
///
/// Without a protocol, references cannot be sent. The compiler names the missing line:
///
/// ```compile_fail
/// # use mobula_actors::{ActorRef, protocol};
/// # use serde::{Deserialize, Serialize};
/// #[derive(Serialize, Deserialize)]
/// enum CounterMsg { Add(i64) }
///
/// #[derive(Serialize, Deserialize)]
/// enum FeedMsg { Count(ActorRef<CounterMsg>) }
/// protocol!(FeedMsg = "shop.feed/1");
/// ```
#[diagnostic::on_unimplemented(
    message = "`{Self}` has no protocol, so it cannot leave this node",
    note = "derive `Serialize` and `Deserialize` for it and add `protocol!({Self} = \"name/1\");`"
)]
pub trait Protocol: Wire {
    /// The name and version, such as `"shop.counter/1"`.
    const NAME: &'static str;

    /// Whether the messages and their answers use a codec that all cold protocols share. It has the
    /// same bytes and compiles faster, but makes indirect calls for each number, text or element.
    const IS_COLD: bool = false;

    /// Whether `#[mobula::actor]` has made its variants of methods.
    #[doc(hidden)]
    const HAS_METHODS: bool = false;

    /// The variants that `#[mobula::actor]` has made tuples of several arguments, with the names of those.
    #[doc(hidden)]
    const TUPLE_ARGUMENTS: &'static [(&'static str, &'static [&'static str])] = &[];

    /// The name under which a node's table of rights lists these messages, if they are Mobula's own.
    #[doc(hidden)]
    const LISTED_AS: Option<&'static str> =
        if is_built_in(Self::NAME) { Some(Self::NAME) } else { None };
}

/// Gives a message type a stable name: `protocol!(CounterMsg = "shop.counter/1");`
///
/// A protocol whose messages are rare can be marked as [cold](Protocol::IS_COLD), which shortens the
/// build: `protocol!(AdminMsg = "shop.admin/1", cold);`
#[macro_export]
macro_rules! protocol {
    ($message:ty = $name:literal) => {
        impl $crate::Protocol for $message {
            const NAME: &'static str = $name;
        }
    };
    ($message:ty = $name:literal, cold) => {
        impl $crate::Protocol for $message {
            const NAME: &'static str = $name;
            const IS_COLD: bool = true;
        }
    };
}

/// The description of a protocol that two nodes compare.
pub struct Schema {
    name: &'static str,
    message: TypeId,
    sampler: analysis::Sampler,
    obstacles: fn(&Engine) -> Vec<String>,
}

impl Schema {
    /// Returns the schema of `M`.
    #[must_use]
    pub const fn of<M: Protocol>() -> &'static Self {
        const {
            &Self {
                name: M::NAME,
                message: TypeId::of::<M>(),
                sampler: sample::<M>,
                obstacles: trace::obstacles::<M>,
            }
        }
    }

    /// Returns the name and version of the protocol.
    #[must_use]
    pub fn name(&self) -> &'static str {
        self.name
    }

    /// Returns the type of the messages.
    #[must_use]
    pub fn message(&self) -> TypeId {
        self.message
    }

    /// Creates the shape of the messages, which can take milliseconds.
    #[must_use]
    pub fn shape(&self, engine: &Engine) -> Shape {
        self.analysis(engine).shape.clone()
    }

    #[doc(hidden)]
    #[must_use]
    pub fn analysis(&self, engine: &Engine) -> Arc<Analysis> {
        Analysis::cached(engine, self.message, self.sampler)
    }

    /// Returns the parts of the messages that cannot be sent by position, each with the serde attribute
    /// that prevents it. This can take milliseconds.
    #[must_use]
    pub fn obstacles(&self, engine: &Engine) -> Vec<String> {
        (self.obstacles)(engine)
    }
}

impl fmt::Debug for Schema {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Schema({})", self.name)
    }
}

/// Identifies a pending call by its node and number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CallId {
    /// The node of the caller.
    pub origin: NodeId,
    /// The number that this node assigned.
    pub number: u64,
}

/// The payloads of a message by index. A single one needs no allocation.
pub type Payloads = SmallVec<Bytes, 1>;

// The carrier of the innermost message that is being encoded or decoded.
scoped_thread_local!(static CARRIER: Arc<dyn Carrier>);

/// Returns the engine of the current encoding or decoding; `None` outside of it. Types that belong
/// to a node can use it.
#[must_use]
pub fn engine() -> Option<Engine> {
    CARRIER.is_set().then(|| CARRIER.with(|carrier| carrier.engine()))
}

const OUTSIDE: &str = "references and replies can only be serialised in a message or a checkpoint";
