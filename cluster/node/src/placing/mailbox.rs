//! Moves the mailbox of a child that continues on another node (FW-1 of `hosting::forwarding`).

use std::time::Duration;

use mobula_actors::id::NodeId;
use mobula_actors::spawner::Request;
use mobula_actors::{CallError, OnRestart, Why};
use tokio::sync::watch;
use tokio::time::sleep;

use crate::hosting::forwarding::Move;
use crate::hosting::protocol::HostingMsg;
use crate::placing::Placer;

/// How long a home waits for a mailbox to be forwarded.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(600);
/// The same without a connection to the previous node.
const FORWARD_TIMEOUT_SHORT: Duration = Duration::from_secs(3);
const RENEW_INTERVAL: Duration = Duration::from_secs(1);

/// Marks a mailbox that has left one node, and whose actor has not started on the next.
type Travelling = watch::Receiver<()>;

impl Placer {
    /// Has the waiting messages of a child forwarded to the node with its new reservation (FW-1),
    /// and ends its previous cell. The messages count as travelling until the result is dropped.
    pub(crate) async fn bring_mailbox(
        &self,
        request: &Request,
        to: NodeId,
        reservation: u128,
    ) -> Option<Travelling> {
        let (actor, epoch) = (request.order.id, request.order.epoch);
        let last_run = || Some(request.previous.as_ref()?.node().unwrap_or(self.hosting.peers.id));
        // On the same node, the actor continues in its cell.
        let from =
            self.routing.children.failed_at(actor).or_else(last_run).filter(|from| *from != to)?;
        let mut travelling =
            (request.order.on_restart == OnRestart::Keep).then(|| self.travelling.subscribe());
        if travelling.is_some()
            && let Err(why) = self.forward(from, Move { actor, epoch, to, reservation }).await
        {
            tracing::debug!(target: "mobula::node", %actor, %from, %why, "a mailbox could not be forwarded");
            travelling = None;
        }
        self.hosting.peers.tell(from, HostingMsg::Retire { actor, epoch });
        travelling
    }

    /// Waits until no mailbox of a child is between two runs on different nodes, where it would be lost with this home
    /// (RE-3).
    pub(crate) async fn mailboxes_arrived(&self) {
        self.travelling.closed().await;
    }

    /// Returns when `from` has forwarded the mailbox, or the connection to it has failed (FW-4).
    async fn forward(&self, from: NodeId, order: Move) -> Result<(), CallError> {
        let service = self.peers.module(from).ok_or(CallError::Rejected(Why::NoRoute))?;
        let answered = async {
            let may_wait = from == self.peers.id
                || self.peers.open_link(from, FORWARD_TIMEOUT_SHORT).await.is_some();
            let timeout = if may_wait { FORWARD_TIMEOUT } else { FORWARD_TIMEOUT_SHORT };
            service.call(|done| HostingMsg::Forward { order, done }).timeout(timeout).await
        };
        tokio::select! {
            done = answered => done,
            never = self.keep_renewing(order) => match never {},
        }
    }

    async fn keep_renewing(&self, Move { to, reservation, .. }: Move) -> ! {
        loop {
            sleep(RENEW_INTERVAL).await;
            self.peers.tell(to, HostingMsg::Renew { reservation });
        }
    }
}
