//! The windows that have an end, at which a timer closes them.

use serde::{Deserialize, Serialize, Serializer};

use super::panes::{Panes, Shape};
use super::{Merge, Stats, survey};
use crate::time::Millis;

/// What [`Tumbling::close`] and [`Session::close`] return.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Window<V = Stats> {
    /// Its first millisecond.
    pub start: Millis,
    /// The first millisecond after it.
    pub end: Millis,
    /// The summary of its values.
    pub value: V,
}

/// Consecutive windows of `SPAN` milliseconds, counted from 1970 in UTC.
///
/// A window opens with its first value, and stays until it is closed, even if later ones open meanwhile.
/// A late value opens its closed window again, within the [lateness](crate::Stream::lateness) of the stream,
/// and is left out beyond that. Windows never overlap, so after a deploy that changes the span, the first new
/// window may be shorter.
///
/// # Examples
/// ```
/// use mobula_streams::{MINUTE, Tumbling};
///
/// let mut sales = Tumbling::<MINUTE>::default();
/// // `handle` passes the end to `ctx.wake_at`, and `wake` emits what `close` returns.
/// let end = sales.add(1_500, 20.0);
/// assert_eq!(sales.close(end - 1), None);
/// assert_eq!(sales.close(end).map(|it| (it.start, it.end, it.value.sum)), Some((0, MINUTE, 20.0)));
/// ```
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(transparent)]
pub struct Tumbling<const SPAN: Millis, V = Stats>(Panes<V>);

impl<const SPAN: Millis, V: Merge> Tumbling<SPAN, V> {
    /// Adds a value to the window of its time, and returns the end of that window.
    pub fn add(&mut self, time: Millis, value: impl Into<V>) -> Millis {
        const { assert!(SPAN > 0, "a span must be positive") };
        self.0.add(Shape::Tumbling(SPAN), time, value.into())
    }

    /// Returns the end of the oldest open window, if there is one.
    #[must_use]
    pub fn end(&self) -> Option<Millis> {
        self.0.end()
    }

    /// Closes and returns the oldest open window, if it is over at `now`. A window of which the stream has seen
    /// only a part is withheld and counted.
    pub fn close(&mut self, now: Millis) -> Option<Window<V>> {
        self.0.close(Shape::Tumbling(SPAN), now)
    }
}

impl<const SPAN: Millis, V: Serialize> Serialize for Tumbling<SPAN, V> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        survey::show(|survey| self.0.open().for_each(|window| survey.add_open_tumbling(window)));
        self.0.serialize(serializer)
    }
}

/// Windows that start with a value, and end `GAP` milliseconds after their last value.
///
/// A session stays until it is closed, even if later ones open meanwhile. A late value opens its
/// closed session again, within the [lateness](crate::Stream::lateness) of the stream, and joins two sessions
/// if it fills the gap between them. A deploy that changes the gap does not shorten an open session.
///
/// # Examples
/// ```
/// use mobula_streams::{MINUTE, Session};
///
/// let mut visit = Session::<MINUTE>::default();
/// let first_end = visit.add(0, 1.0);
/// let end = visit.add(500, 1.0);
/// // The timer for an earlier end does no harm, though `ctx.cancel_wake` saves its memory.
/// assert_eq!(visit.close(first_end), None);
/// assert_eq!(visit.close(end).map(|it| (it.end, it.value.count)), Some((MINUTE + 500, 2)));
/// ```
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Session<const GAP: Millis, V = Stats>(Panes<V>);

impl<const GAP: Millis, V: Merge> Session<GAP, V> {
    /// Adds a value to the session of its time, and returns the new end of that session.
    pub fn add(&mut self, time: Millis, value: impl Into<V>) -> Millis {
        const { assert!(GAP > 0, "a gap must be positive") };
        self.0.add(Shape::Session(GAP), time, value.into())
    }

    /// Returns the end of the oldest open session, if there is one.
    #[must_use]
    pub fn end(&self) -> Option<Millis> {
        self.0.end()
    }

    /// Closes and returns the oldest open session, if it is over at `now`. A session of which the stream may have
    /// missed the beginning is withheld and counted.
    pub fn close(&mut self, now: Millis) -> Option<Window<V>> {
        self.0.close(Shape::Session(GAP), now)
    }
}
