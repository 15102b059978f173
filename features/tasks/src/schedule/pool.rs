//! The queue and the leases of one class of tasks.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use mobula_actors::id::NodeId;
use mobula_decisions::machine::Time;

use super::{Answer, Input, LeaseId, Output, Ticket};
use crate::limits::{LEASE_IDLE, LEASE_TERM, PIPELINE_MAX, REPLACEMENT_GRACE};

/// How much work a lease gets ahead of time, to hide the round trip.
const PIPELINE_TIME: Duration = Duration::from_millis(5);
/// The most open requests of one class.
const REQUESTS_MAX: usize = 32;
/// The pause in requests after a refusal, and after a lease has served its term.
const REQUEST_PAUSE: Duration = Duration::from_millis(100);

#[derive(Debug, Default)]
pub(super) struct Pool {
    /// The tasks without a lease, and the nodes that have their input.
    waiting: BTreeMap<Ticket, Vec<NodeId>>,
    assigned: BTreeMap<Ticket, LeaseId>,
    leases: BTreeMap<LeaseId, Lease>,
    requests: usize,
    /// Leases that ended while no task waited. Open requests find their room only after a back-off.
    unclaimed: usize,
    /// Grants since the last refusal. Each permits one more open request.
    streak: usize,
    paused_until: Time,
    /// Whether the queue waits for the answer of the node that has the first task's input.
    is_probing: bool,
    /// The nodes that were probed since a lease last ended.
    probed: BTreeSet<NodeId>,
    last_ended: Option<Time>,
}

#[derive(Debug)]
struct Lease {
    node: NodeId,
    tasks: usize,
    tasks_max: usize,
    expires: Time,
    last_used: Time,
}

impl Pool {
    pub(super) fn handle(&mut self, now: Time, input: Input, out: &mut Vec<Output>) {
        match input {
            Input::Queue { task, holders } => drop(self.waiting.insert(task, holders)),
            Input::Leave { task, took } => self.leave(now, task, took, out),
            Input::Answer { on, answer } => self.answered(now, on, answer, out),
            Input::Ended(lease) => {
                self.leases.remove(&lease);
                self.probed.clear();
                self.last_ended = Some(now);
                self.unclaimed += usize::from(!self.has_waiting());
            }
        }
        self.advance(now, out);
    }

    pub(super) fn tick(&mut self, now: Time, out: &mut Vec<Output>) {
        let is_due = |lease: &Lease| now >= lease.expires.min(lease.last_used.after(LEASE_IDLE));
        self.release_idle_if(is_due, out);
        self.advance(now, out);
    }

    pub(super) fn release_idle(&mut self, out: &mut Vec<Output>) {
        self.release_idle_if(|_| true, out);
    }

    pub(super) fn request(&mut self, on: Option<NodeId>, out: &mut Vec<Output>) {
        if let Some((&task, _)) = self.waiting.first_key_value() {
            self.requests += 1;
            out.push(Output::Request { task, on });
        }
    }

    /// Ranks the class for room that has become free; the smallest claim is the best.
    pub(super) fn claim(&self, now: Time) -> Option<impl Ord + Copy + use<>> {
        let (first, _) = self.waiting.first_key_value()?;
        let may_ask = !self.is_probing && now >= self.paused_until && self.requests < REQUESTS_MAX;
        may_ask.then_some((first.depth, self.leases.len(), first.number))
    }

    pub(super) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    pub(super) fn has_idle_lease(&self) -> bool {
        self.leases.values().any(|lease| lease.tasks == 0)
    }

    pub(super) fn has_tasks_on(&self, lease: LeaseId) -> bool {
        self.assigned.values().any(|id| *id == lease)
    }

    pub(super) fn is_empty(&self) -> bool {
        let has_tasks = self.has_waiting() || !self.assigned.is_empty();
        !has_tasks && self.leases.is_empty() && self.requests == 0
    }

    fn leave(&mut self, now: Time, task: Ticket, took: Option<Duration>, out: &mut Vec<Output>) {
        self.waiting.remove(&task);
        let Some(id) = self.assigned.remove(&task) else { return };
        let Some(lease) = self.leases.get_mut(&id) else { return };
        let fitting = took.map_or(1, |took| PIPELINE_TIME.as_micros() / took.as_micros().max(1));
        lease.tasks_max = (fitting as usize).min(lease.tasks_max + 1).clamp(1, PIPELINE_MAX);
        lease.tasks -= 1;
        lease.last_used = now;
        if lease.tasks == 0 && now >= lease.expires {
            self.leases.remove(&id);
            self.paused_until = now.after(REQUEST_PAUSE);
            out.push(Output::Release(id));
        }
    }

    fn answered(&mut self, now: Time, on: Option<NodeId>, answer: Answer, out: &mut Vec<Output>) {
        self.requests = self.requests.saturating_sub(1);
        self.is_probing &= on.is_none();
        match answer {
            // Other leases have taken the tasks since this lease was requested.
            Answer::Granted(id, _)
                if !self.has_waiting() && self.assigned.len() < self.leases.len() =>
            {
                out.push(Output::Release(id));
            }
            Answer::Granted(id, node) => {
                let expires = now.after(LEASE_TERM);
                let lease = Lease { node, tasks: 0, tasks_max: 1, expires, last_used: now };
                self.leases.insert(id, lease);
                self.streak += 1;
            }
            _ if on.is_some() => {}
            Answer::Busy => self.streak = 0,
            Answer::Impossible(why) => self.refuse(now, &why, out),
            Answer::Hopeless(why) => {
                self.last_ended = None;
                self.refuse(now, &why, out);
            }
        }
    }

    fn refuse(&mut self, now: Time, why: &str, out: &mut Vec<Output>) {
        self.streak = 0;
        self.paused_until = now.after(REQUEST_PAUSE);
        let may_recover = self.last_ended.is_some_and(|at| now.since(at) < REPLACEMENT_GRACE);
        if self.leases.is_empty() && !may_recover {
            let refused = std::mem::take(&mut self.waiting).into_keys();
            out.extend(refused.map(|task| Output::Refuse(task, why.to_owned())));
        }
    }

    fn advance(&mut self, now: Time, out: &mut Vec<Output>) {
        while !self.is_probing && self.assign_first(now, out) {}
        if !self.is_probing && now >= self.paused_until {
            let wanted = self.waiting.len().min(self.streak + 1).min(REQUESTS_MAX / 2);
            self.unclaimed = self.unclaimed.min(self.requests);
            let claims = self.unclaimed.min(self.waiting.len());
            self.unclaimed -= claims;
            let wanted = wanted.max(self.requests + claims).min(REQUESTS_MAX);
            (self.requests..wanted).for_each(|_| self.request(None, out));
        }
    }

    /// Assigns the first waiting task. Returns false if there is none, or it has to wait.
    fn assign_first(&mut self, now: Time, out: &mut Vec<Output>) -> bool {
        let Some((&task, holders)) = self.waiting.first_key_value() else { return false };
        let open = self.leases.iter_mut();
        let open = open.filter(|(_, lease)| lease.tasks < lease.tasks_max && now < lease.expires);
        // The lower the rank of a node, the fewer bytes have to move there.
        let rank = |lease: &Lease| holders.iter().take_while(|node| **node != lease.node).count();
        let best = open.min_by_key(|(_, lease)| (rank(lease), lease.tasks));
        let better = &holders[..best.as_ref().map_or(holders.len(), |(_, lease)| rank(lease))];
        if let Some(&holder) = better.iter().find(|holder| !self.probed.contains(holder)) {
            self.probed.insert(holder);
            self.is_probing = true;
            self.request(Some(holder), out);
            return false;
        }
        let Some((&id, lease)) = best else { return false };
        lease.tasks += 1;
        self.waiting.remove(&task);
        self.assigned.insert(task, id);
        out.push(Output::Assign(task, id));
        true
    }

    fn release_idle_if(&mut self, is_due: impl Fn(&Lease) -> bool, out: &mut Vec<Output>) {
        let released = self.leases.extract_if(.., |_, lease| lease.tasks == 0 && is_due(lease));
        out.extend(released.map(|(id, _)| Output::Release(id)));
    }
}
