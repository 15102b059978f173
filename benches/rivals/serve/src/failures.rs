//! Scenarios in which replicas, nodes and clients go away. All nodes are in this process.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use mobula_actors::Actor;
use mobula_net::{Allowlist, Identity};
use mobula_node::{Member, Node};
use mobula_serve::{Service, Serving};
use rivals_harness::Outcome;
use serde_json::{Value, json};

use crate::client::Connection;
use crate::load::{Record, during, p99_ms, seconds};
use crate::worker::{Seen, Work, Worker, journal, listen};

pub async fn kills() -> Outcome<Value> {
    let (mut nodes, mut journal) = (cluster(7).await?, journal());
    let service = Service::new("work", Worker::spec(5).anywhere()).replicas(21..=21);
    let server = listen(&service.start(&nodes[0]).await?).await?;
    let replicas = nodes[0].group::<Work>("mobula.serve.work")?;
    let kill = async {
        for round in 1..=50 {
            replicas.members().first().ok_or("no replica is left")?.kill();
            drop(nodes.pop_if(|_| round % 10 == 5));
            seconds(0.15).await?;
        }
        Ok(())
    };
    let records = during(server.address(), 2_000, "", kill).await?;
    let mut runs = HashMap::<u64, u32>::new();
    while !journal.is_empty() {
        if let Seen::Began(id) = journal.try_recv()? {
            *runs.entry(id).or_default() += 1;
        }
    }
    let count = |holds: &dyn Fn(&Record) -> bool| records.iter().filter(|r| holds(r)).count();
    Ok(json!({
        "requests": records.len(),
        "status_502": count(&|record| record.status == 502),
        "status_502_not_begun": count(&|r| r.status == 502 && !runs.contains_key(&r.id)),
        "other_failures": count(&|record| !matches!(record.status, 200 | 502)),
        "ran_twice": runs.values().filter(|&&runs| runs > 1).count(),
    }))
}

pub async fn take_over() -> Outcome<Value> {
    with_standbys(async |mut nodes| {
        drop(nodes.remove(0));
        seconds(12.0).await
    })
    .await
}

pub async fn drains() -> Outcome<Value> {
    with_standbys(async |nodes| {
        for node in nodes {
            node.stop().await;
        }
        seconds(1.0).await
    })
    .await
}

/// Starts a service on four nodes, and sends requests to the last while `disturb` has the others.
async fn with_standbys(disturb: impl AsyncFnOnce(Vec<Node>) -> Outcome<()>) -> Outcome<Value> {
    let mut nodes = cluster(4).await?;
    let last = nodes.pop().ok_or("there is no node")?;
    let service =
        || Service::new("work", Worker::spec(5).anywhere()).replicas(16..=16).on_cluster();
    for node in &nodes {
        service().start(node).await?;
    }
    let server = listen(&service().start(&last).await?).await?;
    let work = async {
        seconds(1.0).await?;
        disturb(nodes).await
    };
    let records = during(server.address(), 1_000, "", work).await?;
    let with = |status| records.iter().filter(|record| record.status == status).count();
    Ok(json!({
        "requests": records.len(),
        "status_502": with(502),
        "other_failures": records.len() - with(200) - with(502),
        "p99_ms": p99_ms(records.iter().map(|record| record.latency)),
        "slowest_ms": records.iter().map(|record| record.latency.as_millis()).max(),
    }))
}

pub async fn leave() -> Outcome<Value> {
    let (nodes, mut journal, mut line) = (cluster(2).await?, journal(), json!({}));
    for (name, host) in ["local_p99_ms", "remote_p99_ms"].into_iter().zip(&nodes) {
        let spec = Worker::spec(60_000).on(host.id().ok_or("the node has no id")?);
        let server = listen(&Service::new(name, spec).start(&nodes[0]).await?).await?;
        let mut times = Vec::new();
        for id in 0..500_u64 {
            let mut connection = Connection::open(server.address()).await?;
            connection.send("/", "", &id.to_string()).await?;
            while journal.recv().await? != Seen::Began(id) {}
            let left = Instant::now();
            drop(connection);
            while journal.recv().await? != Seen::Abandoned(id) {}
            times.push(left.elapsed());
        }
        line[name] = p99_ms(times).into();
    }
    Ok(line)
}

async fn cluster(count: usize) -> Outcome<Vec<Node>> {
    let keys: Vec<_> = (0..count).map(|_| Identity::generate()).collect();
    let members: Allowlist = keys.iter().map(Identity::peer_key).collect();
    let mut nodes: Vec<Node> = Vec::new();
    for key in keys {
        let builder = Node::builder().key(key).members(members.clone()).host::<Worker>();
        let builder = builder.with(Serving::default()).join(nodes.iter().flat_map(Node::addresses));
        nodes.push(builder.listen("/ip4/127.0.0.1/tcp/0").start().await?);
    }
    let all = |members: &[Member]| members.iter().filter(|m| !m.kinds.is_empty()).count() == count;
    match nodes[0].until(Duration::from_secs(30), all).await {
        true => Ok(nodes),
        false => Err("the nodes did not find each other".into()),
    }
}
