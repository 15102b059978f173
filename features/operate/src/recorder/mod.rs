//! The extension that records what happens on a node and answers queries about it.

mod absent;
mod activity;
mod answers;
mod certificate;
mod copies;
mod history;
mod hot;
mod layer;
mod log;
mod names;
mod tables;
mod trees;

use std::fmt;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use metrics::{counter, gauge};
use mobula_actors::id::NodeId;
use mobula_actors::observe::Probe;
use mobula_actors::{Fault, Reply, protocol};
use mobula_net::Verb;
use mobula_node::{Extension, Node, Standing, WeakNode, extension};
use mobula_resources::process::roster::{Census, Roster};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use tokio::time::MissedTickBehavior;

use crate::report::{Level, now_us};
use activity::Activity;
use copies::{Batch, Copies, Shipper};
use history::History;
pub use layer::LogLayer;
use log::Log;
use trees::Trees;

/// The least time between two batches of log lines to other nodes.
const SHIP_INTERVAL: Duration = Duration::from_millis(100);
/// How often the trees are read while nobody asks and the number of supervisors stays the same.
const TREES_INTERVAL_S: u64 = 30;

/// The extension behind the dashboard, `mobula top`, `mobula logs` and `mobula why`. It keeps the
/// recent figures, log lines and failures of its node in memory.
///
/// [`from_env`](crate::OperateNode::from_env) adds it by itself.
///
/// # Examples
/// ```
/// use mobula_node::Node;
/// use mobula_operate::Recorder;
///
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let node = Node::builder().with(Recorder::new()).start().await?;
/// # node.stop().await;
/// # Ok(())
/// # }
/// ```
#[derive(Default)]
pub struct Recorder {
    records: Arc<Records>,
    tasks: Mutex<JoinSet<()>>,
    /// The nodes that have died since the last report of the metrics.
    died: Mutex<Vec<NodeId>>,
    certificate_file: Option<PathBuf>,
}

/// The messages between recorders.
#[doc(hidden)]
#[derive(Debug, Serialize, Deserialize)]
pub struct RecorderMsg(pub(crate) Request);
protocol!(RecorderMsg = "mobula.recorder/1", cold);

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    Query(Vec<u8>, Reply<Option<Vec<u8>>>),
    Keep(Batch, Reply<()>),
}

#[derive(Default)]
struct Records {
    node: OnceLock<WeakNode>,
    name: OnceLock<String>,
    activity: Activity,
    history: Mutex<History>,
    trees: Trees,
    copies: Mutex<Copies>,
}

impl Recorder {
    /// Creates the recorder for one node.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns a layer that records `tracing` events in the log of this node. Without it, the log
    /// has only the failures and restarts of actors.
    #[must_use]
    pub fn log_layer(&self) -> LogLayer {
        LogLayer::new(self.records.activity.log.clone())
    }

    pub(crate) fn watch_certificate(self, certificate_file: Option<PathBuf>) -> Self {
        Self { certificate_file, ..self }
    }
}

impl Extension for Recorder {
    type Msg = RecorderMsg;
    type Status = ();

    fn right(_: &RecorderMsg) -> Option<Verb> {
        None
    }

    async fn start(&self, node: &WeakNode) -> Result<(), Fault> {
        if let Some(me) = node.upgrade().and_then(|node| node.members().into_iter().next()) {
            self.records.name.get_or_init(|| me.name());
        }
        self.records.node.get_or_init(|| node.clone());
        self.records.log().write(Level::Info, None, "the node has started".into());
        let mut tasks = self.tasks.lock();
        tasks.spawn(self.records.clone().keep_sampling());
        tasks.spawn(self.records.clone().keep_shipping());
        Ok(())
    }

    async fn handle(&self, from: NodeId, message: RecorderMsg) {
        match message.0 {
            Request::Query(query, reply) => reply.send(self.records.answer(&query).await),
            Request::Keep(batch, reply) => {
                let members = self.records.node().map_or_default(|node| node.members());
                let is_visitor = members.iter().any(|it| it.node == from && it.is_visitor());
                self.records.copies.lock().keep(from, batch, is_visitor);
                reply.send(());
            }
        }
    }

    async fn status(&self) {}

    async fn query(&self, query: Bytes) -> Option<Bytes> {
        self.records.answer(&query).await.map(Bytes::from)
    }

    fn probe(&self) -> Option<Arc<dyn Probe>> {
        Some(Arc::new(self.records.activity.clone()))
    }

    async fn tables(&self) -> Vec<mobula_node::StatusTable> {
        let own = self.certificate_file.as_deref().zip(self.records.name.get());
        let mut tables =
            Vec::from_iter(own.and_then(|(file, name)| certificate::problem(file, name)));
        let departures = self.records.copies.lock().departures();
        tables.extend(self.records.node().map_or_default(|node| absent::tables(&node, departures)));
        tables
    }

    fn report_metrics(&self) {
        self.certificate_file.iter().for_each(|file| certificate::report(file));
        let Some(node) = self.records.node() else { return };
        let set = |name: &'static str, value: f64| gauge!(name).set(value);
        let (now, store) = (self.records.history.lock().latest(), node.store().usage());
        set("mobula_node_cpu_used_cores", now.cpu_milli as f64 / 1e3);
        set("mobula_node_memory_used_bytes", now.memory_bytes as f64);
        set("mobula_store_used_bytes", store.memory_bytes as f64);
        set("mobula_store_capacity_bytes", store.memory_bytes_max as f64);
        set(
            "mobula_pending_actors",
            node.pending().iter().map(|group| group.waiting).sum::<usize>() as f64,
        );
        let members = node.members();
        let count = |wanted| members.iter().filter(|node| node.standing == wanted).count() as f64;
        set("mobula_members_alive", count(Standing::Alive));
        set("mobula_members_unreachable", count(Standing::Suspect) + count(Standing::Unreachable));
        let majority = node.majority();
        set("mobula_members_spare", majority.spare().map_or(-1.0, |spare| spare as f64));
        set("mobula_members_dead", majority.dead.len() as f64);
        let departures = self.records.copies.lock().departures();
        absent::report(&node, departures);
        // The alert needs a value from before the first loss.
        counter!("mobula_tree_losses_total").increment(0);
        let mut died = std::mem::take(&mut *self.died.lock());
        // A script that is killed is no loss to the cluster.
        died.retain(|node| !members.iter().any(|it| it.node == *node && it.is_visitor()));
        counter!("mobula_members_died_total").increment(died.len() as u64);
    }

    fn node_died(&self, node: NodeId) {
        // A node says that it is stopping only to the nodes that keep its lines at that time.
        let has_left = self.records.node().is_some_and(|own| !extension::has_died(&own, node));
        if let Some(name) = self.records.copies.lock().departed(node, has_left, now_us()) {
            self.died.lock().push(node);
            self.records.log().write(Level::Warning, None, format!("the node {name} has died"));
            let members = self.records.node().map_or_default(|own| own.members());
            if !members.iter().any(|member| member.node == node && member.is_visitor()) {
                tracing::warn!(target: layer::RECORDED_ALREADY, "the node {name} has died");
            }
        }
    }

    async fn stop(&self) {
        self.tasks.lock().abort_all();
        self.records.log().write(Level::Info, None, "the node is stopping".into());
        if let Some(node) = self.records.node.get() {
            Shipper::at_shutdown().ship(node, self.records.log()).await;
        }
    }
}

impl Records {
    fn node(&self) -> Option<Node> {
        self.node.get()?.upgrade()
    }

    fn log(&self) -> &Log {
        &self.activity.log
    }

    async fn keep_sampling(self: Arc<Self>) {
        let mut seconds = tokio::time::interval(Duration::from_secs(1));
        seconds.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut supervisors = None;
        for second in 0_u64.. {
            seconds.tick().await;
            let children = self.census().await;
            let Some(node) = self.node() else { return };
            let kinds = self.activity.kinds(|_| true);
            self.history.lock().sample(&kinds, children.as_ref());
            self.activity.hot.end_window(&node);
            let now = kinds.iter().find(|row| row.kind == "Supervisor").map(|row| row.actors);
            if std::mem::replace(&mut supervisors, now) != now
                || second.is_multiple_of(TREES_INTERVAL_S)
            {
                self.trees.refresh(&node).await;
            }
        }
    }

    /// Returns `None` for a node without child processes.
    async fn census(&self) -> Option<Census> {
        let roster = extension::engine(&self.node()?).attached::<Roster>();
        if roster.is_empty() {
            return None;
        }
        tokio::task::spawn_blocking(move || roster.census()).await.ok()
    }

    async fn keep_shipping(self: Arc<Self>) {
        let Some(node) = self.node.get() else { return };
        let mut shipper = Shipper::default();
        loop {
            let pause = shipper.ship(node, self.log()).await;
            tokio::time::sleep(SHIP_INTERVAL).await;
            // Without new lines, the timeout gives nodes that have joined a copy.
            let _ = tokio::time::timeout(pause, self.log().written.notified()).await;
        }
    }
}

impl fmt::Debug for Recorder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Recorder").finish_non_exhaustive()
    }
}
