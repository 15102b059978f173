//! A message to a method, before its sender has chosen how to send it.

use std::fmt;
use std::future::IntoFuture;
use std::time::Duration;

use crate::error::{CallError, Rejected};
use crate::messages::call::Call;
use crate::messages::reply::Reply;
use crate::messages::send::SendMessage;
use crate::reference::ActorRef;

/// What a method of a reference returns if its actor was written with `#[mobula::actor]`. Nothing has been sent
/// yet.
///
/// | write | to |
/// |---|---|
/// | `counter.add(2).await` | wait up to 5 s for the answer, as [`ActorRef::call`] does |
/// | `counter.add(2).timeout(duration).await` | wait for another time |
/// | `counter.add(2).send().await` | wait only for room in the mailbox, as [`ActorRef::send`] does |
/// | `counter.add(2).cast()` | not wait at all, as [`ActorRef::cast`] does |
/// | `counter.add(2).into_future()` | get a future that does not borrow the reference, for `join_all` or `spawn` |
#[must_use = "nothing is sent until it is awaited or cast"]
pub struct MethodCall<'a, M, T> {
    target: &'a ActorRef<M>,
    message: M,
    set_reply: fn(&mut M, Reply<T>),
}

/// Like a [`MethodCall`], for a method with `#[one_way]`. It has no answer to wait for, so write
/// `counter.add(2).cast()` or `counter.add(2).send().await`, and not `.await` alone.
#[must_use = "nothing is sent without `.cast()` or `.send()`"]
pub struct MethodCast<'a, M> {
    target: &'a ActorRef<M>,
    message: M,
}

impl<'a, M: Send + 'static, T: Send + 'static> MethodCall<'a, M, T> {
    /// Takes a message whose reply is [unwanted](Reply::unwanted), and the function that replaces that reply.
    #[doc(hidden)]
    #[inline(always)]
    pub fn new(target: &'a ActorRef<M>, message: M, set_reply: fn(&mut M, Reply<T>)) -> Self {
        Self { target, message, set_reply }
    }

    /// Returns the target, and the function that makes the message.
    #[doc(hidden)]
    #[inline(always)]
    pub fn into_parts(self) -> (&'a ActorRef<M>, impl FnOnce(Reply<T>) -> M) {
        let Self { target, mut message, set_reply } = self;
        (target, move |reply| {
            set_reply(&mut message, reply);
            message
        })
    }

    /// Returns the call with another timeout than 5 s.
    #[inline(always)]
    pub fn timeout(self, timeout: Duration) -> Call<M, T> {
        self.into_future().timeout(timeout)
    }

    /// Sends the message without waiting. The answer is dropped, and logged if it is an error.
    ///
    /// # Errors
    /// Returns the message and the reason; it was not handled.
    #[inline(always)]
    pub fn cast(self) -> Result<(), Rejected<M>> {
        self.target.cast(self.message)
    }

    /// Like [`cast`](Self::cast), but waits while the mailbox is full.
    #[inline(always)]
    pub fn send(self) -> SendMessage<M> {
        self.target.send(self.message)
    }
}

impl<'a, M: Send + 'static> MethodCast<'a, M> {
    #[doc(hidden)]
    #[inline(always)]
    pub fn new(target: &'a ActorRef<M>, message: M) -> Self {
        Self { target, message }
    }

    /// Sends the message without waiting.
    ///
    /// # Errors
    /// Returns the message and the reason; it was not handled.
    #[inline(always)]
    pub fn cast(self) -> Result<(), Rejected<M>> {
        self.target.cast(self.message)
    }

    /// Like [`cast`](Self::cast), but waits while the mailbox is full.
    #[inline(always)]
    pub fn send(self) -> SendMessage<M> {
        self.target.send(self.message)
    }
}

impl<M: Send + 'static, T: Send + 'static> IntoFuture for MethodCall<'_, M, T> {
    type Output = Result<T, CallError>;
    type IntoFuture = Call<M, T>;

    #[inline(always)]
    fn into_future(self) -> Call<M, T> {
        let (target, message) = self.into_parts();
        target.call(message)
    }
}

impl<M: Send + 'static, T> fmt::Debug for MethodCall<'_, M, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MethodCall").field("target", self.target).finish_non_exhaustive()
    }
}

impl<M: Send + 'static> fmt::Debug for MethodCast<'_, M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MethodCast").field("target", self.target).finish_non_exhaustive()
    }
}
