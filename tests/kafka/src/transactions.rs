//! The coordinator of transactions.

use std::collections::{HashMap, HashSet};
use std::time::{Duration, Instant};

use kafka_protocol::ResponseError;
use kafka_protocol::messages::add_partitions_to_txn_response::{
    AddPartitionsToTxnPartitionResult, AddPartitionsToTxnTopicResult,
};
use kafka_protocol::messages::txn_offset_commit_response::{
    TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic,
};
use kafka_protocol::messages::{
    AddOffsetsToTxnRequest, AddOffsetsToTxnResponse, AddPartitionsToTxnRequest,
    AddPartitionsToTxnResponse, EndTxnRequest, EndTxnResponse, InitProducerIdRequest,
    InitProducerIdResponse, TxnOffsetCommitRequest, TxnOffsetCommitResponse,
};

use crate::groups::Offsets;
use crate::log::Identity;
use crate::{Partition, Refusable, State, error_code};

pub(crate) struct Producer {
    identity: Identity,
    timeout: Duration,
    open: Option<Transaction>,
    /// Whether its last transaction was committed. It may ask again if the answer was lost.
    has_committed: Option<bool>,
}

struct Transaction {
    /// When it is aborted, or when the markers of its outcome are written.
    deadline: Instant,
    /// Whether its producer has asked to commit or to abort it.
    outcome: Option<bool>,
    partitions: HashSet<Partition>,
    /// The offsets for each group.
    offsets: HashMap<String, Offsets>,
}

impl Producer {
    /// Returns the outcome of a transaction that only waits for its markers.
    fn outcome(&self) -> Option<bool> {
        self.open.as_ref()?.outcome
    }
}

impl State {
    pub(crate) fn init_producer(
        &mut self,
        request: &InitProducerIdRequest,
    ) -> InitProducerIdResponse {
        let identity = self.next_identity(request);
        let (id, epoch) = identity.unwrap_or((-1, -1));
        InitProducerIdResponse::default()
            .with_error_code(error_code(&identity))
            .with_producer_id(id.into())
            .with_producer_epoch(epoch)
    }

    pub(crate) fn add_partitions(
        &mut self,
        request: &AddPartitionsToTxnRequest,
    ) -> AddPartitionsToTxnResponse {
        let identity = (*request.v3_and_below_producer_id, request.v3_and_below_producer_epoch);
        let topics = request.v3_and_below_topics.iter().map(|topic| {
            let partitions = topic.partitions.iter().map(|&index| {
                let partition = (topic.name.to_string(), index);
                let result = self.begin(identity).map(|it| it.partitions.insert(partition));
                AddPartitionsToTxnPartitionResult::default()
                    .with_partition_index(index)
                    .with_partition_error_code(error_code(&result))
            });
            AddPartitionsToTxnTopicResult::default()
                .with_name(topic.name.clone())
                .with_results_by_partition(partitions.collect())
        });
        AddPartitionsToTxnResponse::default().with_results_by_topic_v3_and_below(topics.collect())
    }

    pub(crate) fn add_group(
        &mut self,
        request: &AddOffsetsToTxnRequest,
    ) -> AddOffsetsToTxnResponse {
        let transaction = self.begin((*request.producer_id, request.producer_epoch));
        let result =
            transaction.map(|it| it.offsets.entry(request.group_id.to_string()).or_default());
        AddOffsetsToTxnResponse::default().with_error_code(error_code(&result))
    }

    pub(crate) fn add_offsets(
        &mut self,
        request: &TxnOffsetCommitRequest,
    ) -> TxnOffsetCommitResponse {
        let topics = request.topics.iter().map(|topic| {
            let partitions = topic.partitions.iter().map(|it| {
                let partition = (topic.name.to_string(), it.partition_index);
                let offsets = self.pending_offsets(request);
                let offset = (it.committed_offset, it.committed_metadata.clone());
                let result = offsets.map(|offsets| offsets.insert(partition, offset));
                TxnOffsetCommitResponsePartition::default()
                    .with_partition_index(it.partition_index)
                    .with_error_code(error_code(&result))
            });
            TxnOffsetCommitResponseTopic::default()
                .with_name(topic.name.clone())
                .with_partitions(partitions.collect())
        });
        TxnOffsetCommitResponse::default().with_topics(topics.collect())
    }

    pub(crate) fn end_transaction(&mut self, request: &EndTxnRequest) -> EndTxnResponse {
        let identity = (*request.producer_id, request.producer_epoch);
        match &mut self.hardships.commits_left {
            Some(0) => _ = self.fence(identity),
            Some(left) => *left -= 1,
            None => {}
        }
        let markers_at = Instant::now() + self.hardships.marker_delay;
        let result = self.producer(identity).and_then(|producer| {
            if let Some(open) = producer.open.as_mut().filter(|it| it.outcome.is_none()) {
                (open.deadline, open.outcome) = (markers_at, Some(request.committed));
                producer.has_committed = open.outcome;
            }
            let outcome = producer.has_committed.filter(|it| *it == request.committed);
            outcome.ok_or(ResponseError::InvalidTxnState)
        });
        self.end_overdue_transactions();
        EndTxnResponse::default().with_error_code(error_code(&result))
    }

    pub(crate) fn end_overdue_transactions(&mut self) {
        let now = Instant::now();
        let is_overdue = |it: &&Producer| it.open.as_ref().is_some_and(|it| it.deadline <= now);
        while let Some(producer) = self.producers.values().find(is_overdue) {
            match producer.outcome() {
                Some(is_committed) => self.finish(producer.identity, is_committed),
                None => _ = self.fence(producer.identity),
            }
        }
    }

    pub(crate) fn check_write(
        &mut self,
        identity: Identity,
        partition: &Partition,
    ) -> Refusable<()> {
        let open = self.producer(identity)?.open.as_ref();
        let is_added = open.is_some_and(|it| it.partitions.contains(partition));
        is_added.ok_or(ResponseError::InvalidTxnState)
    }

    pub(crate) fn has_pending_offset(&self, group: &str, partition: &Partition) -> bool {
        let open = self.producers.values().flat_map(|producer| &producer.open);
        open.filter_map(|it| it.offsets.get(group)).any(|offsets| offsets.contains_key(partition))
    }

    fn next_identity(&mut self, request: &InitProducerIdRequest) -> Refusable<Identity> {
        self.last_producer_id += 1;
        let mut identity = (self.last_producer_id, 0);
        let Some(name) = &request.transactional_id else { return Ok(identity) };
        if *request.producer_id >= 0 {
            // A producer that was fenced must not come back by asking for the next epoch.
            self.producer((*request.producer_id, request.producer_epoch))?;
        }
        if let Some(earlier) = self.producers.get(name.as_str()) {
            if earlier.outcome().is_some() {
                return Err(ResponseError::ConcurrentTransactions);
            }
            identity = self.fence(earlier.identity);
        }
        let timeout = Duration::from_millis(request.transaction_timeout_ms.max(0) as u64);
        let producer = Producer { identity, timeout, open: None, has_committed: None };
        self.producers.insert(name.to_string(), producer);
        Ok(identity)
    }

    fn producer(&mut self, identity: Identity) -> Refusable<&mut Producer> {
        let producer = self.producers.values_mut().find(|it| it.identity == identity);
        producer.ok_or(ResponseError::InvalidProducerEpoch)
    }

    fn begin(&mut self, identity: Identity) -> Refusable<&mut Transaction> {
        let producer = self.producer(identity)?;
        if producer.outcome().is_some() {
            return Err(ResponseError::ConcurrentTransactions);
        }
        let Producer { open, timeout, .. } = producer;
        Ok(open.get_or_insert_with(|| Transaction {
            deadline: Instant::now() + *timeout,
            outcome: None,
            partitions: HashSet::new(),
            offsets: HashMap::new(),
        }))
    }

    fn pending_offsets(&mut self, request: &TxnOffsetCommitRequest) -> Refusable<&mut Offsets> {
        self.group(&request.group_id).check_member(&request.member_id)?;
        let open = self.producer((*request.producer_id, request.producer_epoch))?.open.as_mut();
        let offsets = open.and_then(|it| it.offsets.get_mut(request.group_id.as_str()));
        offsets.ok_or(ResponseError::InvalidTxnState)
    }

    /// Aborts what a producer has begun, and returns the identity that replaces its own.
    fn fence(&mut self, identity: Identity) -> Identity {
        self.finish(identity, false);
        let next = (identity.0, identity.1.wrapping_add(1));
        if let Ok(producer) = self.producer(identity) {
            producer.identity = next;
        }
        next
    }

    fn finish(&mut self, identity: Identity, is_committed: bool) {
        let Ok(producer) = self.producer(identity) else { return };
        let Some(transaction) = producer.open.take() else { return };
        producer.has_committed = Some(is_committed);
        for (topic, partition) in transaction.partitions {
            if let Ok(log) = self.log(&topic, partition) {
                log.end_transaction(identity, is_committed);
            }
        }
        for (group, offsets) in transaction.offsets.into_iter().filter(|_| is_committed) {
            self.group(&group).offsets.extend(offsets);
        }
    }
}
