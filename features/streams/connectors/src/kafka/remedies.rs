//! Names the setting behind each error that a first try often meets.

use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};

pub(super) const NO_LEADER: &str = "the leader of a partition is missing or does not answer (it must be reachable under the broker's `advertised.listeners`)";
pub(super) const NO_TRANSACTIONS: &str = "no coordinator of transactions answers: with fewer than three brokers, set their `transaction.state.log.replication.factor` and `transaction.state.log.min.isr` to 1, and otherwise check their `advertised.listeners`";
pub(super) const NO_GROUPS: &str = "no coordinator of groups answers: with fewer than three brokers, set their `offsets.topic.replication.factor` to 1, and otherwise check their `advertised.listeners`";
pub(super) const NO_PROGRESS: &str = "the coordinator of its group has not answered, as can happen after the restart of a broker, so a new writer takes over";
pub(super) const NO_ACKNOWLEDGEMENTS: &str = "the broker acknowledges no records: check that it runs, and that the topic has as many replicas in sync as its `min.insync.replicas`; if it is only slow, raise the option `transaction.timeout.ms`";

/// Returns an error with its remedy, if it has one.
pub(super) fn described(error: &KafkaError) -> String {
    match for_refusal(error).or_else(|| for_denial(error)) {
        Some(remedy) => format!("{error}: {remedy}"),
        None => error.to_string(),
    }
}

/// Returns the remedy for an error of the sink that would come again with each try.
pub(super) fn for_refusal(error: &KafkaError) -> Option<&'static str> {
    Some(match error.rdkafka_error_code()? {
        Code::MessageSizeTooLarge | Code::MessageBatchTooLarge => {
            "raise the topic's `max.message.bytes`, or lower the option `batch.size`"
        }
        // librdkafka also gives this code to several records with a wrong timestamp.
        Code::InvalidRecord => {
            "if the topic's `cleanup.policy` is `compact`, give the sink a `key`, and otherwise compare the option `timestamp` with the topic's `message.timestamp.before.max.ms` and `.after.max.ms`"
        }
        Code::InvalidTimestamp => {
            "check the clocks and the option `timestamp`, or raise the topic's `message.timestamp.before.max.ms` and `.after.max.ms`"
        }
        Code::UnsupportedCompressionType => "set the option `compression.type`",
        Code::InvalidTransactionTimeout => {
            "lower the option `transaction.timeout.ms` to the broker's `transaction.max.timeout.ms`"
        }
        Code::UnsupportedFeature => "use a broker that has transactions",
        _ => return None,
    })
}

/// Returns the remedy for an error that ends as soon as the broker is changed.
pub(super) fn for_denial(error: &KafkaError) -> Option<&'static str> {
    Some(match error.rdkafka_error_code()? {
        Code::TopicAuthorizationFailed => {
            "its ACLs must allow Read on the topic, and for a sink also Write"
        }
        Code::GroupAuthorizationFailed => {
            "its ACLs must allow Read on the group, which for a sink is `mobula:STREAM:TOPIC`"
        }
        Code::TransactionalIdAuthorizationFailed => {
            "its ACLs must allow Write on the transactional id `mobula:STREAM:TOPIC`"
        }
        Code::UnknownPartition => "the topic may have been deleted",
        Code::NotEnoughReplicas | Code::NotEnoughReplicasAfterAppend => {
            "the topic has fewer replicas in sync than its `min.insync.replicas`"
        }
        _ => return None,
    })
}
