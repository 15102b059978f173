//! Events, and batches whose type is erased.

mod stamp;

use std::any::Any;
use std::cmp::Ordering;
use std::collections::binary_heap::PeekMut;
use std::collections::{BinaryHeap, VecDeque};

use bytes::Bytes;
use mobula_actors::Wire;
use mobula_actors::wire::why_unreadable;

pub(crate) use self::stamp::{Cause, PartitionId, Place, Stamp, hash};

#[derive(Clone)]
pub(crate) struct Event<T> {
    pub(crate) stamp: Stamp,
    pub(crate) value: T,
}

pub(crate) type Events<T> = VecDeque<Event<T>>;
pub(crate) type Batch = Box<dyn AnyEvents>;

/// Why a batch cannot pass between nodes, with the event that is to blame.
pub(crate) type Unsendable = (Option<Stamp>, String);

/// What readers and workers do with events of any type.
pub(crate) trait AnyEvents: Any + Send {
    fn count(&self) -> usize;
    fn count_from_timers(&self) -> usize;
    fn first_stamp(&self) -> Option<Stamp>;
    fn extend_with(&mut self, other: Batch);
    /// Implements [`merged`].
    fn merge(self: Box<Self>, others: Vec<Batch>) -> Batch;
    /// Puts the events in the order of their stamps. This is fast if they consist of sorted runs.
    fn sort(&mut self);
    /// Removes the first events and returns them.
    fn take_first(&mut self, count: usize) -> Batch;
    /// Passes each stamp to `keep` in order, which may change it or drop its event.
    fn review(&mut self, keep: &mut dyn FnMut(&mut Stamp) -> bool);
    fn encode(&self) -> Result<Bytes, Unsendable>;
}

impl<T: Wire> AnyEvents for Events<T> {
    fn count(&self) -> usize {
        self.len()
    }

    fn count_from_timers(&self) -> usize {
        self.iter().filter(|event| event.stamp.follows_from_timer()).count()
    }

    fn first_stamp(&self) -> Option<Stamp> {
        self.front().map(|event| event.stamp.clone())
    }

    fn extend_with(&mut self, other: Batch) {
        self.append(&mut typed(other));
    }

    fn merge(self: Box<Self>, others: Vec<Batch>) -> Batch {
        let runs = others.into_iter().map(typed).chain([*self]);
        let mut runs: BinaryHeap<_> = runs.map(SortedRun).collect();
        let mut all = Self::with_capacity(runs.iter().map(|run| run.0.len()).sum());
        while let Some(mut earliest) = runs.peek_mut() {
            match earliest.0.pop_front() {
                Some(event) => all.push_back(event),
                None => _ = PeekMut::pop(earliest),
            }
        }
        Box::new(all)
    }

    fn sort(&mut self) {
        self.make_contiguous().sort_by(|a, b| a.stamp.cmp(&b.stamp));
    }

    fn take_first(&mut self, count: usize) -> Batch {
        if 2 * count < self.len() {
            return Box::new(self.drain(..count).collect::<Self>());
        }
        let rest = self.split_off(count);
        Box::new(std::mem::replace(self, rest))
    }

    fn review(&mut self, keep: &mut dyn FnMut(&mut Stamp) -> bool) {
        self.retain_mut(|event| keep(&mut event.stamp));
    }

    /// Values keep the names of their fields, so that the two versions in a deploy understand each other.
    fn encode(&self) -> Result<Bytes, Unsendable> {
        let stamps: Vec<_> =
            self.iter().map(|it| (&it.stamp, it.stamp.expects_revision())).collect();
        let mut bytes = postcard::to_vec(&stamps).map_err(|why| (None, why.to_string()))?;
        for Event { stamp, value } in self {
            let written = rmp_serde::encode::write_named(&mut bytes, value);
            written.map_err(|why| (Some(stamp.clone()), why.to_string()))?;
        }
        Ok(bytes.into())
    }
}

/// Reverses [`AnyEvents::encode`].
pub(crate) fn decode<T: Wire>(bytes: &[u8]) -> Result<Batch, Unsendable> {
    let (stamps, values): (Vec<(Stamp, bool)>, _) =
        postcard::take_from_bytes(bytes).map_err(|why| (None, why_unreadable(why).to_owned()))?;
    let mut values = rmp_serde::Deserializer::from_read_ref(values);
    let mut events = Events::with_capacity(stamps.len());
    for (mut stamp, expects_revision) in stamps {
        if expects_revision {
            stamp.expect_revision();
        }
        let value =
            T::deserialize(&mut values).map_err(|why| (Some(stamp.clone()), why.to_string()))?;
        events.push_back(Event { stamp, value });
    }
    Ok(Box::new(events))
}

pub(crate) fn typed<T: Wire>(batch: Batch) -> Events<T> {
    let batch: Box<dyn Any> = batch;
    *batch.downcast().expect("`Stream<T>` connects only steps whose types fit")
}

pub(crate) fn typed_mut<T: Wire>(batch: &mut Batch) -> &mut Events<T> {
    let events: &mut dyn Any = &mut **batch;
    events.downcast_mut().expect("`Stream<T>` connects only steps whose types fit")
}

/// Joins batches into a sorted one. If each is sorted already, every event is moved only once.
pub(crate) fn merged(mut batches: Vec<Batch>) -> Option<Batch> {
    batches.iter_mut().for_each(|batch| batch.sort());
    let last = batches.pop()?;
    Some(if batches.is_empty() { last } else { last.merge(batches) })
}

/// In a heap, empty runs come first, and then the one with the earliest event.
struct SortedRun<T>(Events<T>);

impl<T> Ord for SortedRun<T> {
    fn cmp(&self, other: &Self) -> Ordering {
        other.0.front().map(|it| &it.stamp).cmp(&self.0.front().map(|it| &it.stamp))
    }
}

impl<T> PartialOrd for SortedRun<T> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<T> PartialEq for SortedRun<T> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl<T> Eq for SortedRun<T> {}
