//! Entities: actors with a permanent name, whose state is the result of their stored events.

pub(crate) mod answers;
mod batch;
pub(crate) mod client;
pub(crate) mod events;
mod fields;
pub(crate) mod input;
pub(crate) mod rehearsal;
mod retries;
pub(crate) mod runner;
pub(crate) mod state;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use mobula_actors::{Fault, Protocol, Reply, Wire};
use mobula_node::Node;
use serde::Serialize;

use crate::codec::{Name, encode};
use crate::context::Context;
use crate::error::{JournalError, Result};
use crate::journal::Outgoing;
use crate::limits::{RETRY_FOR_DEFAULT, SNAPSHOT_EVENTS};
use crate::runtime::Runtime;
use crate::sink;
use crate::time::Clock;

/// An actor whose state survives the end of all nodes.
///
/// The state starts as `Default` and changes only in [`apply`](Self::apply). Everything that a handler
/// passes to its [`Tx`] is stored in one transaction and takes effect afterwards. A handler may await
/// other things to ask for information, but it must not change anything that way: it can run without
/// its transaction being stored.
///
/// State, events and stored messages are MessagePack with names. Later versions of the code may add
/// variants, and fields with `#[serde(default)]`.
///
/// # Examples
/// ```
/// use mobula_actors::{Fault, Reply, protocol};
/// use mobula_durable::{Durable, DurableBuilder, DurableNode, Entity, Journal, Tx};
/// use serde::{Deserialize, Serialize};
///
/// #[derive(Serialize, Deserialize)]
/// struct Add(u64, Reply<u64>);
/// protocol!(Add = "shop.add/1");
///
/// #[derive(Default, Serialize, Deserialize)]
/// struct Total(u64);
///
/// impl Entity for Total {
///     const KIND: &'static str = "shop.total";
///     type Msg = Add;
///     type Event = u64;
///
///     fn apply(&mut self, added: u64) {
///         self.0 += added;
///     }
///
///     async fn handle(&self, Add(n, reply): Add, tx: &mut Tx<Self>) -> Result<(), Fault> {
///         tx.persist(n);
///         tx.reply(reply, self.0 + n);
///         Ok(())
///     }
/// }
///
/// # #[tokio::main]
/// # async fn main() -> Result<(), Fault> {
/// let durable = Durable::new(Journal::memory().await?).entity::<Total>();
/// let node = mobula_node::Node::builder().durable(durable).start().await?;
/// assert_eq!(node.entity::<Total>("anna").call(|reply| Add(3, reply)).await?, 3);
/// # Ok(())
/// # }
/// ```
pub trait Entity: Default + Wire + Sync {
    /// The name under which entities of this type are stored. It must never change.
    const KIND: &'static str;
    /// How long an entity stays in memory without a message.
    const IDLE: Duration = Duration::from_secs(120);
    /// Whether events are kept after two snapshots have covered them. With all events, the state can
    /// be rebuilt even if its type changes completely.
    const KEEP_EVENTS: bool = false;
    /// The least number of events between two snapshots (default 1,000). Large events load sooner with fewer.
    const SNAPSHOT_EVENTS: usize = SNAPSHOT_EVENTS;
    /// How long the answer to a request with an [idempotency key](crate::EntityRef::call_once) is kept at
    /// least (default 24 hours). After that, a repeat counts as a new request.
    const KEEP_ANSWERS: Duration = Duration::from_hours(24);
    /// How long a stored message or timer whose handler fails is retried before it is set aside (default
    /// 90 s). The later stored messages of the entity wait meanwhile, but calls are answered.
    const RETRY_FOR: Duration = RETRY_FOR_DEFAULT;
    /// The names of fields that earlier code has stored, and that were removed or renamed on purpose.
    ///
    /// Any other stored field that this code does not know may belong to a later release, as after a
    /// rollback. The entity then keeps all its events and takes no snapshot, which would erase the field.
    const REMOVED_FIELDS: &'static [&'static str] = &[];

    /// The messages of the entity.
    type Msg: Protocol;
    /// The facts that change the state.
    type Event: Wire;

    /// Changes the state. This runs again whenever the entity is loaded, so it must depend on nothing
    /// but the state and the event. If it panics, the message that has caused the event has no effect.
    fn apply(&mut self, event: Self::Event);

    /// Handles one message.
    ///
    /// # Errors
    /// After a fault or a panic, nothing that was passed to `tx` takes effect, and the entity
    /// continues with its next message.
    fn handle(
        &self,
        msg: Self::Msg,
        tx: &mut Tx<Self>,
    ) -> impl Future<Output = Result<(), Fault>> + Send;
}

/// Sends a reply.
pub(crate) type Answer = Box<dyn FnOnce() + Send>;

/// The consequences of one message to an [`Entity`]. They take effect together or not at all.
pub struct Tx<E: Entity> {
    pub(crate) me: Name,
    pub(crate) clock: Clock,
    context: Context,
    events: Vec<E::Event>,
    answers: Vec<Answer>,
    pub(crate) messages: Vec<Outgoing>,
    cancelled_timers: Vec<String>,
    must_commit: bool,
    /// Whether the message comes from the step of a workflow.
    pub(crate) is_for_step: bool,
    /// Whether an earlier handler has sent a message that is not in the journal yet.
    pub(crate) follows_unsaved_message: bool,
}

impl<E: Entity> Tx<E> {
    /// Returns the key of this entity.
    #[must_use]
    pub fn key(&self) -> &str {
        &self.me.name
    }

    /// Returns the node on which this handler runs. Use it only to ask for information.
    ///
    /// # Errors
    /// Fails if the node has ended, and in a `CrashTest`, which has none.
    pub fn node(&self) -> Result<Node, Fault> {
        self.context.node()
    }

    /// Returns the value of this type that was passed to [`Durable::state`](crate::Durable::state).
    ///
    /// # Errors
    /// Fails if this node has none.
    pub fn state<S: Send + Sync + 'static>(&self) -> Result<Arc<S>, Fault> {
        self.context.state()
    }

    /// Stores an event of at most 512 KiB. It is applied when the handler returns.
    pub fn persist(&mut self, event: E::Event) {
        self.events.push(event);
    }

    /// Answers a call once the events of this message and all earlier ones are on disk.
    pub fn reply<T: Send + 'static>(&mut self, reply: Reply<T>, value: T) {
        if reply.is_detached() {
            // The answer becomes part of the commit.
            return reply.send(value);
        }
        self.answers.push(Box::new(move || reply.send(value)));
    }

    /// Sends a message to an entity, on which it takes effect exactly once. Messages from one entity
    /// to another keep their order.
    ///
    /// # Errors
    /// Fails if the key is invalid, or if the message is too large or contains a reply or reference.
    pub fn send<To: Entity>(&mut self, key: &str, message: To::Msg) -> Result<()> {
        self.messages
            .push(Outgoing::now(Name::checked(To::KIND, key)?, encode(&message)?.into_vec()));
        Ok(())
    }

    /// Passes a value to the [sink](crate::Durable::sink) with this name.
    ///
    /// # Errors
    /// Fails if the name is invalid, or if the value is too large or cannot be encoded. If the journal
    /// has sinks, but no node has ever had one with this name, the handler fails when it returns.
    pub fn emit(&mut self, sink: &str, value: &impl Serialize) -> Result<()> {
        self.messages.push(sink::effect(sink, &self.me, value)?);
        Ok(())
    }

    /// Sends a message to this entity after `delay`, and replaces an earlier timer with the same name.
    /// A timer that becomes due while no node runs fires when one does.
    ///
    /// # Errors
    /// Fails if the name is empty or invalid, or if the message cannot be stored.
    pub fn remind(&mut self, timer: &str, delay: Duration, message: E::Msg) -> Result<()> {
        let content = encode(&message)?.into_vec();
        self.forget(timer)?;
        let (to, due_at) = (self.me.clone(), self.clock.after(delay));
        self.messages.push(Outgoing { to, timer: timer.to_owned(), due_at, content });
        Ok(())
    }

    /// Cancels the timer with this name, if there is one.
    ///
    /// # Errors
    /// Fails if the name is empty or invalid.
    pub fn forget(&mut self, timer: &str) -> Result<()> {
        if timer.is_empty() {
            return Err(JournalError::Invalid("a timer needs a name".into()));
        }
        mobula_keyed::sharding::check_key(timer).map_err(JournalError::Invalid)?;
        self.messages.retain(|message| message.timer != timer);
        self.cancelled_timers.push(timer.to_owned());
        Ok(())
    }

    /// Commits even if nothing has changed. Without this, a node that is cut off from the others can
    /// answer a read from outdated state.
    pub fn fresh(&mut self) {
        self.must_commit = true;
    }

    fn new(me: Name, runtime: &Runtime) -> Self {
        let (clock, context) = (runtime.clock, runtime.context.clone());
        let (events, answers, messages, cancelled_timers) = Default::default();
        Self {
            me,
            clock,
            context,
            events,
            answers,
            messages,
            cancelled_timers,
            must_commit: false,
            is_for_step: false,
            follows_unsaved_message: false,
        }
    }
}

impl<E: Entity> fmt::Debug for Tx<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Tx({} {})", E::KIND, self.key())
    }
}
