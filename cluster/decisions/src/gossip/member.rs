//! The state of one member, stored compactly.

use super::profile::ProfileId;

/// The state of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum State {
    /// It is alive.
    Alive,
    /// At least one member suspects that it has failed.
    Suspect,
    /// Enough members suspect it, but it can still refute the suspicion.
    Unreachable,
    /// It was declared dead. Final for this boot.
    Dead,
    /// It has left the cluster. Final for this boot.
    Left,
}

impl State {
    /// Whether it is dead or has left.
    #[must_use]
    pub fn is_gone(self) -> bool {
        matches!(self, Self::Dead | Self::Left)
    }
}

/// Where an address lies among the addresses of a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct AddressAt(pub(super) u32);

impl AddressAt {
    /// The address is unknown.
    pub(super) const UNKNOWN: Self = Self(0);
}

/// One entry of the table of members. A node keeps one for each member of the whole cluster: at
/// ten thousand nodes these bytes are what membership costs.
#[derive(Clone, Copy, Debug)]
pub(super) struct Member {
    /// The boot in two halves, so that nothing is lost to alignment.
    boot: [u32; 2],
    pub(super) incarnation: u32,
    pub(super) address: AddressAt,
    pub(super) profile: ProfileId,
    pub(super) state: State,
}

/// Most bytes of an entry.
const MEMBER_BYTES_MAX: usize = 32;
const _: () = assert!(size_of::<Member>() + size_of::<u32>() <= MEMBER_BYTES_MAX);

impl Member {
    pub(super) fn new(boot: u64, incarnation: u32, address: AddressAt, state: State) -> Self {
        let boot = [(boot >> 32) as u32, boot as u32];
        Self { boot, incarnation, address, profile: ProfileId::default(), state }
    }

    pub(super) fn boot(&self) -> u64 {
        (u64::from(self.boot[0]) << 32) | u64::from(self.boot[1])
    }

    /// Whether this is that life, and it is not over.
    pub(super) fn lives(&self, boot: u64) -> bool {
        self.boot() == boot && !self.state.is_gone()
    }
}

/// The state of one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberView<'a, P> {
    /// The member.
    pub key: P,
    /// The largest boot known.
    pub boot: u64,
    /// Its SWIM incarnation, which increases when it refutes a suspicion.
    pub incarnation: u32,
    /// Its state.
    pub state: State,
    /// The address at which it can be dialled; empty if unknown.
    pub address: &'a str,
    /// Whether there is an open connection to it.
    pub connected: bool,
    /// Whether gossip keeps a connection to it: it belongs to the same section, or both nodes
    /// represent adjacent sections.
    pub neighbour: bool,
}
