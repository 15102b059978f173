//! Calls whose message and answer are plain bytes, so that both can be stored. Internal: no promise of
//! stability.
//!
//! The reply in such a message is a placeholder. Its receiver gets a reply of its own, and encodes the answer
//! with the names of its fields.

use std::cell::RefCell;
use std::fmt;
use std::task::{Context, Poll};

use scoped_tls::scoped_thread_local;

use super::{Wire, stored};
use crate::engine::Engine;
use crate::id::ActorId;
use crate::interchange;
use crate::messages::reply::{PendingAnswer, Reply};

/// The target of a detached call, which is no actor.
pub(crate) const TARGET: ActorId = ActorId { origin: u64::MAX, number: u64::MAX };

scoped_thread_local!(static ENCODING: ());
scoped_thread_local!(static DECODING: RefCell<Option<Answer>>);

/// The answer to a detached call.
pub struct Answer(Box<dyn Pending>);

/// Makes the message of a call, and passes it to `encode`, which may use any format.
pub fn request<M, T: Wire, R>(
    message: impl FnOnce(Reply<T>) -> M,
    encode: impl FnOnce(&M) -> R,
) -> R {
    let (reply, _answer) = Reply::pair(TARGET);
    let message = message(reply);
    ENCODING.set(&(), || encode(&message))
}

/// Runs `decode` for such a message, and also returns its answer if it has a reply.
pub fn receive<R>(decode: impl FnOnce() -> R) -> (R, Option<Answer>) {
    let answer = RefCell::new(None);
    (DECODING.set(&answer, decode), answer.into_inner())
}

impl Answer {
    /// Returns the answer for [`interchange::read`], or `None` if there is none so far.
    pub fn take(&mut self) -> Option<Result<Vec<u8>, String>> {
        self.0.take_encoded(None)
    }

    /// Like [`take`](Self::take), for [`stored::read_value`], so that it can have references.
    pub fn take_stored(&mut self, engine: &Engine) -> Option<Result<Vec<u8>, String>> {
        self.0.take_encoded(Some(engine))
    }

    /// Waits until the reply has been sent or dropped.
    pub fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.0.poll_ready(cx)
    }

    /// Whether the reply has been sent or dropped.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.0.is_ready()
    }
}

impl fmt::Debug for Answer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Answer")
    }
}

trait Pending: Send {
    fn take_encoded(&mut self, engine: Option<&Engine>) -> Option<Result<Vec<u8>, String>>;
    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<()>;
    fn is_ready(&self) -> bool;
}

impl<T: Wire> Pending for PendingAnswer<T> {
    fn take_encoded(&mut self, engine: Option<&Engine>) -> Option<Result<Vec<u8>, String>> {
        let value = self.is_ready().then(|| self.take())??.ok()?;
        Some(match engine {
            Some(engine) => stored::write_value(engine, &value, Vec::new()),
            None => interchange::write(&value, Vec::new()),
        })
    }

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        Self::poll_ready(self, cx)
    }

    fn is_ready(&self) -> bool {
        Self::is_ready(self)
    }
}

pub(crate) fn is_encoding() -> bool {
    ENCODING.is_set()
}

/// Returns the reply for a placeholder; `None` outside of [`receive`], and for a second one.
#[cold]
#[inline(never)]
pub(crate) fn reply<T: Wire>() -> Option<Reply<T>> {
    let (reply, answer) = Reply::pair(TARGET);
    keep(Answer(Box::new(answer))).then_some(reply)
}

fn keep(answer: Answer) -> bool {
    // A decoder may have made a value on trial, whose reply has been dropped.
    let is_free =
        |kept: &RefCell<Option<Answer>>| kept.borrow().as_ref().is_none_or(Answer::is_ready);
    let keeps = DECODING.is_set() && DECODING.with(is_free);
    if keeps {
        DECODING.with(|kept| kept.replace(Some(answer)));
    }
    keeps
}
