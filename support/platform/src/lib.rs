//! What Mobula needs from the operating system. This crate is internal, and its API can change.
//!
//! Each function first has the way of Linux, and then a *portable side* for macOS and other Unix
//! systems. `docs/reference/platforms.md` says what is weaker there, and `python/mobula/_platform.py`
//! does the same job for the Python package.

#[cfg(not(unix))]
compile_error!(
    "Mobula needs Linux or macOS. On Windows, run `wsl --install` and build inside WSL 2."
);

#[cfg(unix)]
pub mod cgroups;
#[cfg(unix)]
pub mod children;
#[cfg(unix)]
pub mod files;
#[cfg(unix)]
pub mod give_way;
#[cfg(unix)]
pub mod host;
#[cfg(unix)]
pub mod memory;
#[cfg(unix)]
pub mod neighbour;
#[cfg(unix)]
pub mod pressure;
#[cfg(feature = "simulation")]
pub mod simulated;
#[cfg(unix)]
pub mod sockets;
#[cfg(unix)]
pub mod strays;
#[cfg(unix)]
pub mod tcp;
#[cfg(unix)]
pub mod usage;

use std::sync::LazyLock;

/// With the feature `test-portable`, the value 1 makes Linux use the portable side.
const FORCE_VARIABLE: &str = "MOBULA_TEST_PORTABLE";

/// Returns whether this process uses the portable side.
#[must_use]
pub fn is_portable() -> bool {
    static IS_FORCED: LazyLock<bool> =
        LazyLock::new(|| std::env::var_os(FORCE_VARIABLE).is_some_and(|value| value == "1"));
    !cfg!(target_os = "linux") || (cfg!(feature = "test-portable") && *IS_FORCED)
}
