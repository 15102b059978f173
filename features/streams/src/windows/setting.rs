//! What the windows in a state know of the handler that is running, and what they tell its stage.
//!
//! Windows are plain values whose methods take only a time and a value, so this passes through the thread.
//! Outside a handler, the defaults apply.

use std::cell::{Cell, RefCell};

use serde::{Deserialize, Serialize};

use crate::limits::{CLOSED_WINDOWS_DEFAULT, LATENESS_DEFAULT};
use crate::time::{Millis, NEVER, millis};

/// How long a closed window can be revised.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Lateness {
    pub(crate) span: Millis,
    /// The number of closed windows that one field keeps.
    pub(crate) windows: usize,
}

/// A result of a window. It replaces the results of the same source that it overlaps and that have a lower
/// revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Origin {
    /// A hash of the kind, the key and the span. Until the stage has added the first two, it is the span.
    pub(crate) source: u64,
    pub(crate) start: Millis,
    pub(crate) end: Millis,
    pub(crate) revision: u32,
}

/// The stage and the event of a handler.
#[derive(Clone, Copy, Default)]
pub(crate) struct Setting {
    pub(crate) lateness: Lateness,
    /// After how long without an event the key is deleted.
    pub(crate) keep: Option<Millis>,
    /// The time that the stream has reached, if the event is late.
    pub(crate) late_at: Option<Millis>,
    pub(crate) origin: Option<Origin>,
}

/// What the windows have done during a handler.
#[derive(Default)]
pub(crate) struct Findings {
    /// The last window that was closed.
    pub(crate) closed: Option<Origin>,
    /// The ends of the closed windows that have changed, and need a timer again.
    pub(crate) reopened: Vec<Millis>,
    pub(crate) is_left_out: bool,
    /// Whether the handler or one of its windows knows that the event may be a revision.
    pub(crate) has_seen_revision: bool,
}

thread_local! {
    static CURRENT: Cell<Option<Setting>> = const { Cell::new(None) };
    static FINDINGS: RefCell<Option<Findings>> = const { RefCell::new(None) };
}

impl Lateness {
    pub(crate) fn stated(span: Millis) -> Self {
        Self { span, windows: u32::MAX as usize }
    }
}

impl Default for Lateness {
    fn default() -> Self {
        Self { span: millis(LATENESS_DEFAULT), windows: CLOSED_WINDOWS_DEFAULT }
    }
}

impl Origin {
    pub(super) fn replaces(&self, earlier: &Self) -> bool {
        self.source == earlier.source
            && self.revision > earlier.revision
            && self.start < earlier.end
            && earlier.start < self.end
    }
}

impl Setting {
    #[inline]
    pub(crate) fn current() -> Self {
        CURRENT.get().unwrap_or_default()
    }

    /// Runs a handler, which must not unwind.
    #[inline]
    pub(crate) fn around<T>(self, handler: impl FnOnce() -> T) -> (T, Option<Findings>) {
        CURRENT.set(Some(self));
        let result = handler();
        CURRENT.set(None);
        (result, FINDINGS.take())
    }

    /// Whether the event is within the lateness of a window with this end.
    pub(super) fn allows(&self, end: Millis) -> bool {
        self.late_at.is_none_or(|now| now.saturating_sub(end) < self.lateness.span)
    }

    /// Whether a window from this time on may have been deleted together with its key.
    pub(super) fn may_have_lost(&self, start: Millis) -> bool {
        let now = self.late_at.unwrap_or(NEVER);
        self.keep.is_some_and(|keep| now.saturating_sub(start) >= keep)
    }
}

impl Findings {
    pub(crate) fn note(change: impl FnOnce(&mut Self)) {
        if CURRENT.get().is_some() {
            FINDINGS.with_borrow_mut(|findings| change(findings.get_or_insert_default()));
        }
    }

    /// Returns the last window that the running handler has closed.
    #[inline]
    pub(crate) fn last_closed() -> Option<Origin> {
        FINDINGS.with_borrow(|findings| findings.as_ref()?.closed)
    }

    #[cold]
    pub(super) fn leave_out() {
        Self::note(|findings| (findings.is_left_out, findings.has_seen_revision) = (true, true));
    }
}

/// Leaves a revision out of a window that cannot take its earlier result back. Returns whether it has.
#[inline]
pub(super) fn leaves_revision_out() -> bool {
    let is_revision = CURRENT.get().and_then(|it| it.origin).is_some_and(|it| it.revision > 0);
    if is_revision {
        Findings::leave_out();
    }
    is_revision
}
