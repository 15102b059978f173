//! Reads the usage of processes from `/proc`.

use std::fs;

use super::Usage;

pub(super) struct Procfs;

impl Usage for Procfs {
    fn children(&self, process: i32) -> Vec<i32> {
        // Threads that end in the meantime are skipped.
        let threads = fs::read_dir(format!("/proc/{process}/task")).into_iter().flatten().flatten();
        let lists = threads.flat_map(|thread| fs::read_to_string(thread.path().join("children")));
        lists.collect::<String>().split_whitespace().flat_map(str::parse).collect()
    }

    fn resident_bytes(&self, process: i32) -> Option<u64> {
        read_bytes(&format!("/proc/{process}/status"), "VmRSS:")
    }

    fn private_bytes(&self, process: i32) -> Option<u64> {
        read_bytes(&format!("/proc/{process}/status"), "RssAnon:")
    }

    fn proportional_bytes(&self, process: i32) -> Option<u64> {
        read_bytes(&format!("/proc/{process}/smaps_rollup"), "Pss_Anon:")
            .or_else(|| self.private_bytes(process))
    }

    fn share_bytes(&self, process: i32) -> Option<u64> {
        read_bytes(&format!("/proc/{process}/smaps_rollup"), "Pss:")
            .or_else(|| self.resident_bytes(process))
    }

    fn ticks(&self, process: i32) -> Option<u64> {
        used_ticks(&read(&format!("/proc/{process}/stat"))?, 2)
    }

    fn ticks_with_ended(&self, process: i32) -> Option<u64> {
        used_ticks(&read(&format!("/proc/{process}/stat"))?, 4)
    }

    fn installed_bytes(&self) -> Option<u64> {
        read_bytes("/proc/meminfo", "MemTotal:")
    }
}

/// The name of a process need not be UTF-8.
fn read(path: &str) -> Option<String> {
    Some(String::from_utf8_lossy_owned(fs::read(path).ok()?))
}

/// Reads a line such as `RssAnon:  152 kB`.
fn read_bytes(path: &str, field: &str) -> Option<u64> {
    let text = read(path)?;
    let value = text.lines().find_map(|line| line.strip_prefix(field))?;
    value.split_whitespace().next()?.parse::<u64>().ok()?.checked_mul(1_024)
}

/// Adds up the first times in the text of `/proc/PID/stat`: the user and system time of the process, and
/// then the times of its ended children.
fn used_ticks(stat: &str, count: usize) -> Option<u64> {
    // The program's name precedes them, and can contain spaces and parentheses.
    let (_, values) = stat.rsplit_once(')')?;
    let times = Vec::from_iter(values.split_whitespace().skip(11).take(count));
    (times.len() == count).then(|| times.iter().map(|time| time.parse::<u64>().ok()).sum())?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_used_time_is_found_behind_any_name() {
        let stat = "7 (a) R 1 (b)) S 1 7 7 0 -1 4194304 10 0 0 0 30 12 0 0 20 0 1 0 5 0 0";
        assert_eq!(used_ticks(stat, 2), Some(42));
        assert_eq!(used_ticks("7 (a) S 1", 2), None);
    }
}
