//! The delivery of a message that the mailbox could not accept immediately.

use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use tokio::task::coop::poll_proceed;

use crate::carrier::BoxFuture;
use crate::cell::{Cell, Envelope};
use crate::error::Why;
use crate::mailbox::{PushError, Waiter};
use crate::reference::ActorRef;
use crate::runtime::clock::now;
use crate::wire::Outgoing;

/// Whether a message is dropped if it was not handled before the deadline of its sender.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Expiry {
    Never,
    AtDeadline,
}

/// The delivery of one message, on this node or to another.
pub(crate) enum Delivery<M: Send + 'static> {
    Local(LocalSend<M>),
    /// Boxed to keep local deliveries small.
    Remote(Box<RemoteSend<M>>),
    InFlight(Box<(M, Transfer)>),
    Done,
}

type Transfer = BoxFuture<'static, Result<(), (Outgoing, Why)>>;

/// A message for another node that the carrier has not accepted yet.
pub(crate) struct RemoteSend<M: Send + 'static> {
    /// The encoded message of a refused attempt. Declared first, so that it is dropped before `message`.
    encoded: Option<Outgoing>,
    target: ActorRef<M>,
    message: M,
    expiry: Expiry,
    deadline: Instant,
}

/// A message that waits for capacity in a local mailbox. Dropping it gives up its place in the
/// queue.
pub(crate) struct LocalSend<M: Send + 'static> {
    cell: Arc<Cell<M>>,
    envelope: Option<Envelope<M>>,
    waiter: Waiter,
}

impl<M: Send + 'static> LocalSend<M> {
    pub(crate) fn new(cell: Arc<Cell<M>>, envelope: Envelope<M>) -> Self {
        Self { cell, envelope: Some(envelope), waiter: Waiter::default() }
    }

    #[inline]
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), (M, Why)>> {
        if let Some(envelope) = &mut self.envelope {
            envelope.attach_span(&self.cell);
        }
        match ready!(self.cell.queue().poll_push(cx, &mut self.envelope, &mut self.waiter)) {
            Ok(pushed) => {
                self.cell.after_push(pushed);
                Poll::Ready(Ok(()))
            }
            Err(PushError::Full(envelope)) => {
                Poll::Ready(Err((envelope.into_message(&self.cell), Why::Full)))
            }
            Err(PushError::Closed(envelope)) => {
                Poll::Ready(Err((envelope.into_message(&self.cell), Why::Stopped)))
            }
        }
    }
}

impl<M: Send + 'static> Drop for LocalSend<M> {
    fn drop(&mut self) {
        self.cell.queue().cancel(&mut self.waiter);
        if let Some(envelope) = &mut self.envelope {
            envelope.release_span(&self.cell);
        }
    }
}

impl<M: Send + 'static> Delivery<M> {
    /// Creates a delivery without expiry to the current location of the actor.
    pub(crate) fn new(target: ActorRef<M>, message: M, timeout: Duration) -> Self {
        match target.into_local() {
            Ok(cell) => Self::Local(LocalSend::new(cell, Envelope::new(message, 0))),
            Err(target) => Self::remote(target, message, Expiry::Never, timeout),
        }
    }

    /// Creates a delivery to an actor that is not on this node.
    pub(crate) fn remote(
        target: ActorRef<M>,
        message: M,
        expiry: Expiry,
        timeout: Duration,
    ) -> Self {
        let deadline = now() + timeout;
        Self::Remote(Box::new(RemoteSend { encoded: None, target, message, expiry, deadline }))
    }

    /// Uses the encoded message of a refused attempt instead of encoding it again.
    pub(crate) fn reusing(mut self, encoded: Option<Outgoing>) -> Self {
        if let Self::Remote(send) = &mut self {
            send.encoded = encoded;
        }
        self
    }

    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), (M, Why)>> {
        // Checked before anything is sent: a sender that never pauses must let other tasks run
        // (SD-2).
        let budget = ready!(poll_proceed(cx));
        let result = match self {
            Self::Local(send) => ready!(send.poll(cx)),
            Self::Remote(_) => match self.send_remote() {
                Some(result) => result,
                None => {
                    drop(budget);
                    return self.poll(cx);
                }
            },
            Self::InFlight(transfer) => {
                let arrived = ready!(transfer.1.as_mut().poll(cx));
                match (arrived, std::mem::replace(self, Self::Done)) {
                    (Err((outgoing, why)), Self::InFlight(transfer)) => {
                        drop(outgoing);
                        Err((transfer.0, why))
                    }
                    _ => Ok(()),
                }
            }
            Self::Done => Ok(()),
        };
        budget.made_progress();
        *self = Self::Done;
        Poll::Ready(result)
    }

    /// Sends the message to another node. Returns `None` if it has to wait for capacity on the way,
    /// or in the local mailbox if the actor has moved to this node.
    fn send_remote(&mut self) -> Option<Result<(), (M, Why)>> {
        let Self::Remote(send) = std::mem::replace(self, Self::Done) else {
            return Some(Ok(()));
        };
        let RemoteSend { target, message, encoded, expiry, deadline } = *send;
        let expires = (expiry == Expiry::AtDeadline).then_some(deadline);
        let remote = match target.locate() {
            Ok(cell) => {
                drop(encoded);
                let deadline_ms = expires.map_or(0, |at| cell.engine().deadline_ms(at));
                let envelope = Envelope::new(message, deadline_ms);
                *self = Self::Local(LocalSend::new(cell.into_owned(), envelope));
                return None;
            }
            Err(remote) => remote,
        };
        let mut outgoing =
            match encoded.map_or_else(|| (remote.encode)(&remote.carrier, &message), Ok) {
                Ok(outgoing) => outgoing,
                Err(why) => return Some(Err((message, why))),
            };
        match remote.carrier.push(&remote.address, &mut outgoing, expires) {
            Ok(()) => Some(Ok(())),
            Err(why @ (Why::TooLarge { .. } | Why::Incompatible(_))) => {
                drop(outgoing);
                Some(Err((message, why)))
            }
            Err(_) => {
                let carrier = remote.carrier.clone();
                let send = carrier.send(remote.address, outgoing, deadline, expires.is_some());
                *self = Self::InFlight(Box::new((message, send)));
                None
            }
        }
    }

    /// Cancels the delivery and returns the message if it was not sent.
    pub(crate) fn give_up(&mut self) -> Option<M> {
        match std::mem::replace(self, Self::Done) {
            Self::Local(mut send) => {
                // Leave the queue first, so that no wake-up is lost.
                send.cell.queue().cancel(&mut send.waiter);
                send.envelope.take().map(|envelope| envelope.into_message(&send.cell))
            }
            Self::Remote(send) => Some(send.message),
            Self::InFlight(transfer) => {
                let (message, send) = *transfer;
                // Dropping the encoded message first takes back its replies.
                drop(send);
                Some(message)
            }
            Self::Done => None,
        }
    }
}
