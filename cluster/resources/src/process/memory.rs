//! Measures the memory that a child process and its descendants use.
//!
//! A resource limit would count address space, of which threads and numerical libraries reserve far more
//! than they use, and a node is rarely allowed to create cgroups. So the node takes samples.

use std::time::Duration;

use mobula_platform::usage;
use rustix::process::Pid;

/// The shortest time between two samples.
const SAMPLE_INTERVAL_MIN: Duration = Duration::from_millis(100);
/// The longest time between two samples.
const SAMPLE_INTERVAL_MAX: Duration = Duration::from_secs(1);
/// How fast a process is assumed to fill new memory.
const GROWTH_BYTES_PER_MS: u64 = 2 << 20;

/// Returns how many more bytes `leader` and its descendants may use, or `None` if they exceed `limit`.
pub(super) fn headroom(leader: Pid, limit: u64) -> Option<u64> {
    let usage = usage::sample();
    let processes = usage.with_descendants(leader.as_raw_nonzero().get());
    let resident = |pid: &i32| usage.private_bytes(*pid);
    // Forked processes share pages. Counting them once is expensive, so it is done only if it matters.
    let proportional = |pid: &i32| usage.proportional_bytes(*pid);
    limit
        .checked_sub(processes.iter().filter_map(resident).sum())
        .or_else(|| limit.checked_sub(processes.iter().filter_map(proportional).sum()))
}

/// Returns the private memory of `leader` and its descendants. Pages that they share count for each.
pub(super) fn resident_bytes(leader: Pid) -> u64 {
    let usage = usage::sample();
    let processes = usage.with_descendants(leader.as_raw_nonzero().get());
    processes.into_iter().filter_map(|pid| usage.private_bytes(pid)).sum()
}

/// Returns how long the next sample can wait.
pub(super) fn sample_interval(headroom: u64) -> Duration {
    Duration::from_millis(headroom / GROWTH_BYTES_PER_MS)
        .clamp(SAMPLE_INTERVAL_MIN, SAMPLE_INTERVAL_MAX)
}
