//! The delivery of a message that the mailbox could not accept immediately.

use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use tokio::task::coop::poll_proceed;

use crate::carrier::{Address, BoxFuture, Carrier};
use crate::cell::{Cell, Envelope};
use crate::error::Why;
use crate::mailbox::Waiter;
use crate::reference::{ActorRef, Route};
use crate::runtime::clock::now;
use crate::wire::{Mode, Outgoing};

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
    Done,
}

type Transfer = BoxFuture<'static, Result<(), (Outgoing, Why)>>;

/// A message for another node that the carrier has not accepted yet.
pub(crate) struct RemoteSend<M: Send + 'static> {
    /// Declared first, so that the encoded message is dropped before `message` and takes back its replies.
    pub(crate) attempt: Attempt,
    target: ActorRef<M>,
    message: M,
}

/// The part of a delivery to another node that does not depend on the type of the message.
pub(crate) struct Attempt {
    /// The encoded message of a refused push, which is not encoded again.
    encoded: Option<Outgoing>,
    /// Waits for capacity on the way.
    transfer: Option<Transfer>,
    needs_names: bool,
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
        let outcome = ready!(self.cell.queue().poll_push(cx, &mut self.envelope, &mut self.waiter));
        let pushed = self.cell.pushed(outcome);
        Poll::Ready(pushed.map_err(|(envelope, why)| (envelope.into_message(&self.cell), why)))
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
    /// Creates a delivery without expiry to the current location of the actor. `encoded` is what a refused
    /// push has left.
    pub(crate) fn new(
        target: ActorRef<M>,
        message: M,
        timeout: Duration,
        encoded: &mut Option<Outgoing>,
    ) -> Self {
        match target.into_local() {
            Ok(cell) => {
                *encoded = None;
                Self::Local(LocalSend::new(cell, Envelope::new(message, 0)))
            }
            Err(target) => {
                Self::remote(target, message, Attempt::new(Expiry::Never, timeout, encoded.take()))
            }
        }
    }

    /// Whether the message waits for a mailbox here, which `target` may leave for another node.
    pub(crate) fn may_be_left(&self, target: &ActorRef<M>) -> bool {
        matches!((self, &target.0), (Self::Local(_), Route::Remote(_)))
    }

    /// Creates a delivery to an actor that is not on this node.
    #[inline(never)]
    pub(crate) fn remote(target: ActorRef<M>, message: M, attempt: Attempt) -> Self {
        Self::Remote(Box::new(RemoteSend { attempt, target, message }))
    }

    #[inline(never)]
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), (M, Why)>> {
        // Checked before anything is sent: a sender that never pauses must let other tasks run
        // (SD-2).
        let budget = ready!(poll_proceed(cx));
        let result = loop {
            match self {
                Self::Local(send) => break ready!(send.poll(cx)),
                Self::Remote(send) => match ready!(send.poll(cx)) {
                    Ok(None) => break Ok(()),
                    Ok(Some(cell)) => self.redirect(cell),
                    Err(why) => break self.give_up().map_or(Ok(()), |message| Err((message, why))),
                },
                Self::Done => break Ok(()),
            }
        };
        budget.made_progress();
        *self = Self::Done;
        Poll::Ready(result)
    }

    /// Continues in the mailbox of an actor that has moved to this node.
    #[cold]
    fn redirect(&mut self, cell: Arc<Cell<M>>) {
        let Self::Remote(send) = self else { return };
        let deadline_ms = send.attempt.expires().map_or(0, |at| cell.engine().deadline_ms(at));
        if let Some(message) = self.give_up() {
            *self = Self::Local(LocalSend::new(cell, Envelope::new(message, deadline_ms)));
        }
    }

    /// Cancels the delivery and returns the message if it was not sent.
    #[inline(never)]
    pub(crate) fn give_up(&mut self) -> Option<M> {
        match std::mem::replace(self, Self::Done) {
            Self::Local(mut send) => {
                // Leave the queue first, so that no wake-up is lost.
                send.cell.queue().cancel(&mut send.waiter);
                send.envelope.take().map(|envelope| envelope.into_message(&send.cell))
            }
            Self::Remote(send) => Some(send.message),
            Self::Done => None,
        }
    }
}

impl<M: Send + 'static> RemoteSend<M> {
    /// Sends the message, or returns the cell of the actor if that is on this node now.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Arc<Cell<M>>>, Why>> {
        loop {
            if self.attempt.transfer.is_none() {
                let remote = match self.target.locate() {
                    Ok(cell) => return Poll::Ready(Ok(Some(cell.into_owned()))),
                    Err(remote) => remote,
                };
                let encode = |mode| (remote.encode)(&remote.carrier, &self.message, mode);
                self.attempt.begin(
                    &remote.carrier,
                    &remote.address,
                    remote.is_untried(),
                    &encode,
                )?;
            }
            if let Some(result) = ready!(self.attempt.poll(cx)) {
                if let (Ok(()), Route::Remote(remote)) = (&result, &self.target.0) {
                    remote.trust_address();
                }
                return Poll::Ready(result.map(|()| None));
            }
        }
    }
}

impl Attempt {
    pub(crate) fn new(expiry: Expiry, timeout: Duration, encoded: Option<Outgoing>) -> Self {
        Self { encoded, transfer: None, needs_names: false, expiry, deadline: now() + timeout }
    }

    fn expires(&self) -> Option<Instant> {
        (self.expiry == Expiry::AtDeadline).then_some(self.deadline)
    }

    /// Pushes the message, or begins its transfer if it has to wait. A `send` to an address that `is_untried` always
    /// does, since nobody would hear of its refusal.
    fn begin(
        &mut self,
        carrier: &Arc<dyn Carrier>,
        to: &Address,
        is_untried: bool,
        encode: &dyn Fn(Mode) -> Result<Outgoing, Why>,
    ) -> Result<(), Why> {
        let encode = || encode(Mode::with_names(self.needs_names));
        let mut outgoing = self.encoded.take().map_or_else(encode, Ok)?;
        let is_call = self.expires().is_some();
        if is_call || !is_untried {
            match carrier.push(to, &mut outgoing, self.expires()) {
                Ok(()) => return Ok(()),
                Err(why @ (Why::TooLarge { .. } | Why::Incompatible(_)))
                    if !outgoing.lacks_names() =>
                {
                    return Err(why);
                }
                Err(_) => {}
            }
        }
        self.transfer = Some(carrier.clone().send(*to, outgoing, self.deadline, is_call));
        Ok(())
    }

    /// Returns `None` if the message has to be encoded again, with names.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<(), Why>>> {
        let Some(transfer) = &mut self.transfer else { return Poll::Ready(Some(Ok(()))) };
        Poll::Ready(match ready!(transfer.as_mut().poll(cx)) {
            Err((outgoing, _)) if outgoing.lacks_names() => {
                (self.transfer, self.needs_names) = (None, true);
                None
            }
            result => Some(result.map_err(|(_, why)| why)),
        })
    }
}
