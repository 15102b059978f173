//! Keeps the end of each node's log on two other nodes, where it outlives a crash.

use std::collections::BTreeMap;
use std::time::Duration;

use mobula_actors::id::NodeId;
use mobula_net::Verb;
use mobula_node::{Member, Standing, WeakNode};
use serde::{Deserialize, Serialize};

use super::log::{Lines, Log, NAME_BYTES_MAX};
use super::{Recorder, RecorderMsg, Request};
use crate::report::{Departure, LogEntry, LogFilter, LogLine, now_us};
use crate::text;

const COPIES: usize = 2;
/// The number of nodes that are tried, since not every node has a recorder.
const ATTEMPTS_MAX: usize = 4;
const COPY_BYTES_MAX: usize = 64 << 10;
/// The number of other nodes whose lines one node keeps.
const NODES_MAX: usize = 64;
const SEND_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Batch {
    name: String,
    lines: Vec<LogLine>,
    stopping: bool,
}

/// The lines that other nodes have sent to this one.
#[derive(Default)]
pub(super) struct Copies(BTreeMap<NodeId, LogCopy>);

#[derive(Default)]
struct LogCopy {
    name: String,
    lines: Lines,
    stopping: bool,
    /// The lines are those of a script or a command, whose end is no event of the cluster.
    is_visitor: bool,
    received_us: u64,
    departed_us: Option<u64>,
}

impl Copies {
    pub(super) fn keep(&mut self, from: NodeId, mut batch: Batch, is_visitor: bool) {
        text::truncate(&mut batch.name, NAME_BYTES_MAX);
        let copy = self.0.entry(from).or_default();
        (copy.name, copy.received_us) = (batch.name, now_us());
        copy.stopping |= batch.stopping;
        copy.is_visitor |= is_visitor;
        for line in batch.lines {
            if line.number > copy.lines.last_number() {
                copy.lines.push(line, COPY_BYTES_MAX);
            }
        }
        if self.0.len() > NODES_MAX {
            let value = |copy: &LogCopy| (copy.departed_us.is_none(), copy.received_us);
            let oldest = self.0.iter().min_by_key(|(_, copy)| value(copy)).map(|(node, _)| *node);
            self.0.retain(|node, _| Some(*node) != oldest);
        }
    }

    /// Returns the name of the node if it has died without stopping.
    pub(super) fn departed(
        &mut self,
        node: NodeId,
        has_left: bool,
        unix_us: u64,
    ) -> Option<String> {
        let copy = self.0.get_mut(&node)?;
        copy.stopping |= has_left;
        copy.departed_us = Some(unix_us);
        (!copy.stopping && !copy.is_visitor).then(|| copy.name.clone())
    }

    /// Returns the matching lines of the nodes that can no longer answer for themselves.
    pub(super) fn select(&self, filter: &LogFilter) -> Vec<LogEntry> {
        let asked_for = |copy: &LogCopy| copy.departed_us.is_some() || copy.name == filter.node;
        let copies = self.0.iter().filter(|(_, copy)| asked_for(copy));
        copies.flat_map(|(node, copy)| copy.lines.select(*node, &copy.name, filter)).collect()
    }

    pub(super) fn departures(&self) -> Vec<Departure> {
        let departure = |(node, copy): (&NodeId, &LogCopy)| {
            Some(Departure {
                node: *node,
                unix_us: copy.departed_us?,
                name: copy.name.clone(),
                graceful: copy.stopping,
                last_line: copy.lines.last()?.clone(),
            })
        };
        self.0.iter().filter(|(_, copy)| !copy.is_visitor).filter_map(departure).collect()
    }
}

/// Sends the lines of this node to the nodes that follow it in the order of their ids.
#[derive(Default)]
pub(super) struct Shipper {
    /// The last line that each node has confirmed.
    confirmed: BTreeMap<NodeId, u64>,
    stopping: bool,
}

impl Shipper {
    pub(super) fn at_shutdown() -> Self {
        Self { stopping: true, ..Self::default() }
    }

    /// Sends the new lines, and returns how soon the choice of nodes is to be checked again.
    pub(super) async fn ship(&mut self, node: &WeakNode, log: &Log) -> Duration {
        let members = node.upgrade().map_or_default(|node| node.members());
        let before = std::mem::take(&mut self.confirmed);
        for (me, peer) in successors(&members) {
            let confirmed = before.get(&peer).copied().unwrap_or(0);
            let lines = log.lines.lock().tail(confirmed, COPY_BYTES_MAX);
            let last = lines.last().map_or(confirmed, |line| line.number);
            let name = me.name();
            let batch = Batch { name, lines, stopping: self.stopping };
            if last == confirmed || send(node, peer, batch).await.is_some() {
                self.confirmed.insert(peer, last);
            }
            if self.confirmed.len() == COPIES {
                return Duration::from_secs(10);
            }
        }
        Duration::from_secs(1)
    }
}

/// Pairs this node, the first of `members`, with each node that may keep its lines.
fn successors(members: &[Member]) -> Vec<(&Member, NodeId)> {
    let Some((me, others)) = members.split_first() else { return Vec::new() };
    let alive =
        others.iter().filter(|member| member.standing == Standing::Alive && !member.is_visitor());
    let mut pairs: Vec<_> = alive.map(|member| (me, member.node)).collect();
    pairs.sort_unstable_by_key(|(_, peer)| (*peer < me.node, *peer));
    pairs.truncate(ATTEMPTS_MAX);
    pairs
}

async fn send(node: &WeakNode, peer: NodeId, batch: Batch) -> Option<()> {
    let recorder = node
        .upgrade()
        .filter(|node| node.grants(peer, Verb::Members))?
        .extension_on::<Recorder>(peer)?;
    let call = recorder.call(|reply| RecorderMsg(Request::Keep(batch, reply)));
    call.timeout(SEND_TIMEOUT).await.ok()
}
