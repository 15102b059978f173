//! Helpers for tests: clusters inside the test's process, changes to them, and waiting for conditions.
//!
//! A test that waits for a condition passes as soon as it can, and does not fail on a busy machine.
//! All waits here panic after [`PATIENCE`], and name the line of the test.
//!
//! # Examples
//! ```
//! # mod mobula { pub use mobula_node::testing; }
//! use mobula::testing::{Cluster, eventually};
//!
//! # #[tokio::main]
//! # async fn main() {
//! let nodes = Cluster::new().start(3, |_, node| node.label("test")).await;
//! nodes[2].stop().await;
//! eventually(async || nodes[0].connections().len() == 1).await;
//! # }
//! ```

mod changes;
mod hosts;
mod schedule;
#[cfg(feature = "simulation")]
mod simulation;

use std::fmt::Display;
use std::panic::Location;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use mobula_net::{Certificate, ClusterKey, Identity, Rights};

pub use self::changes::Program;
use self::hosts::{Loopback, Site};
pub use self::schedule::{Schedule, Step};
#[cfg(feature = "simulation")]
pub use self::simulation::{Disturbance, FailedSeed, Outage, SimulatedCluster, Simulation};
use crate::{Node, NodeBuilder, Standing};

/// How long the helpers of this module wait. Only what hangs should take that long.
pub const PATIENCE: Duration = Duration::from_secs(120);
/// The least pause between two checks. A slower check is followed by a pause of its own length.
const PAUSE_MIN: Duration = Duration::from_millis(5);
const CERTIFICATE_LIFETIME: Duration = Duration::from_hours(24);

/// Admits the nodes of a test, which listen on loopback and have all rights.
#[derive(Debug)]
pub struct Cluster {
    key: ClusterKey,
    site: Arc<dyn Site>,
    processes: parking_lot::Mutex<Vec<changes::Process>>,
    /// Whether a simulation is ending and restarting its nodes.
    is_disturbed: AtomicBool,
}

/// The result of one check of a condition: a `bool`, an `Option` or a `Result`.
pub trait Outcome {
    /// What a successful check returns.
    type Value;

    /// Returns the value of a successful check.
    ///
    /// # Errors
    /// Otherwise returns what a test should print if no later check succeeds.
    fn into_result(self) -> Result<Self::Value, String>;
}

impl Cluster {
    /// Creates a cluster with a new key and no nodes.
    #[must_use]
    pub fn new() -> Self {
        ClusterKey::generate().into()
    }

    /// Returns the key of the cluster, with which a test can admit a node that has fewer rights.
    #[must_use]
    pub fn key(&self) -> &ClusterKey {
        &self.key
    }

    /// Returns the builder of one more node. It still has to [join](NodeBuilder::join) another one.
    pub fn member(&self) -> NodeBuilder {
        self.member_with(Identity::generate())
    }

    /// Like [`member`](Self::member), with a given key, such as that of a node which is restarted.
    pub fn member_with(&self, identity: Identity) -> NodeBuilder {
        let certificate = self.key.admit(identity.peer_key(), CERTIFICATE_LIFETIME);
        self.builder(identity, certificate)
    }

    /// Like [`member`](Self::member), for a node that has only these rights.
    ///
    /// # Panics
    /// Panics if the rights name more kinds than a certificate can hold, or if the cluster is simulated.
    pub fn member_with_rights(&self, rights: Rights) -> NodeBuilder {
        assert!(self.site.checks_rights(), "simulated nodes have all rights: use `Cluster::new`");
        let identity = Identity::generate();
        match self.key.admit_with(identity.peer_key(), CERTIFICATE_LIFETIME, rights) {
            Ok(certificate) => self.builder(identity, certificate),
            Err(error) => panic!("the node cannot be admitted: {error}"),
        }
    }

    /// Starts `count` nodes, and returns when each knows what all others offer. `configure` gets the
    /// number of a node, from 0, and its builder.
    ///
    /// # Panics
    /// Panics if a node cannot start, or if the nodes do not find each other.
    pub async fn start(
        &self,
        count: usize,
        configure: impl Fn(usize, NodeBuilder) -> NodeBuilder,
    ) -> Vec<Node> {
        let mut nodes: Vec<Node> = Vec::new();
        for number in 0..count {
            let builder = self.member().join(nodes.first().into_iter().flat_map(Node::addresses));
            match configure(number, builder).start().await {
                Ok(node) => nodes.push(node),
                Err(error) => panic!("node {number} did not start: {error}"),
            }
        }
        all_see(&nodes, count).await;
        nodes
    }

    fn on(site: Arc<dyn Site>, key: ClusterKey) -> Self {
        Self { key, site, processes: parking_lot::Mutex::default(), is_disturbed: false.into() }
    }

    fn builder(&self, identity: Identity, certificate: Certificate) -> NodeBuilder {
        self.site.equip(Node::builder()).members(certificate).key(identity).listen("127.0.0.1:0")
    }
}

// A panic leaves the list of processes whole.
impl std::panic::UnwindSafe for Cluster {}
impl std::panic::RefUnwindSafe for Cluster {}

/// Admits further nodes to an existing cluster, for example from a child process of the test.
impl From<ClusterKey> for Cluster {
    fn from(key: ClusterKey) -> Self {
        Self::on(Arc::new(Loopback), key)
    }
}

impl Default for Cluster {
    fn default() -> Self {
        Self::new()
    }
}

/// Waits until each of `nodes` sees exactly `count` living nodes, itself included, and knows what
/// they offer.
///
/// # Panics
/// Panics after [`PATIENCE`].
#[track_caller]
pub fn all_see(nodes: &[Node], count: usize) -> impl Future<Output = ()> {
    let has_all = move |node: &Node| {
        let mut alive = node.statuses();
        alive.retain(|other| other.standing == Standing::Alive);
        alive.len() == count && alive.iter().all(|other| other.record_age.is_some())
    };
    eventually(async move || match nodes.iter().find(|node| !has_all(node)) {
        Some(node) => Err(format!("{node:?} does not see {count} nodes: {:?}", node.members())),
        None => Ok(()),
    })
}

/// Repeats `check` until it returns `true`, `Some` or `Ok`, and returns the value in that.
///
/// # Panics
/// Panics after [`PATIENCE`], with the last error of the check.
#[track_caller]
pub fn eventually<O: Outcome>(mut check: impl AsyncFnMut() -> O) -> impl Future<Output = O::Value> {
    let mut wait = Wait::new();
    async move {
        let deadline = tokio::time::Instant::now() + PATIENCE;
        loop {
            let began = Instant::now();
            let Ok(outcome) = tokio::time::timeout_at(deadline, check()).await else { wait.fail() };
            if let Some(value) = wait.judge(outcome) {
                return value;
            }
            if tokio::time::Instant::now() >= deadline {
                wait.fail();
            }
            tokio::time::sleep(began.elapsed().max(PAUSE_MIN)).await;
        }
    }
}

/// Like [`eventually`], for a test without a runtime. It blocks the thread.
///
/// # Panics
/// Panics after [`PATIENCE`], with the last error of the check.
#[track_caller]
pub fn eventually_blocking<O: Outcome>(mut check: impl FnMut() -> O) -> O::Value {
    let (mut wait, deadline) = (Wait::new(), Instant::now() + PATIENCE);
    while Instant::now() < deadline {
        let began = Instant::now();
        if let Some(value) = wait.judge(check()) {
            return value;
        }
        std::thread::sleep(began.elapsed().max(PAUSE_MIN));
    }
    wait.fail()
}

/// Returns the output of `future`, so that a test fails instead of hanging.
///
/// # Panics
/// Panics after [`PATIENCE`].
#[track_caller]
pub fn in_time<F: IntoFuture>(future: F) -> impl Future<Output = F::Output> {
    let wait = Wait::new();
    async move { tokio::time::timeout(PATIENCE, future).await.unwrap_or_else(|_| wait.fail()) }
}

impl Outcome for bool {
    type Value = ();

    fn into_result(self) -> Result<(), String> {
        self.ok_or_else(|| "the condition is false".into())
    }
}

impl<T> Outcome for Option<T> {
    type Value = T;

    fn into_result(self) -> Result<T, String> {
        self.ok_or_else(|| "there is no value".into())
    }
}

impl<T, E: Display> Outcome for Result<T, E> {
    type Value = T;

    fn into_result(self) -> Result<T, String> {
        self.map_err(|error| error.to_string())
    }
}

/// Where a test waits, and why it still does.
struct Wait {
    location: &'static Location<'static>,
    reason: String,
}

impl Wait {
    #[track_caller]
    fn new() -> Self {
        Self { location: Location::caller(), reason: "there is no result".into() }
    }

    fn judge<O: Outcome>(&mut self, outcome: O) -> Option<O::Value> {
        outcome.into_result().map_err(|reason| self.reason = reason).ok()
    }

    fn fail(&self) -> ! {
        panic!("{} has waited for {PATIENCE:?}: {}", self.location, self.reason)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_value_of_the_first_successful_check_is_returned() {
        let mut checks = 0..;
        assert_eq!(eventually(async || checks.next().filter(|number| *number > 2)).await, 3);
    }

    #[tokio::test(start_paused = true)]
    #[should_panic(expected = "has waited for 120s: still empty")]
    async fn a_condition_that_never_holds_fails_with_its_last_error() {
        eventually(async || Err::<(), _>("still empty")).await;
    }

    #[tokio::test(start_paused = true)]
    #[should_panic(expected = "there is no result")]
    async fn a_check_that_hangs_fails() {
        eventually(std::future::pending::<bool>).await;
    }
}
