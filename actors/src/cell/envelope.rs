//! A message in a mailbox with its metadata.

use tracing::Span;

use crate::cell::CellState;
use crate::engine::Engine;
use crate::error::Why;
use crate::id::Epoch;
use crate::observe::{Origin, is_traced};

/// A message in a mailbox.
#[derive(Debug)]
pub(crate) struct Envelope<M> {
    pub(crate) message: M,
    /// The deadline on the millisecond clock of the engine; 0 for none.
    pub(crate) deadline_ms: u32,
    /// Where to return the credit of the message; 0 for nowhere. Values from [`LOCAL`] on hold the
    /// tag of a span instead.
    pub(crate) credit: u32,
}

/// An envelope without its message. Functions that are not inlined take this: if they borrowed the
/// envelope, every message would be copied through the stack, which takes longer than the queue.
pub(crate) type Metadata = Envelope<()>;

/// Local messages have no credit. This bit is set instead, above the tag of the span that belongs
/// to the message.
const LOCAL: u32 = 1 << 31;
/// The message is for one run only. Its epoch is stored in place of the deadline.
const FOR_ONE_RUN: u32 = LOCAL | 1 << 30;
/// Set beside the epoch if a timer has sent the message.
const TICK: u32 = 1 << 31;
/// The tag for "no span".
const NO_SPAN: u32 = !FOR_ONE_RUN;
/// Set in the tag of a message from another node, whose credit is stored with its span.
const REMOTE: u32 = 1 << 29;
/// The number of tags of either kind.
const TAGS: u32 = 1 << 28;

impl<M> Envelope<M> {
    pub(crate) fn new(message: M, deadline_ms: u32) -> Self {
        Self { message, deadline_ms, credit: 0 }
    }

    /// Creates a message that is only delivered to the run `epoch`.
    pub(crate) fn of_run(message: M, epoch: Epoch) -> Self {
        Self { message, deadline_ms: epoch.0 as u32 & !TICK, credit: FOR_ONE_RUN | NO_SPAN }
    }

    /// Like [`of_run`](Self::of_run), for a timer, whose messages are not worth waiting for.
    pub(crate) fn tick(message: M, epoch: Epoch) -> Self {
        Self { message, deadline_ms: epoch.0 as u32 | TICK, credit: FOR_ONE_RUN | NO_SPAN }
    }

    #[inline]
    pub(crate) fn is_tick(&self) -> bool {
        self.credit >= FOR_ONE_RUN && self.deadline_ms & TICK != 0
    }

    /// Whether a pipe, a port or a stream of one run has sent the message.
    pub(crate) fn is_result(&self) -> bool {
        self.credit >= FOR_ONE_RUN && !self.is_tick()
    }

    #[inline(always)]
    pub(crate) fn split(self) -> (M, Metadata) {
        let Self { message, deadline_ms, credit } = self;
        (message, Envelope { message: (), deadline_ms, credit })
    }

    /// Whether the message has no metadata.
    #[inline]
    pub(crate) fn is_plain(&self) -> bool {
        self.credit == 0 && self.deadline_ms == 0
    }

    /// Returns why the run `epoch` must not handle the message, if there is a reason.
    #[inline]
    pub(crate) fn refusal(&self, epoch: Epoch, engine: &Engine) -> Option<fn() -> Why> {
        if self.credit >= FOR_ONE_RUN {
            return ((self.deadline_ms ^ epoch.0 as u32) & !TICK != 0).then_some(|| Why::Stopped);
        }
        engine.has_passed(self.deadline_ms).then_some(|| Why::Expired)
    }

    /// Returns the deadline on the clock of the engine; 0 for none.
    #[inline]
    pub(crate) fn expiry_ms(&self) -> u32 {
        if self.credit >= FOR_ONE_RUN { 0 } else { self.deadline_ms }
    }

    /// Returns the credit of a message that has left the mailbox.
    #[inline]
    pub(crate) fn return_credit(&mut self, engine: &Engine) {
        // This restores the credit that a tag has replaced.
        drop(self.origin(engine));
        if self.credit < LOCAL {
            engine.return_credit(self.credit);
        }
    }

    /// Attaches a span to a message from another node.
    #[cold]
    pub(crate) fn attach_remote_span(&mut self, span: Span, engine: &Engine) {
        if let Some(tag) = engine.core().span_store.put_remote(span, self.credit, TAGS) {
            self.credit = LOCAL | REMOTE | tag;
        }
    }

    /// Attaches the current span to the message.
    #[inline(always)]
    pub(crate) fn attach_span(&mut self, cell: &CellState) {
        if is_traced() {
            self.credit = with_current_span(self.credit, cell.engine());
        }
    }

    #[inline]
    pub(crate) fn has_span(&self) -> bool {
        self.credit >= LOCAL && self.credit & NO_SPAN != NO_SPAN
    }

    /// Takes the span that belongs to the message.
    #[inline]
    pub(crate) fn origin(&mut self, engine: &Engine) -> Option<Origin> {
        if !self.has_span() {
            return None;
        }
        let span = self.take_span(engine);
        let is_call = self.credit < FOR_ONE_RUN && self.deadline_ms != 0;
        Some(Origin { span: span?, is_call })
    }

    #[cold]
    fn take_span(&mut self, engine: &Engine) -> Option<Span> {
        let (store, tag) = (&engine.core().span_store, self.credit & NO_SPAN);
        self.credit |= NO_SPAN;
        if tag < REMOTE {
            return store.take(tag);
        }
        let (span, credit) = store.take_remote(tag - REMOTE)?;
        self.credit = credit;
        Some(span)
    }

    /// Returns the message of an envelope that was not delivered.
    #[inline(always)]
    pub(crate) fn into_message(self, cell: &CellState) -> M {
        let (message, mut metadata) = self.split();
        drop(metadata.origin(cell.engine()));
        message
    }

    #[inline]
    pub(crate) fn release_span(&mut self, cell: &CellState) {
        if self.credit >= LOCAL {
            drop(self.origin(cell.engine()));
        }
    }
}

/// Stores the current span, and returns `credit` with its tag.
#[cold]
fn with_current_span(credit: u32, engine: &Engine) -> u32 {
    let above = match credit {
        0 => LOCAL,
        credit if credit == FOR_ONE_RUN | NO_SPAN => FOR_ONE_RUN,
        _ => return credit,
    };
    let span = Span::current();
    if span.is_none() { credit } else { above | engine.core().span_store.put(span, TAGS) }
}
