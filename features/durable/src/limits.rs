//! The limits and defaults of entities and workflows.

use std::time::Duration;

/// The number of kinds of entities and workflows on one node, together with its sinks, projections and kinds
/// of keyed actors.
pub const KINDS_MAX: usize = mobula_keyed::limits::KINDS_MAX;
/// The maximum encoded size of an event, message, effect, input, signal or item of a stream.
pub const VALUE_BYTES_MAX: usize = 512 << 10;
/// The maximum encoded size of the result of a step or a workflow.
pub const RESULT_BYTES_MAX: usize = 16 << 20;
/// The total size of the results above [`VALUE_BYTES_MAX`] from which a workflow begins no more steps.
pub const LARGE_RESULTS_BYTES_MAX: usize = 256 << 20;
/// The maximum size of the stream of a workflow. An item counts with 64 bytes more than its value.
pub const STREAM_BYTES_MAX: usize = 64 << 20;
/// How much of its stream a workflow keeps when it continues as new.
pub const STREAM_BYTES_KEPT: usize = 1 << 20;
/// How long the items of a stream are collected for one commit.
pub const WRITE_INTERVAL: Duration = Duration::from_millis(50);
/// The maximum size of everything that the handler of one message stores.
pub const TRANSACTION_BYTES_MAX: usize = 16 << 20;
/// The maximum size of a snapshot. A larger entity keeps all its events instead.
pub const SNAPSHOT_BYTES_MAX: usize = 64 << 20;
/// The minimum number of events between two snapshots.
pub const SNAPSHOT_EVENTS: usize = 1_000;
/// The number of messages that an entity handles for one commit.
pub const BATCH_MESSAGES_MAX: usize = 256;
/// The number of commits that share a transaction.
pub const GROUP_COMMITS_MAX: usize = 4_096;
/// The size from which nothing more is added to a commit or a group of commits.
pub const GROUP_BYTES: usize = 4 << 20;
/// The least number of attempts before a stored message is set aside, unless its fault is permanent.
pub const DELIVERY_ATTEMPTS: u32 = 3;
/// The default time for which a stored message is retried before it is set aside.
pub const RETRY_FOR_DEFAULT: Duration = Duration::from_secs(90);
/// The longest pause before a stored message is retried.
pub const DELIVERY_PAUSE_MAX: Duration = Duration::from_secs(5);
/// The number of effects that may wait for a sink by default before entities wait to emit more.
pub const SINK_BACKLOG_DEFAULT: u64 = 100_000;
/// How long a lease is respected after its last renewal, unless [its node](crate::Durable::lease_duration)
/// has a shorter one.
pub const LEASE_DURATION: Duration = Duration::from_secs(10);
/// The shortest lease that a node can have.
pub const LEASE_DURATION_MIN: Duration = Duration::from_secs(2);
/// The maximum size of all checkpoints of a durable tree.
pub const TREE_BYTES_MAX: usize = 256 << 20;
/// How often a node looks for stored work by default, as long as the journal changes or something is due.
pub const SCAN_INTERVAL: Duration = Duration::from_secs(3);
/// The shortest [time between two scans](crate::Durable::scan_interval).
pub const SCAN_INTERVAL_MIN: Duration = Duration::from_millis(100);
/// The maximum number of steps of a workflow.
pub const STEPS_MAX: u32 = 50_000;
/// The maximum number of signals that a workflow has not received yet.
pub const SIGNALS_MAX: usize = 1_000;
/// The number of warnings that a workflow keeps.
pub const WARNINGS_MAX: usize = 20;
/// The maximum encoded size of all values that a workflow has published, with their names.
pub const PUBLISHED_BYTES_MAX: usize = 128 << 10;
/// The number of workflows that one page of a list looks at.
pub const PAGE_WORKFLOWS_MAX: u32 = 100;
/// The number of steps of one `Flow::all` that run at the same time.
pub const CONCURRENT_STEPS_MAX: usize = 64;
/// How often a failed step is retried by default.
pub const RETRIES_DEFAULT: u32 = 10;
/// The pause before the first retry. It doubles with each further one.
pub const BACKOFF_MIN: Duration = Duration::from_millis(200);
/// The longest pause before a retry.
pub const BACKOFF_MAX: Duration = Duration::from_secs(300);
/// How often a step may be interrupted by the end of its node before the workflow is stuck.
pub const INTERRUPTIONS_MAX: u32 = 10;
/// How long a request for the events of an entity waits for some.
pub const FOLLOW_WAIT: Duration = Duration::from_secs(10);
/// The number of entities that one projection updates at the same time on a node.
pub const PROJECTION_CONCURRENCY: usize = 16;
/// How long requests to a workflow and batches of a feed are retried.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
