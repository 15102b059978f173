//! The requests that write and read records.

use std::time::{Duration, Instant};

use kafka_protocol::ResponseError;
use kafka_protocol::messages::fetch_response::{FetchableTopicResponse, PartitionData};
use kafka_protocol::messages::list_offsets_response::{
    ListOffsetsPartitionResponse, ListOffsetsTopicResponse,
};
use kafka_protocol::messages::produce_response::{
    BatchIndexAndErrorMessage, PartitionProduceResponse, TopicProduceResponse,
};
use kafka_protocol::messages::{
    FetchRequest, FetchResponse, ListOffsetsRequest, ListOffsetsResponse, ProduceRequest,
    ProduceResponse,
};
use parking_lot::{Condvar, MutexGuard};

use crate::log::{Batch, decode};
use crate::{Refusable, State, error_code};

/// Waits for a record or an error, as long as the request allows.
pub(crate) fn fetch(
    request: &FetchRequest,
    mut state: MutexGuard<'_, State>,
    changed: &Condvar,
) -> FetchResponse {
    let deadline = Instant::now() + wait_of(request);
    loop {
        let response = state.read(request);
        let mut partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
        let has_news = partitions.any(|it| it.error_code != 0 || size(it) > 0);
        if has_news || changed.wait_until(&mut state, deadline).timed_out() {
            return response;
        }
    }
}

impl State {
    pub(crate) fn produce(&mut self, request: &ProduceRequest) -> ProduceResponse {
        let topics = request.topic_data.iter().map(|topic| {
            let partitions = topic.partition_data.iter().map(|it| {
                let batch = it.records.as_deref().unwrap_or(&[]);
                let invalid = self.invalid_records(batch);
                let offset = match invalid[..] {
                    [] => self.append(&topic.name, it.index, batch),
                    _ => Err(ResponseError::InvalidRecord),
                };
                PartitionProduceResponse::default()
                    .with_index(it.index)
                    .with_error_code(error_code(&offset))
                    .with_base_offset(offset.unwrap_or(-1))
                    .with_record_errors(invalid)
            });
            TopicProduceResponse::default()
                .with_name(topic.name.clone())
                .with_partition_responses(partitions.collect())
        });
        ProduceResponse::default().with_responses(topics.collect())
    }

    pub(crate) fn list_offsets(&mut self, request: &ListOffsetsRequest) -> ListOffsetsResponse {
        let topics = request.topics.iter().map(|topic| {
            let partitions = topic.partitions.iter().map(|it| {
                let log = self.led_log(&topic.name, it.partition_index, it.current_leader_epoch);
                let offset = log.and_then(|log| match it.timestamp {
                    -2 => Ok(log.start),
                    -1 => Ok(log.end(request.isolation_level)),
                    time @ 0.. => Ok(log.offset_at(time, request.isolation_level)),
                    _ => Err(ResponseError::UnsupportedForMessageFormat),
                });
                ListOffsetsPartitionResponse::default()
                    .with_partition_index(it.partition_index)
                    .with_error_code(error_code(&offset))
                    .with_offset(offset.unwrap_or(-1))
            });
            ListOffsetsTopicResponse::default()
                .with_name(topic.name.clone())
                .with_partitions(partitions.collect())
        });
        ListOffsetsResponse::default().with_topics(topics.collect())
    }

    fn invalid_records(&self, batch: &[u8]) -> Vec<BatchIndexAndErrorMessage> {
        let records = self.hardships.requires_keys.then(|| decode(batch)).flatten();
        let keyless = (0..).zip(records.unwrap_or_default()).filter(|(_, it)| it.key.is_none());
        keyless.map(|(at, _)| BatchIndexAndErrorMessage::default().with_batch_index(at)).collect()
    }

    fn append(&mut self, topic: &str, partition: i32, bytes: &[u8]) -> Refusable<i64> {
        let batch = Batch::parse(bytes)?;
        if batch.is_transactional {
            self.check_write(batch.producer, &(topic.into(), partition))?;
        }
        self.log(topic, partition)?.append(&batch)
    }

    fn read(&mut self, request: &FetchRequest) -> FetchResponse {
        let mut room = request.max_bytes.max(1) as usize;
        let topics = request.topics.iter().map(|topic| {
            // Newer versions have only the id.
            let name =
                self.name_of(topic.topic_id.as_u128()).unwrap_or_else(|| topic.topic.to_string());
            let partitions = topic.partitions.iter().map(|it| {
                let bytes = room.min(it.partition_max_bytes.max(1) as usize);
                let data = match self.led_log(&name, it.partition, it.current_leader_epoch) {
                    Ok(log)
                        if it.fetch_offset < log.remote.0 && wait_of(request) < log.remote.1 =>
                    {
                        log.read(it.fetch_offset, 0, request.isolation_level)
                    }
                    Ok(log) => log.read(it.fetch_offset, bytes, request.isolation_level),
                    Err(error) => PartitionData::default()
                        .with_error_code(error.code())
                        .with_high_watermark(-1),
                };
                room = room.saturating_sub(size(&data));
                data.with_partition_index(it.partition)
            });
            FetchableTopicResponse::default()
                .with_topic(topic.topic.clone())
                .with_topic_id(topic.topic_id)
                .with_partitions(partitions.collect())
        });
        FetchResponse::default().with_responses(topics.collect())
    }
}

fn wait_of(request: &FetchRequest) -> Duration {
    Duration::from_millis(request.max_wait_ms.max(0) as u64)
}

fn size(data: &PartitionData) -> usize {
    data.records.as_ref().map_or(0, |records| records.len())
}
