//! Memory that processes share.
//!
//! On Linux it is a memfd, which can be sealed, and which other processes open through `/proc`. On the
//! portable side it is a file without a name, since macOS cannot `read` or `write` POSIX shared memory.
//! Other processes ask a socket of the owner for its descriptor.

use std::collections::HashMap;
use std::ffi::CStr;
use std::io::{self, Read};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::{Arc, Weak};
use std::thread;
use std::time::Duration;

use parking_lot::Mutex;
use rustix::fs::{FallocateFlags, fallocate, ftruncate};
#[cfg(target_os = "linux")]
use rustix::fs::{MemfdFlags, SealFlags, fcntl_add_seals, fcntl_get_seals, memfd_create};

use crate::{files, host, sockets};

/// The pause after a connection could not be accepted, which usually means that no descriptor is free.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The memory that the portable side lends; `None` until its socket is open.
static LENT: Mutex<Option<HashMap<RawFd, Weak<OwnedFd>>>> = Mutex::new(None);

/// Creates memory of this size. On Linux, it can be neither resized nor executed.
#[cfg_attr(not(target_os = "linux"), expect(unused_variables))]
pub fn create(name: &CStr, bytes: u64) -> io::Result<OwnedFd> {
    #[cfg(target_os = "linux")]
    if !crate::is_portable() {
        let flags = MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING;
        // Some hosts demand this flag, and Linux before 6.3 does not know it.
        let created = memfd_create(name, flags | MemfdFlags::NOEXEC_SEAL);
        let memory = created.or_else(|_| memfd_create(name, flags))?;
        ftruncate(&memory, bytes)?;
        fcntl_add_seals(&memory, SealFlags::SHRINK | SealFlags::GROW)?;
        return Ok(memory);
    }
    create_in(&std::env::temp_dir(), bytes)
}

/// Creates memory of this size as a file without a name in `folder`. It cannot be sealed.
pub fn create_in(folder: &Path, bytes: u64) -> io::Result<OwnedFd> {
    let file = files::create_unnamed(folder)?;
    // Otherwise a full disk would end the process when it writes to its mapping.
    match fallocate(&file, FallocateFlags::empty(), 0, bytes) {
        Err(full @ rustix::io::Errno::NOSPC) => return Err(full.into()),
        _ => ftruncate(&file, bytes)?,
    }
    Ok(file.into())
}

/// Lets the user's other processes open the memory by the number of its descriptor, for as long as it
/// exists. On Linux, only the mappings that it already has can write to it from now on.
pub fn publish(memory: &Arc<OwnedFd>) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    if !crate::is_portable() {
        return Ok(fcntl_add_seals(memory, SealFlags::FUTURE_WRITE | SealFlags::SEAL)?);
    }
    let mut lent = LENT.lock();
    if lent.is_none() {
        start_lending()?;
    }
    lent.get_or_insert_default().insert(memory.as_raw_fd(), Arc::downgrade(memory));
    Ok(())
}

/// Returns whether nobody can shrink the memory, and only its owner can write to it. That is never so on
/// the portable side.
#[must_use]
#[cfg_attr(not(target_os = "linux"), expect(unused_variables))]
pub fn is_sealed(memory: BorrowedFd<'_>) -> bool {
    #[cfg(target_os = "linux")]
    if let Ok(seals) = fcntl_get_seals(memory) {
        return seals.contains(SealFlags::SHRINK | SealFlags::FUTURE_WRITE);
    }
    false
}

/// Locks one byte, until the descriptor is closed and all that was mapped from it is unmapped.
///
/// # Errors
/// The portable side has no such locks.
#[cfg_attr(not(target_os = "linux"), expect(unused_variables))]
pub fn lock(memory: BorrowedFd<'_>, at: u64) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    if !crate::is_portable() {
        return description_lock(memory, at, libc::F_OFD_SETLK, libc::F_RDLCK).map(drop);
    }
    Err(io::ErrorKind::Unsupported.into())
}

/// Returns whether a reader has locked this byte with [`lock`].
#[must_use]
#[cfg_attr(not(target_os = "linux"), expect(unused_variables))]
pub fn is_locked(memory: BorrowedFd<'_>, at: u64) -> bool {
    #[cfg(target_os = "linux")]
    if !crate::is_portable() {
        let found = description_lock(memory, at, libc::F_OFD_GETLK, libc::F_WRLCK);
        return found.is_ok_and(|kind| kind != libc::F_UNLCK);
    }
    false
}

/// Sets or tests an open file description lock on one byte, and returns the type of lock found there.
#[cfg(target_os = "linux")]
#[allow(unsafe_code)]
fn description_lock(fd: BorrowedFd<'_>, at: u64, command: i32, kind: i32) -> io::Result<i32> {
    let l_start = at.try_into().map_err(|_| io::ErrorKind::InvalidInput)?;
    let (l_type, l_whence) = (kind as libc::c_short, libc::SEEK_SET as libc::c_short);
    let mut lock = libc::flock { l_type, l_whence, l_start, l_len: 1, l_pid: 0 };
    // SAFETY: both commands take a pointer to a `flock`, and use it only during the call.
    match unsafe { libc::fcntl(fd.as_raw_fd(), command, &raw mut lock) } {
        -1 => Err(io::Error::last_os_error()),
        _ => Ok(lock.l_type.into()),
    }
}

fn start_lending() -> io::Result<()> {
    let listener = sockets::listen_as_this_process(&host::private_folder()?, "memory")?.1;
    let serve = move || {
        for borrower in listener.incoming() {
            // Each has a thread, so that a stopped process blocks no other.
            if borrower.and_then(|it| thread::Builder::new().spawn(|| lend(it))).is_err() {
                thread::sleep(ACCEPT_PAUSE);
            }
        }
    };
    thread::Builder::new().name("mobula-lender".into()).spawn(serve).map(drop)
}

/// Reads the number of a descriptor, and answers with one byte and that descriptor.
fn lend(mut borrower: UnixStream) -> io::Result<()> {
    let mut number = [0; 4];
    borrower.read_exact(&mut number)?;
    let number = RawFd::from_le_bytes(number);
    let memory = LENT.lock().as_ref().and_then(|lent| lent.get(&number)?.upgrade());
    let memory = memory.ok_or(io::ErrorKind::NotFound)?;
    sockets::send(borrower.as_fd(), &[0], &[memory.as_fd()]).map(drop)
}
