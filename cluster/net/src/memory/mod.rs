//! A network in memory, which takes the place of sockets and libp2p in a simulation.
//!
//! The links, their queues and the choice between two connections are the real ones. Encryption, certificates
//! and direct connections are left out. Nothing moves by itself: the simulation calls [`MemoryNetwork::deliver`].
//!
//! Invariant **MN-1**: as with TCP, a connection loses only the end of what was written to it. A silent network
//! holds packets back, and they arrive in order if it heals before the heartbeats give up.

mod connection;
mod dialer;
mod socket;

use std::collections::BTreeMap;
use std::fmt;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use mobula_actors::id::PeerKey;
use parking_lot::Mutex;
use tokio::sync::mpsc::UnboundedSender;

pub(crate) use self::dialer::start;
use self::socket::Packet;

/// No simulation lasts this long, and adding it to a time cannot overflow.
const LATENCY_MAX: Duration = Duration::from_hours(1_000_000);

/// The network of all nodes of a simulation. Clones share it.
///
/// Internals: no promise of stability.
#[derive(Clone)]
pub struct MemoryNetwork(Arc<Mutex<State>>);

/// Something that is wrong between the nodes of `side` and all others.
#[derive(Debug)]
pub struct Trouble {
    /// The nodes on one side of it.
    pub side: Vec<PeerKey>,
    /// What happens to the packets that cross it.
    pub effect: Effect,
}

/// What a [`Trouble`] does to packets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// None pass.
    Silence,
    /// None leave the side.
    Mute,
    /// Each takes this much longer, also within the side.
    Delay(Duration),
}

struct State {
    latency: Box<dyn FnMut() -> Duration + Send>,
    /// By address, without the key. The host of a node that has ended stays here, and refuses connections.
    hosts: BTreeMap<String, (PeerKey, UnboundedSender<Packet>)>,
    /// By the time of arrival, and then in the order in which they were sent.
    in_flight: BTreeMap<(Instant, u64), Parcel>,
    sent: u64,
    troubles: Vec<Weak<Trouble>>,
    digest: DefaultHasher,
}

/// A packet on its way.
struct Parcel {
    from: PeerKey,
    to: PeerKey,
    packet: Packet,
    receiver: UnboundedSender<Packet>,
}

impl MemoryNetwork {
    /// Creates a network that asks `latency` how long each packet takes.
    pub fn new(latency: impl FnMut() -> Duration + Send + 'static) -> Self {
        Self(Arc::new(Mutex::new(State {
            latency: Box::new(latency),
            hosts: BTreeMap::new(),
            in_flight: BTreeMap::new(),
            sent: 0,
            troubles: Vec::new(),
            digest: DefaultHasher::new(),
        })))
    }

    /// Starts a trouble, which lasts until the result is dropped.
    #[must_use]
    pub fn cause(&self, trouble: Trouble) -> Arc<Trouble> {
        let (trouble, mut state) = (Arc::new(trouble), self.0.lock());
        state.troubles.retain(|earlier| earlier.strong_count() > 0);
        state.troubles.push(Arc::downgrade(&trouble));
        trouble
    }

    /// Hands the packets that are due to their receivers.
    pub fn deliver(&self) {
        let mut state = self.0.lock();
        let State { in_flight, troubles, .. } = &mut *state;
        let can_pass = |_: &_, parcel: &mut Parcel| {
            parcel.effects(troubles).all(|effect| matches!(effect, Effect::Delay(_)))
        };
        let due = Vec::from_iter(in_flight.extract_if(..=(Instant::now(), u64::MAX), can_pass));
        // The host of a receiver may answer.
        drop(state);
        for (_, parcel) in due {
            parcel.packet.hand_to(&parcel.receiver);
        }
    }

    /// Returns when the next packet becomes due.
    #[must_use]
    pub fn next_arrival(&self) -> Option<Instant> {
        let state = self.0.lock();
        state.in_flight.range((Instant::now(), u64::MAX)..).next().map(|((due, _), _)| *due)
    }

    /// Returns a hash of all packets so far, with their times, senders and receivers.
    #[must_use]
    pub fn digest(&self) -> u64 {
        self.0.lock().digest.finish()
    }

    /// Sends a parcel, which arrives no earlier than `earliest`, and returns when it is due.
    fn post(&self, parcel: Parcel, earliest: Instant) -> Instant {
        let mut state = self.0.lock();
        let mut latency = (state.latency)();
        for effect in parcel.effects(&state.troubles) {
            if let Effect::Delay(delay) = effect {
                latency = latency.saturating_add(delay);
            }
        }
        let now = Instant::now();
        let due = now.checked_add(latency.min(LATENCY_MAX)).unwrap_or(now).max(earliest);
        (due, parcel.from, parcel.to).hash(&mut state.digest);
        parcel.packet.add_to(&mut state.digest);
        let number = state.sent;
        state.sent = number.wrapping_add(1);
        state.in_flight.insert((due, number), parcel);
        due
    }
}

impl Parcel {
    fn effects(&self, troubles: &[Weak<Trouble>]) -> impl Iterator<Item = Effect> {
        troubles.iter().filter_map(Weak::upgrade).filter_map(|trouble| {
            let (from, to) = (trouble.side.contains(&self.from), trouble.side.contains(&self.to));
            let is_hit = match trouble.effect {
                Effect::Silence => from != to,
                Effect::Mute => from && !to,
                Effect::Delay(_) => from || to,
            };
            is_hit.then_some(trouble.effect)
        })
    }
}

impl fmt::Debug for MemoryNetwork {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("MemoryNetwork")
    }
}
