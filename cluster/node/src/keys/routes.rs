//! Keeps the messages of a node in order when the owner of their key changes.
//!
//! Invariant **KR-1**: a node sends to the next owner of a shard only after the previous one has confirmed
//! that all earlier messages have reached the queue of an owner, from where they move with their key.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::FutureExt;
use futures::future::join_all;
use mobula_actors::id::NodeId;
use mobula_actors::wire::Outgoing;
use mobula_actors::{ActorRef, DEADLINE_DEFAULT, Reply, SpawnBoxed, Why, protocol};
use serde::{Deserialize, Serialize};

use super::WAITING_MAX;
use super::carrier::KeyCarrier;
use super::directory::{Directory, gateway_id};
use super::lists::KindLists;
use super::view::Shard;
use crate::Node;
use crate::access::authority::Violation;
use crate::members::peers::Peers;
use crate::protocol::NodeProtocol;

/// How long a node waits for a confirmation, before it goes on without one.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(30);
/// How long held casts wait for the next owner, which may still be connecting or have no room yet.
const HOLD_TIMEOUT: Duration = Duration::from_secs(30);
const LOOK_AGAIN: Duration = Duration::from_millis(2);

/// Where a node sends the messages for one shard.
#[derive(Default)]
pub(super) enum Route {
    #[default]
    Unused,
    To(NodeId),
    /// The owner has changed. Casts are held, since their senders cannot wait.
    Changing(VecDeque<(KeyCarrier, Outgoing)>),
}

/// The requests with which senders find hosts and keep messages in order.
#[derive(Serialize, Deserialize)]
pub(crate) enum KeyMsg {
    /// Answers when the earlier messages for this shard have reached an owner (KR-1).
    Settle { label: String, shard: Shard, settled: Reply<()> },
    /// Answers when the receiver sends no more messages for these keys to the sender, which leaves.
    Leaving { label: String, known: Reply<()> },
    /// Asks for the kinds of the receiver that have no label of their own.
    List { kinds: Reply<Vec<u64>> },
}
protocol!(KeyMsg = "mobula.keys/1", cold);

impl NodeProtocol for KeyMsg {
    type Module = KindLists;

    fn check(&self, _: NodeId, _: &KindLists) -> Result<(), Violation> {
        Ok(())
    }

    async fn handle(self, from: NodeId, lists: Arc<KindLists>) {
        let (label, shard, reply) = match self {
            Self::Settle { label, shard, settled } => (label, Some(shard), settled),
            Self::Leaving { label, known } => (label, None, known),
            Self::List { kinds } => return kinds.send(lists.own_kinds()),
        };
        let Some(directory) = Directory::existing(&lists.peers.engine, &label) else {
            return reply.send(());
        };
        let confirm = async move {
            match shard {
                Some(_) => directory.settle(shard).await,
                None => directory.forget(from).await,
            }
            reply.send(());
        };
        let confirm = tokio::time::timeout(CONFIRM_TIMEOUT, confirm).map(drop);
        lists.peers.system.runtime().spawn_boxed(confirm);
    }
}

impl Route {
    /// Holds a cast until the route has changed. A call waits with its caller.
    pub(super) fn hold(&mut self, carrier: &KeyCarrier, message: &mut Outgoing) -> Result<(), Why> {
        match self {
            Self::Changing(held) if message.calls.is_empty() && held.len() < WAITING_MAX => {
                if !message.is_named {
                    return Err(message.ask_for_names());
                }
                held.push_back((carrier.clone(), std::mem::take(message)));
                Ok(())
            }
            _ => Err(Why::Moving),
        }
    }
}

impl Directory {
    /// Makes all members stop sending to this node, which leaves, and waits until their messages are here.
    pub async fn send_away(&self) {
        let Some(peers) = self.node().as_ref().and_then(peers) else { return };
        let ask = |module: ActorRef<KeyMsg>| {
            module.call(|known| KeyMsg::Leaving { label: self.label().to_owned(), known })
        };
        // A member that does not answer may send a message too late, which is then a dead letter.
        join_all(peers.linked().into_iter().filter_map(|node| peers.module(node)).map(ask)).await;
        self.settle(None).await;
    }

    /// Moves the route of a shard away from `previous`, in the background (KR-1).
    pub(super) fn change_route(self: &Arc<Self>, shard: Shard, previous: NodeId) -> Route {
        let Some(peers) = self.node().as_ref().and_then(peers) else { return Route::Unused };
        let directory = self.clone();
        peers.system.runtime().clone().spawn_boxed(async move {
            if let Some(module) =
                peers.module(previous).filter(|_| peers.membership.is_living(previous))
            {
                let label = directory.label().to_owned();
                // If this fails, the order is lost, but no message.
                let _ = module
                    .call(|settled| KeyMsg::Settle { label, shard, settled })
                    .timeout(CONFIRM_TIMEOUT)
                    .await;
            }
            directory.send_held(shard).await;
        });
        Route::Changing(VecDeque::new())
    }

    async fn send_held(&self, shard: Shard) {
        let owner = self.view().owner(shard);
        let held_until = Instant::now() + HOLD_TIMEOUT;
        loop {
            let (carrier, message) = {
                let mut route = self.route(shard);
                let Route::Changing(held) = &mut *route else { return };
                let Some(next) = held.pop_front() else {
                    return *route = owner.map_or(Route::Unused, Route::To);
                };
                next
            };
            let until = held_until.max(Instant::now() + DEADLINE_DEFAULT);
            if let Err((_, why)) = carrier.deliver_past_route(owner, message, until, None).await {
                carrier.report_lost(why);
            }
        }
    }

    /// Waits until the messages that have reached this node are in the queue of an owner.
    async fn settle(&self, shard: Option<Shard>) {
        let Some(peers) = self.node().as_ref().and_then(peers) else { return };
        let Some(gateway) = peers.engine.exported(gateway_id(self.label(), peers.id)) else {
            return;
        };
        let gateway = gateway.control();
        let goal = gateway.inspect().handled + gateway.backlog() as u64;
        while gateway.backlog() > 0 && gateway.inspect().handled < goal {
            tokio::time::sleep(LOOK_AGAIN).await;
        }
        // The gateway may still be busy with the last of them.
        let (sender, is_between) = tokio::sync::oneshot::channel::<()>();
        gateway.probe(Box::new(move |_| drop(sender)));
        let _ = is_between.await;
        while self.has_strays.get().zip(shard).is_some_and(|(has_strays, shard)| has_strays(shard))
        {
            tokio::time::sleep(LOOK_AGAIN).await;
        }
    }

    /// Waits until no message is sent to `host` any more, unless no other host is left.
    async fn forget(&self, host: NodeId) {
        while self.view().staying.contains(&host) {
            tokio::time::sleep(LOOK_AGAIN).await;
        }
        // A sender reads the view under the lock of its route.
        (0..=Shard::MAX).for_each(|shard| drop(self.route(shard)));
    }
}

fn peers(node: &Node) -> Option<Arc<Peers>> {
    Some(node.cluster()?.peers.clone())
}
