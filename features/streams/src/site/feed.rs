//! A reader's connection to its source: reads and decodes ahead, or reads recorded chunks again.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use mobula_connectors::{Fetched, Position, Reader, Rest};

use super::history::open_sorted;
use super::intake::{Decoded, check_unit, chunk_of, decode_chunk};
use super::letters::Offer;
use super::post::Post;
use crate::batch::PartitionId;
use crate::error::{Halt, Repair};
use crate::format::{Chunk, Progress};
use crate::graph::{Graph, Layout};
use crate::limits::{AHEAD_BYTES_MAX, ROUND_RECORDS};
use crate::steps::{Remark, Scope};
use crate::time::{NEVER, millis, now, pause};

/// The pause before a source that had nothing is asked again.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// The least and the greatest size of a full chunk.
const CHUNK_RECORDS: (usize, usize) = (128, 2_048);

pub(super) type Partitions = BTreeMap<PartitionId, Progress>;

pub(super) struct Feed {
    graph: Arc<Graph>,
    source: usize,
    pub(super) connection: Box<dyn Reader>,
    lanes: BTreeMap<PartitionId, Lane>,
    /// The size of all chunks that wait for a round.
    bytes: usize,
    /// The partitions that cannot be read at the moment, with the reason.
    problems: BTreeMap<PartitionId, String>,
}

/// The chunks of a partition that have been offered to the coordinator.
#[derive(Default)]
struct Lane {
    chunks: VecDeque<Ahead>,
    records: usize,
    is_finished: bool,
    /// What the source has said last.
    lag: u64,
}

struct Ahead {
    decoded: Decoded,
    position: Position,
    bytes: usize,
}

impl Feed {
    pub(super) async fn open(
        post: &Post,
        source: usize,
        partitions: &Partitions,
        scope: &mut Scope,
    ) -> Result<Self, Halt> {
        let (graph, spec) = (post.graph.clone(), &post.graph.sources[source]);
        let from: Vec<_> =
            partitions.iter().map(|(id, it)| (id.number.into(), it.position.clone())).collect();
        let connection = match partitions.first_key_value() {
            Some((id, progress)) if spec.layout == Layout::Unsorted => {
                open_sorted(post, source, *id, progress.position.as_deref(), scope).await?
            }
            _ => {
                let opened = spec.input.open(&post.plan.stream, &from).await;
                opened.map_err(|fault| Halt::of(&spec.input.name(), &fault))?
            }
        };
        post.locators.lock().insert(source, connection.locator());
        let lanes = partitions.keys().map(|id| (*id, Lane::default())).collect();
        Ok(Self { graph, source, connection, lanes, bytes: 0, problems: BTreeMap::new() })
    }

    /// Reads a further chunk of each partition that has room for one.
    pub(super) async fn read_ahead(
        &mut self,
        partitions: &Partitions,
        scope: &mut Scope,
    ) -> Result<Vec<Offer>, Halt> {
        let limit =
            (ROUND_RECORDS as usize / 2 / partitions.len()).clamp(CHUNK_RECORDS.0, CHUNK_RECORDS.1);
        let room = (3 * ROUND_RECORDS as usize / 2 / partitions.len()).max(2 * limit);
        let mut offers = Vec::new();
        for (&partition, progress) in partitions {
            let lane = &self.lanes[&partition];
            // The partition for which the watermark waits must always get its turn.
            let has_room =
                lane.chunks.is_empty() || (lane.records < room && self.bytes < AHEAD_BYTES_MAX);
            if has_room && !lane.is_finished {
                offers.push(self.offer(partition, progress, limit, scope).await?);
            }
        }
        Ok(offers)
    }

    /// Returns the records of a chunk in a round, and the position after them.
    pub(super) async fn take(
        &mut self,
        chunk: Chunk,
        scope: &mut Scope,
    ) -> Result<(Decoded, Position), Halt> {
        let lane = self.lanes.entry(chunk.partition).or_default();
        let Some(Ahead { decoded, position, bytes }) = lane.chunks.pop_front() else {
            return self.read_again(chunk, scope).await;
        };
        lane.records -= chunk.records as usize;
        self.bytes -= bytes;
        Ok((decoded, position))
    }

    /// Moves the position of each partition that has nothing in store past whatever is no record.
    pub(super) fn skip_gaps(&self, partitions: &mut Partitions) {
        for (id, progress) in partitions {
            if let Some(later) = self.past_gap(*id, progress) {
                progress.position = Some(later);
            }
        }
    }

    pub(super) fn is_finished(&self) -> bool {
        self.lanes.values().all(|lane| lane.is_finished)
    }

    fn past_gap(&self, partition: PartitionId, progress: &Progress) -> Option<Position> {
        let position = progress.position.as_ref()?;
        let later = self.connection.past_gap(partition.number.into())?;
        (self.lanes[&partition].chunks.is_empty() && later != *position).then_some(later)
    }

    async fn offer(
        &mut self,
        partition: PartitionId,
        progress: &Progress,
        limit: usize,
        scope: &mut Scope,
    ) -> Result<Offer, Halt> {
        let mut seen_at = now();
        let Fetched { records, position, rest, lag } = self.fetch(partition, limit, scope).await?;
        if rest == Rest::CaughtUp {
            seen_at -= millis(self.connection.answer_age(partition.number.into()));
        }
        let has_moved = records.is_empty() && self.past_gap(partition, progress).is_some();
        let mut offer = Offer {
            partition,
            reached: progress.reached,
            chunk: None,
            rest,
            lag,
            seen_at,
            has_moved,
        };
        let lane = self.lanes.entry(partition).or_default();
        lane.is_finished = rest == Rest::Finished;
        if !records.is_empty() {
            let chunk = chunk_of(partition, &records, now());
            let bytes =
                records.iter().flat_map(|record| &record.value).map(|value| value.len()).sum();
            let decoded =
                decode_chunk(&self.graph.sources[self.source], chunk, records, scope).await?;
            if progress.reached == NEVER && lane.chunks.iter().all(|it| it.decoded.reached == NEVER)
            {
                check_unit(&self.graph.sources[self.source], &decoded, chunk.clock)?;
            }
            offer.chunk = Some((chunk, decoded.reached));
            lane.chunks.push_back(Ahead { decoded, position, bytes });
            lane.records += chunk.records as usize;
            self.bytes += bytes;
        }
        Ok(offer)
    }

    async fn read_again(
        &mut self,
        chunk: Chunk,
        scope: &mut Scope,
    ) -> Result<(Decoded, Position), Halt> {
        let (mut records, mut position) = (Vec::new(), Position::new());
        while let missing @ 1.. = chunk.records as usize - records.len() {
            let fetched = self.fetch(chunk.partition, missing, scope).await?;
            match (fetched.records.is_empty(), fetched.rest) {
                (true, Rest::More) => pause(POLL_INTERVAL).await,
                (true, _) => break,
                (false, _) => position = fetched.position,
            }
            records.extend(fetched.records);
        }
        let source = &self.graph.sources[self.source];
        if chunk_of(chunk.partition, &records, chunk.clock) != chunk {
            let (name, number) = (source.input.name(), chunk.partition.number);
            let reason = format!(
                "{name} has changed: partition {number} no longer has the records that were read after the last checkpoint"
            );
            return Err(Halt::Stuck { reason, repair: Some(Repair::ForgetRounds) });
        }
        Ok((decode_chunk(source, chunk, records, scope).await?, position))
    }

    /// A partition that cannot be reached has no records, and is not at its end (SR-3).
    async fn fetch(
        &mut self,
        partition: PartitionId,
        limit: usize,
        scope: &mut Scope,
    ) -> Result<Fetched, Halt> {
        let before = self.problems.values().next().cloned();
        let fetched = self.connection.fetch(partition.number.into(), limit).await;
        match fetched
            .as_ref()
            .map_err(|fault| Halt::of(&self.graph.sources[self.source].input.name(), fault))
        {
            Ok(_) => self.problems.remove(&partition),
            Err(Halt::Transient(reason)) => self.problems.insert(partition, reason),
            Err(halt) => return Err(halt),
        };
        let problem = self.problems.values().next().cloned();
        if problem != before {
            (scope.tell)(problem.map_or(Remark::Continues, |reason| Remark::Waits(reason, None)));
        }
        self.connection
            .take_warnings()
            .into_iter()
            .for_each(|text| (scope.tell)(Remark::Warns(text)));
        let lane = self.lanes.entry(partition).or_default();
        lane.lag = fetched.as_ref().map_or(lane.lag, |fetched| fetched.lag);
        Ok(fetched.unwrap_or_else(|_| Fetched {
            records: Vec::new(),
            position: Position::new(),
            rest: Rest::More,
            lag: lane.lag,
        }))
    }
}
