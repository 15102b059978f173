//! The memory and processor time that processes use, from `/proc` or else from the crate `sysinfo`.

#[cfg(any(not(target_os = "linux"), feature = "test-portable"))]
mod portable;
mod procfs;

/// Measures processes by their ids. A process that has ended has no values.
pub trait Usage {
    /// Returns the children of a process.
    fn children(&self, process: i32) -> Vec<i32>;

    /// Returns all the resident memory of a process.
    fn resident_bytes(&self, process: i32) -> Option<u64>;

    /// Returns the resident memory without mapped files and shared memory, where that is known.
    fn private_bytes(&self, process: i32) -> Option<u64> {
        self.resident_bytes(process)
    }

    /// Like `private_bytes`, but divides pages between the forked processes that share them. It is slow.
    fn proportional_bytes(&self, process: i32) -> Option<u64> {
        self.private_bytes(process)
    }

    /// Like `resident_bytes`, but divides each page between all processes that share it. It is slow.
    fn share_bytes(&self, process: i32) -> Option<u64> {
        self.resident_bytes(process)
    }

    /// Returns the processor time of a process, in hundredths of a second.
    fn ticks(&self, process: i32) -> Option<u64>;

    /// Like `ticks`, but includes the children that have ended, where that is known.
    fn ticks_with_ended(&self, process: i32) -> Option<u64> {
        self.ticks(process)
    }

    /// Returns the memory of the host.
    fn installed_bytes(&self) -> Option<u64>;

    /// Returns a process and all its descendants.
    fn with_descendants(&self, process: i32) -> Vec<i32> {
        let (mut processes, mut next) = (vec![process], 0);
        while let Some(&parent) = processes.get(next) {
            processes.extend(self.children(parent));
            next += 1;
        }
        processes
    }
}

/// Returns the means for one measurement. It may remember which processes exist.
#[must_use]
pub fn sample() -> Box<dyn Usage> {
    #[cfg(any(not(target_os = "linux"), feature = "test-portable"))]
    if crate::is_portable() {
        return Box::<portable::Sysinfo>::default();
    }
    Box::new(procfs::Procfs)
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};
    use std::time::{Duration, Instant};

    use super::*;

    #[test]
    fn the_children_memory_and_time_of_this_process_are_found() {
        let (own, began) = (std::process::id().cast_signed(), Instant::now());
        let mut child = Command::new("cat").stdin(Stdio::piped()).spawn().unwrap();
        assert!(sample().with_descendants(own).contains(&child.id().cast_signed()));
        child.wait().unwrap();
        let _filled = std::hint::black_box(vec![1_u8; 64 << 20]);
        assert!((64 << 20..256 << 20).contains(&sample().private_bytes(own).unwrap()));
        assert!(sample().installed_bytes() > sample().resident_bytes(own));
        while sample().ticks(own).unwrap() == 0 {
            assert!(began.elapsed() < Duration::from_secs(30), "30 s of work took no time");
        }
    }
}
