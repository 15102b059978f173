//! In a large cluster, only nodes that use the same group exchange members. They register at the two
//! nodes that would store a name like that of the group, and subscribe to the users that they find there.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::join_all;
use mobula_actors::id::NodeId;
use tokio::time::{sleep, timeout};

use crate::groups::exchange::{ASK_AGAIN, ASK_TIMEOUT, Groups};
use crate::groups::protocol::GroupMsg;
use crate::groups::rendezvous::RENEW_INTERVAL;
use crate::names::directory::NameDirectories;
use crate::routing::shapes::NAME_BYTES_MAX;

/// The pause after a registration has failed.
const RETRY: Duration = Duration::from_secs(1);

/// Where and how this node registers for a group.
#[derive(PartialEq)]
struct Registration {
    keepers: Vec<NodeId>,
    has_members: bool,
}

impl Groups {
    /// Keeps this node registered for the groups that it uses, until it stops.
    pub(crate) async fn find_partners(self: Arc<Self>) {
        let (mut registered, mut renewed) = (HashMap::new(), Instant::now());
        loop {
            if renewed.elapsed() >= RENEW_INTERVAL {
                renewed = Instant::now();
                registered.clear();
                self.rendezvous.lock().expire(renewed);
            }
            let is_done = self.register_all(&mut registered).await;
            if !is_done || !registered.is_empty() {
                sleep(ASK_AGAIN).await;
            }
            let pause = if is_done { RENEW_INTERVAL } else { RETRY };
            // Either way, the next round begins.
            let _ = timeout(pause, self.uses_changed.notified()).await;
        }
    }

    /// Registers this node for a group at once. What fails is repeated in the background.
    pub(super) async fn register_now(&self, group: &str) {
        let keepers = NameDirectories::among(&self.peers.membership.living()).of(group);
        let has_members = self.has_members_here(group);
        self.register(group, &Registration { keepers, has_members }).await;
    }

    /// Handles the registration of a node.
    pub(super) fn enter_user(
        &self,
        group: String,
        node: NodeId,
        has_members: bool,
    ) -> Option<Vec<NodeId>> {
        (group.len() <= NAME_BYTES_MAX).then_some(())?;
        self.rendezvous.lock().enter(group, node, has_members, Instant::now())
    }

    pub(super) fn add_partner(&self, node: NodeId) {
        self.partners.lock().insert(node);
        self.hear_groups(node);
    }

    /// Makes the registrations that are new or have changed, and returns whether all succeeded.
    async fn register_all(&self, registered: &mut HashMap<String, Registration>) -> bool {
        let mut wanted = self.registrations();
        wanted.retain(|(group, registration)| registered.get(group) != Some(registration));
        let results = join_all(wanted.iter().map(|(group, how)| self.register(group, how))).await;
        let done = wanted.into_iter().zip(&results).filter(|(_, is_done)| **is_done);
        registered.extend(done.map(|(registration, _)| registration));
        !results.contains(&false)
    }

    fn registrations(&self) -> Vec<(String, Registration)> {
        let groups =
            if self.peers.membership.connects_on_demand() { self.in_use() } else { Vec::new() };
        if groups.is_empty() {
            return Vec::new();
        }
        let keepers = NameDirectories::among(&self.peers.membership.living());
        let describe = |(group, has_members): (String, bool)| {
            let keepers = keepers.of(&group);
            (group, Registration { keepers, has_members })
        };
        groups.into_iter().map(describe).collect()
    }

    async fn register(&self, group: &str, registration: &Registration) -> bool {
        let has_members = registration.has_members;
        let ask = |keeper: NodeId| async move {
            let request = |users| GroupMsg::Uses { group: group.to_owned(), has_members, users };
            self.peers.module(keeper)?.call(request).timeout(ASK_TIMEOUT).await.ok()?
        };
        let answers = join_all(registration.keepers.iter().map(|keeper| ask(*keeper))).await;
        // What this node has heard while the cluster was small may be out of date.
        let mut users: BTreeSet<NodeId> = self.known_hosts(group);
        users.extend(answers.iter().flatten().flatten());
        let subscribed = join_all(users.into_iter().map(|user| self.subscribe(user))).await;
        !answers.contains(&None) && !subscribed.contains(&false)
    }

    async fn subscribe(&self, node: NodeId) -> bool {
        if self.peers.membership.is_gone(node) || self.partners.lock().contains(&node) {
            return true;
        }
        let Some(module) = self.peers.module(node) else { return false };
        let answer = module.call(|done| GroupMsg::Subscribe { done }).timeout(ASK_TIMEOUT).await;
        answer.map(|()| self.add_partner(node)).is_ok()
    }
}
