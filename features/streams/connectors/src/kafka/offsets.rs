//! Asks the brokers for offsets. All of these functions block their thread.

use std::collections::BTreeMap;
use std::iter;
use std::time::Duration;

use mobula_actors::Fault;
use rdkafka::consumer::Consumer;
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode as Code};
use rdkafka::{Offset, TopicPartitionList};
use serde::{Deserialize, Serialize};

use super::client::{CAUSE_WAIT, CONNECT_TIMEOUT, KafkaConsumer, Topic, serve};
use super::{now, remedies};
use crate::broker::{CREATED_ANEW, Place, Start};
use crate::{Position, replaced};

/// An offset for each partition.
pub(super) type Offsets = BTreeMap<u32, u64>;

/// With this setting, a partition ends before its first open transaction.
const COMMITTED: (&str, &str) = ("isolation.level", "read_committed");
/// With this setting, a partition ends at its high watermark.
pub(super) const UNCOMMITTED: (&str, &str) = ("isolation.level", "read_uncommitted");

/// A connection for some questions about all partitions of a topic.
pub(super) struct Inquiry {
    consumer: KafkaConsumer,
    topic: String,
    pub(super) partitions: Vec<u32>,
}

/// What tells a topic from a later one: a time, its offsets, and the ids of the cluster and the topic. Journals
/// store it as JSON.
#[derive(Serialize, Deserialize)]
struct Identity(i64, Offsets, #[serde(default)] Option<(String, String)>);

impl Inquiry {
    pub(super) fn open(topic: &Topic, settings: &[(&str, &str)]) -> Result<Self, Fault> {
        let consumer = topic.without_group().consumer(settings)?;
        let count = topic.partitions(consumer.client(), &|| serve(&consumer))?;
        Ok(Self { consumer, topic: topic.name.clone(), partitions: (0..count).collect() })
    }

    fn list(&self, which: Offset) -> Result<Offsets, Fault> {
        list(&self.consumer, &self.topic, &self.partitions, which, CONNECT_TIMEOUT)
            .map_err(|error| explain(&self.consumer, error, remedies::NO_LEADER))
    }

    /// Returns where the records from a time on begin, or else where their partition ends.
    fn at(&self, time: i64) -> Result<Offsets, Fault> {
        let mut offsets = self.list(Offset::End)?;
        offsets.extend(self.list(Offset::Offset(time))?);
        Ok(offsets)
    }

    /// Returns the ids of the cluster and the topic. Brokers before Kafka 2.8 have none for a topic.
    fn ids(&self) -> Option<(String, String)> {
        serve(&self.consumer);
        let topic = self.consumer.context().topic_id.lock().take()?;
        Some((self.consumer.client().fetch_cluster_id(CAUSE_WAIT)?, topic))
    }

    /// Retention and compaction only move the offsets of a time up, so if they have all moved down, this is
    /// another topic. A broker that cannot search by time is read all the same.
    fn has_moved_down(&self, time: i64, mut former: Offsets) -> bool {
        former.retain(|_, offset| *offset > 0);
        let is_lower = |now: Offsets| former.iter().all(|(number, it)| now.get(number) < Some(it));
        !former.is_empty() && self.at(time).is_ok_and(is_lower)
    }

    fn committed(&self) -> Result<Offsets, Fault> {
        let mut list = TopicPartitionList::new();
        for &partition in &self.partitions {
            list.add_partition(&self.topic, partition as i32);
        }
        let answers = self.consumer.committed_offsets(list, CONNECT_TIMEOUT);
        answers
            .and_then(|answers| offsets_in(&answers))
            .map_err(|error| explain(&self.consumer, error, remedies::NO_GROUPS))
    }
}

/// Returns the positions at which a stream begins.
pub(super) fn positions(topic: &Topic, start: &Start) -> Result<Vec<(u32, Position)>, Fault> {
    let backlog_from = |which| {
        let inquiry = Inquiry::open(topic, &[COMMITTED])?;
        // The ends are asked for first, so that no record can come in between and be missed.
        let (ends, firsts) = (inquiry.list(Offset::End)?, inquiry.list(which)?);
        let place = |(partition, backlog_end)| {
            let first = firsts.get(&partition).filter(|_| which != Offset::End);
            (partition, Place { next: *first.unwrap_or(&backlog_end), backlog_end }.to_string())
        };
        Ok(ends.into_iter().map(place).collect())
    };
    match start {
        Start::Oldest => backlog_from(Offset::Beginning),
        Start::End => backlog_from(Offset::End),
        Start::Time(time) => backlog_from(Offset::Offset((*time).max(0))),
        Start::Group(group) => positions_of_group(topic, group),
    }
}

/// Implements [`Input::complete_from`](crate::Input::complete_from). The client gives no timestamp with an offset,
/// so this searches for the last time that leads to the first record of a partition which has lost earlier
/// records.
pub(super) fn complete_from(topic: &Topic, time: i64) -> Result<i64, Fault> {
    let inquiry = Inquiry::open(topic, &[COMMITTED])?;
    let mut firsts = inquiry.list(Offset::Beginning)?;
    firsts.retain(|_, first| *first > 0);
    let leads_to_a_first = |time: i64| {
        let found = inquiry.list(Offset::Offset(time.max(0)))?;
        Ok::<_, Fault>(firsts.iter().any(|(number, first)| found.get(number) == Some(first)))
    };
    if !leads_to_a_first(time)? {
        return Ok(time);
    }
    let (mut earliest, mut beyond) = (time.max(0), now() + 1);
    while earliest + 1 < beyond {
        let middle = earliest.midpoint(beyond);
        *(if leads_to_a_first(middle)? { &mut earliest } else { &mut beyond }) = middle;
    }
    Ok(earliest)
}

/// Implements [`Input::identify`](crate::Input::identify). A copy of the topic in another cluster has another id
/// but may have the same offsets, so the offsets decide there.
pub(super) fn identify(topic: &Topic, earlier: Option<String>) -> Result<Option<String>, Fault> {
    let inquiry = Inquiry::open(&topic.with_id(), &[COMMITTED])?;
    let ids = inquiry.ids();
    let former = earlier.as_deref().and_then(|it| serde_json::from_str(it).ok());
    let is_another = match (former, &ids) {
        (Some(Identity(.., Some(former))), Some(ids)) if former.0 == ids.0 => former.1 != ids.1,
        (Some(Identity(time, offsets, _)), _) => inquiry.has_moved_down(time, offsets),
        (None, _) => false,
    };
    if is_another {
        return Err(replaced(CREATED_ANEW));
    }
    let now = now();
    let identity = inquiry.at(now).ok().map(|offsets| Identity(now, offsets, ids));
    Ok(identity.and_then(|it| serde_json::to_string(&it).ok()).or(earlier))
}

/// Returns the id of the cluster in an answer of [`identify`].
pub(super) fn cluster_in(identity: &str) -> Option<String> {
    serde_json::from_str::<Identity>(identity).ok()?.2.map(|(cluster, _)| cluster)
}

/// Returns how many offsets follow each position, also behind an open transaction.
pub(super) fn lags(
    topic: &Topic,
    from: &[(u32, Option<Position>)],
) -> Result<Vec<(u32, u64)>, Fault> {
    let inquiry = Inquiry::open(topic, &[UNCOMMITTED])?;
    let (starts, ends) = (inquiry.list(Offset::Beginning)?, inquiry.list(Offset::End)?);
    let mut lags = Vec::new();
    for (partition, position) in from {
        let next = position.as_deref().map(Place::parse).transpose()?.map_or(0, |it| it.next);
        if let Some((start, end)) = starts.get(partition).zip(ends.get(partition)) {
            lags.push((*partition, end.saturating_sub(next.max(*start))));
        }
    }
    Ok(lags)
}

/// Returns the beginning, the end or the first offset from a time on, with one request to each leader. A
/// partition that has no record from that time on is left out.
pub(super) fn list(
    consumer: &KafkaConsumer,
    topic: &str,
    partitions: &[u32],
    which: Offset,
    timeout: Duration,
) -> KafkaResult<Offsets> {
    let mut list = TopicPartitionList::new();
    for &partition in partitions {
        list.add_partition(topic, partition as i32).set_offset(which)?;
    }
    offsets_in(&consumer.offsets_for_times(list, timeout)?)
}

/// Returns an error with its remedy. `silence` replaces an error that only says that no answer has come.
pub(super) fn described_or(error: &KafkaError, silence: &str) -> String {
    match error.rdkafka_error_code() {
        Some(
            Code::OperationTimedOut
            | Code::TimedOutQueue
            | Code::WaitingForCoordinator
            | Code::CoordinatorNotAvailable,
        ) => silence.into(),
        _ => remedies::described(error),
    }
}

/// Returns why a request of a consumer that reads nothing has failed. If access to its group is denied, the
/// request only times out, and the denial is among its events.
pub(super) fn explain(consumer: &KafkaConsumer, error: KafkaError, silence: &str) -> Fault {
    let events = iter::from_fn(|| consumer.poll(CAUSE_WAIT)).filter_map(Result::err);
    let denial = events.filter(|it| remedies::for_denial(it).is_some()).last();
    consumer.context().explain(&described_or(&denial.unwrap_or(error), silence))
}

fn positions_of_group(topic: &Topic, group: &str) -> Result<Vec<(u32, Position)>, Fault> {
    let settings = [COMMITTED, ("group.id", group), ("enable.auto.commit", "false")];
    let offsets = Inquiry::open(topic, &settings)?.committed()?;
    if offsets.is_empty() {
        return Err(Fault::permanent(format!(
            "the group {group:?} has no offsets for this topic, or they have expired after the broker's `offsets.retention.minutes`: give another `start`"
        )));
    }
    let position = |(partition, next)| (partition, Place::at(next).to_string());
    Ok(offsets.into_iter().map(position).collect())
}

fn offsets_in(answers: &TopicPartitionList) -> KafkaResult<Offsets> {
    let mut offsets = Offsets::new();
    for answer in answers.elements() {
        answer.error()?;
        if let Offset::Offset(offset @ 0..) = answer.offset() {
            offsets.insert(answer.partition() as u32, offset as u64);
        }
    }
    Ok(offsets)
}
