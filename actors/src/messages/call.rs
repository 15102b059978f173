//! `call`: sends a message and waits for the answer.
//!
//! Invariants:
//! - **A-1** Calls and sends end by their deadline.
//! - **A-2** A call that is dropped while it waits for capacity has not been sent.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::task::coop::poll_proceed;

use crate::cell::Envelope;
use crate::error::{CallError, Lost, Why};
use crate::messages::cycles::Wait;
use crate::messages::deadline::{DEADLINE_DEFAULT, DEADLINE_MAX, Deadline};
use crate::messages::delivery::{Attempt, Delivery, Expiry, LocalSend};
use crate::messages::reply::{CallState, PendingAnswer};
use crate::reference::{ActorRef, Route};
use crate::runtime::clock::now;

/// A request with a pending answer. It must be awaited.
#[must_use = "nothing is sent until it is awaited"]
pub struct Call<M: Send + 'static, T: Send + 'static> {
    request: Request<M>,
    answer: PendingAnswer<T>,
    done: bool,
}

/// The part of a call that does not depend on its answer, and so is compiled once for each protocol.
struct Request<M: Send + 'static> {
    target: ActorRef<M>,
    /// `None` once it was sent or is waiting for capacity.
    message: Option<M>,
    deadline: Deadline,
    /// The message while it waits for capacity.
    waiting: Option<Box<Delivery<M>>>,
    /// Its entry among the calls that take long.
    long_wait: Option<Box<Wait>>,
}

impl<M: Send + 'static, T: Send + 'static> Call<M, T> {
    #[inline(always)]
    pub(crate) fn new(target: ActorRef<M>, message: M, answer: PendingAnswer<T>) -> Self {
        let deadline = Deadline::after(DEADLINE_DEFAULT);
        let request =
            Request { target, message: Some(message), deadline, waiting: None, long_wait: None };
        Self { request, answer, done: false }
    }

    /// Sets the timeout for capacity and answer together, from the first poll on (default 5 s, at
    /// most [`DEADLINE_MAX`]).
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.request.deadline = Deadline::after(timeout.min(DEADLINE_MAX));
        self
    }

    /// Marks the reply as [abandoned](crate::Reply::abandoned), as dropping the call does, but keeps
    /// waiting. The call then ends when the actor has answered or dropped the reply, which tells
    /// the caller that the work is over. A call to a child process ends at once.
    pub fn cancel(&mut self) {
        self.answer.cancel();
    }

    /// Whether the message is on its way, so that a later one of this task cannot overtake it.
    ///
    /// Internals: no promise of stability.
    #[doc(hidden)]
    #[inline(always)]
    #[must_use]
    pub fn is_sent(&self) -> bool {
        self.request.message.is_none() && self.request.waiting.is_none()
    }

    /// Sends the message and waits, until the call has an answer or fails without one.
    #[inline(never)]
    fn poll_answered(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Box<CallError>>> {
        if !self.is_sent()
            && let Some(error) = self.request.poll_sent(self.answer.call_state(), cx)
        {
            return Poll::Ready(Err(error));
        }
        if self.answer.poll_ready(cx).is_ready() {
            return Poll::Ready(Ok(()));
        }
        if !self.request.deadline.has_passed(cx) || self.request.waits_on(cx) {
            return Poll::Pending;
        }
        let error = self.request.give_up();
        self.answer.abandon();
        Poll::Ready(Err(error))
    }
}

impl<M: Send + 'static> Request<M> {
    /// Sends the message as far as it can get, and returns the error if it is refused.
    #[inline(never)]
    fn poll_sent(&mut self, call: &CallState, cx: &mut Context<'_>) -> Option<Box<CallError>> {
        if self.message.is_some() {
            self.send(call, cx);
        }
        if self.waiting.is_some() { self.poll_delivery(cx) } else { None }
    }

    /// Sends the message, or queues it if the mailbox is full.
    #[inline]
    fn send(&mut self, call: &CallState, cx: &mut Context<'_>) {
        let Ok(cell) = self.target.locate() else { return self.send_remote(cx) };
        call.set_local();
        let deadline_ms = cell.engine().expiry_ms(self.deadline.begin_in_halves());
        if cell.push_from(&mut self.message, deadline_ms) {
            return;
        }
        let Some(message) = self.message.take() else { return };
        if let Err(envelope) = cell.push_in_order(Envelope::new(message, deadline_ms)) {
            let send = LocalSend::new(cell.into_owned(), envelope);
            self.waiting = Some(Box::new(Delivery::Local(send)));
        }
    }

    #[inline(never)]
    fn send_remote(&mut self, cx: &mut Context<'_>) {
        let Some(message) = self.message.take() else { return };
        let (timeout, mut encoded) = (self.deadline.timeout, None);
        // Without budget the message is sent later, so that other tasks can run.
        if let (Route::Remote(remote), Poll::Ready(budget)) = (&self.target.0, poll_proceed(cx)) {
            match remote.push(&message, Some(now() + timeout)) {
                Ok(()) => return budget.made_progress(),
                Err(refusal) => encoded = refusal.encoded,
            }
        }
        let attempt = Attempt::new(Expiry::AtDeadline, timeout, encoded);
        let delivery = Delivery::remote(self.target.clone(), message, attempt);
        self.waiting = Some(Box::new(delivery));
    }

    #[cold]
    fn poll_delivery(&mut self, cx: &mut Context<'_>) -> Option<Box<CallError>> {
        let waiting = self.waiting.as_mut()?;
        let may_be_left = waiting.may_be_left(&self.target);
        let Poll::Ready(delivered) = waiting.poll(cx) else { return None };
        self.waiting = None;
        let (message, why) = delivered.err()?;
        if may_be_left && why == Why::Stopped && self.target.cell().is_none() {
            let attempt = Attempt::new(Expiry::AtDeadline, self.deadline.timeout, None);
            self.waiting = Some(Box::new(Delivery::remote(self.target.clone(), message, attempt)));
            return self.poll_delivery(cx);
        }
        drop(message);
        Some(Box::new(CallError::Rejected(why)))
    }

    /// Notes a long wait, and returns whether there is time left.
    #[cold]
    #[inline(never)]
    fn waits_on(&mut self, cx: &mut Context<'_>) -> bool {
        if self.long_wait.is_none() {
            self.long_wait = self.target.cell().and_then(|cell| Wait::begin(&cell));
        }
        self.deadline.resume() && !self.deadline.has_passed(cx)
    }

    /// Ends the call after its deadline.
    #[cold]
    #[inline(never)]
    fn give_up(&mut self) -> Box<CallError> {
        let waiting = self.waiting.as_mut().and_then(|delivery| delivery.give_up());
        Box::new(match waiting {
            Some(message) => {
                drop(message);
                CallError::Rejected(Why::Expired)
            }
            None => {
                let cycle = self.long_wait.take().and_then(|wait| wait.cycle());
                CallError::Unknown(cycle.map_or(Lost::Deadline, Lost::Cycle))
            }
        })
    }
}

impl<M: Send + 'static, T: Send + 'static> Unpin for Call<M, T> {}

impl<M: Send + 'static, T: Send + 'static> Future for Call<M, T> {
    type Output = Result<T, CallError>;

    // Inlined, so that the answer is not copied through the stack.
    #[inline(always)]
    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.get_mut();
        let answered = match this.is_sent() && this.answer.is_ready() {
            true => Ok(()),
            false => ready!(this.poll_answered(cx)),
        };
        this.done = true;
        match answered {
            Ok(()) => this.answer.take().map_or(Poll::Pending, Poll::Ready),
            Err(error) => Poll::Ready(Err(*error)),
        }
    }
}

impl<M: Send + 'static, T: Send + 'static> Drop for Call<M, T> {
    fn drop(&mut self) {
        if !self.done {
            self.answer.abandon();
        }
    }
}

impl<M: Send + 'static, T: Send + 'static> fmt::Debug for Call<M, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Call").field("target", &self.request.target).finish_non_exhaustive()
    }
}
