//! The limits and defaults of services. The limits of connections are in [`Limits`](crate::Limits).

use std::time::Duration;

/// The most replicas of one version of a service.
pub const REPLICAS_MAX: usize = 1_024;
/// The most requests that one replica can be set to handle at a time.
pub const CONCURRENCY_MAX: usize = 65_536;
/// The default for the requests that may wait for a replica, on each node.
pub const QUEUE_DEFAULT: usize = 4_096;
/// The default for the longest time that a request may take.
pub const TIMEOUT_DEFAULT: Duration = Duration::from_secs(60);
/// The longest time that a request to an entity, a workflow or a keyed actor may take.
pub const KEY_TIMEOUT: Duration = Duration::from_secs(30);
/// The default time for which a replica must be unnecessary before it is stopped.
pub const SCALE_DOWN_DEFAULT: Duration = Duration::from_secs(60);
/// How often the load is measured and the number of replicas adjusted.
pub const SCALING_INTERVAL: Duration = Duration::from_millis(100);
/// How long a replica that is to stop may take for its open requests.
pub const DRAIN_TIMEOUT: Duration = Duration::from_secs(600);
/// The failed starts after which a new version is given up.
pub const FAILED_STARTS_MAX: u32 = 3;
/// How often one request is offered to replicas.
pub const ATTEMPTS_MAX: usize = 16;
/// How long a request waits for the replica of its affinity key before it takes another.
pub const AFFINITY_WAIT: Duration = Duration::from_millis(100);
/// The most parts of a multipart upload.
pub const PARTS_MAX: usize = 32;
/// How long requests are still accepted while a service on the cluster has no controller.
pub const TAKE_OVER_TIMEOUT: Duration = Duration::from_secs(30);
/// How long replicas must be spread unevenly before one of them moves.
pub const SPREAD_DELAY: Duration = Duration::from_secs(2);
/// The nodes over which replicas spread by themselves, unless they have had more before.
pub const SPREAD_NODES: usize = 3;
/// The size of the encoded arguments of a service on the cluster.
pub const STORED_ARGS_BYTES_MAX: usize = 256 << 10;
/// The pause between two health checks of a replica.
pub const HEALTH_INTERVAL: Duration = Duration::from_secs(2);
/// The health checks in a row that a replica must fail before it is replaced.
pub const FAILED_CHECKS_MAX: u32 = 3;
/// By default, a health check may take this much longer than a request.
pub const HEALTH_GRACE: Duration = Duration::from_secs(5);
/// How long a client may read nothing of a stream while other requests wait for a replica.
pub const STALL_TIMEOUT: Duration = Duration::from_secs(5);
/// The silence after which a stream of events sends its headers, or a comment.
pub const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// A streamed completion may take this many times the timeout of its service.
pub const GENERATION_TIMEOUTS: u32 = 10;
/// How long a request to a model server waits for the replica that has its cache.
pub const MODEL_AFFINITY_WAIT: Duration = Duration::from_secs(2);
/// The default time in which a server must answer its first health check.
pub const SERVER_START_TIMEOUT: Duration = Duration::from_secs(600);
/// The default time for which a server may fail its health checks.
pub const SERVER_HEALTH_TIMEOUT: Duration = Duration::from_secs(30);
/// The same for a model server. SGLang and vLLM allow this long for one step of their engine.
pub const MODEL_HEALTH_TIMEOUT: Duration = Duration::from_secs(300);
/// How long a model server may generate nothing before a request that is given up makes it suspect.
pub const MODEL_SILENCE: Duration = Duration::from_secs(10);
/// How long a server has between SIGTERM and SIGKILL.
pub const SERVER_STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the WebSockets and event streams of a server stay open once it is to stop.
pub const CONNECTION_DRAIN_TIMEOUT: Duration = Duration::from_secs(30);
