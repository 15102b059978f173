//! Lets other threads have the core between the steps of a long transfer or copy.

use std::time::{Duration, Instant};

/// A yield that lasts this long has gone to a thread that computes, and not to one that answers a call.
const LONG_YIELD: Duration = Duration::from_millis(1);

/// Yields the core, which the kernel could otherwise leave to this thread for milliseconds while a call waits.
///
/// A thread that computes takes its whole time slice, which would starve the yielding thread. After a long
/// yield, the core is therefore kept for twice that time.
///
/// # Examples
/// ```
/// let (from, mut to) = (vec![1_u8; 1 << 20], Vec::new());
/// let mut yielder = mobula_platform::give_way::Yielder::default();
/// for piece in from.chunks(64 << 10) {
///     to.extend_from_slice(piece);
///     yielder.give_way();
/// }
/// ```
#[derive(Debug, Default)]
pub struct Yielder {
    keeps_core_until: Option<Instant>,
}

impl Yielder {
    /// Yields, unless a recent yield has taken long.
    pub fn give_way(&mut self) {
        let began = Instant::now();
        if self.keeps_core_until.is_some_and(|until| began < until) {
            return;
        }
        std::thread::yield_now();
        let lost = began.elapsed();
        self.keeps_core_until = (lost >= LONG_YIELD).then(|| began + 3 * lost);
    }
}
