//! The two kinds of sink: connectors take bytes, and functions take the events as they are.

use std::sync::Arc;

use bytes::Bytes;
use mobula_connectors::{Outcome, Output};
use serde::{Deserialize, Serialize};

use crate::batch::{self, Batch, Unsendable};
use crate::steps::Scope;
use crate::time::Millis;

pub(crate) enum Destination {
    /// Its results are [`Encoded`].
    Connector(Box<dyn Output>),
    Function(Arc<dyn Receiver>),
}

/// The key and the content of a result. It has no field names, which would travel with each result.
#[derive(Serialize, Deserialize)]
pub(crate) struct Encoded(pub(crate) Option<Bytes>, pub(crate) Bytes);

/// How the keys of effects are formed, with the name that tells their stream from all others.
#[derive(Clone, PartialEq, Eq)]
pub(crate) enum Naming {
    Present(Arc<str>),
    /// The round was recorded before version 3 of the format, and may have been delivered then.
    Former(Arc<str>),
}

/// How a function gets its results.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pace {
    Full,
    /// The batches begin with one result, and double. Only a failure for a single result ends the delivery.
    Searching,
}

/// Whether a function has known of the revisions among its results, if there were any.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Revisions {
    Noticed,
    Overlooked,
}

/// The function of a sink, with the type of its events erased.
pub(crate) trait Receiver: Send + Sync {
    /// Returns a copy of the events from a time on.
    fn copy(&self, events: &mut Batch, sink: usize, from: Millis, scope: &mut Scope) -> Batch;
    fn decode(&self, bytes: &[u8]) -> Result<Batch, Unsendable>;
    /// Calls the function, and removes the results that it has accepted.
    fn receive<'a>(
        &'a self,
        naming: Naming,
        pace: Pace,
        results: &'a mut Batch,
    ) -> Outcome<'a, Revisions>;
}

impl Destination {
    pub(crate) fn name(&self) -> String {
        self.connector().map_or_else(|| "sink:call".into(), Output::name)
    }

    pub(crate) fn connector(&self) -> Option<&dyn Output> {
        match self {
            Self::Connector(output) => Some(&**output),
            Self::Function(_) => None,
        }
    }

    /// Whether a revision would stand beside its earlier result. A function is told which results are revisions.
    pub(crate) fn only_appends(&self) -> bool {
        self.connector().is_some_and(|output| !output.replaces_items())
    }

    pub(crate) fn waits_for_checkpoints(&self) -> bool {
        self.connector().is_some_and(Output::waits_for_checkpoints)
    }

    /// Decodes results from another node.
    pub(crate) fn decode(&self, bytes: &[u8]) -> Result<Batch, Unsendable> {
        match self {
            Self::Connector(_) => batch::decode::<Encoded>(bytes),
            Self::Function(function) => function.decode(bytes),
        }
    }
}
