//! A tree and its council on nodes that crash, hang, and are cut off from each other.
//!
//! Deaths are decided as in gossip: verdicts are final, both sides of a cut may declare each
//! other dead, and when they meet the smaller one gives in. The root writes numbers that grow. What
//! was held of them must be there in every later term.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::agenda::Agenda;
use crate::trace::Trace;
use mobula_decisions::council::{Council, Input, Message, Output};
use mobula_decisions::machine::{Machine, Rng, Time};

/// A tree on nodes that fail.
#[derive(Clone, Copy, Debug)]
pub struct Reign {
    /// The nodes; each comes back as a new incarnation when it has died.
    pub nodes: u32,
    /// For how long faults are drawn.
    pub faulty: Duration,
    /// One fault each, on average.
    pub every: Duration,
}

/// How it went.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reigned {
    /// Roots that took the place of another one.
    pub successions: u64,
    /// The newest number that was held.
    pub held: u64,
    /// Nobody could take over: too many members were lost at once.
    pub is_lost: bool,
    /// The first thing that must not be.
    pub broken: Option<String>,
    /// The same for the same faults and seed.
    pub trace: u64,
}

impl Reign {
    /// Runs it, and a while longer without faults.
    #[must_use]
    pub fn run(self, seed: u64) -> Reigned {
        let mut world = Councils::new(self, seed);
        world.run();
        world.reigned()
    }
}

/// The number that the root writes.
const FACT: &str = "number";
/// How often it does.
const WRITES: Duration = Duration::from_millis(200);
/// Without faults, everything has settled after this.
const QUIET: Duration = Duration::from_secs(60);
/// Silence of that length is death.
const SUSPICION: Duration = Duration::from_secs(5);

enum Event {
    Deliver {
        from: u32,
        to: u32,
        connection: u64,
        message: Message<u32>,
    },
    Tick(u32),
    Write(u32),
    /// A life hears that another one is dead.
    Learn(u32, u32),
    Fault,
    /// The sides of a cut have been silent for long.
    Verdict(u64),
    Heal(u64),
    Wake(u32),
    /// An incarnation that is declared dead learns of that.
    Fenced(u32),
    Return(u32),
}

struct Life {
    council: Council<u32>,
    gone: BTreeSet<u32>,
    /// What came while it hangs.
    hanging: Option<Vec<Input<u32>>>,
    /// By version, what it wrote.
    written: BTreeMap<u64, u64>,
}

struct Councils {
    reign: Reign,
    rng: Rng,
    agenda: Agenda<Event>,
    lives: BTreeMap<u32, Life>,
    dead: BTreeSet<u32>,
    boots: u32,
    /// The nodes on one side of a cut, and its number.
    cut: Option<(u64, BTreeSet<u32>)>,
    cuts: u64,
    connections: u64,
    /// The root of each term, and the number with which it began.
    terms: BTreeMap<u64, (u32, u64)>,
    /// The newest number held in each term.
    held: BTreeMap<u64, u64>,
    successions: u64,
    broken: Option<String>,
    trace: Trace,
}

/// Lives of one node are this far apart.
const NODES_MAX: u32 = 100;

impl Councils {
    fn new(reign: Reign, seed: u64) -> Self {
        let mut world = Self {
            reign,
            rng: Rng::new(seed),
            agenda: Agenda::default(),
            lives: BTreeMap::new(),
            dead: BTreeSet::new(),
            boots: 0,
            cut: None,
            cuts: 0,
            connections: 0,
            terms: BTreeMap::new(),
            held: BTreeMap::new(),
            successions: 0,
            broken: None,
            trace: Trace::new(),
        };
        (0..reign.nodes).for_each(|node| world.begin(node));
        let first = world.lives.keys().next().copied().unwrap_or_default();
        if let Some(life) = world.lives.get_mut(&first) {
            life.council = Council::found(first, seed);
        }
        world.agenda.after(WRITES, Event::Write(first));
        world.agenda.after(reign.every, Event::Fault);
        world.look_at_root(first);
        world
    }

    fn begin(&mut self, node: u32) {
        self.boots += 1;
        let id = self.boots * NODES_MAX + node;
        let council = Council::join(id, self.rng.next_u64());
        let (gone, written) = (self.dead.clone(), BTreeMap::new());
        self.lives.insert(id, Life { council, gone, hanging: None, written });
    }

    fn run(&mut self) {
        let end = Time(0).after(self.reign.faulty + QUIET);
        while self.broken.is_none() && self.agenda.now() < end {
            let Some(event) = self.agenda.next() else { break };
            self.trace.add(self.agenda.now().0);
            self.happen(event);
        }
    }

    fn happen(&mut self, event: Event) {
        match event {
            Event::Deliver { from, to, connection, message } => {
                let lost = connection < self.connections && self.rng.below(20) == 0;
                if !lost && self.hears(to, from) {
                    self.feed(to, Input::Said(from, message));
                }
            }
            Event::Tick(life) => self.feed(life, Input::Tick),
            Event::Write(life) => self.write(life),
            Event::Learn(life, gone) => {
                if let Some(life) = self.lives.get_mut(&life) {
                    life.gone.insert(gone);
                }
                self.feed(life, Input::Gone(gone));
            }
            Event::Fault => self.fail(),
            Event::Verdict(cut) => self.condemn(cut),
            Event::Heal(cut) => self.heal(cut),
            Event::Wake(life) => {
                let waiting = self.lives.get_mut(&life).and_then(|life| life.hanging.take());
                waiting.into_iter().flatten().for_each(|input| self.feed(life, input));
            }
            Event::Fenced(life) => self.end(life),
            Event::Return(node) => self.begin(node),
        }
    }

    /// Whether what `from` sends reaches `to`.
    fn hears(&self, to: u32, from: u32) -> bool {
        let holds_dead = |a: u32, b: u32| self.lives.get(&a).is_none_or(|a| a.gone.contains(&b));
        let apart = self.cut.as_ref().is_some_and(|(_, side)| {
            side.contains(&(to % NODES_MAX)) != side.contains(&(from % NODES_MAX))
        });
        !apart && !holds_dead(to, from) && !holds_dead(from, to)
    }

    fn feed(&mut self, id: u32, input: Input<u32>) {
        let now = self.agenda.now();
        let Some(life) = self.lives.get_mut(&id) else { return };
        if let Some(waiting) = &mut life.hanging {
            return waiting.push(input);
        }
        let mut out = Vec::new();
        life.council.handle(now, input, &mut out);
        for gone in life.council.concerns().intersection(&life.gone) {
            life.council.handle(now, Input::Gone(*gone), &mut out);
        }
        let due = life.council.poll_timeout();
        self.look_at_root(id);
        for output in out {
            self.carry_out(id, output);
        }
        if let Some(due) = due {
            self.agenda.after(due.since(now), Event::Tick(id));
        }
    }

    fn carry_out(&mut self, id: u32, output: Output<u32>) {
        match output {
            Output::Send(to, message) => {
                // One in eight is much slower than the others.
                let slow = if self.rng.below(8) == 0 { 1_000_000 } else { 20_000 };
                let wait = Duration::from_micros(200 + self.rng.below(slow));
                let connection = self.connections;
                self.agenda.after(wait, Event::Deliver { from: id, to, connection, message });
            }
            Output::Elected(_) => {
                self.successions += 1;
                self.agenda.after(WRITES, Event::Write(id));
            }
            Output::Held(version) => {
                let Some(life) = self.lives.get(&id) else { return };
                let number = life.written.range(..=version).next_back().map(|(_, number)| *number);
                if let (Some(number), Some(term)) = (number, life.council.term()) {
                    let held = self.held.entry(term).or_default();
                    *held = number.max(*held);
                }
                self.look_at_terms();
            }
            Output::Deposed(_) | Output::Closed => {}
        }
    }

    /// CO-1: whoever is root is so alone in its term.
    fn look_at_root(&mut self, id: u32) {
        let Some(life) = self.lives.get(&id) else { return };
        let Some(term) = life.council.term() else { return };
        let known = *self.terms.entry(term).or_insert_with(|| (id, number(&life.council)));
        if known.0 != id {
            self.broken = Some(format!("{} and {id} are both root in term {term}", known.0));
        }
        self.look_at_terms();
    }

    /// CO-2, CO-3: what was held in a term is there in all later ones, whenever that became known.
    fn look_at_terms(&mut self) {
        for (term, held) in &self.held {
            let lost = self.terms.range(term + 1..).find(|(_, (_, begun))| begun < held);
            if let Some((later, (root, begun))) = lost {
                let text = format!("{held} was held in term {term}, and {root} began with {begun}");
                self.broken = Some(format!("{text} in term {later}"));
            }
        }
    }

    fn write(&mut self, id: u32) {
        let Some(life) = self.lives.get_mut(&id) else { return };
        if !life.council.rules() {
            return;
        }
        self.agenda.after(WRITES, Event::Write(id));
        if life.hanging.is_some() {
            return;
        }
        let next = number(&life.council) + 1;
        life.written.insert(life.council.stamp().version + 1, next);
        let eligible = self.lives.keys().copied().collect();
        self.feed(id, Input::Write(FACT.into(), next.to_le_bytes().to_vec().into()));
        self.feed(id, Input::Eligible(eligible));
    }

    fn fail(&mut self) {
        if self.agenda.now() >= Time(0).after(self.reign.faulty) {
            return;
        }
        self.agenda.after(self.reign.every.mul_f64(2.0 * self.rng.unit()), Event::Fault);
        let at = self.rng.below(self.lives.len() as u64) as usize;
        let Some(life) = self.lives.keys().nth(at).copied() else { return };
        let long = Duration::from_millis(500 + self.rng.below(15_000));
        match self.rng.below(4) {
            0 => self.end(life),
            1 if self.cut.is_none() => {
                self.cuts += 1;
                let side = (0..self.reign.nodes).filter(|_| self.rng.below(4) == 0).collect();
                self.cut = Some((self.cuts, side));
                self.agenda.after(SUSPICION, Event::Verdict(self.cuts));
                self.agenda.after(long, Event::Heal(self.cuts));
            }
            2 => {
                let Some(hung) = self.lives.get_mut(&life) else { return };
                if hung.hanging.is_none() {
                    hung.hanging = Some(Vec::new());
                    self.agenda.after(long, Event::Wake(life));
                    if long > SUSPICION {
                        self.bury(life, SUSPICION);
                        // It acts for a moment before it knows.
                        self.agenda.after(long + WRITES, Event::Fenced(life));
                    }
                }
            }
            _ => self.connections += 1,
        }
    }

    /// A life ends, and another one of its node begins later.
    fn end(&mut self, id: u32) {
        if self.lives.remove(&id).is_some() {
            self.dead.insert(id);
            self.bury(id, Duration::ZERO);
            let wait = Duration::from_millis(500 + self.rng.below(10_000));
            self.agenda.after(wait, Event::Return(id % NODES_MAX));
        }
    }

    /// All others hear that a life is dead, each in its time.
    fn bury(&mut self, dead: u32, after: Duration) {
        let others: Vec<u32> = self.lives.keys().copied().filter(|life| *life != dead).collect();
        for life in others {
            let wait = after + Duration::from_millis(self.rng.below(3_000));
            self.agenda.after(wait, Event::Learn(life, dead));
        }
    }

    fn sides(&self, side: &BTreeSet<u32>) -> [Vec<u32>; 2] {
        let (one, other) = self.lives.keys().partition(|life| side.contains(&(**life % NODES_MAX)));
        [one, other]
    }

    /// Two or more on a side hold the other one dead.
    fn condemn(&mut self, cut: u64) {
        let Some((_, side)) = self.cut.clone().filter(|(number, _)| *number == cut) else { return };
        let [one, other] = self.sides(&side);
        for (judges, judged) in [(&one, &other), (&other, &one)] {
            for judge in judges.iter().filter(|_| judges.len() > 1) {
                judged.iter().for_each(|dead| self.happen(Event::Learn(*judge, *dead)));
            }
        }
    }

    /// The sides meet: if they held each other dead, the smaller one gives in.
    fn heal(&mut self, cut: u64) {
        let Some((_, side)) = self.cut.take_if(|(number, _)| *number == cut) else { return };
        let [one, other] = self.sides(&side);
        let holds = |judges: &[u32], judged: &[u32]| {
            let gone =
                |judge: &u32| judged.iter().any(|life| self.lives[judge].gone.contains(life));
            judges.iter().any(gone)
        };
        if holds(&one, &other) || holds(&other, &one) {
            let weaker = if one.len() < other.len() { one } else { other };
            for life in weaker {
                let wait = Duration::from_millis(self.rng.below(500));
                self.bury(life, Duration::ZERO);
                self.agenda.after(wait, Event::Fenced(life));
            }
        }
        for dead in self.dead.clone() {
            self.bury(dead, Duration::ZERO);
        }
    }

    fn reigned(mut self) -> Reigned {
        let roots: Vec<u32> =
            self.lives.iter().filter(|(_, life)| life.council.rules()).map(|(id, _)| *id).collect();
        let newest = self.lives.values().max_by_key(|life| life.council.stamp());
        let can_elect = newest
            .is_some_and(|newest| newest.council.could_elect(|node| self.lives.contains_key(node)));
        // CO-4.
        if self.broken.is_none() && (roots.len() > 1 || (roots.is_empty() && can_elect)) {
            self.broken = Some(format!("{roots:?} are root in the end"));
        }
        Reigned {
            successions: self.successions,
            held: self.held.values().copied().max().unwrap_or_default(),
            is_lost: roots.is_empty(),
            broken: self.broken,
            trace: self.trace.value(),
        }
    }
}

fn number(council: &Council<u32>) -> u64 {
    let bytes = council.fact(FACT).and_then(|value| value.as_ref().try_into().ok());
    bytes.map_or(0, u64::from_le_bytes)
}
