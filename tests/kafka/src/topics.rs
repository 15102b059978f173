//! The requests that create and describe topics, and that find this broker.

use std::hash::BuildHasher;
use std::net::SocketAddr;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::create_topics_response::CreatableTopicResult;
use kafka_protocol::messages::describe_configs_response::{
    DescribeConfigsResourceResult, DescribeConfigsResult,
};
use kafka_protocol::messages::metadata_response::{
    MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use kafka_protocol::messages::{
    BrokerId, CreateTopicsRequest, CreateTopicsResponse, DescribeConfigsRequest,
    DescribeConfigsResponse, FindCoordinatorRequest, FindCoordinatorResponse, MetadataRequest,
    MetadataResponse, TopicName,
};

use crate::log::Log;
use crate::{Coordinator, Refusable, State};

const ME: BrokerId = BrokerId(1);
/// The settings of every topic, whatever it was created with.
const CONFIGS: [(&str, &str); 3] =
    [("cleanup.policy", "delete"), ("retention.bytes", "-1"), ("retention.ms", "-1")];

impl State {
    pub(crate) fn create_topic(&mut self, name: &str, partitions: usize) {
        self.topics.entry(name.into()).or_default().resize_with(partitions, Log::default);
    }

    pub(crate) fn log(&mut self, topic: &str, partition: i32) -> Refusable<&mut Log> {
        let log = self.topics.get_mut(topic).and_then(|logs| logs.get_mut(partition as usize));
        log.ok_or(ResponseError::UnknownTopicOrPartition)
    }

    pub(crate) fn name_of(&self, id: u128) -> Option<String> {
        self.topics.keys().find(|name| self.id_of(name) == id).cloned()
    }

    /// A topic is never deleted, so its name can decide its id on one broker.
    fn id_of(&self, name: &str) -> u128 {
        (1 << 64) | u128::from(self.topic_ids.hash_one(name))
    }

    pub(crate) fn create_topics(&mut self, request: &CreateTopicsRequest) -> CreateTopicsResponse {
        let topics = request.topics.iter().map(|topic| {
            let result = CreatableTopicResult::default().with_name(topic.name.clone());
            if self.topics.contains_key(topic.name.as_str()) {
                return result.with_error_code(ResponseError::TopicAlreadyExists.code());
            }
            if !request.validate_only {
                self.create_topic(&topic.name, topic.num_partitions.max(1) as usize);
            }
            result
        });
        CreateTopicsResponse::default().with_topics(topics.collect())
    }

    pub(crate) fn metadata(&self, request: &MetadataRequest, at: SocketAddr) -> MetadataResponse {
        let topics = match &request.topics {
            Some(topics) => {
                let names = topics.iter().filter_map(|it| {
                    self.name_of(it.topic_id.as_u128())
                        .or_else(|| Some(it.name.as_ref()?.to_string()))
                });
                names.map(|name| self.describe(&name)).collect()
            }
            None => self.topics.keys().map(|name| self.describe(name)).collect(),
        };
        let broker = MetadataResponseBroker::default()
            .with_node_id(ME)
            .with_host(at.ip().to_string().into())
            .with_port(at.port().into());
        MetadataResponse::default()
            .with_cluster_id(Some("test-broker".into()))
            .with_controller_id(ME)
            .with_brokers(vec![broker])
            .with_topics(topics)
    }

    pub(crate) fn coordinator(
        &self,
        request: &FindCoordinatorRequest,
        at: SocketAddr,
    ) -> FindCoordinatorResponse {
        let wanted =
            if request.key_type == 0 { Coordinator::Groups } else { Coordinator::Transactions };
        let response = FindCoordinatorResponse::default();
        if self.hardships.missing_coordinator == Some(wanted) {
            return response.with_error_code(ResponseError::CoordinatorNotAvailable.code());
        }
        response.with_node_id(ME).with_host(at.ip().to_string().into()).with_port(at.port().into())
    }

    fn describe(&self, name: &str) -> MetadataResponseTopic {
        let topic =
            MetadataResponseTopic::default().with_name(Some(TopicName(name.to_owned().into())));
        let Some(logs) = self.topics.get(name) else {
            return topic.with_error_code(ResponseError::UnknownTopicOrPartition.code());
        };
        let partitions = (0..).zip(logs).map(|(index, log)| {
            MetadataResponsePartition::default()
                .with_partition_index(index)
                .with_leader_id(ME)
                .with_leader_epoch(log.epoch())
                .with_replica_nodes(vec![ME])
                .with_isr_nodes(vec![ME])
        });
        let id = format!("{:032x}", self.id_of(name)).parse().expect("32 digits are a UUID");
        topic.with_topic_id(id).with_partitions(partitions.collect())
    }
}

pub(crate) fn configs(request: &DescribeConfigsRequest) -> DescribeConfigsResponse {
    let configs = CONFIGS.map(|(name, value)| {
        DescribeConfigsResourceResult::default()
            .with_name(name.into())
            .with_value(Some(value.into()))
            .with_config_source(1)
    });
    let results = request.resources.iter().map(|resource| {
        DescribeConfigsResult::default()
            .with_resource_type(resource.resource_type)
            .with_resource_name(resource.resource_name.clone())
            .with_configs(configs.to_vec())
    });
    DescribeConfigsResponse::default().with_results(results.collect())
}
