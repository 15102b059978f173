//! The connectors for Kafka and JetStream.
//!
//! With `MOBULA_TEST_KAFKA=host:port`, the tests that need no control over their broker use that one.

mod jetstream;
mod kafka;
mod kafka_idleness;
mod kafka_records;
mod kafka_sink;
mod kafka_source;
mod kafka_starts;
mod kafka_tokens;
mod once;

use mobula_actors::Fault;
use mobula_connectors::{Input, Reader, Record, Rest};
use mobula_node::testing::eventually;

/// Opens partition 0.
async fn open(input: &dyn Input, position: Option<&str>) -> Box<dyn Reader> {
    input.open("test", &[(0, position.map(String::from))]).await.unwrap()
}

/// Opens partition 0 as a new stream does.
async fn begin(input: &dyn Input) -> Box<dyn Reader> {
    let positions = input.first_positions("test").await.unwrap();
    open(input, positions.first().map(|(_, position)| position.as_str())).await
}

/// Reads until there are at least `count` records and the partition has no more.
async fn read(reader: &mut dyn Reader, partition: u32, count: usize) -> Vec<Record> {
    let mut records = Vec::new();
    eventually(async || {
        let fetched = reader.fetch(partition, 1_000).await;
        let fetched = fetched.inspect_err(|fault| assert!(!fault.is_permanent(), "{fault}"))?;
        records.extend(fetched.records);
        let is_done = records.len() >= count && fetched.rest == Rest::CaughtUp;
        is_done.ok_or_else(|| Fault::new(format!("{} records", records.len())))
    })
    .await;
    records
}

/// Waits until partition 0 gives a fault that contains a text.
async fn fault_with(reader: &mut dyn Reader, text: &str) -> Fault {
    eventually(async || match reader.fetch(0, 1).await {
        Err(fault) if fault.to_string().contains(text) => Ok(fault),
        other => Err(format!("{other:?}")),
    })
    .await
}

fn texts(records: &[Record]) -> Vec<&str> {
    records.iter().map(|it| str::from_utf8(it.value.as_ref().unwrap()).unwrap()).collect()
}
