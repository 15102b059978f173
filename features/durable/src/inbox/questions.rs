//! Sends the questions of callers to a node that has the journal.

use std::fmt;

use mobula_actors::{CallError, Why};
use mobula_node::{Member, Node, Standing, WeakNode};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use tokio::time::{Instant, sleep};

use super::WorkflowPage;
use crate::codec::{Name, decode, encode_unbounded};
use crate::limits::{BACKOFF_MIN, PAGE_WORKFLOWS_MAX, REQUEST_TIMEOUT};
use crate::log::Log;
use crate::runtime::is_hosted;
use crate::service::Durable;
use crate::service::protocol::{DurableMsg, Request};
use crate::status::Status;
use crate::workflow::flow::Workflow;
use crate::workflow::format::Funds;
use crate::workflow::protocol::{SentCommand, WorkflowError};
use crate::workflow::versions::unversioned;

/// Selects workflows from any node of a cluster, and reads them page by page.
///
/// # Examples
/// ```
/// use mobula_durable::{Status, WorkflowError, WorkflowList};
///
/// async fn print_inbox(node: &mobula_node::Node) -> Result<(), WorkflowError> {
///     let inbox = WorkflowList::new(node).kind("shop.refund").status(Status::Waiting).waits_for("approved");
///     let mut next = Some(0);
///     while let Some(from) = next {
///         let page = inbox.page(from).await?;
///         page.workflows.iter().for_each(|it| println!("{}: {:?}", it.id, it.published));
///         next = page.next;
///     }
///     Ok(())
/// }
/// ```
#[derive(Clone)]
#[must_use = "nothing is read until `page` is awaited"]
pub struct WorkflowList {
    asker: Asker,
    pub(crate) filter: Filter,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Filter {
    pub(crate) kind: Option<String>,
    pub(crate) status: Option<Status>,
    /// The name of a signal.
    pub(crate) waits_for: Option<String>,
}

/// It travels as MessagePack with names, so it can gain variants and fields.
#[derive(Serialize, Deserialize)]
pub(crate) enum Question {
    Page {
        filter: Filter,
        after: u64,
        size: u32,
    },
    Info(Name),
    Published(Name, String),
    SignalOutcome(Name, String),
    /// Stores an addition to the budget.
    Fund(Name, Funds),
    /// Whether the journal has a workflow of this kind.
    HasKind(String),
    /// Stores a start or a signal for a kind that no node hosts at the moment.
    Store(Name, SentCommand),
}

#[derive(Clone)]
pub(crate) struct Asker(pub(crate) WeakNode);

impl WorkflowList {
    /// Selects all workflows of the journal, also those that have ended and are still kept.
    pub fn new(node: &Node) -> Self {
        Self { asker: Asker(node.downgrade()), filter: Filter::default() }
    }

    /// Selects the workflows of all versions of the kind of `W`.
    pub fn of<W: Workflow>(node: &Node) -> Self {
        Self::new(node).kind(unversioned(W::KIND))
    }

    /// Keeps the workflows of this kind. A kind without a version, such as `shop.refund`, stands for all.
    pub fn kind(mut self, kind: &str) -> Self {
        self.filter.kind = Some(kind.to_owned());
        self
    }

    /// Keeps the workflows with this status.
    pub fn status(mut self, status: Status) -> Self {
        self.filter.status = Some(status);
        self
    }

    /// Keeps the workflows that wait for the signal with this name.
    pub fn waits_for(mut self, signal: &str) -> Self {
        self.filter.waits_for = Some(signal.to_owned());
        self
    }

    /// Returns up to 100 workflows. `from` is 0 for the first page, and its `next` for the following one.
    ///
    /// # Errors
    /// Fails if no node with a journal answers within 30 s.
    pub async fn page(&self, from: u64) -> Result<WorkflowPage, WorkflowError> {
        let filter = self.filter.clone();
        self.asker.ask(&Question::Page { filter, after: from, size: PAGE_WORKFLOWS_MAX }).await
    }
}

impl fmt::Debug for WorkflowList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("WorkflowList").field(&self.filter).finish()
    }
}

impl Asker {
    /// Whether no node hosts a kind that has had a host before, while another node has the journal. A misspelt kind
    /// has never had one.
    pub(crate) async fn has_lost_host(&self, kind: &str) -> bool {
        let has_journal = |member: &Member| Log::is_on(member) && member.standing != Standing::Gone;
        let may_be = |node: Node| !is_hosted(&node, kind) && node.members().iter().any(has_journal);
        self.0.upgrade().is_some_and(may_be)
            && self.ask(&Question::HasKind(kind.to_owned())).await == Ok(true)
    }

    pub(crate) async fn ask<T: DeserializeOwned>(
        &self,
        question: &Question,
    ) -> Result<T, WorkflowError> {
        Ok(decode(&self.exchange(encode_unbounded(question)?.into()).await?)?)
    }

    /// Asks one node after another, beginning with this one.
    async fn exchange(&self, question: ByteBuf) -> Result<ByteBuf, WorkflowError> {
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        let request = |reply| DurableMsg(Request::Ask { question: question.clone(), reply });
        let mut error = CallError::Rejected(Why::NoRoute);
        while let Some(node) = self.0.upgrade().filter(|_| Instant::now() < deadline) {
            let members = node.members();
            if !members.iter().any(Log::is_on) {
                let why = "no node has a journal: start one with the workflows, and their journal";
                return Err(WorkflowError::Invalid(why.into()));
            }
            let living =
                members.iter().filter(|it| Log::is_on(it) && it.standing != Standing::Gone);
            let services: Vec<_> =
                living.filter_map(|member| node.extension_on::<Durable>(member.node)).collect();
            drop(node);
            for service in services {
                match service.call(request).timeout(deadline - Instant::now()).await {
                    Ok(answer) => return answer,
                    Err(denied @ CallError::Rejected(Why::Denied(_))) => {
                        return Err(WorkflowError::Call(denied));
                    }
                    Err(other) => error = other,
                }
            }
            sleep(BACKOFF_MIN).await;
        }
        Err(WorkflowError::Call(error))
    }
}
