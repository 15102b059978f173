//! The epochs of leaders, by which a client notices that a log was truncated.

use std::cmp::Ordering;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::offset_for_leader_epoch_response::{
    EpochEndOffset, OffsetForLeaderTopicResult,
};
use kafka_protocol::messages::{OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse};

use crate::log::Log;
use crate::{Refusable, State, error_code};

impl State {
    /// Returns a log to a client that knows its present epoch, or none at all.
    pub(crate) fn led_log(
        &mut self,
        topic: &str,
        partition: i32,
        epoch: i32,
    ) -> Refusable<&mut Log> {
        let log = self.log(topic, partition)?;
        match epoch.cmp(&log.epoch()) {
            Ordering::Less if epoch >= 0 => Err(ResponseError::FencedLeaderEpoch),
            Ordering::Greater => Err(ResponseError::UnknownLeaderEpoch),
            _ => Ok(log),
        }
    }

    pub(crate) fn epoch_ends(
        &mut self,
        request: &OffsetForLeaderEpochRequest,
    ) -> OffsetForLeaderEpochResponse {
        let topics = request.topics.iter().map(|topic| {
            let partitions = topic.partitions.iter().map(|it| {
                let end =
                    self.led_log(&topic.topic, it.partition, it.current_leader_epoch).map(|log| {
                        log.epoch_ends
                            .get(it.leader_epoch as usize)
                            .copied()
                            .unwrap_or_else(|| log.end(0))
                    });
                EpochEndOffset::default()
                    .with_partition(it.partition)
                    .with_error_code(error_code(&end))
                    .with_leader_epoch(it.leader_epoch)
                    .with_end_offset(end.unwrap_or(-1))
            });
            OffsetForLeaderTopicResult::default()
                .with_topic(topic.topic.clone())
                .with_partitions(partitions.collect())
        });
        OffsetForLeaderEpochResponse::default().with_topics(topics.collect())
    }
}
