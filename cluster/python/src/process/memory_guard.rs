//! Ends a Python process or a job shortly before the kernel would end some process, or the whole container, and refuses replicas
//! that are known not to fit.
//!
//! Invariants:
//! - **MG-1** The process that is ended is the one whose work is cheapest to repeat, among the processes that are
//!   large enough for their end to help.
//! - **MG-2** None is ended while other programs are to blame for nearly all of the memory.
//! - **MG-3** A replica that serves is not ended for the sake of one that is loading, or of a process that has grown.
//! - **MG-4** A replica does not start if less is free than the replicas of its service are known to need here.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, SystemTime};

use metrics::counter;
use mobula_actors::Fault;
use mobula_node::{Node, NodeConfig, NodeError, StatusTable, StatusValue, extension};
use mobula_platform::pressure::{MemoryLimits, Pressure};
use mobula_resources::process::roster::{Candidate, Purpose, Roster, Work};
use mobula_resources::store::ObjectId;
use parking_lot::Mutex;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::strays;

/// Counts the processes that the guard has ended.
pub(crate) const KILLS_METRIC: &str = "mobula_memory_guard_kills_total";
/// The switch that turns the guard off.
const OFF_VARIABLE: &str = "MOBULA_NO_MEMORY_GUARD";
/// The guard acts when less than this part of the limit is free, or less than [`RESERVE_BYTES_MAX`] on a large host.
const RESERVE_DIVISOR: u64 = 20;
const RESERVE_BYTES_MAX: u64 = 1 << 30;
/// How fast processes are assumed to fill new memory, which decides when to look again.
const GROWTH_BYTES_PER_MS: u64 = 4 << 20;
const INTERVAL_MIN: Duration = Duration::from_millis(20);
const INTERVAL_MAX: Duration = Duration::from_secs(1);
/// The time for the kernel to free the memory of a process, before a further one is ended.
const FREEING_TIME: Duration = Duration::from_millis(500);
/// How long the size of an ended replica is remembered. It is only a guess, since the files of the replica can change.
const SIZE_AGE_MAX: Duration = Duration::from_secs(300);

/// Watches the memory of a node until it is dropped.
#[derive(Debug)]
pub struct MemoryGuard(JoinHandle<()>, Arc<Findings>);

/// What the guard of a node has learnt. It is attached to the engine.
#[derive(Debug, Default)]
struct Findings {
    is_guarded: AtomicBool,
    by_service: Mutex<HashMap<String, ReplicaSize>>,
    /// When and why it has last ended a process.
    last_end: Mutex<Option<(SystemTime, String)>>,
}

#[derive(Debug)]
struct ReplicaSize {
    /// The code of the latest replica.
    code: ObjectId,
    /// When a replica with that code was ended, and how much it would have needed at least.
    ended: Option<(Instant, u64)>,
}

impl MemoryGuard {
    /// Starts to watch. With the variable `MOBULA_NO_MEMORY_GUARD`, it ends no process, and only what the
    /// kernel does is explained.
    ///
    /// # Errors
    /// Fails if that variable is neither on nor off.
    pub fn start(node: &Node) -> Result<Self, NodeError> {
        let may_end = !NodeConfig::switch(OFF_VARIABLE)?;
        let roster = extension::engine(node).attached::<Roster>();
        let findings = extension::engine(node).attached::<Findings>();
        findings.is_guarded.store(may_end, Ordering::Relaxed);
        let shared = findings.clone();
        let task = tokio::spawn(async move {
            if may_end {
                tokio::join!(follow_ends(&roster), keep_reserve(&roster, &findings));
            } else {
                follow_ends(&roster).await;
            }
        });
        Ok(Self(task, shared))
    }

    /// Returns a table with the last process that it has ended, which is a problem of the cluster for a while.
    pub(crate) fn table(&self) -> Option<StatusTable> {
        let (time, what) = self.1.last_end.lock().clone()?;
        let mut table = StatusTable::new("Memory", ["Time", "Last process that was ended"]);
        let age = time.elapsed().unwrap_or_default();
        table.push([StatusValue::Time(time), StatusValue::failure(what, age)]);
        Some(table)
    }
}

impl Drop for MemoryGuard {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Fails unless a further replica of a service seems to fit on this node (MG-4).
pub(crate) fn admit_replica(node: &Node, service: &str, code: ObjectId) -> Result<(), Fault> {
    let engine = extension::engine(node);
    let findings = engine.attached::<Findings>();
    let is_guarded = findings.is_guarded.load(Ordering::Relaxed);
    let Some(pressure) = is_guarded.then(|| MemoryLimits::detect().tightest()).flatten() else {
        return Ok(());
    };
    let candidates = engine.attached::<Roster>().candidates();
    let needed = needed_bytes(&candidates, service, findings.begin(service, code));
    if needed <= pressure.free_bytes().saturating_sub(reserve_bytes(&pressure)) {
        return Ok(());
    }
    let name = node.members().first().map_or_default(|own| format!(" {}", own.name()));
    Err(Fault::new(format!(
        "the node{name} {} for a replica, which needs {} MiB: {pressure}{}",
        extension::REFUSED_FOR_MEMORY,
        needed >> 20,
        largest(&candidates).map_or_default(|it| format!(", {}", share_of(it))),
    )))
}

impl Findings {
    /// Notes the start of a replica, and returns what an ended replica with the same code would have needed.
    fn begin(&self, service: &str, code: ObjectId) -> u64 {
        let mut sizes = self.by_service.lock();
        let ended = sizes.remove(service).filter(|it| it.code == code).and_then(|it| it.ended);
        let ended = ended.filter(|(time, _)| time.elapsed() < SIZE_AGE_MAX);
        sizes.insert(service.to_owned(), ReplicaSize { code, ended });
        ended.map_or(0, |(_, bytes)| bytes)
    }

    /// What a replica has leaked is not needed by the next replica.
    fn note_end(&self, replica: &Candidate, reserve_bytes: u64) {
        let bytes = match replica.is_loading {
            true => replica.private_bytes + reserve_bytes,
            false => replica.private_bytes - replica.grown_bytes,
        };
        if let Some(size) = self.by_service.lock().get_mut(&replica.purpose.owner) {
            size.ended = Some((Instant::now(), bytes));
        }
    }
}

/// Returns the memory for a further replica, and for the rest of the replicas that are loading.
fn needed_bytes(candidates: &[Candidate], service: &str, known_bytes: u64) -> u64 {
    let is_replica =
        |it: &&Candidate| it.purpose.work == Work::Replica && it.purpose.owner == service;
    let (loading, serving): (Vec<_>, Vec<_>) =
        candidates.iter().filter(is_replica).partition(|it| it.is_loading);
    let size = serving.iter().map(|it| it.private_bytes).fold(known_bytes, u64::max);
    size + loading.iter().map(|it| size.saturating_sub(it.private_bytes)).sum::<u64>()
}

/// Ends what processes have left behind, and keeps an old kill by the kernel from being taken for the cause
/// of a later end.
async fn follow_ends(roster: &Roster) {
    loop {
        strays::sweep(&roster.take_ended());
        roster.kernel_has_just_killed();
        sleep(INTERVAL_MAX).await;
    }
}

async fn keep_reserve(roster: &Roster, findings: &Findings) {
    let limits = MemoryLimits::detect();
    loop {
        roster.wait_for_process().await;
        let Some(pressure) = limits.tightest() else { return };
        let pause = match pressure.free_bytes().checked_sub(reserve_bytes(&pressure)) {
            Some(spare) => Duration::from_millis(spare / GROWTH_BYTES_PER_MS),
            None => {
                end_cheapest(roster, findings, &pressure);
                FREEING_TIME
            }
        };
        sleep(pause.clamp(INTERVAL_MIN, INTERVAL_MAX)).await;
    }
}

fn end_cheapest(roster: &Roster, findings: &Findings, pressure: &Pressure) {
    let (candidates, reserve_bytes) = (roster.candidates(), reserve_bytes(pressure));
    let Some(chosen) = choose(&candidates, reserve_bytes) else { return };
    if chosen.purpose.work == Work::Replica {
        findings.note_end(chosen, reserve_bytes);
    }
    let culprit = most_grown(&candidates, reserve_bytes).or_else(|| largest(&candidates));
    let blame = match culprit.filter(|it| it.pid != chosen.pid) {
        Some(other) => format!("and {} (let that use less", share_of(other)),
        None => "(use less".to_owned(),
    };
    let verdict = format!(
        "was ended because the node {}: {pressure}, {} MiB of them by this process {blame}, or give the node more)",
        extension::ENDED_FOR_MEMORY,
        chosen.private_bytes >> 20
    );
    *findings.last_end.lock() = Some((SystemTime::now(), format!("{} {verdict}", name_of(chosen))));
    counter!(KILLS_METRIC).increment(1);
    roster.end(chosen.pid, verdict);
}

fn largest(candidates: &[Candidate]) -> Option<&Candidate> {
    candidates.iter().max_by_key(|candidate| candidate.private_bytes)
}

fn most_grown(candidates: &[Candidate], reserve_bytes: u64) -> Option<&Candidate> {
    candidates.iter().filter(|it| it.grown_bytes >= reserve_bytes).max_by_key(|it| it.grown_bytes)
}

fn share_of(it: &Candidate) -> String {
    format!("{} MiB by process {}, {}", it.private_bytes >> 20, it.pid, name_of(it))
}

fn name_of(Candidate { purpose: Purpose { work, owner }, is_job, .. }: &Candidate) -> String {
    if *is_job { format!("the job {owner}") } else { format!("the {work} {owner}") }
}

fn reserve_bytes(pressure: &Pressure) -> u64 {
    (pressure.limit_bytes / RESERVE_DIVISOR).min(RESERVE_BYTES_MAX)
}

fn choose(candidates: &[Candidate], reserve_bytes: u64) -> Option<&Candidate> {
    let total: u64 = candidates.iter().map(|candidate| candidate.private_bytes).sum();
    // Ending all of them would bring little more than the reserve back (MG-2).
    if total < 2 * reserve_bytes {
        return None;
    }
    // Many small processes can fill a node too, so the large ones only come first (MG-1).
    let cheapest = candidates.iter().min_by_key(|candidate| {
        let is_small = candidate.private_bytes < reserve_bytes;
        // A job comes between the replicas that are loading and those that serve.
        let work = if candidate.is_job { Work::Replica } else { candidate.purpose.work };
        (is_small, work, !candidate.is_loading, !candidate.is_job, Reverse(candidate.private_bytes))
    })?;
    // MG-3.
    let is_serving = cheapest.purpose.work == Work::Replica && !cheapest.is_loading;
    most_grown(candidates, reserve_bytes).filter(|_| is_serving).or(Some(cheapest))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn process(pid: u32, work: Work, private_bytes: u64) -> Candidate {
        let purpose = Purpose { work, owner: "model".into() };
        Candidate { pid, purpose, private_bytes, grown_bytes: 0, is_loading: false, is_job: false }
    }

    fn chosen(processes: &[(Work, u64)]) -> Option<u32> {
        let candidates =
            (0..).zip(processes).map(|(pid, &(work, bytes))| process(pid, work, bytes));
        choose(&Vec::from_iter(candidates), 20).map(|candidate| candidate.pid)
    }

    /// MG-3.
    #[test]
    fn a_serving_replica_is_ended_only_if_no_other_process_has_filled_the_node() {
        let serving = process(0, Work::Replica, 300);
        let beside = |other| choose(&[serving.clone(), other], 20).unwrap().pid;
        assert_eq!(beside(Candidate { is_loading: true, ..process(1, Work::Replica, 100) }), 1);
        assert_eq!(beside(Candidate { grown_bytes: 90, ..process(1, Work::Actor, 100) }), 1);
        assert_eq!(beside(Candidate { grown_bytes: 5, ..process(1, Work::Actor, 500) }), 0);
    }

    /// MG-1.
    #[test]
    fn a_job_is_ended_after_tasks_and_loading_replicas_but_before_what_serves() {
        let job = Candidate { is_job: true, ..process(0, Work::Task, 100) };
        let beside = |other| choose(&[job.clone(), other], 20).unwrap().pid;
        assert_eq!(beside(process(1, Work::Task, 50)), 1);
        assert_eq!(beside(Candidate { is_loading: true, ..process(1, Work::Replica, 50) }), 1);
        assert_eq!([Work::Replica, Work::Actor].map(|it| beside(process(1, it, 500))), [0, 0]);
    }

    /// MG-4.
    #[test]
    fn a_further_replica_needs_as_much_as_the_largest_one_of_its_service() {
        let loading = Candidate { is_loading: true, ..process(1, Work::Replica, 100) };
        let all = [process(0, Work::Replica, 300), loading, process(2, Work::Actor, 900)];
        assert_eq!(needed_bytes(&all, "model", 0), 300 + 200);
        assert_eq!(needed_bytes(&all[1..], "model", 0), 0);
        assert_eq!(needed_bytes(&all, "other", 40), 40);
    }

    /// MG-1.
    #[test]
    fn the_largest_of_the_cheapest_processes_is_ended_unless_it_is_too_small_to_help() {
        assert_eq!(chosen(&[(Work::Actor, 300), (Work::Task, 30), (Work::Task, 50)]), Some(2));
        assert_eq!(chosen(&[(Work::Idle, 5), (Work::Task, 10), (Work::Actor, 300)]), Some(2));
        assert_eq!(chosen(&[(Work::Actor, 19), (Work::Task, 15), (Work::Idle, 10)]), Some(2));
    }

    /// MG-2.
    #[test]
    fn no_process_is_ended_for_the_memory_of_other_programs() {
        assert_eq!(chosen(&[(Work::Task, 25), (Work::Idle, 10)]), None);
    }
}
