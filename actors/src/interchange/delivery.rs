//! Delivers a message for a sender that cannot take it back, such as a child process.

use std::future::poll_fn;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use crate::carrier::BoxFuture;
use crate::error::Why;
use crate::id::ActorId;
use crate::messages::deadline::DEADLINE_DEFAULT;
use crate::messages::delivery::{Attempt, Delivery, Expiry};
use crate::reference::ActorRef;
use crate::runtime::clock::now;
use crate::wire::discarding;

/// Delivers a message before its deadline, or answers its calls with the reason for the refusal.
#[inline(never)]
pub(crate) fn delivered<M: Send + 'static>(
    target: ActorRef<M>,
    message: M,
    deadline: Option<Instant>,
) -> BoxFuture<'static, ()> {
    let actor = target.id();
    let attempt = Attempt::new(Expiry::Never, Duration::ZERO, None);
    deliver(Box::new(Delivery::remote(target, message, attempt)), actor, deadline)
}

/// A delivery with the type of its message erased.
trait AnyDelivery: Send {
    /// Replaces the attempt before the first poll, from which on its time counts.
    fn begin(&mut self, attempt: Attempt);
    fn poll_done(&mut self, actor: ActorId, cx: &mut Context<'_>) -> Poll<()>;
    fn expire(&mut self, actor: ActorId);
}

impl<M: Send + 'static> AnyDelivery for Delivery<M> {
    fn begin(&mut self, attempt: Attempt) {
        if let Self::Remote(send) = self {
            send.attempt = attempt;
        }
    }

    fn poll_done(&mut self, actor: ActorId, cx: &mut Context<'_>) -> Poll<()> {
        if let Err((message, why)) = ready!(self.poll(cx)) {
            discarding(note_refusal(actor, why), || drop(message));
        }
        Poll::Ready(())
    }

    fn expire(&mut self, actor: ActorId) {
        if let Some(message) = self.give_up() {
            discarding(note_refusal(actor, Why::Expired), || drop(message));
        }
    }
}

fn deliver(
    mut delivery: Box<dyn AnyDelivery>,
    actor: ActorId,
    deadline: Option<Instant>,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let expiry = if deadline.is_some() { Expiry::AtDeadline } else { Expiry::Never };
        let timeout = deadline.map_or(DEADLINE_DEFAULT, |at| at.saturating_duration_since(now()));
        delivery.begin(Attempt::new(expiry, timeout, None));
        let done = poll_fn(|cx| delivery.poll_done(actor, cx));
        if tokio::time::timeout(timeout, done).await.is_err() {
            delivery.expire(actor);
        }
    })
}

/// Logs why a message was refused, and returns the reason that its callers are given.
fn note_refusal(actor: ActorId, why: Why) -> fn() -> Why {
    tracing::debug!(%actor, %why, "message from a process refused");
    match why {
        Why::Full => || Why::Full,
        Why::Stopped => || Why::Stopped,
        Why::Expired => || Why::Expired,
        Why::Unreachable => || Why::Unreachable,
        _ => || Why::NoRoute,
    }
}
