//! Reaches the windows of a state through serde, since nothing else visits all its fields.

use std::cell::{Cell, RefCell};
use std::ops::Range;

use crate::time::Millis;

/// What the `Tumbling` and `Session` fields of a state hold.
#[derive(Default)]
pub(crate) struct Survey {
    pub(crate) open_ends: Vec<Millis>,
    /// The end of the latest window, even if that has been closed or dropped.
    pub(crate) last_end: Option<Millis>,
    /// The latest start and the latest end among the open `Tumbling` windows.
    pub(crate) open_tumbling: Option<(Millis, Millis)>,
}

thread_local! {
    /// It is there during [`survey`].
    static SURVEY: RefCell<Option<Survey>> = const { RefCell::new(None) };
    /// It is there during [`having_missed`].
    static MISSED_UNTIL: Cell<Option<Millis>> = const { Cell::new(None) };
}

/// Returns what the windows hold that `serialize` writes.
pub(crate) fn survey(serialize: impl FnOnce()) -> Survey {
    SURVEY.set(Some(Survey::default()));
    serialize();
    SURVEY.take().unwrap_or_default()
}

/// Decodes a state whose key has had events up to a time. A window that is created meanwhile is the default of a
/// field which a deploy has added, and so has missed those events.
pub(crate) fn having_missed<T>(until: Millis, deserialize: impl FnOnce() -> T) -> T {
    MISSED_UNTIL.set(Some(until));
    let state = deserialize();
    MISSED_UNTIL.set(None);
    state
}

/// Is the other side of [`having_missed`].
pub(super) fn missed_until() -> Option<Millis> {
    MISSED_UNTIL.get()
}

/// Is the other side of [`survey`].
pub(super) fn show(add: impl FnOnce(&mut Survey)) {
    SURVEY.with_borrow_mut(|survey| survey.as_mut().map(add));
}

impl Survey {
    pub(super) fn add_open_tumbling(&mut self, window: Range<Millis>) {
        let (start, end) = self.open_tumbling.unwrap_or((window.start, window.end));
        self.open_tumbling = Some((start.max(window.start), end.max(window.end)));
    }
}
