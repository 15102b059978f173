//! Gangs: several actors that are placed together, or not at all.
//!
//! A gang is planned according to the known records, and then reserved member by member, in the
//! order of the nodes and under one deadline. When all reservations are granted, it is committed.
//! The first refusal cancels all of them, and the gang is planned again after a wait. No gang waits
//! for one node while it holds another, so two gangs cannot deadlock. The fixed order, random waits
//! and the deadline prevent them from obstructing each other forever.

mod plan;

use std::{collections::BTreeMap, fmt, fmt::Debug, time::Duration};

use serde::{Deserialize, Serialize};

use super::{
    candidate::{Candidate, Request},
    capacity::Capacity,
    debits::{Debits, Ticket},
    filter::{Missing, NoCapacity},
    last_refusal::LastRefusal,
    ledger::RESERVATION_TTL,
    score::AGE_EXCLUDED,
};
use crate::machine::{Rng, SharedMap, SharedSort, Time};
use plan::{feasible, plan, wider};

/// The largest number of actors in a gang.
pub const GANG_MEMBERS_MAX: usize = 256;

/// The wait after the first round that failed.
pub const GANG_BACKOFF_MIN: Duration = Duration::from_millis(100);

/// The longest wait between two rounds; each is up to half longer than the last.
pub const GANG_BACKOFF_MAX: Duration = Duration::from_secs(1);

/// How long a round may take: what was reserved first must still be held when all is committed.
const ROUND: Duration = Duration::from_micros(RESERVATION_TTL.as_micros() as u64 / 2);

/// How the actors of a gang are distributed over nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Layout {
    /// On as few nodes as possible.
    Pack,
    /// On as many nodes as possible.
    Spread,
    /// All on one node, or the placement fails.
    StrictPack,
    /// Each on a node of its own, or the placement fails.
    StrictSpread,
}

impl fmt::Display for Layout {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Pack => "on few nodes",
            Self::Spread => "on many nodes",
            Self::StrictPack => "on one node",
            Self::StrictSpread => "each on a node of its own",
        })
    }
}

/// What a gang wants next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GangStep<N: Debug> {
    /// Ask this node to reserve for this member. Report back with [`Gang::granted`],
    /// [`Gang::rejected`] or [`Gang::unanswered`].
    Ask {
        /// Its place among the members.
        member: usize,
        /// Whom.
        node: N,
    },
    /// Give up what these nodes may hold for these members, then call [`Gang::next`] again.
    Release(Vec<(usize, N)>),
    /// All is reserved: start each member on its node, in the order of the members.
    Commit(Vec<N>),
    /// Nothing to do before `until`; then call [`Gang::next`] again.
    Wait {
        /// When to come back.
        until: Time,
    },
    /// The placement failed for good; nothing is held.
    Fail(Box<NoCapacity<N>>),
}

/// The placement of a gang.
///
/// It can be dropped at any time: its reservations expire.
#[derive(Clone, Debug)]
pub struct Gang<N> {
    members: Vec<Request<N>>,
    layout: Layout,
    deadline: Time,
    /// Member and node, in the order in which they are asked.
    round: Vec<(usize, N)>,
    /// When this round must be committed.
    round_ends: Time,
    /// The questions of this round; the last one may be out.
    asked: Vec<Question>,
    out: bool,
    broken: bool,
    /// Whether this round asks nodes that seem to be full.
    hopeful: bool,
    known: SharedMap<N, LastRefusal>,
    silent: Vec<N>,
    rounds: u32,
    resume: Time,
}

#[derive(Clone, Copy, Debug)]
struct Question {
    ticket: Ticket,
    /// Of the record that it was asked by.
    version: u64,
}

impl<N: Copy + Ord + Debug> Gang<N> {
    /// A placement of `members`, at most [`GANG_MEMBERS_MAX`], that ends `placed_within` from `now`.
    #[must_use]
    pub fn new(
        now: Time,
        members: Vec<Request<N>>,
        layout: Layout,
        placed_within: Duration,
    ) -> Self {
        Self {
            members,
            layout,
            deadline: now.after(placed_within),
            round: Vec::new(),
            round_ends: now,
            asked: Vec::new(),
            out: false,
            broken: false,
            hopeful: false,
            known: SharedMap::new(),
            silent: Vec::new(),
            rounds: 0,
            resume: now,
        }
    }

    /// What was asked for.
    #[must_use]
    pub fn members(&self) -> &[Request<N>] {
        &self.members
    }

    /// Whether its time is up.
    #[must_use]
    pub fn is_late(&self, now: Time) -> bool {
        now >= self.deadline
    }

    /// What to do now. While a question is out it says to wait for the deadline.
    pub fn next(
        &mut self,
        now: Time,
        view: &[Candidate<'_, N>],
        debits: &mut Debits<N>,
        rng: &mut Rng,
    ) -> GangStep<N> {
        let late = self.is_late(now);
        if self.out && !late {
            return GangStep::Wait { until: self.deadline };
        }
        let unfinished = self.asked.len() < self.round.len() && now >= self.round_ends;
        if (self.broken || late || unfinished)
            && let Some(step) = self.give_up(now, debits, rng)
        {
            return step;
        }
        if self.round.is_empty()
            && let Err(no_capacity) = feasible(&self.members, self.layout, view)
        {
            return GangStep::Fail(no_capacity);
        }
        if late {
            return GangStep::Fail(self.out_of_time());
        }
        if now < self.resume {
            return GangStep::Wait { until: self.resume };
        }
        if self.round.is_empty() {
            return self.begin(now, view, debits, rng);
        }
        self.ask(now, view, debits)
    }

    /// The node that was asked last holds room for its member.
    pub fn granted(&mut self) {
        self.out = false;
    }

    /// The node that was asked last refused, and has `fresh` free.
    pub fn rejected(&mut self, fresh: Capacity) {
        if let (true, Some((node, version))) = (self.out, self.last()) {
            self.known.insert(node, LastRefusal { version, free: fresh });
            (self.out, self.broken) = (false, true);
        }
    }

    /// The node that was asked last could not be asked or did not answer: it may hold the room. It
    /// is left alone until the next wait is over.
    pub fn unanswered(&mut self) {
        if let (true, Some((node, _))) = (self.out, self.last()) {
            self.silent.push(node);
            (self.out, self.broken) = (false, true);
        }
    }

    /// The node that was asked last, and by which record.
    fn last(&self) -> Option<(N, u64)> {
        let (_, node) = self.round.get(self.asked.len().checked_sub(1)?)?;
        Some((*node, self.asked.last()?.version))
    }

    /// Ends a round that came to nothing; `None` when nothing was asked in it.
    fn give_up(&mut self, now: Time, debits: &mut Debits<N>, rng: &mut Rng) -> Option<GangStep<N>> {
        let round = std::mem::take(&mut self.round);
        let questions = std::mem::take(&mut self.asked);
        let hopeful = std::mem::take(&mut self.hopeful);
        (self.out, self.broken) = (false, false);
        let asked: Vec<_> = round.into_iter().zip(questions).collect();
        for (_, question) in &asked {
            debits.cancel(question.ticket);
        }
        if asked.is_empty() {
            return None;
        }
        if hopeful {
            // The view shows room on fewer nodes, so there is nothing to wait for.
            self.rounds += 1;
        } else {
            self.back_off(now, rng);
        }
        Some(GangStep::Release(asked.into_iter().map(|(asked, _)| asked).collect()))
    }

    /// Between half of the back-off and all of it, which grows from round to round.
    fn back_off(&mut self, now: Time, rng: &mut Rng) {
        let grown = GANG_BACKOFF_MIN.mul_f64(1.5_f64.powi(self.rounds.min(16) as i32));
        let half = grown.min(GANG_BACKOFF_MAX) / 2;
        let more = rng.below(half.as_micros() as u64 + 1);
        self.rounds = self.rounds.saturating_add(1);
        self.resume = now.after(half + Duration::from_micros(more)).min(self.deadline);
    }

    /// Plans a round by the view and by what refusals taught since.
    fn begin(
        &mut self,
        now: Time,
        view: &[Candidate<'_, N>],
        debits: &mut Debits<N>,
        rng: &mut Rng,
    ) -> GangStep<N> {
        debits.expire(now);
        let free = |candidate: &Candidate<'_, N>| {
            let silent = self.silent.contains(&candidate.node);
            if candidate.closed || candidate.age > AGE_EXCLUDED || silent {
                return None;
            }
            let known = self.known.get(&candidate.node);
            let fresh = known.filter(|known| known.holds(candidate));
            Some(fresh.map_or_else(|| debits.free(candidate), |known| known.free.clone()))
        };
        let mut planned = plan(&self.members, self.layout, view, free, rng);
        // Records and debits lag behind a release, and a gang stays where it starts. The first round
        // therefore asks the nodes that only seem to be full, before members share a node.
        if (self.layout, self.rounds) == (Layout::Spread, 0)
            && let Some(nodes) = &planned
            && let Some(nodes) = wider(&self.members, nodes, view, free, rng)
        {
            (planned, self.hopeful) = (Some(nodes), true);
        }
        self.silent.clear();
        let Some(nodes) = planned else {
            self.back_off(now, rng);
            return GangStep::Wait { until: self.resume };
        };
        self.round = nodes.into_iter().enumerate().collect();
        self.round.shared_sort_by_key(|(member, node)| (*node, *member));
        self.round_ends = now.after(ROUND).min(self.deadline);
        self.ask(now, view, debits)
    }

    /// Asks for the next member, or commits.
    fn ask(&mut self, now: Time, view: &[Candidate<'_, N>], debits: &mut Debits<N>) -> GangStep<N> {
        let Some((member, node)) = self.round.get(self.asked.len()).copied() else {
            let mut nodes = self.round.clone();
            nodes.shared_sort();
            return GangStep::Commit(nodes.into_iter().map(|(_, node)| node).collect());
        };
        let version = view.iter().find(|c| c.node == node).map_or(0, |c| c.version);
        let demand = self.members.get(member).map(|request| request.demand.clone());
        let ticket = debits.add(now, node, version, &demand.unwrap_or_default());
        self.asked.push(Question { ticket, version });
        self.out = true;
        GangStep::Ask { member, node }
    }

    fn out_of_time(&self) -> Box<NoCapacity<N>> {
        let missing = Missing::Together { members: self.members.len(), layout: self.layout };
        Box::new(refusal(&self.members, missing))
    }
}

/// The nodes at which `members` should claim resources, in their order, if each node of `view` could
/// give them what `attainable` says; `None` if that is not enough.
pub fn plan_claims<N: Copy + Ord + Debug>(
    members: &[Request<N>],
    layout: Layout,
    view: &[Candidate<'_, N>],
    attainable: &BTreeMap<N, Capacity>,
    rng: &mut Rng,
) -> Option<Vec<N>> {
    let known = |candidate: &Candidate<'_, N>| attainable.get(&candidate.node).cloned();
    plan(members, layout, view, known, rng)
}

/// The refusal of a gang, in the words of its first member.
fn refusal<N: Copy + Ord + Debug>(members: &[Request<N>], missing: Missing<N>) -> NoCapacity<N> {
    match members.first() {
        Some(first) => first.no_capacity(missing, None),
        None => NoCapacity {
            kind: String::new(),
            demand: mobula_actors::demand::Demand::default(),
            missing,
            best_offer: None,
        },
    }
}
