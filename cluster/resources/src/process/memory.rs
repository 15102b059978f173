//! Measures the memory that a child process and its descendants use.
//!
//! A resource limit would count address space, of which threads and numerical libraries reserve far more
//! than they use, and a node is rarely allowed to create cgroups. So the node samples `/proc`.

use std::fs;
use std::time::Duration;

use rustix::process::Pid;

/// The shortest time between two samples.
const SAMPLE_INTERVAL_MIN: Duration = Duration::from_millis(100);
/// The longest time between two samples.
const SAMPLE_INTERVAL_MAX: Duration = Duration::from_secs(1);
/// How fast a process is assumed to fill new memory.
const GROWTH_BYTES_PER_MS: u64 = 2 << 20;

/// Returns how many more bytes `leader` and its descendants may use, or `None` if they exceed `limit`.
pub(super) fn headroom(leader: Pid, limit: u64) -> Option<u64> {
    let processes = with_descendants(leader);
    // Forked processes share pages. Counting them once is expensive, so it is done only if it matters.
    let proportional =
        |pid: &i32| read_bytes(*pid, "smaps_rollup", "Pss_Anon:").or_else(|| resident(pid));
    limit
        .checked_sub(processes.iter().filter_map(resident).sum())
        .or_else(|| limit.checked_sub(processes.iter().filter_map(proportional).sum()))
}

/// Returns the private memory of `leader` and its descendants. Pages that they share count for each.
pub(super) fn resident_bytes(leader: Pid) -> u64 {
    with_descendants(leader).iter().filter_map(resident).sum()
}

/// Returns how long the next sample can wait.
pub(super) fn sample_interval(headroom: u64) -> Duration {
    Duration::from_millis(headroom / GROWTH_BYTES_PER_MS)
        .clamp(SAMPLE_INTERVAL_MIN, SAMPLE_INTERVAL_MAX)
}

fn resident(pid: &i32) -> Option<u64> {
    read_bytes(*pid, "status", "RssAnon:")
}

fn with_descendants(leader: Pid) -> Vec<i32> {
    let mut processes = vec![leader.as_raw_nonzero().get()];
    let mut next = 0;
    while let Some(pid) = processes.get(next) {
        // Processes and threads that end in the meantime are skipped.
        for thread in fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten() {
            let children = fs::read_to_string(thread.path().join("children")).unwrap_or_default();
            processes.extend(children.split_whitespace().flat_map(str::parse::<i32>));
        }
        next += 1;
    }
    processes
}

/// Reads a line such as `RssAnon:  152 kB` from a file of a process.
fn read_bytes(pid: i32, file: &str, field: &str) -> Option<u64> {
    let bytes = fs::read(format!("/proc/{pid}/{file}")).ok()?;
    // The name of the process need not be UTF-8.
    let text = String::from_utf8_lossy(&bytes);
    let value = text.lines().find_map(|line| line.strip_prefix(field))?;
    value.split_whitespace().next()?.parse::<u64>().ok()?.checked_mul(1_024)
}
