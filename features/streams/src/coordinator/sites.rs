//! Plans who runs where, starts the sites, and gives them the checkpoint.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use futures::future::try_join_all;
use mobula_actors::{Actor, ActorRef};
use mobula_node::WeakNode;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

use super::store::Store;
use crate::batch::PartitionId;
use crate::error::Halt;
use crate::format::{History, Progress, Repairs, Round, Section};
use crate::graph::{Graph, SourceSpec};
use crate::limits::{PARTITIONS_MAX, REQUEST_TIMEOUT, WORKERS_MAX};
use crate::protocol::{Request, StreamsMsg};
use crate::site::letters::{Letter, Notice, Plan, ReaderMsg, ReaderPlan, WorkerMsg, WriterMsg};
use crate::site::{Post, SiteMsg, StreamSite};
use crate::steps::{Refusal, owner};
use crate::time::NEVER;

/// The nodes of an attempt.
pub(super) struct Hosts {
    pub(super) node: WeakNode,
    pub(super) others: Vec<ActorRef<StreamsMsg>>,
    /// The cores of this node, and then those of the others.
    pub(super) cores: Vec<usize>,
}

/// Dropping this ends all sites.
pub(super) struct Sites {
    pub(super) post: Arc<Post>,
    pub(super) notices: UnboundedReceiver<Notice>,
    /// The number of partitions of each source.
    pub(super) partitions: Vec<u32>,
    actors: Vec<ActorRef<SiteMsg>>,
}

impl Sites {
    pub(super) async fn start(
        name: &str,
        graph: &Arc<Graph>,
        hosts: Hosts,
        store: &Store,
    ) -> Result<Self, Halt> {
        let mut partitions = Vec::new();
        for (source, slot) in store.slots(graph).into_iter().enumerate() {
            let is_read = !is_behind(&graph.sources[source], slot, &store.history);
            partitions.push(if is_read { count_partitions(graph, source).await? } else { 0 });
        }
        let sites = Self::load(name, graph, hosts, partitions, store).await?;
        (0..graph.sinks.len()).for_each(|it| sites.post.send(Letter::Writer(it, WriterMsg::Open)));
        Ok(sites)
    }

    /// Starts workers on this node that have the checkpoint, without sources and sinks.
    pub(super) async fn start_for_reads(
        name: &str,
        graph: &Arc<Graph>,
        node: WeakNode,
        store: &Store,
    ) -> Result<Self, Halt> {
        Self::load(
            name,
            graph,
            Hosts { node, others: Vec::new(), cores: vec![1] },
            Vec::new(),
            store,
        )
        .await
    }

    async fn load(
        name: &str,
        graph: &Arc<Graph>,
        hosts: Hosts,
        partitions: Vec<u32>,
        store: &Store,
    ) -> Result<Self, Halt> {
        let plan = plan(name, graph, &hosts.cores, &partitions, store);
        let (coordinator, notices) = unbounded_channel();
        let post = Post::new(hosts.node, graph.clone(), plan, 0, Some(coordinator));
        let mut sites = Self { post, notices, partitions, actors: Vec::new() };
        let started = sites.spawn(&hosts.others).await;
        started.map_err(|fault| {
            Halt::Transient(format!("it cannot start on one of its nodes: {fault}"))
        })?;
        sites.restore(store).await?;
        Ok(sites)
    }

    pub(super) fn count(&self) -> usize {
        self.actors.len()
    }

    /// Gives each reader its chunks of a round.
    pub(super) fn begin(&self, round: &Round, computed: u64) {
        for (number, reader) in self.post.plan.readers.iter().enumerate() {
            let own = round
                .chunks
                .iter()
                .filter(|it| reader.partitions.binary_search(&it.partition).is_ok());
            let round = Round { tick: round.tick, chunks: own.copied().collect() };
            self.post.send(Letter::Reader(number, ReaderMsg::Round(round, computed)));
        }
    }

    /// Passes the events that were set aside in a round to the readers of their records, and returns how many
    /// readers that are.
    pub(super) fn describe(&self, round: u64, mut refused: Vec<Refusal>) -> usize {
        refused.sort_by(|a, b| a.stamp.cmp(&b.stamp));
        // A record gets one letter, however many of its events have failed, so that it is sent again only once.
        let record =
            |it: &Refusal| it.stamp.partition().map(|partition| (partition, it.stamp.offset));
        let mut seen = HashSet::new();
        refused.retain(|refusal| record(refusal).is_none_or(|record| seen.insert(record)));
        let mut shares = BTreeMap::<usize, Vec<_>>::new();
        for refusal in refused {
            let reader = refusal.stamp.partition().and_then(|it| self.post.plan.reader_of(it));
            shares.entry(reader.unwrap_or(0)).or_default().push(refusal);
        }
        let send = |(reader, share)| {
            self.post.send(Letter::Reader(reader, ReaderMsg::Describe(round, share)))
        };
        let count = shares.len();
        shares.into_iter().for_each(send);
        count
    }

    pub(super) fn tell_readers(&self, message: fn() -> ReaderMsg) {
        (0..self.post.plan.readers.len())
            .for_each(|it| self.post.send(Letter::Reader(it, message())));
    }

    /// Closes the connections to sources and sinks. The workers keep running, so that they can answer reads.
    pub(super) fn close_connections(&self) {
        self.tell_readers(|| ReaderMsg::Close);
        let sinks = 0..self.post.graph.sinks.len();
        sinks.for_each(|sink| self.post.send(Letter::Writer(sink, WriterMsg::Close)));
    }

    async fn spawn(&mut self, others: &[ActorRef<StreamsMsg>]) -> Result<(), mobula_actors::Fault> {
        let node = self.post.node.upgrade().ok_or(mobula_node::NoNode)?;
        self.actors.push(node.spawn(StreamSite::spec(self.post.clone())).await?);
        drop(node);
        for (site, host) in (1..).zip(others) {
            let (stream, plan) = (self.post.plan.stream.clone(), self.post.plan.clone());
            let start = host.call(|reply| StreamsMsg {
                stream,
                request: Request::StartSite { plan, site, reply },
            });
            self.actors
                .push(start.timeout(REQUEST_TIMEOUT).await?.map_err(mobula_actors::Fault::new)?);
        }
        let connect = |reply| SiteMsg::Connect(self.actors.clone(), reply);
        let calls: Vec<_> =
            self.actors.iter().map(|site| site.call(connect).timeout(REQUEST_TIMEOUT)).collect();
        try_join_all(calls).await?;
        Ok(())
    }

    async fn restore(&self, store: &Store) -> Result<(), Halt> {
        let Post { graph, plan, .. } = &*self.post;
        for chunk in store.history.rounds.iter().flat_map(|round| &round.chunks) {
            self.reader_of(chunk.partition)?;
        }
        for (id, position) in store.starts(graph) {
            if let Some(reader) = self.reader_of(id)? {
                let start =
                    Section::Partition(id, Progress { position: Some(position), reached: NEVER });
                self.post.send(Letter::Reader(reader, ReaderMsg::Restore(start)));
            }
        }
        for part in store.history.checkpoint.needed_parts() {
            for section in store.sections(part).await? {
                let letter = match section {
                    Section::Keys { kind, shard, keys } => graph.stage_of(&kind).map(|stage| {
                        Letter::Worker(
                            owner(shard, plan.workers.len()),
                            WorkerMsg::Restore { stage, keys },
                        )
                    }),
                    Section::Partition(id, _) | Section::Held(id, _) | Section::HeldLate(id, _) => {
                        self.reader_of(id)?
                            .map(|reader| Letter::Reader(reader, ReaderMsg::Restore(section)))
                    }
                };
                letter.into_iter().for_each(|letter| self.post.send(letter));
            }
        }
        self.tell_readers(|| ReaderMsg::Open);
        let gaps = store.gaps(graph);
        for worker in 0..plan.workers.len() {
            self.post.send(Letter::Worker(worker, WorkerMsg::Open(gaps.clone())));
        }
        Ok(())
    }

    /// Returns `None` for a source that is no longer read.
    fn reader_of(&self, partition: PartitionId) -> Result<Option<usize>, Halt> {
        let Post { graph, plan, .. } = &*self.post;
        match (plan.reader_of(partition), plan.source_of(partition)) {
            (None, Some(source)) => Err(Halt::replaced(
                &graph.sources[source].input.name(),
                &format!(
                    "it has lost its partition {}, so it is not the source that was read",
                    partition.number
                ),
            )),
            (reader, _) => Ok(reader),
        }
    }
}

impl Drop for Sites {
    fn drop(&mut self) {
        // A site that misses this ends when it finds that the first site is gone.
        self.actors.iter().for_each(|site| _ = site.cast(SiteMsg::End));
    }
}

async fn count_partitions(graph: &Graph, source: usize) -> Result<u32, Halt> {
    let input = &graph.sources[source].input;
    match input.partitions().await.map_err(|fault| Halt::of(&input.name(), &fault))? {
        count @ 1..=PARTITIONS_MAX => Ok(count),
        count => Err(Halt::stuck(format!(
            "{} has {count} partitions, and a stream reads 1 to {PARTITIONS_MAX}",
            input.name()
        ))),
    }
}

/// Whether a source is history that the checkpoint has left behind.
fn is_behind(source: &SourceSpec, slot: u16, history: &History) -> bool {
    let mut chunks = history.rounds.iter().flat_map(|round| &round.chunks);
    history.checkpoint.tick.watermark >= source.timing.span.end - 1
        && !chunks.any(|chunk| chunk.partition.source == slot)
}

fn plan(name: &str, graph: &Graph, cores: &[usize], partitions: &[u32], store: &Store) -> Plan {
    let (history, slots) = (&store.history, store.slots(graph));
    // The sites take turns, beginning with the coordinator's, which so reads each source that is not divided.
    let has_turn =
        move |turn, site: usize| turn < graph.workers_per_node.unwrap_or(cores[site]).max(1);
    let turns = (0..WORKERS_MAX)
        .flat_map(|turn| (0..cores.len()).filter(move |site| has_turn(turn, *site)));
    let places: Vec<_> = turns.take(WORKERS_MAX).collect();
    let mut readers = Vec::new();
    for (source, &count) in partitions.iter().enumerate() {
        for (first, &site) in (0..count as u16).zip(&places) {
            let numbers = (first..count as u16).step_by(places.len());
            let partitions =
                numbers.map(|number| PartitionId { source: slots[source], number }).collect();
            readers.push(ReaderPlan { site, source, partitions });
        }
    }
    Plan {
        stream: name.to_owned(),
        created_at: history.created_at,
        readers,
        workers: if graph.stages.is_empty() { Vec::new() } else { places },
        watermark: history.checkpoint.tick.watermark,
        repairs: Repairs { skipped: history.skipped.clone(), checked: history.checked.clone() },
        logs_calls: store.history.logs_calls || store.log.is_none(),
        called_until: store.called_until,
        former_until: history.former_until.unwrap_or(0),
        rewound: history.rewound,
        unread_from: history.unread_from.clone(),
        early_starts: history.early_starts.clone(),
        strict_encoding: history.strict_encoding,
    }
}
