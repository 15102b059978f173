//! Councils: a few nodes that replicate the state of a supervision tree, its [`Charter`], so that
//! one of them can continue the tree when the node of its root has died.
//!
//! Internals: no promise of stability.
//!
//! The root writes, and the other members store. A write is committed once half of the council has
//! stored it, or more than half if the number of members is odd. A member that wants to take over
//! needs the votes of a majority, so every election includes a member with the newest committed
//! write, from which the new root continues. The council is changed in two steps: first both the
//! old and the new council must store and elect, then the new one alone. This follows Raft, for a
//! single register instead of a log.
//!
//! The lowest living member becomes a candidate as soon as it learns that the root is dead, the
//! next one after a delay, and each of them repeats its request. A member that has not learnt of
//! the death does not vote. A root that leaves in order names the candidate instead.
//!
//! The driver must report every dead member and root as [gone](Input::Gone), after each message
//! that may have named a new one.
//!
//! Source: D. Ongaro, J. Ousterhout, "In Search of an Understandable Consensus Algorithm", 2014;
//! H. Howard, D. Malkhi, A. Spiegelman, "Flexible Paxos", 2016 (smaller quorums for writes).
//!
//! Invariants:
//! - **CO-1** A term has one root at most.
//! - **CO-2** A root begins with a charter at least as new as every write that was held before.
//! - **CO-3** Nothing that a root writes is held once there is a newer root.
//! - **CO-4** When faults have stopped, and more than half of the council is left, there is one root.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use self::facts::Facts;
use crate::machine::{Machine, Rng, SharedMap, Time};

mod election;
mod facts;
mod replication;
mod succession;
mod value;

use replication::Follower;

/// Nodes in a council, the root among them.
pub const COUNCIL_MEMBERS_MAX: usize = 5;
/// Fewer than that cannot replace their root.
pub const COUNCIL_MEMBERS_MIN: usize = 3;
/// How long a candidate waits at least before it asks again; twice as long at most.
const ASK_AGAIN: Duration = Duration::from_millis(200);
/// How long each further member waits before it stands in the place of those before it.
const TURN: Duration = Duration::from_secs(1);
/// How long the root waits for a member to hold a write before it sends that again.
const SEND_AGAIN: Duration = Duration::from_secs(2);

/// How new a charter is.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Stamp {
    /// Which root wrote it.
    pub term: u64,
    /// How often it had written.
    pub version: u64,
}

/// Something that the root has written.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fact {
    /// With which version.
    version: u64,
    #[serde(with = "value")]
    value: Bytes,
}

/// The replicated state of a tree.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Charter<N> {
    stamp: Stamp,
    /// The council, the lowest member first, and the one that is to replace it.
    councils: Vec<Vec<N>>,
    facts: Facts,
    /// Removed facts that a member may still have, with the version that removed each.
    removed: BTreeMap<String, u64>,
    /// The tree has ended: there is nothing to take over.
    closed: bool,
}

impl<N> Charter<N> {
    /// Returns the facts whose keys begin with `prefix`.
    pub fn facts<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = &'a Bytes> {
        let facts = self.facts.range(prefix.to_owned()..);
        facts.take_while(move |(key, _)| key.starts_with(prefix)).map(|(_, fact)| &fact.value)
    }
}

impl<N> Message<N> {
    /// Returns the charter that the message carries, if it has one.
    #[must_use]
    pub fn charter(&self) -> Option<&Charter<N>> {
        match self {
            Self::Keep { charter, .. } => Some(charter),
            Self::Granted { newer, .. } => newer.as_ref(),
            Self::Kept(_) | Self::Ask { .. } | Self::Refused { .. } => None,
        }
    }
}

/// The messages between members of a council.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Message<N> {
    /// The root has written: all, or what is newer than the version `since`.
    Keep {
        /// The charter, with those facts.
        charter: Charter<N>,
        /// 0 for all.
        since: u64,
    },
    /// This is held.
    Kept(Stamp),
    /// The root is dead: may I take its place?
    Ask {
        /// As the root of this term.
        term: u64,
        /// What the candidate has.
        stamp: Stamp,
        /// The root that is dead, and its term.
        root: (u64, N),
    },
    /// You may, and here is a newer charter, if there is one.
    Granted {
        /// The term asked for.
        term: u64,
        /// What the voter has.
        newer: Option<Charter<N>>,
    },
    /// Not so.
    Refused {
        /// The largest term for which a vote was given.
        promised: u64,
        /// The newest root that is known, and its term.
        root: (u64, N),
        /// There is no such tree any more.
        closed: bool,
    },
}

/// The inputs of a member.
#[derive(Clone, Debug)]
pub enum Input<N> {
    /// It is time.
    Tick,
    /// Another member says something.
    Said(N, Message<N>),
    /// This node is dead, and will not live again.
    Gone(N),
    /// Nodes that live and could be members. Only a root makes use of it.
    Eligible(Vec<N>),
    /// The root writes a fact.
    Write(String, Bytes),
    /// The tree has ended.
    Close,
}

/// The outputs of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output<N> {
    /// Tell another member something. It may get lost.
    Send(N, Message<N>),
    /// This member is the root now: it starts the tree from the charter.
    Elected(u64),
    /// Everything up to this version is held.
    Held(u64),
    /// There is, or was, a newer root: this one ends what it has started.
    Deposed(u64),
    /// All members that could take over know that the tree has ended.
    Closed,
}

/// What a member does.
#[derive(Debug)]
enum Role<N> {
    /// Holds the charter, or nothing.
    Member,
    /// Wants to be root. An existing root stays root in the meantime.
    Candidate { granted: BTreeSet<N>, rules: bool },
    /// Writes.
    Root { holders: SharedMap<N, Follower>, held: u64, reformed: u64 },
}

/// One member of a council.
#[derive(Debug)]
pub struct Council<N> {
    me: N,
    rng: Rng,
    charter: Charter<N>,
    /// The newest term for which this member voted, and its candidate.
    promised: (u64, N),
    /// The newest term that it has heard of.
    heard: u64,
    /// The newest root that it knows, and its term.
    root: (u64, N),
    /// From when on members stand in the place of that root, which is dead.
    vacant: Option<Time>,
    role: Role<N>,
    gone: BTreeSet<N>,
    eligible: Vec<N>,
    /// Members that are to be replaced although they are alive.
    dismissed: BTreeSet<N>,
    /// The nodes that are about to leave, possibly this one.
    leaving: BTreeSet<N>,
    due: Option<Time>,
}

impl<N: Copy + Ord + Debug> Council<N> {
    /// The council of a new tree, whose root is here.
    #[must_use]
    pub fn found(me: N, seed: u64) -> Self {
        Self::found_in_term(me, seed, 1)
    }

    /// The same for a tree that continues the terms of one that has ended.
    #[must_use]
    pub fn found_in_term(me: N, seed: u64, term: u64) -> Self {
        let mut council = Self::join(me, seed);
        council.charter.councils = vec![vec![me]];
        council.charter.stamp = Stamp { term, version: 1 };
        (council.promised, council.root, council.heard) = ((term, me), (term, me), term);
        council.role = Role::Root { holders: SharedMap::new(), held: 1, reformed: 1 };
        council
    }

    /// A node that the root of another one speaks to for the first time.
    #[must_use]
    pub fn join(me: N, seed: u64) -> Self {
        let stamp = Stamp::default();
        Self {
            me,
            rng: Rng::new(seed),
            charter: Charter {
                stamp,
                councils: Vec::new(),
                facts: Facts::default(),
                removed: BTreeMap::new(),
                closed: false,
            },
            promised: (0, me),
            heard: 0,
            root: (0, me),
            vacant: None,
            role: Role::Member,
            gone: BTreeSet::new(),
            eligible: Vec::new(),
            dismissed: BTreeSet::new(),
            leaving: BTreeSet::new(),
            due: None,
        }
    }

    /// Whether the tree's root is here, as far as this member knows.
    #[must_use]
    pub fn rules(&self) -> bool {
        matches!(self.role, Role::Root { .. } | Role::Candidate { rules: true, .. })
    }

    /// The term in which it is root, with the votes of the council.
    #[must_use]
    pub fn term(&self) -> Option<u64> {
        matches!(self.role, Role::Root { .. }).then_some(self.root.0)
    }

    /// The newest root that it knows, and its term.
    #[must_use]
    pub fn root(&self) -> (u64, N) {
        self.root
    }

    /// Whether these nodes are enough to replace the root.
    #[must_use]
    pub fn could_elect(&self, who: impl Fn(&N) -> bool) -> bool {
        self.charter.elect(who)
    }

    /// Whether it has nothing to do with the tree any more, or the tree has ended.
    #[must_use]
    pub fn is_out(&self) -> bool {
        self.charter.councils.is_empty() || self.charter.closed
    }

    /// Whether it is root, and its council holds what it needs to replace it.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        let Role::Root { held, reformed, .. } = &self.role else { return false };
        held >= reformed && self.charter.councils.len() == 1
    }

    /// How many living nodes hold the charter, as far as the root knows. If there are at least
    /// [`COUNCIL_MEMBERS_MIN`], any one of them can be lost.
    #[must_use]
    pub fn replicas(&self) -> usize {
        if !self.is_settled() {
            return 1;
        }
        let members = self.charter.members().filter(|member| !self.gone.contains(member));
        members.chain([self.me]).collect::<BTreeSet<N>>().len()
    }

    /// The term and version of what it has.
    #[must_use]
    pub fn stamp(&self) -> Stamp {
        self.charter.stamp
    }

    /// A fact, as the newest root that this member has heard wrote it.
    #[must_use]
    pub fn fact(&self, key: &str) -> Option<&Bytes> {
        self.charter.facts.get(key).map(|fact| &fact.value)
    }

    /// Returns the facts whose keys begin with `prefix`.
    pub fn facts<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = &'a Bytes> {
        self.charter.facts(prefix)
    }

    /// Returns all that this member holds.
    #[must_use]
    pub fn charter(&self) -> &Charter<N> {
        &self.charter
    }

    /// Whether this member is the root, and its writes up to `version` are committed.
    #[must_use]
    pub fn has_committed(&self, version: u64) -> bool {
        matches!(self.role, Role::Root { held, .. } if held >= version)
    }

    /// The bytes of all facts.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.charter.facts.bytes()
    }

    /// The members, and the root that this one knows.
    #[must_use]
    pub fn concerns(&self) -> BTreeSet<N> {
        self.charter.members().chain([self.root.1]).collect()
    }
}

impl<N: Copy + Ord> Charter<N> {
    fn members(&self) -> impl Iterator<Item = N> {
        self.councils.iter().flatten().copied()
    }

    /// Returns the charter with only those facts and removals that are newer than `version`.
    fn since(&self, version: u64) -> Self {
        let facts = self.facts.iter().filter(|(_, fact)| fact.version > version);
        let removed = self.removed.iter().filter(|(_, removed)| **removed > version);
        Self {
            councils: self.councils.clone(),
            facts: BTreeMap::from_iter(facts.map(|(key, fact)| (key.clone(), fact.clone()))).into(),
            removed: removed.map(|(key, removed)| (key.clone(), *removed)).collect(),
            ..*self
        }
    }

    /// Whether these are enough to replace the root.
    fn elect(&self, who: impl Fn(&N) -> bool) -> bool {
        let enough =
            |council: &Vec<N>| council.iter().filter(|&node| who(node)).count() > council.len() / 2;
        !self.councils.is_empty() && self.councils.iter().all(enough)
    }

    /// Whether these are enough to hold a write: without them nobody is elected.
    fn hold(&self, who: impl Fn(&N) -> bool) -> bool {
        let enough = |council: &Vec<N>| {
            council.iter().filter(|&node| who(node)).count() >= council.len().div_ceil(2)
        };
        self.councils.iter().all(enough)
    }
}

impl<N: Copy + Ord + Debug> Machine for Council<N> {
    type Input = Input<N>;
    type Output = Output<N>;

    fn handle(&mut self, now: Time, input: Input<N>, out: &mut Vec<Output<N>>) {
        match input {
            Input::Tick => {
                if self.due.is_some_and(|due| due <= now) {
                    self.due = None;
                    self.ask_again(now, out);
                    self.spread(now, out);
                }
            }
            Input::Said(from, message) => self.receive(now, from, message, out),
            Input::Gone(node) => {
                if node != self.me && self.gone.insert(node) {
                    self.reform(now, out);
                }
            }
            Input::Eligible(nodes) => {
                self.eligible = nodes;
                self.reform(now, out);
            }
            Input::Write(key, value) => {
                let version = self.charter.stamp.version + 1;
                let fact = Fact { version, value };
                let insert = |charter: &mut Charter<N>| {
                    charter.removed.remove(&key);
                    charter.facts.insert(key, fact);
                };
                self.write(now, insert, out);
            }
            Input::Close => self.write(now, |charter| charter.closed = true, out),
        }
        self.stand_if_due(now, out);
    }

    fn poll_timeout(&self) -> Option<Time> {
        self.due
    }
}

impl<N: Copy + Ord + Debug> Council<N> {
    fn receive(&mut self, now: Time, from: N, message: Message<N>, out: &mut Vec<Output<N>>) {
        match message {
            Message::Keep { charter, since } => self.keep(from, charter, since, out),
            Message::Kept(stamp) => self.kept(now, from, stamp, out),
            Message::Ask { term, stamp, root } => {
                if root.0 > self.root.0 {
                    self.follow(root, out);
                }
                self.asked(now, from, term, stamp, out);
            }
            Message::Granted { term, newer } => self.granted(now, from, term, newer, out),
            Message::Refused { promised, root, closed } => {
                self.refused(now, promised, root, closed, out);
            }
        }
    }

    fn refuse(&self, to: N, out: &mut Vec<Output<N>>) {
        let (promised, root, closed) = (self.promised.0, self.root, self.charter.closed);
        out.push(Output::Send(to, Message::Refused { promised, root, closed }));
    }

    /// Nothing of the tree is kept but what was promised.
    fn leave(&mut self) {
        self.charter.councils.clear();
        self.charter.facts.clear();
        self.role = Role::Member;
        self.due = None;
    }

    fn wake(&mut self, at: Time) {
        self.due = Some(self.due.map_or(at, |due| due.min(at)));
    }
}
