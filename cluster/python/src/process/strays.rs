//! Ends what a Python process has started in another process group, such as with `start_new_session=True` (PL-4).
//!
//! Each Python process gets a token of this program, and marks the environment of its children with that
//! and its own id; see `python/mobula/_launch.py`.

use std::sync::LazyLock;

use mobula_platform::host::secret;
use mobula_platform::strays::Sweeper;

const TOKEN_VARIABLE: &str = "MOBULA_WORKER_TOKEN";
const MARK_VARIABLE: &str = "MOBULA_WORKER";

/// There is one for all nodes of this program, since it must last until the program ends.
static SWEEPER: LazyLock<Option<(String, Sweeper)>> = LazyLock::new(|| {
    let token = format!("{:x}", u128::from_le_bytes(secret().ok()?));
    let sweeper = Sweeper::start(MARK_VARIABLE, &token).ok()?;
    let reports = sweeper.reports().ok()?;
    let log = || reports.for_each(|line| tracing::warn!(target: "mobula::process", "{line}"));
    std::thread::Builder::new().name("mobula-sweeper".into()).spawn(log).ok()?;
    Some((token, sweeper))
});

/// Returns the variable that makes a process mark its children, unless this system cannot find the children.
pub(super) fn variable() -> Option<(&'static str, &'static str)> {
    SWEEPER.as_ref().map(|(token, _)| (TOKEN_VARIABLE, token.as_str()))
}

/// Ends what these processes have left behind.
pub(super) fn sweep(ended: &[u32]) {
    // A node that has started no process needs no sweeper.
    if !ended.is_empty()
        && let Some((_, sweeper)) = &*SWEEPER
    {
        sweeper.sweep(ended);
    }
}
