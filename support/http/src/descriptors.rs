//! How many connections the file descriptors of the process allow.

/// Connections beyond the limit, which get the answer to a probe or a 503.
const EXTRA_MAX: usize = 128;
/// A quarter of the descriptors, but at most this many, are left to the rest of the process.
const RESERVE_MAX: usize = 4096;

/// The numbers of connections that a listener holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Capacity {
    /// The connections whose requests are served.
    pub(crate) regular: usize,
    /// The connections that are accepted beyond them.
    pub(crate) extra: usize,
}

impl Capacity {
    /// Raises the soft limit on descriptors, and fits `connections_max` below the result.
    pub(crate) fn claim(connections_max: usize) -> Self {
        let descriptors = raise_limit(connections_max.saturating_add(EXTRA_MAX + RESERVE_MAX));
        let capacity = Self::within(descriptors, connections_max);
        if capacity.regular < connections_max {
            tracing::warn!(
                target: "mobula::http",
                "the limit of {descriptors} open files allows {} connections instead of \
                 {connections_max}; raise `ulimit -Hn` for more",
                capacity.regular
            );
        }
        capacity
    }

    fn within(descriptors: usize, connections_max: usize) -> Self {
        let extra = (descriptors / 8).clamp(1, EXTRA_MAX);
        let free = descriptors.saturating_sub((descriptors / 4).min(RESERVE_MAX) + extra);
        Self { regular: connections_max.min(free), extra }
    }
}

/// Returns the soft limit, after raising it as far as is useful and allowed.
#[cfg(unix)]
fn raise_limit(needed: usize) -> usize {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

    /// Enough for several listeners. The hard limit can be a billion, and some child processes
    /// close every descriptor up to the limit that they inherit.
    const AMPLE: u64 = 65_536;
    /// Older versions of macOS refuse more, whatever the hard limit says.
    const MODEST: u64 = 10_240;

    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let (soft, hard) = (current.unwrap_or(u64::MAX), maximum.unwrap_or(u64::MAX));
    let raise = |&to: &u64| {
        to > soft && setrlimit(Resource::Nofile, Rlimit { current: Some(to), maximum }).is_ok()
    };
    let raised = [AMPLE.max(needed as u64), MODEST].map(|to| to.min(hard)).into_iter().find(raise);
    usize::try_from(raised.unwrap_or(soft)).unwrap_or(usize::MAX)
}

#[cfg(not(unix))]
fn raise_limit(_needed: usize) -> usize {
    usize::MAX
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_leave_a_reserve_of_descriptors() {
        assert_eq!(Capacity::within(1024, 10_000), Capacity { regular: 640, extra: 128 });
        assert_eq!(Capacity::within(256, 10_000), Capacity { regular: 160, extra: 32 });
        assert_eq!(Capacity::within(65_536, 10_000), Capacity { regular: 10_000, extra: 128 });
    }
}
