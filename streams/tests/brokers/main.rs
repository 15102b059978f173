//! The connectors for Kafka and JetStream.
