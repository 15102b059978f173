//! Joins the members that mDNS finds on the local network.

use std::sync::Arc;

use mobula_net::Net;

use crate::members::dials::REDIAL_INTERVAL;
use crate::members::peers::Peers;

impl Peers {
    /// Dials the peers that gossip does not know, until the node stops or is fenced.
    pub(crate) async fn find_on_lan(self: Arc<Self>) {
        while self.net(Net::has_mdns) == Some(true) && !self.membership.is_fenced() {
            self.dial_found();
            tokio::time::sleep(REDIAL_INTERVAL).await;
        }
    }

    fn dial_found(&self) {
        let gossip = &self.membership.driven().gossip;
        let is_alone = gossip.living_count() <= 1;
        self.net(|net| net.dial_found(&|key| is_alone || gossip.member(key).is_none()));
    }
}
