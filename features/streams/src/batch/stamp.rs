//! Where an event stands in the order of a stream, and where it comes from.
//!
//! - **SQ-1** The result of a window comes after all other events of the window's last millisecond, and so
//!   before the timers that close windows of later stages.
//! - **SQ-2** The id of an event does not depend on the number or the position of the stages before it.

mod id;

use std::cmp::Ordering;
use std::fmt;

use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

use crate::time::Millis;
use crate::windows::Origin;

/// A partition of one of the sources of a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct PartitionId {
    pub(crate) source: u16,
    pub(crate) number: u16,
}

/// What has set a chain of events off. Timers come before records of the same time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Cause {
    /// The negated number of the stage: its own timers come before the output of earlier stages' timers.
    Timer(i8),
    Record(PartitionId),
    /// A timer of this stage, which has closed a window in the next millisecond (SQ-1).
    Closing(i8),
}

/// The place of an event in an order that depends neither on workers nor on timing (SR-1).
///
/// Its *path* has the key of a timer, and then the index among the outputs of each handler. Every event is moved
/// many times together with its stamp, so whatever most events lack is in the trace.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(from = "Stored", into = "Stored")]
pub(crate) struct Stamp {
    /// When it is handled. This is later than its [own time](Self::own_time) if it is late.
    pub(crate) time: Millis,
    pub(crate) cause: Cause,
    pub(crate) offset: u64,
    short_path: [u8; 9],
    /// The length of the path, or [`IS_LONG`].
    length: u8,
    trace: Option<Box<Trace>>,
}

/// Only the path has a part in the order.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Trace {
    own_time: Option<Millis>,
    origin: Option<Origin>,
    /// A hash of the places at which the event was not the first output (SQ-2).
    branch: u64,
    /// Whether it may reach a sink that only appends although it is a revision. A batch carries this beside its
    /// stamps, since their shape is part of the protocol that nodes of other releases check.
    #[serde(skip)]
    is_expected: bool,
    #[serde(skip)]
    long_path: SmallVec<u8, 32>,
}

/// A stamp in the journal and between nodes.
#[derive(Serialize, Deserialize)]
#[serde(rename = "Stamp")]
struct Stored {
    time: Millis,
    cause: Cause,
    offset: u64,
    path: SmallVec<u8, 16>,
    #[serde(default)]
    trace: Option<Box<Trace>>,
}

/// The kind of code at which an event has failed. Skipping it there leaves it to the code before.
#[derive(Clone, Copy)]
pub(crate) enum Place {
    Decoder,
    Step,
    Handler,
    Sink(usize),
}

impl Stamp {
    #[inline]
    pub(crate) fn of_record(time: Millis, partition: PartitionId, offset: u64) -> Self {
        Self::of_parts(time, Cause::Record(partition), offset, &[])
    }

    /// Returns the stamp of a timer of the stage with this number and this [`hash`] of its kind.
    pub(crate) fn of_timer(time: Millis, stage: usize, kind: u64, key: &str) -> Self {
        let mut timer = Self::of_parts(time, Cause::Timer(-(stage as i8)), 0, key.as_bytes());
        timer.extend_path(&[0]);
        timer.trace.get_or_insert_default().branch = kind;
        timer
    }

    /// Returns a stamp that is enough to name its event and to skip it.
    #[inline]
    pub(crate) fn of_parts(time: Millis, cause: Cause, offset: u64, path: &[u8]) -> Self {
        let mut stamp = Self { time, cause, offset, short_path: [0; 9], length: 0, trace: None };
        stamp.extend_path(path);
        stamp
    }

    pub(crate) fn set_own_time(&mut self, time: Millis) {
        self.trace.get_or_insert_default().own_time = Some(time);
    }

    /// Makes an output of a timer the result of a window, with that window's last millisecond as its time.
    pub(crate) fn set_origin(&mut self, origin: Origin) {
        if let Cause::Timer(stage) = self.cause
            && self.own_time() == self.time
        {
            (self.time, self.cause) = (self.time - 1, Cause::Closing(-stage));
        }
        self.follow_from(origin);
    }

    /// Does the same, but leaves the event where it is in the order.
    pub(crate) fn follow_from(&mut self, origin: Origin) {
        self.set_own_time(origin.end - 1);
        let trace = self.trace.get_or_insert_default();
        (trace.origin, trace.is_expected) = (Some(origin), false);
    }

    /// Makes it an event of this own time that follows from no window.
    pub(crate) fn detach(&mut self, time: Millis) {
        if time != self.own_time() {
            self.set_own_time(time);
        }
        self.trace.iter_mut().for_each(|trace| trace.origin = None);
    }

    pub(crate) fn is_retraction(&self) -> bool {
        self.origin().is_some_and(|origin| origin.is_retraction())
    }

    /// Lets the event and all that follows from it reach any sink, even if it is a revision.
    pub(crate) fn expect_revision(&mut self) {
        self.trace.iter_mut().for_each(|trace| trace.is_expected = true);
    }

    pub(crate) fn expects_revision(&self) -> bool {
        self.trace.as_ref().is_some_and(|trace| trace.is_expected)
    }

    /// Whether it follows from a revision of which the program has taken no notice.
    #[inline]
    pub(crate) fn is_unexpected_revision(&self) -> bool {
        self.trace.as_ref().is_some_and(|trace| {
            !trace.is_expected && trace.origin.is_some_and(|origin| origin.revision > 0)
        })
    }

    /// Returns the time that handlers and sinks see.
    #[inline]
    pub(crate) fn own_time(&self) -> Millis {
        self.trace.as_ref().and_then(|trace| trace.own_time).unwrap_or(self.time)
    }

    /// Returns the watermark at which the event comes to be.
    #[inline]
    pub(crate) fn due(&self) -> Millis {
        self.time + Millis::from(matches!(self.cause, Cause::Closing(_)))
    }

    /// Returns the window whose result the event is, or follows from.
    #[inline]
    pub(crate) fn origin(&self) -> Option<Origin> {
        self.trace.as_ref()?.origin
    }

    #[inline]
    pub(crate) fn partition(&self) -> Option<PartitionId> {
        match self.cause {
            Cause::Record(partition) => Some(partition),
            Cause::Timer(_) | Cause::Closing(_) => None,
        }
    }

    #[inline]
    pub(crate) fn path(&self) -> &[u8] {
        match (self.short_path.get(..usize::from(self.length)), &self.trace) {
            (None, Some(trace)) => &trace.long_path,
            (path, _) => path.unwrap_or_default(),
        }
    }

    /// Whether it is certain that the event is in time, and follows from no timer.
    #[inline]
    pub(crate) fn is_plain(&self) -> bool {
        self.trace.is_none()
    }

    /// Whether it is a timer, or follows from one as the result of a window does.
    #[inline]
    pub(crate) fn follows_from_timer(&self) -> bool {
        !self.is_plain()
            && (self.partition().is_none() || self.path().windows(5).any(|it| it == OVERDUE_MARK))
    }

    /// Whether it is from [`of_timer`](Self::of_timer) or [`overdue`](Self::overdue).
    pub(crate) fn is_timer(&self) -> bool {
        self.path().last_chunk::<13>().is_some_and(|end| end.starts_with(&OVERDUE_MARK))
            || (self.partition().is_none() && self.path().len() == self.key().len() + 1)
    }

    /// Returns the stamp of an output for this event. `maker` is the [`hash`] of the name of its step.
    #[inline]
    pub(crate) fn output(&self, index: usize, maker: u64) -> Self {
        let mut output = self.clone();
        output.extend_path(&[index.min(255) as u8]);
        if index >= 255 {
            output.extend_path(&(index as u32).to_be_bytes());
        }
        if index > 0 {
            output.branch_off(maker, index as u64);
        }
        output
    }

    /// Returns the stamp of a timer that this event has set for a time that the stream has passed.
    pub(crate) fn overdue(&self, time: Millis, maker: u64) -> Self {
        let mut timer = self.marked(OVERDUE);
        timer.extend_path(&(time as u64 ^ (1 << 63)).to_be_bytes());
        timer.branch_off(!maker, time as u64);
        timer.set_own_time(time);
        timer.trace.get_or_insert_default().origin = None;
        timer
    }

    /// Reverses [`of_timer`](Self::of_timer), if this is a timer of that stage.
    #[cfg(feature = "python")]
    pub(crate) fn as_timer(&self, stage: usize) -> Option<(Millis, String)> {
        let key = str::from_utf8(self.key()).ok()?;
        (*self == Self::of_timer(self.time, stage, 0, key)).then(|| (self.time, key.to_owned()))
    }

    /// Returns the stamp by which an operator skips the event at a place.
    pub(crate) fn at(&self, place: Place) -> Self {
        match place {
            // Before a record has its own time, it may have that of the clock.
            Place::Decoder => Self { time: Millis::MAX, ..self.clone() },
            Place::Step => self.marked(AT_STEP),
            Place::Handler => self.clone(),
            Place::Sink(sink) => self.marked(AT_STEP - 1 - sink as u32),
        }
    }

    /// Whether it is from [`at`](Self::at) for a sink.
    #[cfg(feature = "python")]
    pub(crate) fn is_at_a_sink(&self) -> bool {
        let Some([255, index @ ..]) = self.path().last_chunk::<5>().copied() else { return false };
        (1 << 31..AT_STEP).contains(&u32::from_be_bytes(index))
    }

    /// Returns the key of the timer that has caused the event.
    fn key(&self) -> &[u8] {
        self.path().split(|byte| *byte == 0).next().unwrap_or_default()
    }

    fn marked(&self, index: u32) -> Self {
        let mut marked = self.clone();
        marked.extend_path(&[255]);
        marked.extend_path(&index.to_be_bytes());
        marked
    }

    #[inline]
    fn extend_path(&mut self, bytes: &[u8]) {
        let length = usize::from(self.length);
        let Some(room) = self.short_path.get_mut(length..length + bytes.len()) else {
            return self.extend_long_path(bytes);
        };
        room.copy_from_slice(bytes);
        self.length += bytes.len() as u8;
    }

    fn extend_long_path(&mut self, bytes: &[u8]) {
        let path = &mut self.trace.get_or_insert_default().long_path;
        if let Some(short) = self.short_path.get(..usize::from(self.length)) {
            (*path, self.length) = (SmallVec::from(short), IS_LONG);
        }
        path.extend_from_slice_copy(bytes);
    }

    fn branch_off(&mut self, maker: u64, index: u64) {
        let trace = self.trace.get_or_insert_default();
        trace.branch = hash([trace.branch, maker, index].into_iter().flat_map(u64::to_le_bytes));
    }
}

/// Indices of outputs that no handler reaches.
const OVERDUE: u32 = u32::MAX;
const AT_STEP: u32 = u32::MAX - 1;
/// What the path of an overdue timer has before its time.
const OVERDUE_MARK: [u8; 5] = [255; 5];

const IS_LONG: u8 = u8::MAX;

impl From<Stored> for Stamp {
    #[inline]
    fn from(Stored { time, cause, offset, path, trace }: Stored) -> Self {
        let mut stamp = Self { trace, ..Self::of_parts(time, cause, offset, &[]) };
        stamp.extend_path(&path);
        stamp
    }
}

impl From<Stamp> for Stored {
    #[inline]
    fn from(stamp: Stamp) -> Self {
        let path = SmallVec::from(stamp.path());
        let Stamp { time, cause, offset, trace, .. } = stamp;
        Self { time, cause, offset, path, trace }
    }
}

impl Ord for Stamp {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        let order =
            (self.time, self.cause, self.offset).cmp(&(other.time, other.cause, other.offset));
        order.then_with(|| self.path().cmp(other.path()))
    }
}

impl PartialOrd for Stamp {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Stamp {
    #[inline]
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Stamp {}

impl fmt::Display for Stamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.partition() {
            Some(from) => write!(f, "partition {}, offset {}", from.number, self.offset),
            None => {
                let key = String::from_utf8_lossy(self.key());
                write!(f, "the timer of {key:?} at {}", self.due())
            }
        }
    }
}

/// Returns the FNV-1a hash. Ids and stored windows contain it.
#[inline]
pub(crate) fn hash(bytes: impl IntoIterator<Item = u8>) -> u64 {
    let step = |hash: u64, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    bytes.into_iter().fold(0xcbf2_9ce4_8422_2325, step)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// SQ-1.
    #[test]
    fn outputs_keep_their_order_however_many_there_are() {
        let record = Stamp::of_record(5, PartitionId { source: 0, number: 0 }, 0);
        let mut stamps =
            vec![Stamp::of_timer(5, 1, 2, "z"), Stamp::of_timer(5, 0, 1, "a").output(300, 1)];
        stamps.push(Stamp::of_timer(5, 0, 1, "ab"));
        stamps.extend((0..600).flat_map(|n| [0, 400].map(|it| record.output(n, 1).output(it, 2))));
        let mut result = Stamp::of_timer(6, 0, 1, "a").output(0, 1);
        result.set_origin(Origin { source: 0, start: 0, end: 6, revision: 0, call: 0 });
        stamps.extend([result, Stamp::of_timer(6, 1, 2, "a")]);
        assert!(stamps.is_sorted_by(|a, b| a < b));
        let ids: std::collections::HashSet<_> = stamps.iter().map(|it| it.id("s")).collect();
        assert_eq!(ids.len(), stamps.len());
        let sent: Vec<Stamp> = postcard::from_bytes(&postcard::to_vec(&stamps).unwrap()).unwrap();
        assert!(sent.iter().zip(&stamps).all(|(a, b)| a == b && a.id("s") == b.id("s")));
    }
}
