//! How the holder of a reply learns that its caller has given up.

use std::sync::{Arc, OnceLock};

use tokio::sync::SetOnce;

use super::remote::{Relayed, RemoteReply};
use super::{CallState, PendingAnswer, Reply, Side, complete};
use crate::carrier::{CancelWatcher, Carrier};
use crate::error::{CallError, Lost};
use crate::mailbox::sync::{Ordering, fence};
use crate::wire::CallId;

impl<T: Send + 'static> Reply<T> {
    /// Whether the caller has given up: its call was dropped, [cancelled](crate::Call::cancel) or
    /// has timed out, or its node is dead. From another node, this takes one message to arrive.
    ///
    /// A message is handled even if its caller has given up. To skip it, check this first.
    #[must_use]
    pub fn is_abandoned(&self) -> bool {
        match &self.0 {
            Side::Local(slot) => slot.is_abandoned() || slot.about().cancelled.is_set(),
            Side::Remote(remote) => {
                remote.cancelled.is_set() || remote.carrier.is_cancelled(remote.call)
            }
            Side::Unwanted => false,
            Side::Spent => true,
        }
    }

    /// Waits until the caller [has given up](Self::is_abandoned).
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    ///
    /// # Examples
    /// ```
    /// # use mobula_actors::Reply;
    /// # async fn search() -> u32 { 7 }
    /// # async fn handle(reply: Reply<u32>) {
    /// tokio::select! {
    ///     found = search() => reply.send(found),
    ///     () = reply.abandoned() => {}
    /// }
    /// # }
    /// ```
    pub async fn abandoned(&self) {
        let flag = match &self.0 {
            Side::Local(slot) => slot.about().cancelled.flag(),
            Side::Remote(remote) => {
                remote.carrier.watch_cancel(remote.call, Arc::<RemoteReply>::downgrade(remote));
                remote.cancelled.flag()
            }
            Side::Unwanted => return std::future::pending().await,
            Side::Spent => return,
        };
        // Either a caller that gives up now sees the flag, or this sees that it is gone.
        fence(Ordering::SeqCst);
        if !self.is_abandoned() {
            flag.wait().await;
        }
    }
}

impl<T> PendingAnswer<T> {
    /// Stops waiting, and tells the holder of the reply.
    #[inline(never)]
    pub(crate) fn abandon(&mut self) {
        self.0.abandon();
        self.call_state().released(|carrier, call| _ = carrier.cancel(call));
    }

    /// Stops waiting for a reply whose holder has no work to stop, without telling other nodes.
    pub(crate) fn release(&mut self) {
        self.0.abandon();
        self.call_state().released(|_, _| {});
    }

    /// Tells the holder of the reply that no answer is needed, and keeps waiting.
    pub(crate) fn cancel(&self) {
        self.call_state().cancelled.set();
        // Pairs with the fence in `mark_sent`.
        fence(Ordering::SeqCst);
        pass_on(self.call_state(), &|error| complete(self.0.slot(), Err(error)));
    }
}

impl CallState {
    /// Called after the slot was abandoned.
    fn released(&self, notify: fn(&dyn Carrier, CallId)) {
        fence(Ordering::SeqCst);
        self.cancelled.set_if_awaited();
        if let Some((carrier, call)) = self.sent_as() {
            notify(carrier, call);
            carrier.forget(call);
        }
    }

    /// Releases the number of the call if its reply has left this node.
    pub(super) fn forget(&self) {
        if let Some((carrier, call)) = self.sent_as() {
            carrier.forget(call);
        }
    }

    fn sent_as(&self) -> Option<(&dyn Carrier, CallId)> {
        let number = self.sent.load(Ordering::Acquire);
        let carrier = self.carrier.get().filter(|_| number != 0)?;
        Some((&**carrier, CallId { origin: carrier.node(), number }))
    }
}

/// Passes a cancellation on if the reply has left this node.
pub(super) fn pass_on(state: &CallState, complete_with: &dyn Fn(CallError)) {
    if let Some((carrier, call)) = state.sent_as()
        && !carrier.cancel(call)
    {
        carrier.forget(call);
        complete_with(CallError::Unknown(Lost::Dropped));
    }
}

impl CancelWatcher for RemoteReply {
    fn cancelled(&self) {
        self.cancelled.set();
    }
}

impl CancelWatcher for Relayed {
    fn cancelled(&self) {
        let number = self.number.load(Ordering::Acquire);
        let call = CallId { origin: self.carrier.node(), number };
        if !self.carrier.cancel(call) {
            self.carrier.forget(call);
            self.remote.carrier.reply(self.remote.call, Err(CallError::Unknown(Lost::Dropped)));
        }
    }
}

/// A flag that can be awaited. It is allocated on first use, which most calls never get to.
#[derive(Default)]
pub(super) struct Signal(OnceLock<Box<SetOnce<()>>>);

impl Signal {
    pub(super) fn is_set(&self) -> bool {
        self.0.get().is_some_and(|flag| flag.initialized())
    }

    fn set(&self) {
        // An error means that it is already set.
        let _ = self.flag().set(());
    }

    fn set_if_awaited(&self) {
        if self.0.get().is_some() {
            self.set();
        }
    }

    fn flag(&self) -> &SetOnce<()> {
        self.0.get_or_init(Box::default)
    }
}
