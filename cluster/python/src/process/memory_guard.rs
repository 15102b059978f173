//! Ends a Python process shortly before the kernel would end some process, or the whole container.
//!
//! Invariants:
//! - **MG-1** The process that is ended is the one whose work is cheapest to repeat, among those that are
//!   large enough for their end to help.
//! - **MG-2** None is ended while other programs are to blame for nearly all of the memory.

use std::cmp::Reverse;
use std::time::Duration;

use mobula_node::{Node, NodeConfig, NodeError, extension};
use mobula_platform::pressure::{MemoryLimits, Pressure};
use mobula_resources::process::roster::{Candidate, Roster};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::strays;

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

/// Watches the memory of a node until it is dropped.
#[derive(Debug)]
pub struct MemoryGuard(JoinHandle<()>);

impl MemoryGuard {
    /// Starts to watch. With the variable `MOBULA_NO_MEMORY_GUARD`, it ends no process, and only what the
    /// kernel does is explained.
    ///
    /// # Errors
    /// Fails if that variable is neither on nor off.
    pub fn start(node: &Node) -> Result<Self, NodeError> {
        let may_end = !NodeConfig::switch(OFF_VARIABLE)?;
        let roster = extension::engine(node).attached::<Roster>();
        Ok(Self(tokio::spawn(async move {
            if may_end {
                tokio::join!(follow_ends(&roster), keep_reserve(&roster));
            } else {
                follow_ends(&roster).await;
            }
        })))
    }
}

impl Drop for MemoryGuard {
    fn drop(&mut self) {
        self.0.abort();
    }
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

async fn keep_reserve(roster: &Roster) {
    let limits = MemoryLimits::detect();
    loop {
        roster.wait_for_process().await;
        let Some(pressure) = limits.tightest() else { return };
        let pause = match pressure.free_bytes().checked_sub(reserve_bytes(&pressure)) {
            Some(spare) => Duration::from_millis(spare / GROWTH_BYTES_PER_MS),
            None => {
                end_cheapest(roster, &pressure);
                FREEING_TIME
            }
        };
        sleep(pause.clamp(INTERVAL_MIN, INTERVAL_MAX)).await;
    }
}

fn end_cheapest(roster: &Roster, pressure: &Pressure) {
    let candidates = roster.candidates();
    if let Some(chosen) = choose(&candidates, reserve_bytes(pressure)) {
        let verdict = format!(
            "was ended because the node was running out of memory: {pressure}, {} MiB of them by this \
             process (use less, or give the node more)",
            chosen.private_bytes >> 20
        );
        roster.end(chosen.pid, verdict);
    }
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
    candidates.iter().min_by_key(|candidate| {
        let is_small = candidate.private_bytes < reserve_bytes;
        (is_small, candidate.purpose.work, Reverse(candidate.private_bytes))
    })
}

#[cfg(test)]
mod tests {
    use mobula_resources::process::roster::{Purpose, Work};

    use super::*;

    fn chosen(processes: &[(Work, u64)]) -> Option<u32> {
        let candidates = (0..).zip(processes).map(|(pid, &(work, private_bytes))| Candidate {
            pid,
            purpose: Purpose { work, owner: String::new() },
            private_bytes,
        });
        choose(&Vec::from_iter(candidates), 20).map(|candidate| candidate.pid)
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
