//! Opens the shared memory of another process without asking it, which only Linux allows.

use std::os::fd::OwnedFd;

use rustix::fs::{Dev, Mode, OFlags, fstat, open, openat};
use rustix::path::DecInt;

/// Refers to a file without opening it.
#[cfg(target_os = "linux")]
const ONLY_PATH: Option<OFlags> = Some(OFlags::PATH);
#[cfg(not(target_os = "linux"))]
const ONLY_PATH: Option<OFlags> = None;

/// The directories in `/proc` through which memory is opened. They stay open, so that their paths are not
/// resolved again each time.
#[derive(Debug)]
pub struct Neighbour {
    foreign: OwnedFd,
    own: OwnedFd,
    /// The process that `own` belongs to, which is not this process after a fork.
    opened_by: u32,
    /// The device of all shared memory.
    device: Dev,
}

impl Neighbour {
    /// Takes the id of a process, and some shared memory of it. Returns `None` without access to `/proc`.
    #[must_use]
    pub fn new(process: i32, memory: &OwnedFd) -> Option<Self> {
        let open = |path: &str| open(path, ONLY_PATH? | OFlags::CLOEXEC, Mode::empty()).ok();
        let (foreign, own) = (open(&format!("/proc/{process}/fd"))?, open("/proc/self/fd")?);
        let device = fstat(memory).ok()?.st_dev;
        Some(Self { foreign, own, opened_by: std::process::id(), device })
    }

    /// Opens a descriptor of the process for reading, if it is still the memory with this inode.
    ///
    /// Any other file must not be opened, since closing it would release this process's locks on it.
    #[must_use]
    pub fn open(&self, descriptor: u64, inode: u64) -> Option<OwnedFd> {
        let open = |dir, fd, flags| openat(dir, fd, flags | OFlags::CLOEXEC, Mode::empty()).ok();
        let handle = open(&self.foreign, DecInt::new(descriptor), ONLY_PATH?)?;
        let file = fstat(&handle).ok()?;
        if (file.st_dev, file.st_ino) != (self.device, inode)
            || self.opened_by != std::process::id()
        {
            return None;
        }
        open(&self.own, DecInt::from_fd(&handle), OFlags::RDONLY)
    }
}
