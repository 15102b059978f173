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
use crate::messages::deadline::{DEADLINE_DEFAULT, DEADLINE_MAX, Deadline};
use crate::messages::delivery::{Delivery, Expiry, LocalSend};
use crate::messages::reply::PendingAnswer;
use crate::reference::{ActorRef, Route};
use crate::runtime::clock::now;

/// A request with a pending answer. It must be awaited.
#[must_use = "nothing is sent until it is awaited"]
pub struct Call<M: Send + 'static, T: Send + 'static> {
    target: ActorRef<M>,
    /// `None` once it was sent or is waiting for capacity.
    message: Option<M>,
    answer: PendingAnswer<T>,
    deadline: Deadline,
    /// The message while it waits for capacity.
    waiting: Option<Box<Delivery<M>>>,
    done: bool,
}

impl<M: Send + 'static, T: Send + 'static> Call<M, T> {
    #[inline(always)]
    pub(crate) fn new(target: ActorRef<M>, message: M, answer: PendingAnswer<T>) -> Self {
        Self {
            target,
            message: Some(message),
            answer,
            deadline: Deadline::after(DEADLINE_DEFAULT),
            waiting: None,
            done: false,
        }
    }

    /// Sets the timeout for capacity and answer together, from the first poll on (default 5 s, at
    /// most [`DEADLINE_MAX`]).
    #[doc(alias = "within")]
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.deadline = Deadline::after(timeout.min(DEADLINE_MAX));
        self
    }

    #[doc(hidden)]
    pub fn within(self, timeout: Duration) -> Self {
        self.timeout(timeout)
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
        self.message.is_none() && self.waiting.is_none()
    }

    /// Sends the message and waits, until the call has an answer or fails without one.
    #[inline(never)]
    fn poll_answered(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Box<CallError>>> {
        if self.message.is_some() {
            self.send(cx);
        }
        if self.waiting.is_some()
            && let Some(error) = self.poll_delivery(cx)
        {
            return Poll::Ready(Err(Box::new(error)));
        }
        if self.answer.poll_ready(cx).is_ready() {
            return Poll::Ready(Ok(()));
        }
        if !self.deadline.has_passed(cx) {
            return Poll::Pending;
        }
        Poll::Ready(Err(Box::new(self.give_up())))
    }

    /// Sends the message, or queues it if the mailbox is full.
    #[inline]
    fn send(&mut self, cx: &mut Context<'_>) {
        let Ok(cell) = self.target.locate() else { return self.send_remote(cx) };
        self.answer.set_local();
        let deadline_ms = cell.engine().expiry_ms(self.deadline.begin());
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
        let delivery = Delivery::remote(self.target.clone(), message, Expiry::AtDeadline, timeout);
        self.waiting = Some(Box::new(delivery.reusing(encoded)));
    }

    #[cold]
    fn poll_delivery(&mut self, cx: &mut Context<'_>) -> Option<CallError> {
        let Poll::Ready(delivered) = self.waiting.as_mut()?.poll(cx) else { return None };
        self.waiting = None;
        let (message, why) = delivered.err()?;
        drop(message);
        Some(CallError::Rejected(why))
    }

    /// Ends the call after its deadline.
    #[cold]
    fn give_up(&mut self) -> CallError {
        let waiting = self.waiting.as_mut().and_then(|delivery| delivery.give_up());
        let error = match waiting {
            Some(message) => {
                drop(message);
                CallError::Rejected(Why::Expired)
            }
            None => CallError::Unknown(Lost::Deadline),
        };
        self.answer.abandon();
        error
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
        f.debug_struct("Call").field("target", &self.target).finish_non_exhaustive()
    }
}
