//! Changes of a cluster in an order that follows from a seed.

use std::ops::Range;
use std::time::{Duration, Instant};

use mobula_decisions::machine::Rng;

use super::changes::knows;
use super::{Cluster, Program, eventually};
use crate::Node;

/// The number of nodes with which a schedule begins, and the fewest that it leaves.
const NODES_MIN: usize = 3;
const NODES_MAX: usize = 5;
/// The longest pause or partition. It is long enough for a node to be declared dead.
const OUTAGE_MAX: Duration = Duration::from_secs(12);

/// How long after an outage a node can still be declared dead because of it.
const VERDICT_TIMEOUT: Duration = Duration::from_secs(6);

/// A list of changes for a cluster of three nodes. If a test fails while it exists, it prints its seed.
///
/// The seed decides the steps, but not how they interleave with the work of the nodes.
///
/// # Examples
/// ```no_run
/// # mod mobula { pub use mobula_node::testing; }
/// use mobula::testing::{Cluster, Program, Schedule};
///
/// # async fn test(old: Program, new: Program) {
/// for seed in Schedule::seeds(0..3) {
///     let (cluster, schedule) = (Cluster::new(), Schedule::planned(seed));
///     for _ in 0..3 {
///         cluster.add(&old).await;
///     }
///     // Start the load here.
///     for step in schedule.steps() {
///         cluster.apply(step, &old, &new).await;
///     }
///     // Check its results here.
/// }
/// # }
/// ```
#[derive(Debug)]
pub struct Schedule {
    seed: u64,
    steps: Vec<Step>,
}

/// One change. A node is given by its place in [`Cluster::nodes`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Step {
    /// A node joins, with the program of the youngest one.
    Add,
    /// A node is drained and stops.
    Drain(usize),
    /// The oldest node is replaced by one with the new program.
    Deploy,
    /// The oldest node is replaced by one with the old program.
    RollBack,
    /// A node is killed, and another takes its place.
    Kill(usize),
    /// A node is paused for so long. If it is declared dead, another takes its place.
    Pause(usize, Duration),
    /// The same for a node that is separated from all others.
    Partition(usize, Duration),
}

impl Schedule {
    /// Returns joins and drains around a whole deploy and a whole rollback. These must lose nothing.
    #[must_use]
    pub fn planned(seed: u64) -> Self {
        Self::new(seed, false)
    }

    /// The same with kills, pauses and partitions in between, one at a time.
    #[must_use]
    pub fn with_failures(seed: u64) -> Self {
        Self::new(seed, true)
    }

    /// Returns the seeds in the variable `MOBULA_SEEDS`, such as `7` or `0..200`, or else `default`.
    ///
    /// # Panics
    /// Panics if the variable holds something else.
    #[must_use]
    pub fn seeds(default: Range<u64>) -> Range<u64> {
        let Ok(text) = std::env::var("MOBULA_SEEDS") else { return default };
        let number = |it: &str| {
            it.trim()
                .parse::<u64>()
                .unwrap_or_else(|_| panic!("MOBULA_SEEDS is {text:?}: write `7` or `0..200`"))
        };
        match text.split_once("..") {
            Some((first, end)) => number(first)..number(end),
            None => number(&text)..number(&text).saturating_add(1),
        }
    }

    /// Returns the steps in their order.
    pub fn steps(&self) -> impl Iterator<Item = Step> {
        self.steps.iter().copied()
    }

    fn new(seed: u64, has_failures: bool) -> Self {
        let (mut rng, mut nodes, mut steps) = (Rng::new(seed), NODES_MIN, Vec::new());
        let mut below = |end: usize| (rng.next_u64() % end as u64) as usize;
        for replacement in [Step::Deploy, Step::RollBack] {
            for _ in 0..1 + below(2) {
                let adds = nodes == NODES_MIN || (nodes < NODES_MAX && below(3) == 0);
                steps.push(if adds { Step::Add } else { Step::Drain(below(nodes)) });
                nodes = if adds { nodes + 1 } else { nodes - 1 };
            }
            let mut replacements = vec![replacement; nodes];
            if has_failures {
                let (node, time) = (below(nodes), OUTAGE_MAX * below(100) as u32 / 100);
                let failure =
                    [Step::Kill(node), Step::Pause(node, time), Step::Partition(node, time)]
                        [below(3)];
                // The node that takes the place of a lost one may have the program that is being replaced.
                let at = below(nodes);
                replacements = [vec![replacement; at], vec![failure], replacements].concat();
            }
            steps.extend(replacements);
        }
        Self { seed, steps }
    }
}

impl Cluster {
    /// Makes one change, and returns when all nodes that are left see each other. Before the next failure,
    /// the test should wait until its state has its copies again.
    ///
    /// # Panics
    /// Panics if the cluster lacks the node that the step names, and as [`add`](Self::add) does.
    pub async fn apply(&self, step: Step, old: &Program, new: &Program) {
        let nodes = self.nodes();
        let program_of = |node: &Node| self.with(node, |process| process.program.clone());
        match step {
            Step::Add => {
                drop(self.add(&nodes.last().map_or_else(|| old.clone(), program_of)).await)
            }
            Step::Drain(node) => self.drain(&nodes[node]).await,
            Step::Deploy => drop(self.replace(&nodes[0], new).await),
            Step::RollBack => drop(self.replace(&nodes[0], old).await),
            Step::Kill(node) => self.restart(&nodes[node]).await,
            Step::Pause(node, time) => {
                self.pause(&nodes[node]);
                self.heal_after(time, &nodes[node]).await;
            }
            Step::Partition(node, time) => {
                self.partition(&nodes[node..=node]);
                self.heal_after(time, &nodes[node]).await;
            }
        }
    }

    async fn heal_after(&self, time: Duration, node: &Node) {
        tokio::time::sleep(time).await;
        self.heal();
        let nodes = self.nodes();
        let is_whole = || {
            nodes
                .iter()
                .all(|one| nodes.iter().all(|other| one.id() == other.id() || knows(one, other)))
        };
        let mut whole_since = Instant::now();
        let is_decided = async || {
            if !is_whole() {
                whole_since = Instant::now();
            }
            node.is_fenced() || whole_since.elapsed() >= VERDICT_TIMEOUT
        };
        eventually(is_decided).await;
        if node.is_fenced() {
            self.restart(node).await;
        }
    }

    async fn restart(&self, node: &Node) {
        let program = self.with(node, |process| process.program.clone());
        self.kill(node);
        let is_gone = |other: &Node| {
            !other
                .members()
                .iter()
                .any(|it| Some(it.node) == node.id() && it.standing != crate::Standing::Gone)
        };
        eventually(async || self.nodes().iter().all(is_gone)).await;
        self.add(&program).await;
    }
}

impl Drop for Schedule {
    #[expect(clippy::print_stderr, reason = "a test shows this with its failure")]
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("to repeat these steps, set MOBULA_SEEDS={}: {:?}", self.seed, self.steps);
        }
    }
}
