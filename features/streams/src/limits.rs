//! The limits and defaults of streams.

use std::time::Duration;

pub use mobula_connectors::RECORD_BYTES_MAX;

use crate::time::{DAY, Millis};

/// The maximum encoded size of the state of one key.
pub const STATE_BYTES_MAX: usize = 64 << 20;
/// The default for [`Stream::memory`](crate::Stream::memory).
pub const MEMORY_BYTES_DEFAULT: u64 = 2 << 30;
/// The maximum length of the name of a stream or of a kind.
pub const NAME_BYTES_MAX: usize = 128;
/// The maximum number of keyed stages.
pub const STAGES_MAX: usize = 16;
/// The maximum number of workers of a stream on all nodes together.
pub const WORKERS_MAX: usize = 64;
/// The maximum number of partitions of a source.
pub const PARTITIONS_MAX: u32 = 1_024;
/// How often a stream looks for new partitions.
pub const DISCOVERY_INTERVAL: Duration = Duration::from_secs(30);
/// The default for [`Source::disorder`](crate::Source::disorder).
pub const DISORDER_DEFAULT: Duration = Duration::from_millis(100);
/// How far the time of an event may be ahead of the clock.
pub const FUTURE_MAX: Duration = Duration::from_secs(60);
/// A stream whose newest event is younger than this is live, and does not wait for empty partitions.
pub const LIVE_AGE_MAX: Duration = Duration::from_secs(60);
/// How long a stream that is not live waits for an empty partition by default.
pub const IDLE_AFTER_DEFAULT: Duration = Duration::from_secs(10);
/// How long a followed folder must have had no new file before its timers follow the clock, by default.
pub const FOLDER_PAUSE_DEFAULT: Duration = Duration::from_secs(60);
/// After an outage, a partition is not idle for as long as that has lasted, but at most for this long.
pub const RECOVERY_MAX: Duration = Duration::from_secs(10);
/// The default for [`Stream::lateness`](crate::Stream::lateness).
pub const LATENESS_DEFAULT: Duration = Duration::from_secs(3_600);
/// The number of closed windows that one field of a key keeps, unless the lateness is stated.
pub const CLOSED_WINDOWS_DEFAULT: usize = 60;
/// The number of results of other windows that one field of a key can replace by their revisions, unless the
/// lateness is stated.
pub const REPLACEABLE_RESULTS_MAX: usize = 1_024;
/// The same for a stream that states its lateness. So many results still fit into the state of a key.
pub const REPLACEABLE_RESULTS_WITH_LATENESS_MAX: usize = 262_144;
/// The size of the calls that a stage keeps in order to undo a failed one, unless its state is larger.
pub const CALL_LOG_BYTES: usize = 32 << 20;
/// The number of results of windows for which a worker knows through which filters and to which keys they went.
pub const FOLLOWED_RESULTS_MAX: usize = 65_536;
/// The maximum length of a declared window, and of the time within which a join pairs events.
pub const WINDOW_LENGTH_MAX: Millis = 36_525 * DAY;
/// The number of steps that a hopping window may be long.
pub const HOPS_MAX: Millis = 10_080;
/// The number of pairs that a worker's share of a join makes in a round before further pairs count against
/// `memory`.
pub(crate) const UNCOUNTED_PAIRS_MAX: usize = 65_536;
/// The number of fields of the other side for which a join or a lookup notices a changing name.
#[cfg(feature = "python")]
pub(crate) const WATCHED_NAMES_MAX: usize = 1_024;
/// How often a `lookup` asks whether its table has changed.
pub const TABLE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How many further timers the timers of a key may set after the end of the input.
pub const TIMERS_AFTER_END_MAX: usize = 256;
/// The least event time between two searches for expired keys.
pub const SWEEP_INTERVAL: Duration = Duration::from_secs(30);
/// How long a `view` may take, unless the stream has a [`deadline`](crate::Stream::deadline).
pub const DEADLINE_DEFAULT: Duration = Duration::from_secs(60);
/// A stream that has work but has made no progress for this long is waiting. It names an event that takes as long.
pub const STALL_AFTER: Duration = Duration::from_secs(10);
/// The number of warnings that the status keeps.
pub const WARNINGS_KEPT: usize = 20;
/// The number of records from which a round is full.
pub const ROUND_RECORDS: u64 = 16_384;
/// The least time before a round that is not full.
pub const ROUND_INTERVAL: Duration = Duration::from_millis(5);
/// The number of rounds that may have begun without being delivered.
pub const ROUNDS_OPEN_MAX: usize = 8;
/// How many events the timers of a worker may emit in one round, beyond one for each key.
pub const TIMER_OUTPUTS_MAX: usize = 4 << 20;
/// The size of the records from which a reader reads no further ahead.
pub const AHEAD_BYTES_MAX: usize = 32 << 20;
/// How much history is sorted in memory at a time.
pub const SORT_RUN_BYTES: usize = 64 << 20;
/// The default time between checkpoints.
pub const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(1);
/// The same for a stream that writes files, each of which is published with a checkpoint.
pub const CHECKPOINT_INTERVAL_WITH_FILES: Duration = Duration::from_secs(10);
/// How long a planned restart waits for its checkpoint.
pub const HANDOVER_TIMEOUT: Duration = Duration::from_secs(10);
/// For how long the old workers answer reads after a planned restart, unless the new ones are ready earlier.
pub const HANDOVER_READS_MAX: Duration = Duration::from_secs(120);
/// How long the threads and idle processes of a stream that starts again have to end before they are killed.
pub const STOP_TIMEOUT: Duration = Duration::from_secs(1);
/// The maximum number of events in one request of `ask`.
pub const ASK_EVENTS_MAX: usize = 256;
/// The number of such requests that a worker has under way.
pub const ASKS_AT_ONCE: usize = 8;
/// How long a service, or the function of a sink, may take for one batch before it is called again.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(60);
/// The default for [`Stream::bad_rows_max`](crate::Stream::bad_rows_max).
pub const BAD_SHARE_DEFAULT: f64 = 0.01;
/// The number of recent records to which that share refers.
pub const BAD_WINDOW_RECORDS: u64 = 10_000;
/// The number of bad records that the status keeps.
pub const BAD_RECORDS_KEPT: usize = 100;
/// How often a handler may crash between two checkpoints before its stream is stuck.
pub const CRASHES_MAX: u32 = 3;
/// The pause after a failure. It doubles with each further one.
pub const BACKOFF_MIN: Duration = Duration::from_millis(50);
/// The longest pause after a failure.
pub const BACKOFF_MAX: Duration = Duration::from_secs(5);
/// How long a request waits for its stream, and [`Stream::run`](crate::Stream::run) for a failing server.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
