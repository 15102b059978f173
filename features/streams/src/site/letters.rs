//! What the coordinator, the readers, the workers and the writers of one attempt tell each other.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::batch::{Batch, PartitionId, Place, Stamp, Unsendable};
use crate::error::{Halt, Repair, StreamError};
use crate::format::{Chunk, Gap, Repairs, Rewound, Round, Section, Tick};
use crate::spool::Piece;
use crate::status::SetAside;
use crate::steps::tallies::Tally;
use crate::steps::{Doubt, Form, Holdings, Refusal, Remark};
use crate::time::Millis;

/// The name under which the time for encoding checkpoints is reported. No kind can have it.
pub(crate) const SAVING: &str = "(checkpoints)";

/// Who runs where in one attempt. Sites have numbers, and site 0 has the coordinator and all writers.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Plan {
    pub(crate) stream: String,
    pub(crate) created_at: Millis,
    pub(crate) readers: Vec<ReaderPlan>,
    /// The site of each worker.
    pub(crate) workers: Vec<usize>,
    /// The watermark of the checkpoint.
    pub(crate) watermark: Millis,
    pub(crate) repairs: Repairs,
    /// Whether stages in Rust log their calls, in order to undo a call that fails.
    pub(crate) logs_calls: bool,
    /// The last round that the functions of sinks are known to have got.
    pub(crate) called_until: u64,
    /// The last round whose effects have keys of the former kind.
    pub(crate) former_until: u64,
    pub(crate) rewound: Option<Rewound>,
    /// The offsets from which records have output even after a quiet rewind.
    pub(crate) unread_from: Option<Vec<(PartitionId, u64)>>,
    /// Before these offsets, a rewound stream takes only the events from these times on.
    pub(crate) early_starts: Vec<(PartitionId, u64, Millis)>,
    /// Whether the stream was begun without the guess of encodings.
    #[serde(default)]
    pub(crate) strict_encoding: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ReaderPlan {
    pub(crate) site: usize,
    /// The place of its source in the definition. Its partitions have the slot of that source.
    pub(crate) source: usize,
    pub(crate) partitions: Vec<PartitionId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) enum Child {
    Reader(usize),
    Worker(usize),
    Writer(usize),
}

impl Plan {
    pub(crate) fn site_of(&self, child: Child) -> usize {
        match child {
            Child::Reader(number) => self.readers[number].site,
            Child::Worker(number) => self.workers[number],
            Child::Writer(_) => 0,
        }
    }

    pub(crate) fn reader_of(&self, partition: PartitionId) -> Option<usize> {
        self.readers.iter().position(|reader| reader.partitions.contains(&partition))
    }

    /// Returns the place in the definition of the source that a partition belongs to.
    pub(crate) fn source_of(&self, partition: PartitionId) -> Option<usize> {
        let is_its = |id: &PartitionId| id.source == partition.source;
        self.readers.iter().find(|it| it.partitions.first().is_some_and(is_its)).map(|it| it.source)
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Letter {
    Coordinator(Notice),
    Reader(usize, ReaderMsg),
    Worker(usize, WorkerMsg),
    Writer(usize, WriterMsg),
}

#[derive(Serialize, Deserialize)]
pub(crate) enum ReaderMsg {
    Restore(Section),
    Open,
    /// A round, and the last round that is computed.
    Round(Round, u64),
    /// Asks for dead letters for the events of a round that were set aside after their decoding.
    Describe(u64, Vec<Refusal>),
    /// The recorded rounds have been sent, so the reader may offer new records.
    ReadAhead,
    /// The latest checkpoint is complete.
    Stored,
    /// No further round comes, but the workers still answer reads.
    Close,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum WorkerMsg {
    Restore {
        stage: usize,
        keys: Piece,
    },
    /// It has the gap of each stage.
    Open(Vec<Gap>),
    /// Each sender has one for each round, even without events.
    Events {
        stage: usize,
        tick: Tick,
        events: Parcel,
    },
    Read {
        id: u64,
        stage: usize,
        key: String,
        form: Form,
        now: Millis,
    },
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Parcel {
    Empty,
    Encoded(Bytes),
    /// Sorted results for a sink of files, with the stamp of the first.
    Spooled(Stamp, Piece),
    #[serde(skip)]
    Local(Batch),
}

impl Parcel {
    /// Wraps events for a receiver on this site or on another one.
    pub(super) fn pack(
        events: Option<Batch>,
        is_local: bool,
        receiver: (&str, Place),
    ) -> Result<Self, Halt> {
        match events.filter(|events| events.count() > 0) {
            None => Ok(Self::Empty),
            Some(events) if is_local => Ok(Self::Local(events)),
            Some(events) => events.encode().map(Self::Encoded).map_err(|(event, why)| {
                unsendable(event, receiver, &format!("cannot be encoded: {why}"))
            }),
        }
    }

    /// Returns the stamp of its first event, if it is spooled.
    pub(super) fn first(&self) -> Option<&Stamp> {
        match self {
            Self::Spooled(first, _) => Some(first),
            _ => None,
        }
    }

    pub(super) fn unpack(
        self,
        receiver: (&str, Place),
        decode: impl Fn(&[u8]) -> Result<Batch, Unsendable>,
    ) -> Result<Option<Batch>, Halt> {
        match self {
            Self::Empty => Ok(None),
            Self::Local(batch) => Ok(Some(batch)),
            Self::Spooled(_, piece) => {
                Self::Encoded(piece.read().map_err(Halt::Transient)?).unpack(receiver, decode)
            }
            Self::Encoded(bytes) => decode(&bytes).map(Some).map_err(|(event, why)| {
                let problem = format!("from another node cannot be decoded: {why}: {REMEDY}");
                unsendable(event, receiver, &problem)
            }),
        }
    }
}

const REMEDY: &str =
    "its `Deserialize` must read what its `Serialize` writes, and a new field needs a default";

fn unsendable(event: Option<Stamp>, (receiver, place): (&str, Place), problem: &str) -> Halt {
    let repair = event.map(|event| Repair::SkipEvent(event.at(place)));
    Halt::Stuck { reason: format!("an event for {receiver} {problem}"), repair }
}

#[derive(Serialize, Deserialize)]
pub(crate) enum WriterMsg {
    Open,
    /// Only the last of these rounds can be a checkpoint.
    Deliver(Vec<(Tick, Vec<Parcel>)>),
    /// See [`ReaderMsg::Close`].
    Close,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Notice {
    /// A reader or a worker has loaded its share of the checkpoint.
    Opened(Child, Vec<(String, Holdings)>),
    SinkOpened {
        sink: usize,
        delivered: Option<u64>,
    },
    Offers(Vec<Offer>),
    Done(Box<Report>),
    Delivered {
        sink: usize,
        busy: Duration,
    },
    Read {
        id: u64,
        answer: Result<Option<(Millis, Bytes)>, StreamError>,
    },
    Remark(Child, Remark),
    Halt(Halt),
    /// A reader can read no further, but still takes part in the checkpoint that comes before this halt.
    Exhausted(Halt),
    /// A handler has failed without a log of calls, so its worker does nothing more.
    NeedsLog,
}

/// What a reader has found in a partition.
#[derive(Serialize, Deserialize)]
pub(crate) struct Offer {
    pub(crate) partition: PartitionId,
    /// The time that the partition has reached in rounds.
    pub(crate) reached: Millis,
    /// New records, and the time that they reach.
    pub(crate) chunk: Option<(Chunk, Millis)>,
    pub(crate) rest: mobula_connectors::Rest,
    pub(crate) lag: u64,
    pub(crate) seen_at: Millis,
    /// Whether its position has passed entries that are no records, which only a checkpoint would store.
    pub(crate) has_moved: bool,
}

/// What a reader, or one stage of a worker, has made of a round.
#[derive(Serialize, Deserialize)]
pub(crate) struct Report {
    pub(crate) from: Child,
    pub(crate) round: u64,
    /// The name of the source, or the kind.
    pub(crate) name: String,
    /// It is `None` in the answer to [`ReaderMsg::Describe`].
    pub(crate) holdings: Option<Holdings>,
    pub(crate) busy: Vec<(String, Duration)>,
    /// The number of events that a reader has passed on, some of which earlier rounds have read.
    pub(crate) released: u64,
    pub(crate) late: u64,
    pub(crate) bad: u64,
    pub(crate) latest_bad: Vec<SetAside>,
    /// The events that are set aside, and have yet to be described and counted.
    pub(crate) refused: Vec<Refusal>,
    pub(crate) tallies: Vec<Tally>,
    pub(crate) doubts: Vec<(String, Doubt, u64)>,
    /// The results, each with the number of its sink.
    pub(crate) outputs: Vec<(usize, Parcel)>,
    pub(crate) sections: Vec<Section>,
}
