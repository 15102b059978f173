//! The messages between `mobula submit`, the nodes that keep a job, and its runner.

use std::time::Duration;

use mobula_actors::demand::Demand;
use mobula_actors::id::{ActorId, NodeId};
use mobula_actors::{Reply, protocol};
use mobula_resources::store::ObjectRef;
use serde::{Deserialize, Serialize};

/// How long the files of a job may take to reach a node.
pub(crate) const TRANSFER_TIMEOUT: Duration = Duration::from_secs(300);
pub(super) const INTERRUPTED: &str = "the job was interrupted: its node has stopped or died";

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct JobSpec {
    pub(crate) token: Token,
    pub(crate) submitted_us: u64,
    /// Always empty. Nodes of the previous release cannot read a job without this field.
    pub(crate) replicas: Vec<NodeId>,
    pub(crate) command: Vec<String>,
    /// The files of the working directory, by name.
    pub(crate) files: Vec<(String, ObjectRef)>,
    pub(crate) demand: Demand,
    pub(crate) retries: u32,
}

/// The secret that permits updating a job. Only its submitter and the nodes that keep it know it.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Token(pub(crate) [u8; 32]);

impl Token {
    /// Returns the public id of the job.
    pub(crate) fn job_id(&self) -> String {
        blake3::hash(&self.0).to_hex()[..12].into()
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) enum JobMsg {
    /// Requests the output after a position. The answer is `None` if the node has no such job.
    Read(String, Position, Reply<Option<Progress>>),
    /// The answer is `None` if the node has no such job.
    Cancel(String, Reply<Option<()>>),
}
protocol!(JobMsg = "mobula.jobs/1", cold);

#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Update {
    /// A runner claims an attempt, or checks that it may continue.
    Running(Attempt),
    Output(Attempt, Chunk),
    Exited(Attempt, Outcome),
    /// There will be no further attempt.
    Finished(Outcome),
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Attempt {
    /// Counts from 0.
    pub(super) number: u32,
    pub(super) runner: ActorId,
    pub(super) node: NodeId,
}

/// The protocol of actors that do all their work when they start.
#[derive(Serialize, Deserialize)]
pub(crate) struct NoMessage;
protocol!(NoMessage = "mobula.job-step/1", cold);

/// The exit status as a shell reports it, or why there is none.
pub(crate) type Outcome = Result<u8, String>;

/// The number of an attempt, and that of a chunk within it, counted from 1.
pub(crate) type Position = (u32, u64);

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Chunk {
    pub(crate) position: Position,
    pub(crate) stream: Stream,
    pub(crate) bytes: Vec<u8>,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) enum Stream {
    Stdout,
    Stderr,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Progress {
    /// Whether some of the requested output is no longer stored.
    pub(crate) has_gap: bool,
    pub(crate) chunks: Vec<Chunk>,
    pub(crate) outcome: Option<Outcome>,
}
