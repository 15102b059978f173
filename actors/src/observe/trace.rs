//! Spans that follow messages.
//!
//! An envelope has no space for a span. It contains a tag instead, and the span is stored in a ring
//! buffer of the engine until the message is handled. Spans of lost messages need no cleanup, since
//! the oldest entry is overwritten.
//!
//! Invariants:
//! - **TR-1** The span of a waiting message stays open until [`SPANS_MAX`] later ones are stored;
//!   then the message is handled without it.
//! - **TR-2** A handler runs in a span `handle` if and only if its message was sent within an
//!   enabled span. For a call, that span is the parent, since the caller waits. For other messages
//!   it only follows from it: a parent stays open as long as its children, and actors can pass
//!   messages on forever.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

use tracing::level_filters::LevelFilter;
use tracing::{Dispatch, Span, info_span};

use crate::cell::CellState;
use crate::engine::Engine;
use crate::observe::IS_OBSERVED;

/// The maximum number of messages of one engine with a span.
pub const SPANS_MAX: usize = 65_536;

/// Whether any span is enabled. If not, this is one load of a static.
#[inline]
pub(crate) fn is_on() -> bool {
    IS_OBSERVED && LevelFilter::current() != LevelFilter::OFF
}

/// Returns the W3C `traceparent` of the current span, if that is part of a trace.
type Propagator = OnceLock<fn() -> Option<String>>;

impl Engine {
    /// Makes messages to other nodes carry the `traceparent` that `current` returns. Only the first
    /// call has an effect.
    #[doc(hidden)]
    pub fn propagate_traces(&self, current: fn() -> Option<String>) {
        self.core().span_store.propagator.get_or_init(|| current);
    }

    /// Whether [`propagate_traces`](Self::propagate_traces) has been called.
    #[doc(hidden)]
    pub fn propagates_traces(&self) -> bool {
        self.core().span_store.propagator.get().is_some()
    }

    /// Returns the `traceparent` for a message that is sent now.
    #[doc(hidden)]
    #[inline]
    pub fn traceparent(&self) -> Option<String> {
        self.core().span_store.propagator.get()?()
    }
}

/// The spans of messages that are waiting.
#[derive(Default)]
pub(crate) struct SpanStore {
    ring: Mutex<Ring>,
    propagator: Propagator,
}

#[derive(Default)]
struct Ring {
    next: u32,
    /// By tag, modulo [`SPANS_MAX`].
    spans: Vec<Option<(u32, Span)>>,
    /// The spans of messages from other nodes, by tag. They are never overwritten, because the
    /// credit of the message is stored with them.
    remote: BTreeMap<u32, (Span, u32)>,
    next_remote: u32,
}

impl SpanStore {
    /// Stores `span` and returns its tag, which is below `tags`.
    pub(crate) fn put(&self, span: Span, tags: u32) -> u32 {
        let mut ring = self.ring();
        let tag = ring.next;
        ring.next = (tag + 1) % tags;
        let place = tag as usize % SPANS_MAX;
        if place >= ring.spans.len() {
            ring.spans.resize_with(place + 1, || None);
        }
        let oldest = ring.spans[place].replace((tag, span));
        drop(ring);
        // The code of the subscriber runs outside the lock.
        drop(oldest);
        tag
    }

    pub(crate) fn take(&self, tag: u32) -> Option<Span> {
        let mut ring = self.ring();
        let place = ring.spans.get_mut(tag as usize % SPANS_MAX)?;
        place.take_if(|(waits, _)| *waits == tag).map(|(_, span)| span)
    }

    /// Stores `span` with `credit` and returns a tag below `tags`, or `None` if there is no room.
    pub(crate) fn put_remote(&self, span: Span, credit: u32, tags: u32) -> Option<u32> {
        let mut ring = self.ring();
        let tag = ring.next_remote;
        ring.next_remote = (tag + 1) % tags;
        if ring.remote.len() >= SPANS_MAX || ring.remote.contains_key(&tag) {
            return None;
        }
        ring.remote.insert(tag, (span, credit));
        Some(tag)
    }

    pub(crate) fn take_remote(&self, tag: u32) -> Option<(Span, u32)> {
        self.ring().remote.remove(&tag)
    }

    fn ring(&self) -> MutexGuard<'_, Ring> {
        // No user code runs under this lock, so the data is consistent even if it is poisoned.
        self.ring.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The span from which a message was sent.
pub(crate) struct Origin {
    pub(crate) span: Span,
    pub(crate) is_call: bool,
}

impl Origin {
    /// Creates the span for the handler of the message (TR-2).
    #[cold]
    pub(crate) fn handling(self, cell: &CellState) -> Span {
        let (actor, kind, sender) = (cell.id(), cell.kind_info().kind, self.span);
        // Created by the subscriber that owns the span of the sender.
        let span = sender.with_subscriber(|(id, dispatch): (_, &Dispatch)| {
            tracing::dispatcher::with_default(dispatch, || {
                if self.is_call {
                    return info_span!(parent: id, "handle", %actor, kind);
                }
                let span = info_span!(parent: None, "handle", %actor, kind);
                span.follows_from(id.clone());
                span
            })
        });
        span.unwrap_or_else(Span::none)
    }

    /// Connects the message to the current span, in which it is handled together with others.
    #[cold]
    pub(crate) fn join(self) {
        Span::current().follows_from(self.span.id());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // TR-1
    #[test]
    fn the_span_that_waits_the_longest_is_let_go() {
        let span_store = SpanStore::default();
        let first = span_store.put(Span::none(), u32::MAX);
        let second = span_store.put(Span::none(), u32::MAX);
        for _ in 0..SPANS_MAX - 1 {
            span_store.put(Span::none(), u32::MAX);
        }
        assert!(span_store.take(first).is_none());
        assert!(span_store.take(second).is_some() && span_store.take(second).is_none());
        assert_eq!(span_store.ring().spans.len(), SPANS_MAX);
    }

    #[test]
    fn tags_begin_again() {
        let span_store = SpanStore::default();
        let tags: Vec<_> = (0..5).map(|_| span_store.put(Span::none(), 3)).collect();
        assert_eq!(tags, [0, 1, 2, 0, 1]);
        assert!(span_store.take(2).is_some() && span_store.take(3).is_none());
    }
}
