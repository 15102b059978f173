//! Which error a caller gets when its reply is dropped without an answer (W-3).

use std::cell::Cell;

use crate::error::{CallError, Why};
use crate::id::ActorId;

thread_local! {
    static DISCARDING: Cell<Option<Discarding>> = const { Cell::new(None) };
}

#[derive(Clone, Copy)]
struct Discarding {
    why: fn() -> Why,
    /// The actor that should have handled the messages; `None` if they reached none.
    by: Option<ActorId>,
}

/// Runs `body`, which drops unhandled messages. Their replies return `Rejected(why())` instead of
/// `Unknown`, unless they were forwarded by an actor that had handled their original message.
#[inline(always)]
pub fn discarding<R>(why: fn() -> Why, body: impl FnOnce() -> R) -> R {
    discarding_by(None, why, body)
}

/// Like [`discarding`], for a reason that is only known at run time.
pub fn discarding_for<R>(why: &Why, body: impl FnOnce() -> R) -> R {
    scoped_tls::scoped_thread_local!(static REASON: Why);
    REASON.set(why, || discarding(|| REASON.with(Why::clone), body))
}

/// Like [`discarding`], for messages to the actor `by`.
#[inline(always)]
pub(crate) fn discarding_by<R>(
    by: Option<ActorId>,
    why: fn() -> Why,
    body: impl FnOnce() -> R,
) -> R {
    struct Restore(Option<Discarding>);
    impl Drop for Restore {
        #[inline]
        fn drop(&mut self) {
            DISCARDING.with(|slot| slot.set(self.0));
        }
    }
    let _restore = Restore(DISCARDING.with(|slot| slot.replace(Some(Discarding { why, by }))));
    body()
}

/// Returns the error for a reply that is dropped without an answer. `is_first` returns whether the
/// reply is still in its original message, given the actor that should have handled it.
pub(crate) fn unanswered(is_first: impl FnOnce(Option<ActorId>) -> bool) -> CallError {
    match DISCARDING.with(Cell::get) {
        Some(Discarding { why, by }) if is_first(by) => CallError::Rejected(why()),
        _ => CallError::Unknown(crate::error::Lost::Dropped),
    }
}
