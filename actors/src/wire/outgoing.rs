//! An encoded message, with the registrations that are undone unless it is sent (W-1).

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use smallvec::SmallVec;

use super::{CallId, Payloads, Schema};
use crate::error::Why;

/// A registration that encoding has made.
pub(crate) trait Rollback: Send + Sync {
    /// Undoes the registration, because the message was not sent.
    fn roll_back(&self);
    /// Called instead if the message was sent.
    fn commit(&self) {}
    /// Called before `roll_back` if it is certain that nobody has kept the bytes of the message.
    fn withdraw(&self) {}
}

/// An action that runs only if the message is sent.
pub(super) struct WhenSent<F>(pub(super) F);

impl<F: Fn() + Send + Sync> Rollback for WhenSent<F> {
    fn roll_back(&self) {}

    fn commit(&self) {
        self.0();
    }
}

/// An action that runs only if the message is withdrawn.
pub(super) struct WhenWithdrawn<F>(pub(super) F);

impl<F: Fn() + Send + Sync> Rollback for WhenWithdrawn<F> {
    fn roll_back(&self) {}

    fn withdraw(&self) {
        self.0();
    }
}

/// An encoded message that was not sent yet. Dropping it undoes the registrations of the encoding.
#[derive(Default)]
pub struct Outgoing {
    /// The message, encoded with postcard, or with MessagePack if the carrier has an
    /// [`Interchange`].
    ///
    /// [`Interchange`]: crate::interchange::Interchange
    pub head: Vec<u8>,
    /// The payloads of the message.
    pub payloads: Payloads,
    /// The calls that wait for an answer to this message. If it is refused, calls from the sending
    /// node must be answered `Rejected`, and those from other nodes `Unknown`, because they were
    /// forwarded (W-3).
    pub calls: SmallVec<CallId, 1>,
    /// The protocol of a message to an actor; `None` for answers and arguments.
    pub schema: Option<&'static Schema>,
    /// Whether `head` is encoded with names. Only a carrier that takes names gets such a message.
    #[doc(hidden)]
    pub is_named: bool,
    /// Set by the carrier if the receiver must get names. If it has refused a message without them for
    /// that reason, the sender encodes it again.
    #[doc(hidden)]
    pub needs_names: bool,
    pub(super) rollbacks: Rollbacks,
}

/// The registrations of an encoded message, which are undone when this is dropped (W-1).
#[derive(Default)]
pub(crate) struct Rollbacks {
    registrations: SmallVec<Arc<dyn Rollback>, 1>,
    /// The bytes are of no use to anybody, unless the message is sent after all.
    pub(super) is_withdrawn: bool,
}

impl Rollbacks {
    pub(crate) fn push(&mut self, rollbacks: Arc<dyn Rollback>) {
        self.registrations.push(rollbacks);
    }
}

impl Drop for Rollbacks {
    #[inline]
    fn drop(&mut self) {
        for registration in &self.registrations {
            if self.is_withdrawn {
                registration.withdraw();
            }
            registration.roll_back();
        }
    }
}

impl Outgoing {
    /// Returns the total size of the message and its payloads in bytes.
    #[inline]
    #[must_use]
    pub fn len(&self) -> usize {
        self.head.len() + self.payloads.iter().map(Bytes::len).sum::<usize>()
    }

    /// Whether the message is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Asks the sender to encode the message with names, and returns the refusal for this encoding.
    #[doc(hidden)]
    pub fn ask_for_names(&mut self) -> Why {
        self.needs_names = true;
        self.rollbacks.is_withdrawn = true;
        Why::Incompatible("its receiver may have another version of its type".into())
    }

    /// Whether the message was refused because it has no names.
    pub(crate) fn lacks_names(&self) -> bool {
        self.needs_names && !self.is_named
    }

    /// Marks the message as sent, which keeps its calls registered.
    #[inline]
    pub fn sent(&mut self) {
        while let Some(registration) = self.rollbacks.registrations.pop() {
            registration.commit();
        }
    }
}

impl fmt::Debug for Outgoing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Outgoing").field("bytes", &self.len()).field("calls", &self.calls).finish()
    }
}
