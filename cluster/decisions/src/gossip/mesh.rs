//! Lets the members agree on the size up to which they form a full mesh.
//!
//! A node that was given a size publishes it as a label, so that it reaches all members with its
//! profile, also through nodes of versions that do not read it.
//!
//! Invariant **GM-1**: all members use the smallest size that a living member has published, or their
//! own if there is none.

use super::swim::Swim;
use super::{Peer, Record, SPEAKERS};

/// The prefix of the label with which a node asks all members for a
/// [`section_members_max`](super::Config::section_members_max).
pub const FULL_MESH_LABEL: &str = "mobula.full-mesh=";

#[derive(Debug)]
pub(super) struct Mesh {
    /// The size in use.
    pub(super) members_max: usize,
    /// Whether any member has published another size than this node's. Until then, the table need not
    /// be searched.
    is_mixed: bool,
}

impl Mesh {
    pub(super) fn new(members_max: usize) -> Self {
        Self { members_max, is_mixed: false }
    }

    pub(super) fn note(&mut self, profile: &Record) {
        self.is_mixed |= size_in(profile).is_some_and(|size| size != self.members_max);
    }
}

impl<P: Peer> Swim<P> {
    pub(super) fn agree_on_mesh(&mut self) {
        if self.mesh.is_mixed {
            let living = self.table.iter().filter(|(_, member)| !member.state.is_gone());
            let sizes = living.filter_map(|(_, it)| size_in(self.profiles.get(it.profile.hash())?));
            self.mesh.members_max = sizes.min().unwrap_or(self.config.section_members_max);
        }
    }
}

fn size_in(profile: &Record) -> Option<usize> {
    let size = profile.labels.iter().find_map(|label| label.strip_prefix(FULL_MESH_LABEL))?;
    Some(SPEAKERS.max(size.parse().ok()?))
}
