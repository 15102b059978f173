//! What a stream needs of a source.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mobula_actors::Fault;
use serde::{Deserialize, Serialize};

use crate::{Outcome, periods_of, unknown_option};

/// The place after a record, in a notation of the connector's own. Journals store it.
pub type Position = String;

/// The option with which a lookup asks for the cells of a column of CSV also as they are written.
pub const SPELLED: &str = "mobula.spelled";

/// A fault keeps only its text, so this marks the faults from [`replaced`].
const REPLACED: &str = "it is not what was read before: ";

/// Returns the fault of a source in which no stored position is valid any more. An operator may then let the
/// stream read it from its start.
pub fn replaced(cause: &str) -> Fault {
    Fault::permanent(format!("{REPLACED}{cause}"))
}

/// Returns the cause, if a fault is from [`replaced`].
#[must_use]
pub fn why_replaced(fault: &Fault) -> Option<String> {
    fault.to_string().split_once(REPLACED).map(|(_, cause)| cause.to_owned())
}

/// The description of a source. Creating one does no I/O.
pub trait Input: Send + Sync + 'static {
    /// Identifies the source in journals and messages, as in `kafka:payments`. It has no address of a
    /// server, which may change, and no secret.
    fn name(&self) -> String;

    /// Sets an option, or returns why it is refused.
    fn set(&mut self, option: &str, _value: &str) -> Result<(), String> {
        Err(unknown_option(&self.name(), option))
    }

    /// Is told which sources feed the other sides of a join, in case it has copies of their records.
    fn leave_out(&mut self, _sources: Vec<String>) {}

    /// Returns this source for a stream that was begun with the guess of encodings, if that concerns it.
    #[doc(hidden)]
    fn guessing_encoding(&self) -> Option<Box<dyn Input>> {
        None
    }

    /// Whether its readers come to [`Rest::Finished`].
    fn ends(&self) -> bool {
        false
    }

    /// Whether it can be read on from a position. Otherwise it is only a table for a lookup.
    fn has_positions(&self) -> bool {
        true
    }

    /// Returns a number that changes when a lookup should read it again, or `None` while it is being written.
    /// By default that is once a minute. This may block its thread.
    fn version(&self) -> Option<u64> {
        Some(periods_of(Duration::from_secs(60)))
    }

    /// Whether its records come in batches with long pauses between them, as the files of a folder do.
    fn comes_in_batches(&self) -> bool {
        false
    }

    /// Returns the number of partitions, within about 10 s. This must not block its thread.
    fn partitions(&self) -> Outcome<'_, u32> {
        Box::pin(async { Ok(1) })
    }

    /// Returns what tells the source from a later one of the same name, if anything does. It fails with
    /// [`replaced`] if an earlier answer does not fit any more. A running stream asks again from time to time.
    /// An earlier answer may lack what followed its first tab. This must not block its thread.
    fn identify<'a>(&'a self, _earlier: Option<&'a str>) -> Outcome<'a, Option<String>> {
        Box::pin(async { Ok(None) })
    }

    /// Whether two answers of [`identify`](Self::identify) come from different clusters. By default they do not.
    fn has_moved(&self, _earlier: &str, _present: &str) -> bool {
        false
    }

    /// Returns after how long without a reader it drops records unnoticed, as compaction does with tombstones.
    fn outage_max(&self) -> Option<Duration> {
        None
    }

    /// Whether its options say that a stream goes on by itself if records are lost or the source is replaced.
    fn tolerates_loss(&self) -> bool {
        false
    }

    /// Returns the positions after which a stream begins that has never read this source. A partition without
    /// one is read from its start. The stream stores the answer. This must not block its thread.
    fn first_positions<'a>(&'a self, _stream: &'a str) -> Outcome<'a, Vec<(u32, Position)>> {
        Box::pin(async { Ok(Vec::new()) })
    }

    /// Returns the names of the fields that its records would have, if it can say that without a record.
    fn columns(&self) -> Outcome<'_, Vec<String>> {
        Box::pin(async { Ok(Vec::new()) })
    }

    /// Returns the time from which it has all records, but at least `time`. Retention may have deleted earlier
    /// records. This must not block its thread.
    fn complete_from(&self, time: i64) -> Outcome<'_, i64> {
        Box::pin(async move { Ok(time) })
    }

    /// Returns the lowest offset that a record after a position can have, if it can be rewound.
    fn offset_after(&self, _position: &Position) -> Option<u64> {
        None
    }

    /// Returns for each partition the position before its first record from a time on, so that a stream can
    /// be rewound. This must not block its thread.
    fn positions_at(&self, _time: i64) -> Outcome<'_, Vec<(u32, Position)>> {
        Box::pin(async {
            Err(Fault::permanent(
                "it cannot be read from a time on: `mobula streams reset` without a time reads it from its start",
            ))
        })
    }

    /// Asks the server about how many records follow each position, or the start. A source that cannot tell
    /// returns nothing. This must not block its thread.
    fn lags<'a>(&'a self, _from: &'a [(u32, Option<Position>)]) -> Outcome<'a, Vec<(u32, u64)>> {
        Box::pin(async { Ok(Vec::new()) })
    }

    /// Begins to read some partitions for a stream, each after a position or from its start. This and the
    /// reader run on a thread of their own, which they may block.
    fn open<'a>(
        &'a self,
        stream: &'a str,
        partitions: &'a [(u32, Option<Position>)],
    ) -> Outcome<'a, Box<dyn Reader>>;
}

/// Reads partitions. The records after a position are always the same, however they are cut into fetches.
pub trait Reader: Send {
    /// Returns up to `limit` further records of a partition, without waiting for any. An idle stream calls
    /// this every few milliseconds. After a fault that is not permanent, it is called again.
    fn fetch(&mut self, partition: u32, limit: usize) -> Outcome<'_, Fetched>;

    /// Returns how long ago the source was asked for the answer on which the last [`Rest::CaughtUp`] of a
    /// partition rests. Records may have come since then.
    fn answer_age(&self, _partition: u32) -> Duration {
        Duration::ZERO
    }

    /// Returns what a person should know of the source and has not been told yet, such as a file that is left
    /// out. Each is a sentence with its remedy.
    fn take_warnings(&mut self) -> Vec<String> {
        Vec::new()
    }

    /// Returns a position after the returned records that also skips entries which are no records, such as
    /// Kafka's transaction markers. If only such entries expire, no input is lost.
    fn past_gap(&self, _partition: u32) -> Option<Position> {
        None
    }

    /// Says where a person finds a record that this reader has returned, as in `day.jsonl, line 7`.
    fn locate(&self, partition: u32, offset: u64) -> String {
        self.locator()(partition, offset)
    }

    /// Returns what [`locate`](Self::locate) calls. It also knows the records that the reader returns later, and
    /// works on other threads and after the reader has ended.
    fn locator(&self) -> Locator {
        Arc::new(|partition, offset| format!("partition {partition}, offset {offset}"))
    }

    /// Is told that a checkpoint covers a partition up to a position. This serves monitoring tools only,
    /// and does not wait.
    fn processed(&mut self, _partition: u32, _position: &Position) {}
}

/// Says where the record with a partition and an offset is.
pub type Locator = Arc<dyn Fn(u32, u64) -> String + Send + Sync>;

/// Consecutive records of a partition.
#[derive(Debug)]
pub struct Fetched {
    /// The records, of which there may be none.
    pub records: Vec<Record>,
    /// The position after the last of them. It is ignored if there are none.
    pub position: Position,
    /// What follows them.
    pub rest: Rest,
    /// About how many records follow them.
    pub lag: u64,
}

/// What follows the records that a reader has returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Rest {
    /// There are more records, or it is unknown whether there are.
    More,
    /// The source is reachable, and has no more records for now. Event time may advance without it.
    CaughtUp,
    /// The partition has ended.
    Finished,
}

/// A record as its source has it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// Identifies the record in its partition, and orders records of the same time. There may be gaps.
    pub offset: u64,
    /// The source's own timestamp in Unix milliseconds, if it has one.
    pub time: Option<i64>,
    /// The content, or why it cannot be read.
    pub value: Result<Bytes, String>,
}
