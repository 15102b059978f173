//! Decides whether and where an [exclusive](mobula_actors::Spec::exclusive) actor may start.
//!
//! Invariant **OW-1**: without an ownership authority, an exclusive actor is started by a node that
//! is alone, or not at all.

use mobula_actors::spawner::Request;
use mobula_actors::{Settings, SpawnError};

use crate::placing::Placer;

impl Placer {
    /// Refuses an exclusive actor if nothing could prevent a second run (OW-1).
    pub(crate) async fn own(&self, request: &Request) -> Result<(), SpawnError> {
        let membership = &self.peers.membership;
        let is_alone = || membership.is_alone() && !membership.awaits_seeds();
        if !request.settings.exclusive || self.hosting.authority.initialized() || is_alone() {
            return Ok(());
        }
        let why = "in a cluster, an exclusive actor needs an ownership authority: give this node \
                   a journal with `.durable(..)`";
        Err(SpawnError::Refused(why.into()))
    }

    /// Restricts an exclusive actor to the nodes that share the authority of this one.
    pub(super) fn require_authority(&self, settings: &mut Settings) {
        if settings.exclusive
            && let Some(authority) = self.hosting.authority.get()
        {
            settings.demand.required_labels.push(authority.label());
        }
    }
}
