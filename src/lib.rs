//! Typed actors, supervision trees and placement, on one node or across a peer-to-peer cluster without a head
//! node.
//!
//! # An actor
//!
//! An actor owns its state and handles one message at a time. The attribute [`macro@actor`] makes a message of each
//! public method, and a supervisor restarts the actor from its last checkpoint.
//!
//! ```
//! use mobula::prelude::*;
//!
//! #[derive(Clone, Default, Serialize, Deserialize)]
//! struct Counter {
//!     total: i64,
//! }
//!
//! #[mobula::actor(kind = "shop.counter")]
//! impl Counter {
//!     /// Returns the new total once a restart cannot lose it.
//!     pub fn add(&mut self, n: i64) -> i64 {
//!         self.total += n;
//!         self.total
//!     }
//! }
//!
//! # #[tokio::main]
//! # async fn main() -> Result<(), Fault> {
//! let node = Node::local();
//! let counter = node.supervised(Counter::default()).await?;
//! assert_eq!(counter.add(2).await?, 2);
//! counter.kill();
//! assert_eq!(counter.add(3).await?, 5);
//! # Ok(())
//! # }
//! ```
//!
//! # Where to look
//!
//! | you want to | start with |
//! |---|---|
//! | write actors: timers, streams, groups, monitors | [`macro@actor`], [`Actor`], [`ActorRef`], [`Context`], [`Spec`] |
//! | restart what fails, and keep its state | [`Supervisor`](prelude::Supervisor), [`supervision`] |
#![cfg_attr(feature = "net", doc = "| connect nodes, with keys and certificates | [`cluster`] |")]
#![cfg_attr(
    feature = "net",
    doc = "| add messages, status and metrics to every node | [`extension`] |"
)]
#![cfg_attr(
    feature = "net",
    doc = "| publish to many subscribers, and see who is present | [`topics`] |"
)]
//! | share bytes too large for a message | [`Node::put`], [`store`] |
#![cfg_attr(
    feature = "process",
    doc = "| run actors in child processes, in Rust or Python | [`process`] |"
)]
#![cfg_attr(feature = "device", doc = "| own the memory of a GPU | [`device`] |")]
//!
//! # Features
//!
//! | feature | default | adds |
//! |---|---|---|
//! | `net` | yes | other nodes: `cluster`, `Node::builder` |
//! | `process` | yes | actors in child processes |
//! | `device` | yes | actors that own memory of devices; main memory is one |
//! | `relay` | no | members behind NAT, reached through other members |
//! | `mdns` | no | members that find each other on the local network |
//! | `cuda` | no | GPUs of NVIDIA; needs nothing to build |
//! | `ractor` | no | runs actors written for the crate ractor |
//! | `test-util` | no | deadlines follow tokio's clock, which tests can pause |
//! | `simulation` | no | tests of real nodes in virtual time, with faults from a seed |
//! | `keyed` | no | an actor for each key, replicated in memory or, with `durable`, kept in a journal |
//! | `durable` | no | entities and workflows with a journal in SQLite |
//! | `postgres` | no | journals in PostgreSQL |
//! | `crash-test` | no | `durable::CrashTest`, for tests of workflows |
//! | `tasks` | no | functions that run anywhere in the cluster |
//! | `pipelines` | no | data pipelines |
//! | `data` | no | data pipelines and sentence embeddings |
//! | `images`, `sql`, `s3` | no | pipelines with images, queries, and paths in the stores of clouds |
//! | `serve` | no | actors as HTTP services |
//! | `websockets` | no | the WebSockets of axum, for routes of your own |
//! | `operate` | no | `Node::from_env`, the dashboard and the autoscaler |
//! | `otlp`, `profiling` | no | traces across nodes; flame graphs of actors |
//! | `cli` | no | the command `mobula` |
//! | `full` | no | the command with every subcommand |
//! | `wheel` | no | the same for the Python package, which brings its own DataFusion |
//!
//! `docs/index.md` lists the pages of the manual, with guarantees, limits and benchmarks.
//!
//! [`Actor`]: prelude::Actor
//! [`ActorRef`]: prelude::ActorRef
//! [`Context`]: prelude::Context
//! [`Spec`]: prelude::Spec

pub mod actors;
#[cfg(feature = "fuzz")]
#[doc(hidden)]
pub mod fuzz;
#[cfg(feature = "net")]
pub mod net;
pub mod node;

#[cfg(feature = "ractor")]
pub use mobula_actors::guest;
/// The crate `metrics`, whose recorder receives the metrics that [`actors::observe`] lists.
pub use mobula_actors::metrics;
pub use mobula_actors::{kind, protocol};
#[cfg(feature = "pipelines")]
pub use mobula_data as data;
#[doc(inline)]
pub use mobula_decisions::placement;
#[cfg(feature = "durable")]
pub use mobula_durable as durable;
#[cfg(feature = "keyed")]
pub use mobula_keyed as keyed;
pub use mobula_macros::actor;
pub use mobula_node::Node;
#[cfg(feature = "net")]
#[doc(inline)]
pub use mobula_node::{check, testing, topics};
#[cfg(feature = "operate")]
pub use mobula_operate as operate;
#[cfg(feature = "device")]
#[doc(inline)]
pub use mobula_resources::device;
#[cfg(feature = "process")]
#[doc(inline)]
pub use mobula_resources::process;
#[doc(inline)]
pub use mobula_resources::store;
#[cfg(feature = "serve")]
pub use mobula_serve as serve;
#[cfg(feature = "streams")]
pub use mobula_streams as streams;
pub use mobula_supervision as supervision;
#[cfg(feature = "tasks")]
pub use mobula_tasks as tasks;
#[cfg(feature = "tasks")]
pub use mobula_tasks::task;

/// The seeded random numbers with which the examples make the same input on every machine.
pub mod machine {
    #[doc(inline)]
    pub use mobula_decisions::machine::Rng;
}

/// What connects nodes to a cluster: keys and certificates, members, and what a node offers.
///
/// Each node has an [`Identity`](cluster::Identity), a secret key. It is admitted with a
/// [`Certificate`](cluster::Certificate) that the [`ClusterKey`](cluster::ClusterKey) signed, or because it is on an
/// [`Allowlist`](cluster::Allowlist).
///
/// ```
/// use std::time::Duration;
///
/// use mobula::cluster::{ClusterKey, Identity, Rights};
/// use mobula::prelude::*;
///
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let cluster = ClusterKey::generate();
/// let member = |identity: Identity| {
///     let day = Duration::from_secs(24 * 3_600);
///     let certificate = cluster.admit_with(identity.peer_key(), day, Rights::all())?;
///     let node = Node::builder().key(identity).members(certificate);
///     Ok::<_, Box<dyn std::error::Error>>(node.listen("/ip4/127.0.0.1/tcp/0"))
/// };
/// let first = member(Identity::generate())?.start().await?;
/// let second = member(Identity::generate())?.join(first.addresses()).start().await?;
/// assert!(first.until(Duration::from_secs(10), |members| members.len() == 2).await);
/// # second.stop().await;
/// # first.stop().await;
/// # Ok(())
/// # }
/// ```
#[cfg(feature = "net")]
pub mod cluster {
    pub use mobula_decisions::placement::{Capacity, Device, Layout};
    pub use mobula_net::{
        Allowlist, Caps, Certificate, ClusterKey, Identity, Membership, Revocations, Rights, Verb,
    };
    pub use mobula_node::{
        ActorGroup, ActorGroupSpec, ClaimError, Drained, Gang, GangMsg, Majority, Member,
        MemberChange, MemberChanges, NodeBuilder, NodeError, Observer, OnFenced, Reservation,
        ReservationSpec, ReservationStatus, RetireError, Singleton, Standing,
    };
}

/// All that a part of a node is built with, whether it is yours or one of Mobula's features.
///
/// [`Extension`](extension::Extension), with its tables and its status, is as stable as the rest of this
/// crate; `docs/guides/actors/extensions.md` has an example. All else here reaches into the node and is **unstable**: it
/// can change in any release.
///
/// | to | use |
/// |---|---|
/// | start actors before other nodes connect | [`prepare`](extension::prepare) |
/// | wait until the node knows its cluster | [`joined`](extension::joined) |
/// | encode references and specs | [`carrier`](extension::carrier), [`hosted`](extension::hosted) |
/// | route messages by key | [`keys`](extension::keys), and `sharding` with the feature `keyed` |
/// | keep exclusive actors and trees in a store | [`set_authority`](extension::set_authority), [`StoredRoot`](extension::StoredRoot) |
/// | watch the runs and turns of actors | [`Probe`](extension::Probe) |
#[cfg(feature = "net")]
pub mod extension {
    #[doc(inline)]
    pub use mobula_actors::observe::{KindProbe, Probe, current_actor};
    #[doc(inline)]
    pub use mobula_node::extension::*;

    /// Finds the node for a key.
    pub mod keys {
        #[doc(inline)]
        pub use mobula_node::keys::*;
    }

    /// Gives each active key a task on its node.
    ///
    /// While the nodes disagree about who is alive, two of them can activate the same key. What is built
    /// on this therefore needs a fence of its own.
    #[cfg(feature = "keyed")]
    pub mod sharding {
        #[doc(inline)]
        pub use mobula_keyed::sharding::*;
    }
}

/// The examples of the README and of the manual compile and run.
#[cfg(all(doctest, feature = "net", feature = "process", feature = "device"))]
mod manual {
    #[doc = include_str!("../README.md")]
    struct Readme;
    #[cfg(all(feature = "operate", feature = "serve"))]
    #[doc = include_str!("../docs/start/rust.md")]
    struct Tutorial;
    #[doc = include_str!("../docs/guides/python/inside-rust.md")]
    struct PythonInsideRust;
    #[doc = include_str!("../docs/guides/actors/methods.md")]
    struct Methods;
    #[doc = include_str!("../docs/guides/actors/actors.md")]
    struct Actors;
    #[doc = include_str!("../docs/guides/operating/cluster.md")]
    struct Cluster;
    #[doc = include_str!("../docs/reference/failures.md")]
    struct Failures;
    #[doc = include_str!("../docs/guides/actors/devices.md")]
    struct Devices;
    #[doc = include_str!("../docs/guides/actors/objects.md")]
    struct Objects;
    #[doc = include_str!("../docs/guides/operating/observing.md")]
    struct Observing;
    #[cfg(feature = "kafka")]
    #[doc = include_str!("../docs/guides/streams/brokers.md")]
    struct StreamsBrokers;
    #[cfg(feature = "streams")]
    #[doc = include_str!("../docs/guides/streams/windows.md")]
    struct StreamsWindows;
    #[doc = include_str!("../docs/guides/actors/processes.md")]
    struct Processes;
    #[doc = include_str!("../docs/guides/actors/extensions.md")]
    struct Extensions;
    #[doc = include_str!("../docs/guides/actors/testing.md")]
    struct Testing;
    #[cfg(all(feature = "keyed", feature = "simulation"))]
    #[doc = include_str!("../docs/guides/actors/simulation.md")]
    struct Simulation;
    #[doc = include_str!("../docs/guides/actors/supervision.md")]
    struct Supervision;
    #[doc = include_str!("../docs/guides/actors/placement.md")]
    struct Placement;
    #[doc = include_str!("../docs/guides/actors/reservations.md")]
    struct Reservations;
    #[cfg(feature = "durable")]
    #[doc = include_str!("../docs/guides/actors/keyed.md")]
    struct Keyed;
    #[cfg(all(feature = "keyed", feature = "websockets"))]
    #[doc = include_str!("../docs/guides/actors/topics.md")]
    struct Topics;
    #[cfg(feature = "crash-test")]
    #[doc = include_str!("../docs/guides/durable/rust.md")]
    struct Durable;
    #[cfg(all(feature = "durable", feature = "serve"))]
    #[doc = include_str!("../docs/guides/durable/services.md")]
    struct DurableServices;
    #[cfg(feature = "durable")]
    #[doc = include_str!("../docs/guides/durable/trees.md")]
    struct DurableTrees;
    #[cfg(feature = "durable")]
    #[doc = include_str!("../docs/guides/durable/long-workflows.md")]
    struct LongWorkflows;
    #[cfg(feature = "tasks")]
    #[doc = include_str!("../docs/guides/actors/tasks.md")]
    struct Tasks;
    #[cfg(feature = "tasks")]
    #[doc = include_str!("../docs/guides/python/with-rust.md")]
    struct PythonAndRust;
    #[cfg(all(feature = "images", feature = "sql"))]
    #[doc = include_str!("../docs/guides/data/pipelines.md")]
    struct Data;
    #[cfg(feature = "sql")]
    #[doc = include_str!("../docs/guides/data/combining.md")]
    struct DataCombining;
    #[cfg(all(feature = "streams", feature = "pipelines", feature = "postgres"))]
    #[doc = include_str!("../docs/guides/streams/files.md")]
    struct StreamsFiles;
    #[cfg(feature = "serve")]
    #[doc = include_str!("../docs/guides/serving/rust.md")]
    struct Serving;
    #[cfg(feature = "operate")]
    #[doc = include_str!("../docs/guides/operating/running.md")]
    struct Running;
    #[cfg(feature = "operate")]
    #[doc = include_str!("../docs/guides/operating/dashboard.md")]
    struct Dashboard;
    #[doc = include_str!("../docs/guides/operating/traces.md")]
    struct Traces;
    #[cfg(feature = "operate")]
    #[doc = include_str!("../docs/guides/operating/autoscaling.md")]
    struct Autoscaling;
    #[cfg(feature = "full")]
    #[doc = include_str!("../docs/guides/streams/rust.md")]
    struct Streams;
}

/// Everything most programs need: `use mobula::prelude::*;`
pub mod prelude {
    pub use mobula_actors::demand::{Demand, DeviceKind, Place};
    pub use mobula_actors::id::{ActorId, Epoch, NodeId};
    pub use mobula_actors::{
        Actor, ActorRef, CallError, Context, Down, Exit, Fault, Group, Kind, Lost, Payload,
        Protocol, Rejected, Reply, ReplyStream, Run, SpawnError, Spec, StreamSender, Why, Wire,
        kind, protocol,
    };
    pub use mobula_supervision::{Strategy, Supervisor, SupervisorSpec, Tree};
    pub use serde::{Deserialize, Serialize};

    #[cfg(feature = "durable")]
    pub use crate::durable::{DurableBuilder as _, DurableNode as _, DurableTrees as _};
    #[cfg(feature = "keyed")]
    pub use crate::keyed::{CallOnce as _, KeyedBuilder as _, KeyedContext as _, KeyedNode as _};
    #[cfg(feature = "net")]
    pub use crate::net::{Allowlist, Identity, Membership};
    pub use crate::node::Node;
    #[cfg(feature = "net")]
    pub use crate::node::{Member, Standing};
    #[cfg(feature = "operate")]
    pub use crate::operate::{OperateBuilder as _, OperateNode as _};
    pub use crate::placement::Layout;
    pub use crate::store::{ObjectError, ObjectRef, StoreConfig};
    #[cfg(feature = "streams")]
    pub use crate::streams::{StreamsBuilder as _, StreamsNode as _};
    #[cfg(feature = "tasks")]
    pub use crate::tasks::{InteropNode as _, TasksBuilder as _, TasksNode as _};
    #[cfg(feature = "net")]
    pub use crate::topics::{Slow, Topic};
}
