//! The messages between the nodes that have streams, and the labels by which they find each other.

pub(crate) mod released;

use bytes::Bytes;
use mobula_actors::{ActorRef, Reply, protocol};
use serde::{Deserialize, Serialize};

use crate::error::StreamError;
use crate::graph::Graph;
use crate::site::SiteMsg;
use crate::site::letters::Plan;
use crate::steps::Form;
use crate::time::Millis;

/// The protocol of [`Streams`](crate::Streams).
#[derive(Debug, Serialize, Deserialize)]
pub struct StreamsMsg {
    pub(crate) stream: String,
    pub(crate) request: Request,
}
protocol!(StreamsMsg = "mobula.streams/1", cold);

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    /// The coordinator has left, so that another node can take over.
    Released,
    Status(Answer<released::Status>),
    Ask(Question),
    /// Starts a site, which runs until its coordinator ends it or is gone.
    StartSite {
        plan: Plan,
        site: usize,
        reply: Reply<Result<ActorRef<SiteMsg>, String>>,
    },
}

/// A request that the coordinator takes up between its rounds.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Question {
    Read { kind: String, key: String, form: Form, reply: Answer<Found> },
    Repair(Action, Answer<()>),
    Rewind { time: Millis, output: Rewind, reply: Answer<()> },
    Reset { source: String, time: Option<Millis>, reply: Answer<()> },
}

/// Follows the kind in a read of [`Form::Window`]. Nodes of 0.5.0 could not decode that form, and refuse such a kind.
pub(crate) const CURRENT_WINDOW: &str = "?window=now";

/// The coordinator answers, and any other node drops the reply.
pub(crate) type Answer<T> = Reply<Result<T, StreamError>>;
/// The time and the content of a read, if the key has a state.
pub(crate) type Found = Option<(Millis, Bytes)>;

/// What an operator does to a stuck stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Action {
    Retry,
    Skip,
    Accept,
}

/// What the sinks get while a [rewound](crate::StreamRef::rewind) stream reads old records again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Rewind {
    /// They get all results again.
    Repeat,
    /// They get nothing until the stream is back at its watermark, so only the state is built anew.
    Quiet,
}

/// Returns the label of all nodes that have a stream.
pub(crate) fn label(stream: &str) -> String {
    format!("stream:{stream}")
}

/// Returns the label of the nodes whose definitions can work together.
pub(crate) fn shape_label(stream: &str, graph: &Graph) -> String {
    format!("stream:{stream}:{:08x}", graph.shape())
}
