//! Limits and defaults of this crate.

use std::time::Duration;

/// How often a task that may have run is started again, unless it says otherwise.
pub const RETRIES_DEFAULT: u32 = 3;
/// A task that was killed for its memory gets at most this many times its demand.
pub const MEMORY_GROWTH_MAX: u64 = 4;
/// The most unfinished placed tasks of one node. Further tasks are refused.
pub const UNFINISHED_MAX: usize = 2_000_000;
/// The most tasks that one lease has at a time. Only short tasks are sent ahead.
pub const PIPELINE_MAX: usize = 128;
/// Tasks that wait this long behind a running one go back to their queue.
pub const RECALL_AFTER: Duration = Duration::from_millis(50);
/// An unused lease is returned after this time.
pub const LEASE_IDLE: Duration = Duration::from_millis(500);
/// A lease takes no new tasks after this time, so that other work gets its turn.
pub const LEASE_TERM: Duration = Duration::from_secs(5);
/// How long tasks wait for a new node after the last one that could run them has gone.
pub const REPLACEMENT_GRACE: Duration = Duration::from_secs(10);
/// The most bytes of arguments that a node keeps to compute lost results again.
pub const RECIPE_BYTES_MAX: u64 = 256 << 20;
/// Arguments of this size draw their task to the node that has them.
pub const LOCALITY_BYTES_MIN: u64 = 1 << 20;
/// How long an argument or result may stay unreachable before it counts as lost.
pub const READ_TIMEOUT: Duration = Duration::from_secs(600);
/// The default number of unfinished tasks of a [`Map`](crate::Map).
pub const WINDOW_DEFAULT: usize = 256;
/// The most task names with statistics of their own. Further names are counted together.
pub const NAMES_MAX: usize = 1_024;
/// How long a cancelled Python task may take to end before its process is killed.
pub const CANCEL_GRACE: Duration = Duration::from_secs(5);
/// How long a Python process may take to exit after its actor or its driver has ended.
pub const EXIT_GRACE: Duration = Duration::from_secs(3);
/// The most failures of tasks that a node keeps for the dashboard.
pub const FAILURES_MAX: usize = 100;
/// The most failures with the same name that a node keeps.
pub const FAILURES_PER_NAME_MAX: usize = 5;
/// The most ended bars that a node keeps for the timeline of the dashboard.
pub const TIMELINE_BARS_MAX: usize = 200;
/// An unused Python worker ends after this time.
pub const WORKER_IDLE: Duration = Duration::from_secs(60);
/// The most unanswered calls of one handle to a Python actor, unless its concurrency is higher.
/// Further calls wait.
pub const ACTOR_CALLS_MAX: usize = 1_024;
/// A call of `mobula.ray` that has met a crash waits this long to learn that its actor has ended for good.
pub const ACTOR_END_WAIT: Duration = Duration::from_secs(1);
/// The driver is told if only the calls of an ended sender keep a Python actor alive after this time.
pub const KEPT_ALIVE_NOTICE_AFTER: Duration = Duration::from_secs(10);
/// A larger state of a Python actor is kept as a file, and its checkpoint has only the digest.
pub const STATE_INLINE_BYTES_MAX: u64 = 1 << 20;
/// How many nodes keep the code, the arguments and the large states of a detached Python actor.
pub const COPIES: usize = 3;
/// The most series that Python programs can add to the metrics of a node.
pub const METRIC_SERIES_MAX: usize = 10_000;
/// The most bytes in the name and the labels of one such series.
pub const METRIC_BYTES_MAX: usize = 1_024;
/// A keyed Python actor sleeps after this time without a call. Only its state then stays in memory.
pub const KEY_IDLE: Duration = Duration::from_secs(2);
/// How long a keyed Python actor keeps the answer to a call with an idempotency key.
pub const KEEP_ANSWERS: Duration = Duration::from_hours(24);
/// How long the first call of a Python class with the option `journal` waits for all its keys to move there.
pub const SWITCH_WAIT: Duration = Duration::from_secs(5);
/// The most keys of a Python class that move into the journal at a time.
pub const KEY_MOVES_MAX: usize = 128;
/// A step of that move is repeated after this time without an answer.
pub const KEY_MOVE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a node that has just opened its journal may take to read which Python classes have switched to it.
pub const REGISTER_TIMEOUT: Duration = Duration::from_secs(10);
