//! Mobula's side in Rust, always with a journal in SQLite.

use std::collections::HashSet;
use std::future::ready;
use std::ops::Range;
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use mobula_durable::{Durable, DurableBuilder, Journal};
use mobula_net::{Allowlist, Identity};
use mobula_node::{Node, NodeBuilder};
use mobula_streams::{
    Effect, Sink, Source, Stream, StreamState, Streams, StreamsBuilder, StreamsNode,
};
use rivals_harness::{Outcome, Sample, Unit, median};
use tokio::process::{Child, Command};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::job::{Features, Output, Run, features};
use crate::load::Load;
use crate::topic::{self, Topic};

const STREAM: &str = "features";
const PATIENCE: Duration = Duration::from_secs(60);
const WARM_UP_MS: u64 = 2_000;
const STATUS_INTERVAL: Duration = Duration::from_millis(500);

pub(crate) async fn file(input: &Path, disorder_ms: u64, folder: &Path) -> Outcome<Run> {
    let start = Instant::now();
    let job = features(Source::json_lines(input), disorder_ms);
    let cluster = Cluster::start(job, 1, folder).await?;
    let (stream, mut times) = (cluster.node.stream(STREAM), HashSet::new());
    // The checkpoint that ends the stream follows the last result, and so does not count.
    while timeout(STATUS_INTERVAL, stream.finished()).await.ok().transpose()?.is_none() {
        let status = stream.status().await?;
        times.extend(status.checkpoint_at.filter(|_| status.state == StreamState::Running));
    }
    let (peak_bytes, checkpoints) = (peak_bytes(), Some(times.len()));
    Ok(Run { peak_bytes, checkpoints, ..cluster.stop().await.run_since(start) })
}

pub(crate) async fn kafka(load: &Load, nodes: u16, folder: &Path) -> Outcome<Run> {
    let topic = Topic::filled(load, 6)?;
    let cluster = Cluster::reading(&topic, load, nodes, folder).await?;
    let start = Instant::now();
    topic.reveal()?;
    Ok(cluster.results(load).await?.run_since(start))
}

pub(crate) async fn latency(load: &Load, folder: &Path) -> Outcome<Vec<Sample>> {
    let topic = Topic::empty(2)?;
    let cluster = Cluster::reading(&topic, load, 1, folder).await?;
    let start = Instant::now();
    topic.play(load, start)?;
    let results = cluster.results(load).await?;
    load.check(results.output)?;
    let arrivals = results.arrivals(load, start).filter(|(due, _)| *due >= WARM_UP_MS as f64);
    let mut delays: Vec<f64> = arrivals.map(|(due, arrived)| arrived - due).collect();
    delays.sort_by(f64::total_cmp);
    Ok(vec![
        Sample::new(median(&mut delays) * 1e3, Unit::Microseconds),
        Sample::new(delays[delays.len() * 99 / 100], Unit::Milliseconds),
    ])
}

pub(crate) async fn recovery(load: &Load, folder: &Path) -> Outcome<Vec<Sample>> {
    let topic = Topic::empty(3)?;
    let mut cluster = Cluster::reading(&topic, load, 3, folder).await?;
    let (start, mut victim) = (Instant::now(), cluster.members.remove(0));
    let killer = tokio::spawn(async move {
        // The moment falls anywhere between two checkpoints.
        sleep(Duration::from_millis(fastrand::u64(5_000..6_000))).await;
        let killed = start.elapsed().as_secs_f64() * 1e3;
        victim.kill().await.map(|()| killed)
    });
    topic.play(load, start)?;
    let (killed, results) = (killer.await??, cluster.results(load).await?);
    load.check(results.output)?;
    let first = results.arrivals(load, start).find(|(due, _)| *due > killed);
    let (_, arrived) = first.ok_or("the node was killed after the last event")?;
    Ok(vec![Sample::new(arrived - killed, Unit::Milliseconds)])
}

pub(crate) async fn member(
    address: &str,
    servers: &str,
    disorder_ms: u64,
    key: &Path,
) -> Outcome<()> {
    let (builder, _) = builder(features(Source::kafka(servers, topic::NAME), disorder_ms), 3, key)?;
    let _node = builder.join([address]).start().await?;
    std::io::read_to_string(std::io::stdin())?;
    Ok(())
}

/// The node in this process, which has the journal and the sink, and the processes of the others.
struct Cluster {
    node: Node,
    members: Vec<Child>,
    results: watch::Receiver<Results>,
}

#[derive(Clone, Default)]
struct Results {
    output: Output,
    /// When the sink was called, and the ids that were new.
    calls: Vec<(Instant, Range<u64>)>,
}

impl Cluster {
    async fn start(job: Stream<Features>, nodes: u16, folder: &Path) -> Outcome<Self> {
        (0..nodes)
            .try_for_each(|it| Identity::generate().save(folder.join(format!("key.{it}"))))?;
        let file = folder.join("journal.db");
        let (builder, results) = builder(job, nodes, &folder.join("key.0"))?;
        let node = builder.durable(Durable::new(Journal::open(file).await?)).start().await?;
        Ok(Self { node, members: Vec::new(), results })
    }

    /// Returns when the stream runs on all nodes.
    async fn reading(topic: &Topic, load: &Load, nodes: u16, folder: &Path) -> Outcome<Self> {
        let source = Source::kafka(&topic.servers, topic::NAME);
        let mut cluster = Self::start(features(source, load.disorder_ms), nodes, folder).await?;
        let address = cluster.node.addresses().remove(0);
        for number in 1..nodes {
            let mut member = Command::new(std::env::current_exe()?);
            member.args(["member", &address, &topic.servers, &load.disorder_ms.to_string()]);
            member.arg(folder.join(format!("key.{number}")));
            cluster.members.push(member.stdin(Stdio::piped()).kill_on_drop(true).spawn()?);
        }
        let (stream, start) = (cluster.node.stream(STREAM), Instant::now());
        loop {
            let status = stream.status().await?;
            if (status.state, status.nodes) == (StreamState::Running, nodes.into()) {
                return Ok(cluster);
            }
            if start.elapsed() > PATIENCE {
                return Err(format!("the stream does not run on {nodes} nodes: {status:?}").into());
            }
            sleep(Duration::from_millis(20)).await;
        }
    }

    async fn results(mut self, load: &Load) -> Outcome<Results> {
        while self.results.borrow_and_update().output.count < load.events {
            if !matches!(timeout(PATIENCE, self.results.changed()).await, Ok(Ok(()))) {
                let status = self.node.stream(STREAM).status().await?;
                return Err(format!("the results have stopped: {status:?}").into());
            }
        }
        Ok(self.stop().await)
    }

    async fn stop(self) -> Results {
        self.node.stop().await;
        self.results.borrow().clone()
    }
}

impl Results {
    /// Results come in the order of their ids, and some come again after a crash.
    fn take(&mut self, effects: &[Effect<Features>]) {
        let (now, first) = (Instant::now(), self.output.count);
        effects
            .iter()
            .skip_while(|it| it.value.id < first)
            .for_each(|it| self.output.add(&it.value));
        self.calls.push((now, first..self.output.count));
    }

    fn run_since(&self, start: Instant) -> Run {
        let seconds = self.calls.last().map_or(0.0, |(last, _)| (*last - start).as_secs_f64());
        Run { output: self.output, seconds, peak_bytes: None, checkpoints: None }
    }

    /// Returns when each event was due and when its result arrived, in milliseconds from the start.
    fn arrivals(&self, load: &Load, start: Instant) -> impl Iterator<Item = (f64, f64)> {
        self.calls.iter().cloned().flat_map(move |(at, ids)| {
            ids.map(move |id| (load.offset_ms(id) as f64, (at - start).as_secs_f64() * 1e3))
        })
    }
}

/// The keys of the other nodes lie beside the key of this node.
fn builder(
    job: Stream<Features>,
    nodes: u16,
    key: &Path,
) -> Outcome<(NodeBuilder, watch::Receiver<Results>)> {
    let (sender, results) = watch::channel(Results::default());
    let stream = job.write(Sink::call(move |effects| {
        sender.send_modify(|results| results.take(&effects));
        ready(Ok(()))
    }));
    let peer = |number: u16| Ok(Identity::load(key.with_extension(number.to_string()))?.peer_key());
    let members = (0..nodes).map(peer).collect::<Outcome<Allowlist>>()?;
    let builder = Node::builder()
        .key_file(key)
        .members(members)
        .listen("127.0.0.1:0")
        .nodes_on_host(nodes.into());
    Ok((builder.streams(Streams::new().stream(STREAM, stream)), results))
}

fn peak_bytes() -> Option<f64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let kibibytes = status.split_once("VmHWM:")?.1.split_whitespace().next()?;
    Some(kibibytes.parse::<f64>().ok()? * 1024.0)
}
