//! Draws faults that overlap, and starts nodes again as a service manager would.
//!
//! Each node has a *slot*, which keeps its address, its key and its program. A fault hits the node that is in a slot
//! at the time.
//!
//! Invariant **DB-1**: the faults follow from the seed alone, so leaving one out changes none of the others.

mod one_at_a_time;

use std::cell::{Cell, RefCell};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use futures::future::{OptionFuture, join, join_all, join3};
use mobula_actors::id::NodeId;
use mobula_decisions::machine::Rng;
use mobula_net::{Effect, Identity};
use tokio::time::sleep;

use super::cluster::{SimulatedCluster, keys_of};
use crate::testing::changes::{cut_off, knows};
use crate::testing::{PATIENCE, Program};
use crate::{Node, NodeBuilder};

/// The average time from one fault to the next.
const MEAN_GAP: Duration = Duration::from_secs(5);
/// The length of a fault is up to one of these, so that it ends before, around and long after a verdict.
const LENGTHS_MAX: [Duration; 4] = [
    Duration::from_millis(500),
    Duration::from_secs(3),
    Duration::from_secs(10),
    Duration::from_secs(40),
];
/// The longest delay of a slow link. Heartbeats still pass in time.
const DELAY_MAX: Duration = Duration::from_millis(400);
/// The largest jump of a wall clock.
const CLOCK_JUMP_SECONDS_MAX: u64 = 600;
/// The pause after a node or its program has failed to start.
const RESTART_PAUSE: Duration = Duration::from_secs(1);
/// How often a slot looks at its node.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);
/// A cluster has settled when all its nodes have known each other for this long.
const SETTLED_AFTER: Duration = Duration::from_secs(10);
/// How long that may take. In a deploy, the wait includes faults that have not ended yet.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(300);

/// A kind of fault for [`SimulatedCluster::disturb`]. Faults that last do so for up to 40 s, and mostly much less.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Disturbance {
    /// A node is killed, and restarted later.
    Kill,
    /// A node is drained and stops, and one with a new key takes its address later.
    Drain,
    /// A node is killed, and after its restart runs its program before it can reach the others.
    LateStart,
    /// A node stops running, while its connections stay open.
    Pause,
    /// Nothing passes between one or two nodes and the others.
    Partition,
    /// A node hears the others, but they do not hear it.
    OneWayPartition,
    /// The connection between two nodes breaks.
    LostConnection,
    /// Everything to and from a node takes up to 400 ms longer.
    SlowLink,
    /// The wall clock of a node jumps by up to ten minutes, forward or back.
    ClockJump,
    /// A node is killed, and one with a new key takes its address later, as on spot machines.
    Replace,
    /// A [visitor](NodeBuilder::visitor) joins, as the node of a script does, and is killed.
    DeadVisitor,
    /// A [late start](Self::LateStart) of the first node. With this kind, each node that is started gets all addresses
    /// as its seeds, so the first node may begin a cluster of its own.
    LoneSeed,
}

/// What the seed has decided about one fault.
struct Fault {
    /// An index into the kinds that were asked for.
    kind: usize,
    /// The time from the call of `disturb`.
    start: Duration,
    length: Duration,
    slot: usize,
    other_slot: usize,
    /// From 0 to 1.
    strength: f64,
}

struct Slot {
    address: String,
    identity: RefCell<Identity>,
    program: RefCell<Program>,
    node: RefCell<Option<Node>>,
    /// The time before which no node starts here.
    vacant_until: Cell<Instant>,
    /// A node that starts before this time is cut off, and does not wait for the others.
    late_until: Cell<Instant>,
    /// Whether the program of the node has run to its end.
    is_ready: Cell<bool>,
}

/// One call of `disturb`.
struct Storm<'a> {
    cluster: &'a SimulatedCluster,
    slots: Vec<Slot>,
    /// Whether a node is among its own seeds.
    lists_all_seeds: bool,
    is_one_at_a_time: bool,
    /// The nodes and visitors that it has ended.
    ended: RefCell<Vec<NodeId>>,
    has_settled: Cell<bool>,
}

impl Disturbance {
    /// Every kind but [`Replace`](Self::Replace), [`DeadVisitor`](Self::DeadVisitor) and [`LoneSeed`](Self::LoneSeed).
    /// This list does not grow, so that a seed keeps its faults.
    pub const ALL: &[Self] = &[
        Self::Kill,
        Self::Drain,
        Self::LateStart,
        Self::Pause,
        Self::Partition,
        Self::OneWayPartition,
        Self::LostConnection,
        Self::SlowLink,
        Self::ClockJump,
    ];
}

impl SimulatedCluster {
    /// Lets faults of these kinds begin about every five seconds for `time`, and returns when they have ended and
    /// the cluster has settled. Run the load beside it, with `tokio::join!`.
    ///
    /// The faults overlap, so the cluster may lose a majority or all copies of a state. A node that stops, is
    /// declared dead, or whose program fails, is restarted with the same key, address and program.
    ///
    /// # Panics
    /// Panics if there are no kinds or fewer than two nodes, or if the nodes have not all run their program and found
    /// each other within five minutes after the last fault. Meanwhile, `add`, `drain`, `kill` and a second `disturb`
    /// panic.
    pub async fn disturb(&self, kinds: &[Disturbance], time: Duration) {
        self.run_storm(kinds, time, None).await;
    }

    /// Like [`disturb`](Self::disturb), but meanwhile replaces the nodes one at a time by nodes with `program`. Call
    /// it again with the old program for a rollback.
    ///
    /// # Panics
    /// Panics as `disturb` does.
    pub async fn disturb_deploy(&self, kinds: &[Disturbance], time: Duration, program: &Program) {
        self.run_storm(kinds, time, Some(program)).await;
    }

    /// Starts a fault of your own about every five seconds for `time`, such as the outage of a mock. `fault` gets
    /// the time for which it should last. Like all others, these faults overlap, and a failure keeps only the faults
    /// that it needs.
    pub async fn disturb_with(&self, time: Duration, fault: impl AsyncFn(Duration)) {
        let inflict = async |Fault { start, length, .. }| {
            sleep(start).await;
            fault(length).await;
        };
        join(sleep(time), join_all(self.draw_faults(time, 1, 1).into_iter().map(&inflict))).await;
    }

    async fn run_storm(&self, kinds: &[Disturbance], time: Duration, deploy: Option<&Program>) {
        let storm = Storm::begin(self, kinds);
        let faults = self.draw_faults(time, kinds.len(), storm.slots.len());
        let faults = async {
            let faults = faults.iter().map(|fault| storm.inflict(kinds[fault.kind], fault));
            let deploy = OptionFuture::from(deploy.map(|program| storm.deploy(program, time)));
            join3(sleep(time), join_all(faults), deploy).await;
            storm.wait_until_whole(SETTLED_AFTER).await;
        };
        storm.restart_nodes_during(faults).await;
    }

    /// Returns the faults that this trial does not leave out (DB-1).
    fn draw_faults(&self, time: Duration, kinds: usize, slots: usize) -> Vec<Fault> {
        let first = self.faults_drawn.get();
        let count = (time.as_millis() / MEAN_GAP.as_millis()).max(1) as u64;
        self.faults_drawn.set(first + count);
        let draw = |number| {
            let mut rng = Rng::new(Rng::new(self.trial.seed).next_u64() ^ number);
            let mut index = |length: usize| rng.below(length as u64) as usize;
            let (kind, length_max) = (index(kinds), LENGTHS_MAX[index(LENGTHS_MAX.len())]);
            let slot = index(slots);
            let other_slot = (slot + 1 + index(slots - 1)) % slots;
            let (start, length) = (part_of(time, rng.unit()), part_of(length_max, rng.unit()));
            Fault { kind, start, length, slot, other_slot, strength: rng.unit() }
        };
        (first..first + count).filter(|it| !self.trial.left_out.contains(it)).map(draw).collect()
    }

    fn slot_of(&self, node: Node) -> Slot {
        let address = node.addresses().concat();
        Slot {
            address: address.split("/p2p/").next().unwrap_or_default().into(),
            identity: self.with(&node, |process| process.identity.clone().into()),
            program: self.with(&node, |process| process.program.clone().into()),
            node: RefCell::new(Some(node)),
            vacant_until: Cell::new(Instant::now()),
            late_until: Cell::new(Instant::now()),
            is_ready: Cell::new(true),
        }
    }
}

impl<'a> Storm<'a> {
    fn begin(cluster: &'a SimulatedCluster, kinds: &[Disturbance]) -> Self {
        cluster.check_undisturbed();
        let slots = Vec::from_iter(cluster.nodes().into_iter().map(|node| cluster.slot_of(node)));
        assert!(
            !kinds.is_empty() && slots.len() > 1,
            "`disturb` needs a kind of fault and two nodes"
        );
        cluster.is_disturbed.store(true, Ordering::Relaxed);
        Self {
            cluster,
            slots,
            lists_all_seeds: kinds.contains(&Disturbance::LoneSeed),
            is_one_at_a_time: false,
            ended: RefCell::default(),
            has_settled: Cell::new(false),
        }
    }

    async fn restart_nodes_during(&self, faults: impl Future<Output = ()>) {
        let faults = async {
            faults.await;
            self.cluster.note("the cluster has settled");
            self.has_settled.set(true);
        };
        join(faults, join_all(self.slots.iter().map(|slot| self.keep_filled(slot)))).await;
    }

    async fn inflict(&self, kind: Disturbance, fault: &Fault) {
        sleep(fault.start).await;
        let (slot, other_slot) = match kind {
            Disturbance::LoneSeed => (0, fault.other_slot.max(1)),
            _ => (fault.slot, fault.other_slot),
        };
        let (cluster, slot, length) = (self.cluster, &self.slots[slot], fault.length);
        let (Some(node), other) = (slot.node(), self.slots[other_slot].node()) else {
            return;
        };
        let note = |what: String| cluster.note(format!("FAULT {} {what}", cluster.name_of(&node)));
        let alone = std::slice::from_ref(&node);
        match (kind, other) {
            (Disturbance::Kill | Disturbance::Drain | Disturbance::Replace, None)
            | (Disturbance::LateStart | Disturbance::LoneSeed, None) => {}
            (Disturbance::Kill, _) => {
                note(format!("is killed, and restarted after {length:?}"));
                self.vacate(slot, &node, length);
            }
            (Disturbance::Replace, _) => {
                note(format!("is killed, and replaced after {length:?} by one with a new key"));
                slot.identity.replace(Identity::generate());
                self.vacate(slot, &node, length);
            }
            (Disturbance::DeadVisitor, _) => {
                note(format!("gets a visitor, which is killed after {length:?}"));
                self.visit(&node, length).await;
            }
            (Disturbance::Drain, _) => {
                note(format!("is drained, and replaced {length:?} after it has stopped"));
                self.drain(slot, &node, length).await;
            }
            (Disturbance::LateStart | Disturbance::LoneSeed, _) => {
                note(format!("is killed, and restarted while it is cut off for {length:?}"));
                let key = slot.identity.borrow().peer_key();
                let _silence = cluster.cause([key], Effect::Silence);
                slot.late_until.set(Instant::now() + length);
                self.vacate(slot, &node, Duration::ZERO);
                sleep(length).await;
            }
            (Disturbance::Pause, _) => {
                note(format!("is paused for {length:?}"));
                let _pause = cluster.with(&node, |process| process.host.pause(&node));
                sleep(length).await;
            }
            (Disturbance::Partition, other) => {
                let may_be_two = self.slots.len() > 2 && !self.is_one_at_a_time;
                let other = other.filter(|_| fault.strength < 0.3 && may_be_two);
                let company =
                    other.as_ref().map(|it| format!(" together with {}", cluster.name_of(it)));
                note(format!("is cut off for {length:?}{}", company.unwrap_or_default()));
                let _silence =
                    cluster.cause(keys_of(&[alone, other.as_slice()].concat()), Effect::Silence);
                sleep(length).await;
            }
            (Disturbance::OneWayPartition, _) => {
                note(format!("is not heard for {length:?}"));
                let _silence = cluster.cause(keys_of(alone), Effect::Mute);
                sleep(length).await;
            }
            (Disturbance::LostConnection, Some(other)) => {
                note(format!("loses its connection with {}", cluster.name_of(&other)));
                cluster.disconnect(&node, &other);
            }
            (Disturbance::LostConnection, None) => {}
            (Disturbance::SlowLink, _) => {
                let delay = part_of(DELAY_MAX, fault.strength);
                note(format!("is slower by {delay:?} for {length:?}"));
                let _delay = cluster.slow_down(alone, delay);
                sleep(length).await;
            }
            (Disturbance::ClockJump, _) => {
                let seconds = ((2.0 * fault.strength - 1.0) * CLOCK_JUMP_SECONDS_MAX as f64) as i64;
                note(format!("has its clock moved by {seconds} s"));
                cluster.shift_clock(&node, seconds);
            }
        }
    }

    /// Runs a visitor on a machine of its own, which is none of the cluster's nodes.
    async fn visit(&self, seed: &Node, time: Duration) {
        let (host, builder) = (self.cluster.site.new_host(), self.cluster.member().visitor());
        let start = host.runtime().spawn(builder.join(seed.addresses()).start());
        if let (Ok(Ok(visitor)), ()) = join(start, sleep(time)).await {
            cut_off(&visitor, None);
            self.ended.borrow_mut().extend(visitor.id());
        }
    }

    /// Spreads the replacements over `time`. Each waits until the nodes of all slots know each other.
    async fn deploy(&self, program: &Program, time: Duration) {
        for slot in &self.slots {
            sleep(time / (self.slots.len() as u32 + 1)).await;
            self.wait_until_whole(Duration::ZERO).await;
            slot.program.replace(program.clone());
            if let Some(node) = slot.node() {
                self.cluster
                    .note(format!("{} is replaced in a deploy", self.cluster.name_of(&node)));
                self.drain(slot, &node, Duration::ZERO).await;
            }
        }
    }

    async fn drain(&self, slot: &Slot, node: &Node, vacancy: Duration) {
        let (runtime, own) = (node.0.engine.runtime(), node.clone());
        // Another fault may kill it meanwhile.
        if runtime.spawn(async move { own.shut_down(PATIENCE).await }).await.is_ok() {
            slot.identity.replace(Identity::generate());
        }
        self.vacate(slot, node, vacancy);
    }

    /// Ends `node` if it is still in its slot, unless it is the last node of the cluster.
    fn vacate(&self, slot: &Slot, node: &Node, time: Duration) {
        if slot.holds(node) && self.cluster.nodes().len() > 1 {
            slot.node.take();
            slot.vacant_until.set(Instant::now() + time);
            self.ended.borrow_mut().extend(node.id());
            self.cluster.end(node);
        }
    }

    async fn keep_filled(&self, slot: &Slot) {
        while !self.has_settled.get() {
            match slot.node() {
                Some(node) if node.is_fenced() || has_stopped(&node) => {
                    let name = self.cluster.name_of(&node);
                    self.cluster.note(format!("{name} is out of the cluster, and is restarted"));
                    self.vacate(slot, &node, Duration::ZERO);
                }
                Some(node) if !slot.is_ready.get() => self.vacate(slot, &node, RESTART_PAUSE),
                None if Instant::now() >= slot.vacant_until.get() => self.fill(slot).await,
                _ => {}
            }
            sleep(LOOK_INTERVAL).await;
        }
    }

    /// Starts a node, and runs its program once it has joined.
    async fn fill(&self, slot: &Slot) {
        let cluster = self.cluster;
        let addresses = self.slots.iter().map(|it| &it.address);
        let seeds = addresses.filter(|it| self.lists_all_seeds || **it != slot.address);
        let locate = |node: NodeBuilder| node.listen(&slot.address).join(seeds);
        let (identity, program) = (slot.identity.borrow().clone(), slot.program.borrow().clone());
        let is_late = Instant::now() < slot.late_until.get();
        slot.is_ready.set(false);
        let node = match cluster.launch(identity, locate, &program).await {
            Ok(node) => node,
            Err(why) => {
                cluster.note(format!("a node did not start: {why}"));
                return slot.vacant_until.set(Instant::now() + RESTART_PAUSE);
            }
        };
        let name = cluster.name_of(&node);
        cluster.note(format!("{name} starts"));
        slot.node.replace(Some(node.clone()));
        let main = async {
            let knows_all =
                || cluster.nodes().iter().all(|it| it.id() == node.id() || knows(&node, it));
            until(|| is_late || knows_all()).await;
            match program.run_on(&node).await.map_err(Into::into).flatten() {
                Ok(()) => slot.is_ready.set(true),
                Err(error) => cluster.note(format!("the program of {name} has failed: {error}")),
            }
        };
        tokio::select! {
            () = main => {}
            () = until(|| !slot.holds(&node) || node.is_fenced()) => {}
        }
    }

    /// Waits until all slots have had nodes that know each other for `time`.
    async fn wait_until_whole(&self, time: Duration) {
        let (began, mut whole_since) = (Instant::now(), Instant::now());
        loop {
            if let Some(problem) = self.problem() {
                assert!(began.elapsed() < SETTLE_TIMEOUT, "the cluster does not settle: {problem}");
                whole_since = Instant::now();
            } else if whole_since.elapsed() >= time {
                return;
            }
            sleep(LOOK_INTERVAL).await;
        }
    }

    fn problem(&self) -> Option<String> {
        let nodes = self.cluster.nodes();
        let stranger_of = |node: &Node| {
            let other = nodes.iter().find(|it| it.id() != node.id() && !knows(node, it))?;
            let (name, other) = (self.cluster.name_of(node), self.cluster.name_of(other));
            Some(format!("{name} does not know {other}"))
        };
        let is_ready = |slot: &Slot| slot.node().is_some() && slot.is_ready.get();
        let unready = "a node or its program does not start, or keeps ending";
        let unready = (!self.slots.iter().all(is_ready)).then(|| unready.into());
        let problem = nodes.iter().find_map(stranger_of).or(unready);
        problem.or_else(|| self.is_one_at_a_time.then(|| self.missing_copies()).flatten())
    }
}

impl Drop for Storm<'_> {
    fn drop(&mut self) {
        if !self.has_settled.get() && !std::thread::panicking() {
            self.cluster.note("`disturb` is cancelled: its faults end, but no node is restarted");
        }
        self.cluster.is_disturbed.store(false, Ordering::Relaxed);
    }
}

impl Slot {
    fn node(&self) -> Option<Node> {
        self.node.borrow().clone()
    }

    fn holds(&self, node: &Node) -> bool {
        self.node().is_some_and(|it| it.id() == node.id())
    }
}

/// The topics of a node are the last thing that it closes.
fn has_stopped(node: &Node) -> bool {
    node.0.topics.check_open().is_err()
}

async fn until(is_true: impl Fn() -> bool) {
    while !is_true() {
        sleep(LOOK_INTERVAL).await;
    }
}

/// In whole milliseconds, which the timeline shows plainly.
fn part_of(time: Duration, share: f64) -> Duration {
    Duration::from_millis(time.mul_f64(share).as_millis() as u64)
}
