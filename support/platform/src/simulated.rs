//! Gives one thread simulated clocks and repeatable random numbers.
//!
//! On Linux, the standard library and most crates ask the C library for both. A program that links this module
//! defines those two functions itself, so no code has to know that it is simulated, not even that of users.
//! On the portable side nothing is replaced, which a caller sees by reading a clock.
//!
//! Invariant **VH-1**: only a thread that has called [`set_time`] or [`set_randomness`] notices a difference.

use std::cell::Cell;
use std::time::Duration;

/// What the clocks of a thread show.
#[derive(Clone, Copy, Debug)]
pub struct Time {
    /// The reading behind `Instant`.
    pub monotonic: Duration,
    /// The reading behind `SystemTime`, since 1970.
    pub unix: Duration,
}

thread_local! {
    static TIME: Cell<Option<Time>> = const { Cell::new(None) };
    static RANDOMNESS: Cell<Option<fn() -> u64>> = const { Cell::new(None) };
}

/// Stops the clocks of this thread at `time`, until the next call.
pub fn set_time(time: Time) {
    TIME.set(Some(time));
}

/// Lets `source` provide what this thread would get from the system's generator of random numbers.
pub fn set_randomness(source: fn() -> u64) {
    RANDOMNESS.set(Some(source));
}

#[cfg(target_os = "linux")]
#[expect(unsafe_code, reason = "these functions take the place of those in the C library")]
mod replacements {
    use std::sync::LazyLock;

    use libc::{c_int, c_uint, c_void, clockid_t, size_t, ssize_t, timespec};

    use super::{RANDOMNESS, TIME};

    type ClockGettime = unsafe extern "C" fn(clockid_t, *mut timespec) -> c_int;

    /// The C library's own function, which needs no system call. A static program has none.
    static ORIGINAL: LazyLock<Option<ClockGettime>> = LazyLock::new(|| {
        // SAFETY: The symbol has this type, and a null pointer becomes `None`.
        unsafe { std::mem::transmute(libc::dlsym(libc::RTLD_NEXT, c"clock_gettime".as_ptr())) }
    });

    /// # Safety
    /// `reading` must be valid for a write.
    #[unsafe(no_mangle)]
    unsafe extern "C" fn clock_gettime(clock: clockid_t, reading: *mut timespec) -> c_int {
        let simulated = TIME.get().and_then(|time| match clock {
            libc::CLOCK_REALTIME | libc::CLOCK_REALTIME_COARSE => Some(time.unix),
            libc::CLOCK_MONOTONIC | libc::CLOCK_MONOTONIC_COARSE => Some(time.monotonic),
            _ => None,
        });
        // SAFETY: The caller vouches for the pointer, and each branch only writes a reading to it.
        unsafe {
            match (simulated, *ORIGINAL) {
                (Some(time), _) => {
                    (*reading).tv_sec = time.as_secs() as _;
                    (*reading).tv_nsec = time.subsec_nanos() as _;
                    0
                }
                (None, Some(original)) => original(clock, reading),
                (None, None) => libc::syscall(libc::SYS_clock_gettime, clock, reading) as c_int,
            }
        }
    }

    /// # Safety
    /// `buffer` must be valid for writes of `length` bytes.
    #[unsafe(no_mangle)]
    unsafe extern "C" fn getrandom(buffer: *mut c_void, length: size_t, flags: c_uint) -> ssize_t {
        let Some(source) = RANDOMNESS.get() else {
            // SAFETY: The system call has the same contract.
            return unsafe { libc::syscall(libc::SYS_getrandom, buffer, length, flags) } as ssize_t;
        };
        for offset in 0..length {
            // SAFETY: The offset is within the buffer.
            unsafe { buffer.cast::<u8>().add(offset).write(source() as u8) };
        }
        length.cast_signed()
    }
}

#[cfg(target_os = "linux")]
#[cfg(test)]
mod tests {
    use std::hash::{BuildHasher, RandomState};
    use std::thread;
    use std::time::{Instant, SystemTime};

    use super::*;

    fn observe(is_simulated: bool) -> (Instant, SystemTime, u64) {
        let observer = thread::spawn(move || {
            if is_simulated {
                set_time(Time { monotonic: Duration::from_secs(5), unix: Duration::from_secs(7) });
                set_randomness(|| 4);
            }
            (Instant::now(), SystemTime::now(), RandomState::new().hash_one(1))
        });
        observer.join().unwrap()
    }

    /// VH-1.
    #[test]
    fn only_simulated_threads_see_the_same_time_and_the_same_hashes() {
        let (simulated, real) = (observe(true), observe(false));
        assert_eq!(simulated, observe(true));
        assert_eq!(simulated.1, SystemTime::UNIX_EPOCH + Duration::from_secs(7));
        assert!(real.1 > simulated.1 && real.2 != observe(false).2);
    }
}
