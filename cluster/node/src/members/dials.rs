//! The connections that were requested and do not exist yet, and when each is dialled again.

use std::collections::hash_map::{Entry, HashMap};
use std::time::{Duration, Instant};

use mobula_actors::ExponentialBackoff;
use mobula_actors::id::PeerKey;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// How often a node dials members without a connection and seeds that it has not met yet.
pub const REDIAL_INTERVAL: Duration = Duration::from_millis(250);
/// The pause between dials doubles up to this, because handshakes add to the load of a busy node.
const PAUSE_MAX: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(crate) struct Dials {
    requests: Mutex<HashMap<PeerKey, Request>>,
    /// Notified when there may be more to dial.
    pub(super) changed: Notify,
}

struct Request {
    /// Whether the connection has broken or a dial has failed.
    has_failed: bool,
    due: Instant,
    pause: Duration,
}

/// The state of a connection when it is requested.
#[derive(Debug, PartialEq)]
pub(super) enum Requested {
    /// The caller makes the first dial.
    New,
    Pending,
    Failed,
}

impl Dials {
    pub(super) fn request(&self, key: PeerKey, now: Instant) -> Requested {
        match self.requests.lock().entry(key) {
            Entry::Occupied(entry) if entry.get().has_failed => Requested::Failed,
            Entry::Occupied(_) => Requested::Pending,
            Entry::Vacant(entry) => {
                let pause = REDIAL_INTERVAL;
                entry.insert(Request { has_failed: false, due: now + pause, pause });
                self.changed.notify_one();
                Requested::New
            }
        }
    }

    pub(crate) fn failed(&self, key: PeerKey) {
        self.requests.lock().entry(key).and_modify(|request| request.has_failed = true);
    }

    pub(crate) fn broke(&self, key: PeerKey) {
        let request = Request { has_failed: true, due: Instant::now(), pause: REDIAL_INTERVAL };
        self.requests.lock().insert(key, request);
        self.changed.notify_one();
    }

    pub(crate) fn forget(&self, key: PeerKey) {
        self.requests.lock().remove(&key);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.requests.lock().is_empty()
    }

    /// Drops the requests that are no longer `wanted`, and returns the peers to dial now.
    pub(super) fn take_due(&self, now: Instant, wanted: impl Fn(PeerKey) -> bool) -> Vec<PeerKey> {
        let mut requests = self.requests.lock();
        requests.retain(|key, _| wanted(*key));
        let mut due = Vec::new();
        for (key, request) in requests.iter_mut().filter(|(_, request)| request.due <= now) {
            request.due = now + request.pause;
            request.pause =
                ExponentialBackoff::new(REDIAL_INTERVAL, PAUSE_MAX).pause_after(request.pause);
            due.push(*key);
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// CN-1.
    #[test]
    fn a_connection_is_dialled_at_growing_intervals_while_it_is_wanted() {
        let (dials, key, start) = (Dials::default(), PeerKey([1; 32]), Instant::now());
        assert_eq!(
            [(); 2].map(|()| dials.request(key, start)),
            [Requested::New, Requested::Pending]
        );
        dials.failed(key);
        assert_eq!(dials.request(key, start), Requested::Failed);
        let is_due =
            |round: &u32| dials.take_due(start + REDIAL_INTERVAL * *round, |_| true) == [key];
        assert_eq!((0..40).filter(is_due).collect::<Vec<_>>(), [1, 2, 4, 8, 16, 24, 32]);
        assert!(dials.take_due(start + PAUSE_MAX * 10, |_| false).is_empty() && dials.is_empty());
    }
}
