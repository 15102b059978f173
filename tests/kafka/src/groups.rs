//! Consumer groups and their offsets. A member that joins replaces the previous one.

use std::collections::HashMap;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::join_group_response::JoinGroupResponseMember;
use kafka_protocol::messages::offset_commit_response::{
    OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};
use kafka_protocol::messages::offset_fetch_response::{
    OffsetFetchResponsePartition, OffsetFetchResponseTopic,
};
use kafka_protocol::messages::{
    HeartbeatRequest, HeartbeatResponse, JoinGroupRequest, JoinGroupResponse, LeaveGroupRequest,
    LeaveGroupResponse, OffsetCommitRequest, OffsetCommitResponse, OffsetFetchRequest,
    OffsetFetchResponse, SyncGroupRequest, SyncGroupResponse,
};
use kafka_protocol::protocol::StrBytes;

use crate::{Partition, Refusable, State, error_code};

/// The offset of each partition, with its metadata.
pub(crate) type Offsets = HashMap<Partition, (i64, Option<StrBytes>)>;

#[derive(Default)]
pub(crate) struct Group {
    /// This is also the id of the member.
    generation: i32,
    pub(crate) offsets: Offsets,
}

impl Group {
    /// Clients that assign their partitions themselves have no id.
    pub(crate) fn check_member(&self, id: &str) -> Refusable<()> {
        let is_current = id.is_empty() || id == self.generation.to_string();
        is_current.ok_or(ResponseError::UnknownMemberId)
    }
}

impl State {
    pub(crate) fn group(&mut self, name: &str) -> &mut Group {
        self.groups.entry(name.into()).or_default()
    }

    pub(crate) fn join(&mut self, request: &JoinGroupRequest) -> JoinGroupResponse {
        let group = self.group(&request.group_id);
        group.generation += 1;
        let protocol = request.protocols.first().cloned().unwrap_or_default();
        let member = JoinGroupResponseMember::default()
            .with_member_id(group.generation.to_string().into())
            .with_metadata(protocol.metadata);
        JoinGroupResponse::default()
            .with_generation_id(group.generation)
            .with_protocol_name(Some(protocol.name))
            .with_leader(member.member_id.clone())
            .with_member_id(member.member_id.clone())
            .with_members(vec![member])
    }

    pub(crate) fn sync(&mut self, request: &SyncGroupRequest) -> SyncGroupResponse {
        let result = self.group(&request.group_id).check_member(&request.member_id);
        SyncGroupResponse::default()
            .with_error_code(error_code(&result))
            .with_assignment(request.assignments.first().cloned().unwrap_or_default().assignment)
    }

    pub(crate) fn heartbeat(&mut self, request: &HeartbeatRequest) -> HeartbeatResponse {
        let result = self.group(&request.group_id).check_member(&request.member_id);
        HeartbeatResponse::default().with_error_code(error_code(&result))
    }

    pub(crate) fn leave(&mut self, request: &LeaveGroupRequest) -> LeaveGroupResponse {
        let group = self.group(&request.group_id);
        let result = group.check_member(&request.member_id).map(|()| group.generation += 1);
        LeaveGroupResponse::default().with_error_code(error_code(&result))
    }

    pub(crate) fn commit_offsets(&mut self, request: &OffsetCommitRequest) -> OffsetCommitResponse {
        let group = self.group(&request.group_id);
        let result = group.check_member(&request.member_id);
        let topics = request.topics.iter().map(|topic| {
            let partitions = topic.partitions.iter().map(|it| {
                if result.is_ok() {
                    let partition = (topic.name.to_string(), it.partition_index);
                    group
                        .offsets
                        .insert(partition, (it.committed_offset, it.committed_metadata.clone()));
                }
                OffsetCommitResponsePartition::default()
                    .with_partition_index(it.partition_index)
                    .with_error_code(error_code(&result))
            });
            OffsetCommitResponseTopic::default()
                .with_name(topic.name.clone())
                .with_partitions(partitions.collect())
        });
        OffsetCommitResponse::default().with_topics(topics.collect())
    }

    pub(crate) fn fetch_offsets(&mut self, request: &OffsetFetchRequest) -> OffsetFetchResponse {
        let Some(topics) = &request.topics else {
            return OffsetFetchResponse::default()
                .with_error_code(ResponseError::InvalidRequest.code());
        };
        let topics = topics.iter().map(|topic| {
            let partitions = topic.partition_indexes.iter().map(|&index| {
                let offset = self.offset(request, &(topic.name.to_string(), index));
                let code = error_code(&offset);
                let (offset, metadata) = offset.ok().flatten().unwrap_or((-1, None));
                OffsetFetchResponsePartition::default()
                    .with_partition_index(index)
                    .with_error_code(code)
                    .with_committed_offset(offset)
                    .with_metadata(metadata)
            });
            OffsetFetchResponseTopic::default()
                .with_name(topic.name.clone())
                .with_partitions(partitions.collect())
        });
        OffsetFetchResponse::default().with_topics(topics.collect())
    }

    fn offset(
        &mut self,
        request: &OffsetFetchRequest,
        partition: &Partition,
    ) -> Refusable<Option<(i64, Option<StrBytes>)>> {
        if request.require_stable && self.has_pending_offset(&request.group_id, partition) {
            return Err(ResponseError::UnstableOffsetCommit);
        }
        Ok(self.group(&request.group_id).offsets.get(partition).cloned())
    }
}
