//! Keeps the messages of a node in order when the owner of their key changes.
//!
//! Invariant **KR-1**: a node sends to the next owner of a shard only after the previous one has confirmed
//! that all earlier messages have reached the queue of an owner, from where they move with their key.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::join_all;
use mobula_actors::id::NodeId;
use mobula_actors::wire::Outgoing;
use mobula_actors::{ActorRef, DEADLINE_DEFAULT, SpawnBoxed, Why};

use super::WAITING_MAX;
use super::carrier::KeyCarrier;
use super::directory::Directory;
use super::protocol::KeyMsg;
use super::view::Shard;

/// How long a node waits for a confirmation, before it goes on without one.
pub(super) const CONFIRM_TIMEOUT: Duration = Duration::from_secs(30);
/// How long held casts wait for the next owner, which may still be connecting or have no room yet.
const HOLD_TIMEOUT: Duration = Duration::from_secs(30);
pub(super) const LOOK_AGAIN: Duration = Duration::from_millis(2);

/// Where a node sends the messages for one shard.
#[derive(Default)]
pub(super) enum Route {
    #[default]
    Unused,
    To(NodeId),
    /// The owner has changed. Casts are held, since their senders cannot wait.
    Changing(VecDeque<(KeyCarrier, Outgoing)>),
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
        let Some(peers) = self.peers() else { return };
        let ask = |module: ActorRef<KeyMsg>| {
            module.call(|known| KeyMsg::Leaving { label: self.label().to_owned(), known })
        };
        // A member that does not answer may send a message too late, which is then a dead letter.
        join_all(peers.linked().into_iter().filter_map(|node| peers.module(node)).map(ask)).await;
    }

    /// Moves the route of a shard away from `previous`, in the background (KR-1).
    pub(super) fn change_route(self: &Arc<Self>, shard: Shard, previous: NodeId) -> Route {
        let Some(peers) = self.peers() else { return Route::Unused };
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

    /// Waits until the messages for a shard that have reached this node are in the queue of an owner.
    pub(super) async fn settle(&self, shard: Shard) {
        while self.has_strays.get().is_some_and(|has_strays| has_strays(shard)) {
            tokio::time::sleep(LOOK_AGAIN).await;
        }
    }

    /// Waits until no message is sent to `host` any more, unless no other host is left.
    pub(super) async fn forget(&self, host: NodeId) {
        self.until(|view| !view.staying.contains(&host)).await;
        // A sender reads the view under the lock of its route.
        (0..=Shard::MAX).for_each(|shard| drop(self.route(shard)));
    }
}
