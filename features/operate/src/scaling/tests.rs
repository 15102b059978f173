//! The planner against a simulated cluster whose provider fails in every way it can.

use std::collections::BTreeMap;
use std::time::Duration;

use mobula_actors::demand::Demand;
use mobula_decisions::machine::Rng;
use mobula_decisions::placement::{Capacity, Device, PendingDemand};

use super::packing::Group;
use super::planner::{Action, Planner, Policy};
use super::provider::Instance;
use super::snapshot::{NodeLoad, Offer, Phase, Snapshot};

const CORES: usize = 4;
const STEP_S: u64 = 10;
const WAIT_S_MAX: u64 = 3_600;

fn offer(cores: usize) -> Offer {
    let capacity = Capacity { cpu_milli: cores as u32 * 1_000, actors: 99, ..Capacity::default() };
    Offer { capacity, kinds: vec!["worker".into()], labels: Vec::new() }
}

fn new_planner() -> Planner {
    Planner::new(Policy::default(), offer(CORES))
}

/// A cluster with one full node on which actors of one core each are waiting.
fn waiting(actors: usize) -> Snapshot {
    let group = PendingDemand {
        kind: "worker".into(),
        demand: Demand::cpu(1.0),
        waiting: actors,
        impossible: 0,
        oldest: Duration::ZERO,
        missing: String::new(),
    };
    let pending = Vec::from_iter((actors > 0).then_some(group));
    let load = NodeLoad { pending, has_work: true, ..NodeLoad::default() };
    Snapshot {
        members: [("fixed".into(), Some(load))].into(),
        of_visitors: Vec::new(),
        instances: Ok(Vec::new()),
    }
}

/// The action of the second of two equal rounds.
fn action(planner: &mut Planner, snapshot: &Snapshot) -> Option<Action> {
    planner.decide(Duration::ZERO, snapshot);
    planner.decide(Duration::ZERO, snapshot).map(|decision| decision.action)
}

/// AP-2.
#[test]
fn demand_is_packed_and_nodes_that_are_coming_count() {
    let mut planner = new_planner();
    assert_eq!(action(&mut planner, &waiting(5)), Some(Action::Add(0, 2)));
    planner.added(Duration::ZERO, 0, "a".into());
    planner.added(Duration::ZERO, 0, "b".into());
    assert_eq!(action(&mut planner, &waiting(8)), None);
    assert_eq!(action(&mut planner, &waiting(usize::MAX)), Some(Action::Add(0, 6)));
}

/// AP-1.
#[test]
fn no_answer_changes_nothing() {
    let unlisted = Snapshot { instances: Err("timed out".into()), ..waiting(5) };
    assert_eq!(action(&mut new_planner(), &unlisted), Some(Action::Wait));
    let mut split = waiting(5);
    split.members.insert("silent".into(), None);
    assert_eq!(action(&mut new_planner(), &split), Some(Action::Wait));
}

#[test]
fn no_node_is_added_for_demand_that_it_could_not_hold() {
    assert_eq!(
        action(&mut Planner::new(Policy::default(), offer(0)), &waiting(1)),
        Some(Action::Wait)
    );
}

#[test]
fn the_minimum_is_reached_and_kept() {
    let policy = Policy { nodes_min: 1, idle_timeout: Duration::ZERO, ..Policy::default() };
    let (mut planner, mut snapshot) = (Planner::new(policy, offer(CORES)), waiting(0));
    assert_eq!(action(&mut planner, &snapshot), Some(Action::Add(0, 1)));
    snapshot.members.insert("a".into(), Some(NodeLoad::default()));
    snapshot.instances = Ok(vec![Instance::new("a")]);
    assert_eq!(action(&mut planner, &snapshot), None);
}

/// AP-5.
#[test]
fn an_instance_that_is_not_a_member_is_removed_only_if_it_is_a_failed_start() {
    let apart = Snapshot { instances: Ok(vec![Instance::new("a")]), ..waiting(0) };
    let after_a_day = |history: &dyn Fn(&mut Planner)| {
        let mut planner = new_planner();
        history(&mut planner);
        planner.decide(Duration::ZERO, &apart);
        planner.decide(Duration::from_hours(24), &apart).unwrap().action
    };
    let add = |planner: &mut Planner| planner.added(Duration::ZERO, 0, "a".into());
    assert_eq!(after_a_day(&add), Action::Remove("a".into()));
    assert_eq!(after_a_day(&|_| {}), Action::Wait, "another autoscaler has added it");
    for lost in ["a", "another member"] {
        let mut united = waiting(0);
        united.members.insert(lost.into(), Some(NodeLoad::default()));
        let action = after_a_day(&|planner| {
            add(planner);
            planner.decide(Duration::ZERO, &united);
        });
        assert_eq!(action, Action::Wait, "{lost} may be beyond a partition");
    }
}

/// A group with a GPU and any number of nodes, and a smaller group with at most one node.
fn with_groups() -> Planner {
    let mut large = offer(CORES);
    large.capacity.devices.push(Device::whole(1 << 30));
    let group = |name: &str, nodes_max, new_node| Group {
        name: name.into(),
        nodes_min: 0,
        nodes_max,
        new_node,
    };
    let mut planner = new_planner();
    planner.groups = vec![group("gpu", 8, large), group("small", 1, offer(1))];
    planner
}

/// PK-1, PK-2.
#[test]
fn the_group_that_fits_the_demand_grows_and_gpus_are_not_started_for_cores() {
    let needing = |demand| {
        let mut snapshot = waiting(3);
        snapshot
            .members
            .values_mut()
            .flatten()
            .for_each(|it| it.pending[0].demand = Demand::clone(demand));
        snapshot
    };
    let [core, cores, gpu] = [Demand::cpu(1.0), Demand::cpu(2.0), Demand::gpu_share(1.0)];
    assert_eq!(action(&mut with_groups(), &needing(&gpu)), Some(Action::Add(0, 3)));
    assert_eq!(action(&mut with_groups(), &needing(&cores)), Some(Action::Add(0, 2)));
    let mut planner = with_groups();
    assert_eq!(action(&mut planner, &needing(&core)), Some(Action::Add(1, 1)));
    planner.added(Duration::ZERO, 1, "small-0".into());
    assert_eq!(action(&mut planner, &needing(&core)), Some(Action::Wait));
}

#[test]
fn each_group_shrinks_to_its_own_minimum() {
    let (mut planner, mut snapshot) = (with_groups(), waiting(0));
    planner.groups[1].nodes_min = 1;
    let instances =
        ["gpu", "small"].map(|group| Instance::new(format!("{group}-0")).in_group(group));
    snapshot
        .members
        .extend(instances.iter().map(|it| (it.name.clone(), Some(NodeLoad::default()))));
    snapshot.instances = Ok(instances.into());
    assert_eq!(action(&mut planner, &snapshot), None);
    let decision = planner.decide(Duration::from_hours(1), &snapshot).unwrap();
    assert_eq!(decision.action, Action::Drain("gpu-0".into()));
}

/// AP-5.
#[test]
fn an_instance_that_is_held_back_is_withdrawn_once_nothing_waits_for_it() {
    let instances = Ok(vec![Instance { is_held_back: true, ..Instance::new("a") }]);
    for (actors, expected) in [(1, None), (0, Some(Action::Remove("a".into())))] {
        let (mut planner, snapshot) =
            (new_planner(), Snapshot { instances: instances.clone(), ..waiting(actors) });
        assert_eq!(action(&mut planner, &snapshot), None);
        let decision = planner.decide(Policy::default().idle_timeout, &snapshot);
        assert_eq!(decision.map(|it| it.action), expected);
    }
}

/// AP-3, AP-4.
#[test]
fn with_a_failing_provider_nothing_starves_or_flaps_or_loses_work() {
    let hours = std::env::var("MOBULA_SCALING_HOURS").map_or(100, |hours| hours.parse().unwrap());
    let mut world = World::default();
    let (mut planner, mut rng) = (new_planner(), Rng::new(7));
    while world.now_s < hours * 3_600 {
        world.arrive_and_crash(&mut rng);
        world.step(&mut planner, &mut rng);
    }
    (0..3 * WAIT_S_MAX / STEP_S).for_each(|_| world.step(&mut planner, &mut rng));
    let World { added, placed, waited_s_max, .. } = world;
    println!("{added} nodes for {placed} actors, of which none waited over {waited_s_max} s");
    // A planner leaves the failed starts of its predecessor to the operator.
    let has_members = world.machines.values().any(|machine| machine.joins_s != u64::MAX);
    assert!(!has_members && world.queue.is_empty(), "it scales back to zero");
    assert!(added > hours && added < placed / 2);
}

#[derive(Default)]
struct World {
    now_s: u64,
    machines: BTreeMap<String, Machine>,
    /// Since when each actor has waited, the oldest last.
    queue: Vec<u64>,
    outage_until_s: u64,
    added: u64,
    placed: u64,
    waited_s_max: u64,
}

#[derive(Default)]
struct Machine {
    listed_s: u64,
    joins_s: u64,
    silent_until_s: u64,
    /// Until then it is beyond a partition: declared dead, but working.
    cut_until_s: u64,
    worked_s: u64,
    /// When each of its actors ends.
    actors: Vec<u64>,
    phase: Phase,
}

impl World {
    fn arrive_and_crash(&mut self, rng: &mut Rng) {
        if rng.below(120) == 0 {
            self.queue.splice(..0, vec![self.now_s; 1 + rng.below(16) as usize]);
        }
        if rng.below(1_500) == 0 {
            self.outage_until_s = self.now_s + rng.below(600);
        }
        self.machines.retain(|_, _| rng.below(10_000) > 0);
        for machine in self.machines.values_mut().filter(|_| rng.below(3_000) == 0) {
            machine.silent_until_s = self.now_s + 700;
        }
        for machine in self.machines.values_mut().filter(|_| rng.below(3_000) == 0) {
            if !machine.actors.is_empty() {
                machine.cut_until_s = self.now_s + 1_200;
                machine.actors.fill(machine.cut_until_s);
            }
        }
    }

    fn step(&mut self, planner: &mut Planner, rng: &mut Rng) {
        self.now_s += STEP_S;
        if rng.below(2_000) == 0 {
            *planner = new_planner();
        }
        self.place(rng);
        let (now, snapshot) = (Duration::from_secs(self.now_s), self.snapshot(rng));
        let Some(decision) = planner.decide(now, &snapshot) else { return };
        let outcome = match decision.action {
            Action::Add(_, nodes) => {
                (0..nodes).try_for_each(|_| self.add(rng).map(|name| planner.added(now, 0, name)))
            }
            Action::Remove(name) => self.remove(&name, rng).map(|()| planner.removed(now, name)),
            Action::Drain(name) => return self.drain(&name, rng),
            Action::Wait => return,
        };
        if outcome.is_none() {
            planner.failed(now);
        }
    }

    fn place(&mut self, rng: &mut Rng) {
        let now_s = self.now_s;
        self.waited_s_max = self.waited_s_max.max(now_s - self.queue.last().unwrap_or(&now_s));
        assert!(self.waited_s_max < WAIT_S_MAX, "an actor starves at {now_s} s");
        for machine in self.machines.values_mut() {
            machine.actors.retain(|ends_s| *ends_s > now_s);
            let is_open = machine.phase == Phase::Active
                && machine.joins_s.max(machine.silent_until_s).max(machine.cut_until_s) <= now_s;
            while is_open && machine.actors.len() < CORES && self.queue.pop().is_some() {
                machine.actors.push(now_s + 30 + rng.below(900));
                self.placed += 1;
            }
            if !machine.actors.is_empty() {
                machine.worked_s = now_s;
            }
        }
    }

    fn snapshot(&self, rng: &mut Rng) -> Snapshot {
        let (mut snapshot, now_s) = (waiting(self.queue.len()), self.now_s);
        for (name, machine) in
            self.machines.iter().filter(|(_, node)| node.joins_s.max(node.cut_until_s) <= now_s)
        {
            let (free, has_work) =
                (offer(CORES - machine.actors.len()), !machine.actors.is_empty());
            let load = NodeLoad { free, has_work, phase: machine.phase, ..NodeLoad::default() };
            snapshot
                .members
                .insert(name.clone(), (machine.silent_until_s <= now_s).then_some(load));
        }
        let listed = self.machines.iter().filter(|(_, machine)| machine.listed_s <= now_s);
        let answers = self.outage_until_s <= now_s && rng.below(10) > 0;
        snapshot.instances = answers
            .then(|| listed.map(|(name, _)| Instance::new(name)).collect())
            .ok_or_else(String::new);
        snapshot
    }

    /// May fail, may report a failure after it succeeded, and may start a node that never joins.
    fn add(&mut self, rng: &mut Rng) -> Option<String> {
        assert!(!self.queue.is_empty(), "a node is added without demand");
        assert!(self.machines.len() < Policy::default().nodes_max);
        let fate = rng.below(10);
        if fate < 2 {
            return None;
        }
        self.added += 1;
        let listed_s = self.now_s + if fate == 2 { 0 } else { rng.below(30) };
        let joins_s = if fate == 3 { u64::MAX } else { listed_s + rng.below(180) };
        self.machines.insert(
            self.added.to_string(),
            Machine { listed_s, joins_s, worked_s: joins_s, ..Machine::default() },
        );
        (fate != 2).then(|| self.added.to_string())
    }

    fn drain(&mut self, name: &str, rng: &mut Rng) {
        let machine = self.machines.get_mut(name).unwrap();
        let idle_s = self.now_s - machine.worked_s;
        assert!(
            self.queue.is_empty() && idle_s >= Policy::default().idle_timeout.as_secs(),
            "it flaps"
        );
        // Work that cannot move may arrive just before the drain begins.
        machine.actors.extend((rng.below(10) == 0).then_some(self.now_s + 900));
        machine.phase = Phase::Drained;
    }

    fn remove(&mut self, name: &str, rng: &mut Rng) -> Option<()> {
        let machine = &self.machines[name];
        assert!(machine.actors.is_empty(), "a node is removed with work on it");
        assert!(machine.phase == Phase::Drained || machine.joins_s == u64::MAX);
        (rng.below(4) > 0).then(|| drop(self.machines.remove(name)))
    }
}
