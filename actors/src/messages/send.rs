//! `send`: a cast that waits for capacity.
//!
//! Invariants:
//! - **SD-1** A send that is dropped while it waits has not sent the message.
//! - **SD-2** A task that continuously sends to another node, or is continuously refused, yields to
//!   other tasks, including the connection.

use std::cell::Cell;
use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use tokio::task::coop::poll_proceed;

use crate::cell::{Cell as ActorCell, Envelope};
use crate::error::{Rejected, Why};
use crate::messages::deadline::{DEADLINE_DEFAULT, DEADLINE_MAX, Deadline};
use crate::messages::delivery::Delivery;
use crate::observe::is_traced;
use crate::reference::{ActorRef, Route};
use crate::wire::Outgoing;

/// Tokio's budget is sized for system calls, and a send makes none. Each yield leads to a write to the
/// socket, which takes as long as a hundred sends.
const SENDS_PER_BUDGET_UNIT: u8 = 4;

thread_local! {
    /// Counts the sends to other nodes that did not wait.
    static SENT: Cell<u8> = const { Cell::new(0) };
}

/// A message that was sent or waits for capacity. It must be awaited.
#[must_use = "the message is lost if the mailbox is full and this is not awaited"]
pub struct SendMessage<M: Send + 'static>(Option<Box<WaitingSend<M>>>);

/// A message that waits for capacity, or for the sender to yield first.
struct WaitingSend<M: Send + 'static> {
    target: ActorRef<M>,
    /// The encoded message of a refused attempt. Declared first, so that it is dropped before `message`.
    encoded: Option<Outgoing>,
    /// `None` once the delivery has started.
    message: Option<M>,
    delivery: Delivery<M>,
    deadline: Deadline,
}

impl<M: Send + 'static> SendMessage<M> {
    #[inline(always)]
    pub(crate) fn new(target: &ActorRef<M>, message: M) -> Self {
        let Route::Local(cell) = &target.0 else { return Self::send_remote(target, message) };
        if is_traced() {
            return Self::send_traced(target, cell, (message,));
        }
        match cell.push_untraced(Envelope::new(message, 0)) {
            Ok(()) => Self(None),
            Err(envelope) => Self::waiting(target.clone(), envelope.into_message(cell), None),
        }
    }

    /// Taking the span can panic. If the caller had to drop the message then, every send would copy it
    /// through the stack.
    #[cold]
    #[inline(never)]
    fn send_traced(target: &ActorRef<M>, cell: &ActorCell<M>, (message,): (M,)) -> Self {
        match cell.push_in_order(Envelope::new(message, 0)) {
            Ok(()) => Self(None),
            Err(envelope) => Self::waiting(target.clone(), envelope.into_message(cell), None),
        }
    }

    #[inline(never)]
    fn send_remote(target: &ActorRef<M>, message: M) -> Self {
        if let Route::Routed(router) = &target.0 {
            return Self::new(&router.choose(&message), message);
        }
        // Without budget the message is sent later, since a sent message must not wait (SD-1).
        let Poll::Ready(budget) = poll_proceed(&mut Context::from_waker(Waker::noop())) else {
            return Self::waiting(target.clone(), message, None);
        };
        let refused = match target.locate() {
            Ok(cell) => cell.cast(message).err().map(|refused| (refused.message, None)),
            Err(remote) if remote.is_untried() => Some((message, None)),
            Err(remote) => {
                remote.push(&message, None).err().map(|refusal| (message, refusal.encoded))
            }
        };
        if let Some((message, encoded)) = refused {
            return Self::waiting(target.clone(), message, encoded);
        }
        let sent = SENT.get().wrapping_add(1);
        SENT.set(sent);
        if sent.is_multiple_of(SENDS_PER_BUDGET_UNIT) {
            budget.made_progress();
        }
        Self(None)
    }

    #[cold]
    fn waiting(target: ActorRef<M>, message: M, encoded: Option<Outgoing>) -> Self {
        Self(Some(Box::new(WaitingSend {
            target,
            encoded,
            message: Some(message),
            delivery: Delivery::Done,
            deadline: Deadline::after(DEADLINE_DEFAULT),
        })))
    }

    /// Sets the timeout (default 5 s, at most [`DEADLINE_MAX`]).
    pub fn timeout(mut self, timeout: Duration) -> Self {
        if let Some(waiting) = &mut self.0 {
            waiting.deadline = Deadline::after(timeout.min(DEADLINE_MAX));
        }
        self
    }
}

impl<M: Send + 'static> Future for SendMessage<M> {
    type Output = Result<(), Rejected<M>>;

    #[inline]
    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        match &mut self.0 {
            None => Poll::Ready(Ok(())),
            Some(waiting) => waiting.poll(cx),
        }
    }
}

impl<M: Send + 'static> Unpin for SendMessage<M> {}

impl<M: Send + 'static> WaitingSend<M> {
    #[inline(never)]
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Rejected<M>>> {
        if let Some(message) = self.message.take() {
            let (timeout, encoded) = (self.deadline.timeout, &mut self.encoded);
            self.delivery = Delivery::new(self.target.clone(), message, timeout, encoded);
        }
        let may_be_left = self.delivery.may_be_left(&self.target);
        match self.delivery.poll(cx) {
            Poll::Ready(Err((message, Why::Stopped)))
                if may_be_left && self.target.cell().is_none() =>
            {
                self.message = Some(message);
                self.poll(cx)
            }
            Poll::Ready(result) => {
                Poll::Ready(result.map_err(|(message, why)| Rejected { message, why }))
            }
            Poll::Pending if self.deadline.has_passed(cx) => match self.delivery.give_up() {
                Some(message) => Poll::Ready(Err(Rejected { message, why: Why::Full })),
                None => Poll::Pending,
            },
            Poll::Pending => Poll::Pending,
        }
    }
}

impl<M: Send + 'static> fmt::Debug for SendMessage<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SendMessage").field("waits", &self.0.is_some()).finish()
    }
}
