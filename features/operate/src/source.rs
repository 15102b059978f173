//! Sends queries to all nodes of a cluster, from one of them or as an observer.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use mobula_actors::id::NodeId;
use mobula_node::{NodeStatus, Observer, Standing, WeakNode};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;

use crate::error::OperateError;
use crate::recorder::{Recorder, RecorderMsg, Request};
use crate::report::{Child, ChildFilter, LogEntry, LogFilter, Query};

/// How long a node may take to answer.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) enum Source {
    Node(WeakNode),
    /// With the nodes of the last view, through which it continues when its first node is gone.
    #[cfg_attr(not(feature = "cli"), expect(dead_code, reason = "only subcommands observe"))]
    Observer(Observer, Mutex<Vec<NodeStatus>>),
}

/// The nodes of a cluster at one moment, and the queries that one page sends to them.
pub(crate) struct Survey<'a> {
    source: &'a Source,
    /// The nodes that are not gone, ordered by name.
    pub(crate) nodes: Vec<NodeStatus>,
    names: BTreeMap<NodeId, String>,
    silent: Mutex<BTreeSet<NodeId>>,
}

impl Source {
    #[cfg(feature = "cli")]
    pub(crate) fn observer(observer: Observer) -> Self {
        Self::Observer(observer, Mutex::default())
    }

    pub(crate) async fn survey(&self) -> Result<Survey<'_>, OperateError> {
        let unreachable = || OperateError::new("no node of the cluster answers");
        let mut nodes = self.view().await.ok_or_else(unreachable)?;
        let names: BTreeMap<_, _> = nodes.iter().map(|node| (node.node, node.name())).collect();
        // Clients such as `mobula submit` join without any capacity.
        nodes.retain(|node| node.standing != Standing::Gone && node.total != Default::default());
        nodes.sort_by_cached_key(|node| (names[&node.node].len(), &names[&node.node]));
        let is_silent = |node: &&NodeStatus| node.standing == Standing::Unreachable;
        let silent = Mutex::new(nodes.iter().filter(is_silent).map(|node| node.node).collect());
        Ok(Survey { source: self, nodes, names, silent })
    }

    /// Keeps the view fresh while nobody asks for pages, so that any node may be lost. Never returns.
    #[cfg(feature = "cli")]
    pub(crate) async fn track_members(&self) {
        loop {
            let is_alone = self.view().await.is_some_and(|view| view.len() == 1);
            tokio::time::sleep(Duration::from_millis(if is_alone { 250 } else { 10_000 })).await;
        }
    }

    async fn view(&self) -> Option<Vec<NodeStatus>> {
        let (observer, known) = match self {
            Self::Node(node) => return Some(node.upgrade()?.statuses()),
            Self::Observer(observer, known) => (observer, known),
        };
        let candidates = known.lock().clone();
        // The position after the last known node stands for the node that was dialled first.
        for position in 0..=candidates.len() {
            if let Ok(view) = observer.view(candidates.get(position), QUERY_TIMEOUT).await {
                let mut ordered = view.clone();
                ordered.sort_by_key(|node| (node.standing != Standing::Alive, node.node.boot));
                *known.lock() = ordered;
                return Some(view);
            }
        }
        None
    }

    async fn query(&self, node: &NodeStatus, query: Vec<u8>) -> Option<Vec<u8>> {
        let answer = match self {
            Self::Node(here) => {
                let recorder = here.upgrade()?.extension_on::<Recorder>(node.node)?;
                let call = recorder.call(|reply| RecorderMsg(Request::Query(query, reply)));
                call.timeout(QUERY_TIMEOUT).await
            }
            Self::Observer(observer, _) => {
                observer.query::<Recorder>(node, query, QUERY_TIMEOUT).await
            }
        };
        answer.ok()?
    }
}

impl Survey<'_> {
    /// Returns the answers of all nodes. A node that fails to answer is not asked again.
    pub(crate) async fn ask<T: DeserializeOwned>(&self, query: Query) -> Vec<(NodeId, T)> {
        let query = postcard::to_vec(&query).unwrap_or_default();
        let answers: Vec<_> = self.nodes.iter().map(|node| self.ask_one(node, &query)).collect();
        join_all(answers).await.into_iter().flatten().collect()
    }

    /// Concatenates the lists of all nodes.
    pub(crate) async fn rows<T: DeserializeOwned>(&self, query: Query) -> Vec<(NodeId, T)> {
        let lists = self.ask::<Vec<T>>(query).await.into_iter();
        lists.flat_map(|(node, rows)| rows.into_iter().map(move |row| (node, row))).collect()
    }

    pub(crate) async fn children(&self, filter: ChildFilter) -> Vec<Child> {
        self.rows(Query::Children(filter)).await.into_iter().map(|(_, child)| child).collect()
    }

    /// Returns up to `filter.limit` lines from each node, newest first.
    pub(crate) async fn log(&self, filter: LogFilter) -> Vec<LogEntry> {
        merge_logs(self.rows(Query::Log(filter)).await.into_iter().map(|(_, entry)| entry))
    }

    pub(crate) fn name(&self, node: NodeId) -> String {
        self.names.get(&node).cloned().unwrap_or_else(|| node.key.to_string())
    }

    /// Returns the names of the nodes that have failed to answer.
    pub(crate) fn silent(&self) -> Vec<String> {
        self.silent.lock().iter().map(|node| self.name(*node)).collect()
    }

    async fn ask_one<T: DeserializeOwned>(
        &self,
        node: &NodeStatus,
        query: &[u8],
    ) -> Option<(NodeId, T)> {
        if self.silent.lock().contains(&node.node) {
            return None;
        }
        let answer = self.source.query(node, query.to_vec()).await;
        let answer = answer.and_then(|bytes| postcard::from_bytes(&bytes).ok());
        if answer.is_none() {
            self.silent.lock().insert(node.node);
        }
        Some((node.node, answer?))
    }
}

/// Orders lines newest first, and removes the copies that several nodes have kept.
pub(crate) fn merge_logs(entries: impl Iterator<Item = LogEntry>) -> Vec<LogEntry> {
    let mut entries: Vec<_> = entries.collect();
    entries.sort_by_key(|entry| Reverse((entry.line.unix_us, entry.node, entry.line.number)));
    entries.dedup_by_key(|entry| (entry.node, entry.line.number));
    entries
}
