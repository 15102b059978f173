//! The stream of a workflow: what its steps have written, as it follows from the history.
//!
//! Positions count from 1. Readers are answered only after a commit, so a position never changes its
//! meaning.

use std::collections::BTreeMap;

use serde_bytes::ByteBuf;

use super::format::StreamEvent;
use crate::limits::STREAM_BYTES_KEPT;
use crate::status::Status;

/// The size from which no more events are added to a page. With a further item it still fits a message.
const PAGE_BYTES: usize = 256 << 10;
/// About what an event takes besides its value.
pub(super) const EVENT_BYTES: usize = 64;

/// Events with their positions.
pub(crate) type Page = Vec<(u64, StreamEvent<ByteBuf>)>;

#[derive(Default)]
pub(crate) struct Stream {
    /// The number of events before those that are kept.
    dropped: u64,
    events: Vec<StreamEvent<ByteBuf>>,
    pub(super) bytes: usize,
    /// The position of the first item of each running attempt that has one, by its step.
    writers: BTreeMap<u32, u64>,
}

impl Stream {
    pub(super) fn continued(dropped: u64, events: Vec<StreamEvent<ByteBuf>>) -> Self {
        Self { dropped, bytes: events.iter().map(size).sum(), events, writers: BTreeMap::new() }
    }

    /// Returns the position of the latest event.
    pub(super) fn end(&self) -> u64 {
        self.dropped + self.events.len() as u64
    }

    pub(super) fn has_several_pages(&self) -> bool {
        self.bytes > PAGE_BYTES
    }

    pub(super) fn append(&mut self, step: u32, name: &str, items: Vec<ByteBuf>) {
        let next = self.end() + 1;
        let writer = *self.writers.entry(step).or_insert(next);
        for value in items {
            self.push(StreamEvent::Item { step: name.to_owned(), writer, value });
        }
    }

    /// Notes the end of the attempt of a step.
    pub(super) fn close(&mut self, step: u32, has_failed: bool) {
        if let Some(writer) = self.writers.remove(&step).filter(|_| has_failed) {
            self.push(StreamEvent::Retry { writer });
        }
    }

    /// Fills the position at which readers have seen the end, with an event that takes back no item.
    pub(super) fn pass_end(&mut self) {
        self.push(StreamEvent::Retry { writer: self.end() + 1 });
    }

    /// Returns the next events after a position. `ended` is the status of a workflow that has ended.
    pub(super) fn page(&self, after: u64, ended: Option<Status>) -> Page {
        let mut page =
            Vec::from_iter((after < self.dropped).then_some((self.dropped, StreamEvent::Gap)));
        let (first, mut bytes) = (after.max(self.dropped), 0);
        let rest = self.events.get((first - self.dropped) as usize..).unwrap_or_default();
        for (event, position) in rest.iter().zip(first..) {
            if bytes >= PAGE_BYTES {
                return page;
            }
            bytes += size(event) + name_length(event);
            page.push((position + 1, event.clone()));
        }
        let ended = ended.filter(|_| after <= self.end());
        page.extend(ended.map(|status| (self.end() + 1, StreamEvent::End(status))));
        page
    }

    /// Returns the arguments of [`continued`](Self::continued).
    pub(super) fn tail(&self) -> (u64, Vec<StreamEvent<ByteBuf>>) {
        let mut bytes = 0;
        let fits = |event: &&StreamEvent<ByteBuf>| {
            bytes += size(event);
            bytes <= STREAM_BYTES_KEPT
        };
        let first = self.events.len() - self.events.iter().rev().take_while(fits).count();
        (self.dropped + first as u64, self.events[first..].to_vec())
    }

    fn push(&mut self, event: StreamEvent<ByteBuf>) {
        self.bytes += size(&event);
        self.events.push(event);
    }
}

fn size(event: &StreamEvent<ByteBuf>) -> usize {
    EVENT_BYTES + if let StreamEvent::Item { value, .. } = event { value.len() } else { 0 }
}

fn name_length(event: &StreamEvent<ByteBuf>) -> usize {
    if let StreamEvent::Item { step, .. } = event { step.len() } else { 0 }
}
