//! The ways in which a subscriber takes messages: into its mailbox, or into the inbox of its key.

use std::any::Any;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use mobula_actors::id::ActorId;
use mobula_actors::{ActorRef, Wire};

use super::error::Missed;
use super::message::{Item, Message};
use super::relay::Relay;

/// The receiving end of a subscription. Its methods run under the lock of the table, and must not wait.
pub(super) trait Sink: Send {
    fn offer(&self, item: Result<&Arc<Message>, &Missed>, id: ActorId, relay: &Relay) -> Offer;

    fn whereabouts(&self, id: ActorId, relay: &Relay) -> Whereabouts;

    /// Returns what it has taken but not handled, unless that follows the subscriber by other means.
    fn take_back(&mut self) -> Vec<Item> {
        Vec::new()
    }
}

/// What has become of an offered message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Offer {
    /// The subscriber has it.
    Taken,
    /// The subscriber has no room, or is not here.
    Refused,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Whereabouts {
    Here,
    /// Another node is expected to fetch the subscription.
    Moving,
    Ended,
}

/// The host of one kind of keyed actors.
pub trait KeyHost: Send + Sync + 'static {
    /// Returns the id that a key has on all nodes.
    fn id(&self, key: &str) -> ActorId;

    /// Whether a shard belongs to this node.
    fn serves(&self, shard: u8) -> bool;

    /// Queues a message, which wakes the actor. It is an `Option` of the actor's messages.
    fn offer(&self, shard: u8, key: &str, message: &mut dyn Any) -> Offer;

    /// Stores with the state of the key that it has a subscription. Returns whether that was known.
    fn remember(&self, key: &str, topic: &str) -> bool;

    /// Undoes [`remember`](Self::remember).
    fn forget(&self, key: &str, topic: &str);
}

/// What subscribes in the place of a keyed actor, so that the subscription lasts while that sleeps.
pub struct SubscribedKey {
    /// Its host on this node.
    pub host: Arc<dyn KeyHost>,
    /// The key.
    pub key: Box<str>,
    /// The shard of the key, which would take longer to compute than a delivery.
    pub shard: u8,
}

/// Where the messages of an actor go.
pub(super) trait Mailbox<M>: Send + 'static {
    fn put(&self, message: M) -> Offer;

    fn whereabouts(&self, id: ActorId, relay: &Relay) -> Whereabouts;
}

/// An actor that is not keyed.
pub(super) struct Subscriber<M> {
    pub(super) actor: ActorRef<M>,
    pub(super) stays_on_its_node: fn(&M) -> bool,
}

/// Makes the messages of an actor from those of a topic.
pub(super) struct Conversion<T, M> {
    pub(super) message: Box<dyn Fn(T) -> M + Send>,
    pub(super) missed: Option<fn(Missed) -> M>,
}

pub(super) struct ActorSink<T, M, B>(pub(super) Conversion<T, M>, pub(super) B);

impl<T: Wire + Clone + Sync, M, B: Mailbox<M>> Sink for ActorSink<T, M, B> {
    fn offer(&self, item: Result<&Arc<Message>, &Missed>, id: ActorId, relay: &Relay) -> Offer {
        let Self(conversion, mailbox) = self;
        let message = match item {
            Ok(message) => message,
            Err(missed) => return self.tell(missed.clone()),
        };
        let put =
            || message.body.read(relay.engine()).map(|it| mailbox.put((conversion.message)(it)));
        let panicked = |_| Err(Missed::Unreadable("its conversion has panicked".into()));
        catch_unwind(AssertUnwindSafe(put)).unwrap_or_else(panicked).unwrap_or_else(|missed| {
            let offer = self.tell(missed.clone());
            if offer == Offer::Taken {
                relay.report_missed(id, &missed);
            }
            offer
        })
    }

    fn whereabouts(&self, id: ActorId, relay: &Relay) -> Whereabouts {
        self.1.whereabouts(id, relay)
    }
}

impl<T, M, B: Mailbox<M>> ActorSink<T, M, B> {
    #[cold]
    fn tell(&self, missed: Missed) -> Offer {
        let Some(convert) = self.0.missed else { return Offer::Taken };
        // A panic has been printed, and the loss has been reported without this message.
        catch_unwind(AssertUnwindSafe(|| self.1.put(convert(missed)))).unwrap_or(Offer::Taken)
    }
}

impl<M: Send + 'static> Mailbox<M> for Subscriber<M> {
    fn put(&self, message: M) -> Offer {
        // What cannot follow the actor waits in the topic, from where its next node fetches it.
        let may_wait_here =
            !(self.stays_on_its_node)(&message) || ActorRef::is_staying(&self.actor);
        if may_wait_here && self.actor.cast(message).is_ok() {
            Offer::Taken
        } else {
            Offer::Refused
        }
    }

    fn whereabouts(&self, id: ActorId, relay: &Relay) -> Whereabouts {
        Whereabouts::of_actor(self.actor.is_here(), id, relay)
    }
}

impl<M: 'static> Mailbox<M> for SubscribedKey {
    fn put(&self, message: M) -> Offer {
        self.host.offer(self.shard, &self.key, &mut Some(message))
    }

    fn whereabouts(&self, _: ActorId, _: &Relay) -> Whereabouts {
        if self.host.serves(self.shard) { Whereabouts::Here } else { Whereabouts::Moving }
    }
}

impl Whereabouts {
    pub(super) fn of_actor(is_here: bool, id: ActorId, relay: &Relay) -> Self {
        match is_here {
            true => Self::Here,
            false if relay.topics.has_moved(id) => Self::Moving,
            false => Self::Ended,
        }
    }
}

impl fmt::Debug for SubscribedKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SubscribedKey({:?})", self.key)
    }
}
