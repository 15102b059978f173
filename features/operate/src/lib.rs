//! Start a Mobula cluster, see what it does, and let it grow, all without a head node.
//!
//! - [`Node::from_env`](OperateNode::from_env) starts a node that is alone on a laptop, and a member
//!   of a cluster under `mobula run`, `mobula up` or Kubernetes.
//! - The [`Recorder`] of each node keeps its recent figures and log lines, which a [`Dashboard`]
//!   shows.
//! - An [`Autoscaler`] adds and removes nodes through a [`Provider`].
//!
//! ```no_run
//! use mobula_node::Node;
//! use mobula_operate::{OperateBuilder, OperateError, OperateNode};
//!
//! #[tokio::main]
//! async fn main() -> Result<(), OperateError> {
//!     let node = Node::builder().dashboard("127.0.0.1:8300").start_from_env().await?;
//!     node.run_until_shutdown().await
//! }
//! ```

#[cfg(feature = "cli")]
pub mod command;
mod dashboard;
mod direct;
mod env;
mod error;
mod extensions;
mod jobs;
mod launch;
mod lifecycle;
mod log_format;
#[cfg(feature = "otlp")]
mod otlp;
mod pages;
mod pod;
#[cfg(feature = "profiling")]
mod profiler;
mod recorder;
mod report;
mod scaling;
mod source;
mod text;

pub use dashboard::Dashboard;
pub use env::is_first;
pub use error::OperateError;
pub use extensions::{OperateBuilder, OperateNode};
#[cfg(feature = "otlp")]
pub use otlp::{OtlpExporter, OtlpLayer, traceparent, tracestate};
pub use recorder::{LogLayer, Recorder};
pub use scaling::{Autoscaler, Instance, NodeGroup, Provider, providers};
