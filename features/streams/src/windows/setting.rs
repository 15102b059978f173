//! What the windows in a state know of the handler that is running, and what they tell its stage.
//!
//! Windows are plain values whose methods take only a time and a value, so this passes through the thread.
//! Outside a handler, the defaults apply.

use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::sync::{Arc, OnceLock};

use serde::{Deserialize, Serialize};

use crate::limits::{
    CLOSED_WINDOWS_DEFAULT, LATENESS_DEFAULT, REPLACEABLE_RESULTS_MAX,
    REPLACEABLE_RESULTS_WITH_LATENESS_MAX,
};
use crate::time::{Millis, NEVER, millis};

/// How long a closed window can be revised.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Lateness {
    pub(crate) span: Millis,
    /// The number of closed windows that one field keeps.
    pub(crate) windows: usize,
    /// The number of results of other windows that one field can replace.
    pub(crate) results: usize,
    /// Whether the program has stated it, and so has asked for revisions in all sinks.
    pub(crate) is_stated: bool,
}

/// A result of a window. A revision replaces the results of the same source that it overlaps.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Origin {
    /// A hash of the kind, the key and the field. All `Tumbling` windows of a key with the same bounds count
    /// as one, since they are revised together (PN-3). The stage adds the kind and the key.
    pub(crate) source: u64,
    pub(crate) start: Millis,
    pub(crate) end: Millis,
    pub(crate) revision: u32,
    /// The results of one call of `wake` do not replace each other. A declared stage has 0 here, or
    /// [`RETRACTION`].
    pub(crate) call: u64,
}

/// The stage and the event of a handler.
#[derive(Clone, Copy, Default)]
pub(crate) struct Setting {
    pub(crate) lateness: Lateness,
    /// After how long without an event the key is deleted.
    pub(crate) keep: Option<Millis>,
    /// What [`Graph::sends_once`](crate::graph::Graph::sends_once) says of the stage.
    pub(crate) sends_once: bool,
    /// The stage has not seen all events up to this time, because it was added or rewound.
    pub(crate) missed_until: Option<Millis>,
    /// Windows that begin by this time may have been deleted with their keys, under shorter settings than today's.
    pub(crate) freed_until: Option<Millis>,
    /// The time that the stream has reached, if the event is late.
    pub(crate) late_at: Option<Millis>,
    pub(crate) origin: Option<Origin>,
    /// The windows of the key before this time are lost, because it was forgotten or a timer has failed.
    pub(crate) lost_until: Option<Millis>,
    /// The `Tumbling` windows that have begun by this time were open when the key was forgotten.
    pub(crate) cut_at: Option<Millis>,
    /// A number that no other call of `wake` has. It is arbitrary, reaches no sink, and is 0 in `handle`.
    pub(crate) call: u64,
    pub(crate) is_overdue: bool,
}

/// What the windows have done during a handler.
#[derive(Default)]
pub(crate) struct Findings {
    /// The last window that was closed.
    pub(crate) closed: Option<Origin>,
    /// The fields that have closed a window, each with the end of that.
    pub(super) closings: Vec<(u64, Millis)>,
    /// Whether nothing was emitted since that window, and whether unlike windows were closed in that time.
    pub(super) unsent: Option<bool>,
    /// Whether an event was emitted after unlike windows, so that it is unknown whose result it is.
    pub(crate) is_mixed: bool,
    /// The longest gap of the sessions that it has tried to close.
    pub(crate) gap: Millis,
    /// The ends of the closed windows that have changed, and need a timer again.
    pub(crate) reopened: Vec<Millis>,
    /// Whether a field that has closed a window has a later window, which forgetting the key would lose.
    pub(crate) has_later_window: bool,
    pub(crate) is_left_out: bool,
    /// The number of windows that were due, but lack a part.
    pub(crate) withheld: u64,
    /// Whether a revision has moved a result within a `Session`, which cannot shrink or split for that.
    pub(crate) has_moved_in_session: bool,
    /// The start of the window that the event revises, if a field has not had its earlier result.
    pub(crate) unmatched: Option<Millis>,
    /// The ends of the windows that have left the event out only because the stage sends its windows once.
    pub(crate) final_ends: Vec<Millis>,
    /// Whether the handler or one of its windows knows that the event may be a revision.
    pub(crate) has_seen_revision: bool,
    /// Whether the handler itself has looked at the revision.
    pub(crate) has_asked_for_revision: bool,
    /// Whether the handler has asked if it is late.
    pub(crate) has_seen_lateness: bool,
    /// Each field on which it has called `close` shares this, if the stage sends its windows once.
    pub(super) seal: Option<Seal>,
}

/// The time up to which windows are final. Whether they are is known only when the handler that closes them has
/// returned, and by then the stage cannot reach them in the state in any other way.
pub(super) type Seal = Arc<OnceLock<Millis>>;

/// Dropping this brings the earlier setting back.
pub(crate) struct Entered(Option<Setting>);

thread_local! {
    static CURRENT: Cell<Option<Setting>> = const { Cell::new(None) };
    /// The one thing that each `add` to any window has to know.
    static IS_REVISION: Cell<bool> = const { Cell::new(false) };
    static FINDINGS: RefCell<Option<Box<Findings>>> = const { RefCell::new(None) };
}

impl Lateness {
    pub(crate) fn stated(span: Millis) -> Self {
        let (windows, results) = (u32::MAX as usize, REPLACEABLE_RESULTS_WITH_LATENESS_MAX);
        Self { span, windows, results, is_stated: true }
    }
}

impl Default for Lateness {
    fn default() -> Self {
        Self {
            span: millis(LATENESS_DEFAULT),
            windows: CLOSED_WINDOWS_DEFAULT,
            results: REPLACEABLE_RESULTS_MAX,
            is_stated: false,
        }
    }
}

/// In place of the number of a call, this makes an event a revision that only takes its result back.
const RETRACTION: u64 = u64::MAX;

impl Origin {
    /// Returns that of a result of a declared stage, which replaces nothing by itself.
    pub(crate) fn of_declared(source: u64, Range { start, end }: Range<Millis>) -> Self {
        Self { source, start, end, revision: 0, call: 0 }
    }

    pub(crate) fn retracted(self) -> Self {
        Self { revision: 1, call: RETRACTION, ..self }
    }

    pub(crate) fn is_retraction(&self) -> bool {
        self.call == RETRACTION
    }

    pub(crate) fn is_declared(&self) -> bool {
        self.call == 0 || self.is_retraction()
    }

    pub(crate) fn replaces(&self, earlier: &Self) -> bool {
        self.source == earlier.source
            && self.revision > 0
            && self.call != earlier.call
            && self.start < earlier.end
            && earlier.start < self.end
    }
}

impl Setting {
    #[inline]
    pub(crate) fn current() -> Self {
        CURRENT.get().unwrap_or_default()
    }

    /// Makes this the current setting.
    pub(crate) fn enter(self) -> Entered {
        Entered(install(Some(self)))
    }

    /// Whether the event is within the lateness of a window with this end.
    pub(super) fn allows(&self, end: Millis) -> bool {
        self.late_at.is_none_or(|now| now.saturating_sub(end) < self.lateness.span)
    }

    /// Whether a window from this time on may have been deleted together with its key.
    pub(super) fn may_have_lost(&self, start: Millis) -> bool {
        let now = self.late_at.unwrap_or(NEVER);
        self.keep.is_some_and(|keep| now.saturating_sub(start) >= keep)
            || (self.late_at.is_some() && self.freed_until >= Some(start))
    }
}

impl Drop for Entered {
    fn drop(&mut self) {
        install(self.0);
    }
}

impl Findings {
    /// Returns the findings of the handler that has just run, if there are any.
    #[inline]
    pub(crate) fn take() -> Option<Box<Self>> {
        FINDINGS.take()
    }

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

    /// Returns the window whose result an event is that `wake` emits now.
    pub(crate) fn take_result() -> Option<Origin> {
        FINDINGS.with_borrow_mut(|findings| {
            let findings = findings.as_mut()?;
            findings.is_mixed |= findings.unsent.take().unwrap_or(false);
            findings.closed
        })
    }

    /// Whether a revised window was closed, and nothing was emitted for it.
    pub(crate) fn has_unsent_revision(&self) -> bool {
        self.unsent.is_some() && self.closed.is_some_and(|window| window.revision > 0)
    }

    /// Makes the windows final that the handler has closed and sent without looking at the revision (PN-4).
    pub(crate) fn seal_windows(&self) {
        if let Some(seal) = &self.seal
            && !self.has_asked_for_revision
            && let Some(end) = self.closings.iter().map(|(_, end)| *end).max()
        {
            seal.get_or_init(|| end);
        }
    }

    /// Windows with the same source that are closed in a row have one result.
    pub(super) fn add_closing(&mut self, field: u64, mut window: Origin) {
        self.closings.push((field, window.end));
        let before = self.closed.filter(|_| self.unsent.is_some());
        window.revision = window.revision.max(before.map_or(0, |it| it.revision));
        let is_unlike = before.is_some_and(|it| (it.source, it.end) != (window.source, window.end));
        (self.closed, self.unsent) = (Some(window), Some(is_unlike || self.unsent == Some(true)));
    }

    #[cold]
    pub(super) fn leave_out() {
        Self::note(|findings| (findings.is_left_out, findings.has_seen_revision) = (true, true));
    }
}

/// Leaves a revision out of a window that cannot take its earlier result back. Returns whether it has.
#[inline]
pub(super) fn leaves_revision_out() -> bool {
    let is_revision = IS_REVISION.get();
    if is_revision {
        Findings::leave_out();
    }
    is_revision
}

/// Returns the earlier setting.
fn install(setting: Option<Setting>) -> Option<Setting> {
    IS_REVISION.set(setting.and_then(|it| it.origin).is_some_and(|origin| origin.revision > 0));
    CURRENT.replace(setting)
}
