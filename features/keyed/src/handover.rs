//! Hands the keys of a shard to its next owner, each at its own pace.
//!
//! A shard moves at once. The keys whose actors are still busy are *leaving* on the previous owner, and
//! *awaited* on the next owner, which serves all other keys meanwhile.
//!
//! An actor that cannot leave yet *stays*. The owner then passes the messages for its key back to it.
//!
//! Invariants:
//! - **KH-1** An owner starts no actor for a key that is leaving a living host.
//! - **KH-2** A key stops leaving only when the owner has its last checkpoint and its waiting messages.
//!   These go before all messages that a later owner has accepted.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use mobula_actors::carrier::Forwarded;
use mobula_actors::id::NodeId;
use mobula_actors::wire::{self, Schema};
use mobula_actors::{CallError, Kind, Reply, Why};
use mobula_node::keys::{Mail, actor_of_key, hash_of};
use mobula_node::{Node, extension};
use tokio::time::{Instant, sleep};

use crate::keeper::KeyCheckpoints;
use crate::limits::VIEW_INTERVAL;
use crate::protocol::{Entry, Leaver, Parcel, Request};
use crate::sharding::{Backlog, Inbox, Place, Queued, Shard, shard_of};
use crate::shards::{HANDOVER_POLL, Shards};

/// How long a shard waits for its actors, so that most of them need not be awaited one by one.
const QUICK_KEYS_TIMEOUT: Duration = Duration::from_millis(100);
/// How long the receiver of messages may take to confirm them.
const PASS_TIMEOUT: Duration = Duration::from_secs(60);

/// Which way the messages of a key are passed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Direction {
    /// To the owner of the shard.
    ToOwner,
    /// From the owner to the host on which the actor stays.
    Back,
}

/// The side of the previous owner.
impl<A: Kind> Shards<A> {
    /// Stops serving the shards, and lets their keys leave.
    pub(crate) fn let_go(&self, shards: &[Shard]) {
        self.activations.detach(|| {
            let release = |shard: &Shard| {
                let mut replica = self.replicas.get(*shard);
                let held = replica.ownership.as_mut().filter(|held| !held.released)?;
                held.released = true;
                Some((*shard, held.term))
            };
            shards.iter().filter_map(release).collect()
        });
        self.replicas.lost.notify_one();
    }

    /// Gives the actors of the shards a moment to end, and returns the keys that are still leaving.
    pub(crate) async fn slow_leavers(&self, shards: &[Shard]) -> Vec<Leaver> {
        let deadline = Instant::now() + QUICK_KEYS_TIMEOUT;
        let is_running = |shard: &Shard| !self.replicas.get(*shard).running.is_empty();
        while shards.iter().any(is_running) && Instant::now() < deadline {
            sleep(HANDOVER_POLL).await;
        }
        self.activations.leavers(shards)
    }

    /// Lets the node that has claimed the shard store the latest checkpoint of a leaving key.
    pub(crate) async fn confirm_state(&self, keeper: &KeyCheckpoints) {
        let promised = self.replicas.get(keeper.shard).promised;
        let Some(entry) = keeper.unconfirmed() else { return };
        let Some((term, owner)) = promised else { return };
        let (key, version) = (keeper.key.clone(), entry.version);
        match self.ask(owner, |reply| Request::Confirm { key, entry, term, reply }).await.flatten()
        {
            Some(true) => keeper.acknowledge(version),
            Some(false) => {
                tracing::error!(target: "mobula::keyed", kind = A::NAME, key = keeper.key, "the last checkpoint of a key is lost, because another node has started the key");
                keeper.give_up();
            }
            // The owner has not answered or does not serve the shard yet. The caller tries again.
            None => {}
        }
    }

    /// Offers the contents of an inbox to the owner. Returns `false` if they cannot be passed as a
    /// parcel, and have to be sent one by one.
    pub(crate) async fn pass_to_owner(&self, inbox: &Inbox<A::Msg>) -> bool {
        let Some(owner) = self.directory.view().owner(inbox.shard) else { return false };
        self.pass(owner, inbox, Direction::ToOwner).await
    }

    /// Sends the contents of an inbox to `host` in parcels. What it has not taken returns to the inbox.
    /// Returns `false` if another attempt would be refused as well.
    async fn pass(&self, host: NodeId, inbox: &Inbox<A::Msg>, direction: Direction) -> bool {
        let Some(node) = self.directory.node() else { return true };
        let Backlog { messages, mut groups } = inbox.take_backlog();
        let (mut places, encoded) = encode(&node, inbox, messages);
        let mut waiting = encoded.into_iter().peekable();
        let mut taken = Ok(false);
        let mut batch = Mail::next_batch(&mut waiting);
        while !batch.is_empty() || !groups.is_empty() {
            let parcel = Parcel {
                key: inbox.key.to_string(),
                places: places.iter().take(batch.len()).copied().collect(),
                groups: groups.clone(),
                is_back: direction == Direction::Back,
            };
            let to = (host, actor_of_key(self.activations.label(), &inbox.key));
            let count = batch.len();
            let send = |mail| self.send_parcel(host, inbox, parcel, mail, count);
            taken = Mail::send(&node, to, Schema::of::<A::Msg>(), &mut batch, send).await;
            if taken != Ok(true) {
                break;
            }
            places.drain(..count);
            batch = Mail::next_batch(&mut waiting);
            // The groups travel with the first parcel only.
            groups = Vec::new();
        }
        let queued = |(forwarded, place): (Forwarded, Option<Place>)| {
            let deadline = forwarded.deadline;
            Some(Queued { message: *forwarded.into_message().downcast().ok()?, deadline, place })
        };
        let messages = batch.into_iter().chain(waiting).zip(places).filter_map(queued).collect();
        inbox.restore(Backlog { messages, groups });
        !matches!(
            taken,
            Err(CallError::Rejected(Why::Incompatible(_) | Why::TooLarge { .. } | Why::Denied(_)))
        )
    }

    /// Returns whether the `count` messages have left this node for good.
    async fn send_parcel(
        &self,
        host: NodeId,
        inbox: &Inbox<A::Msg>,
        parcel: Parcel,
        mail: Mail,
        count: usize,
    ) -> Result<bool, CallError> {
        let service = self.service_on(host).ok_or(CallError::Rejected(Why::Unreachable))?;
        match service
            .call(|reply| Request::Pass { parcel, mail, reply }.into())
            .timeout(PASS_TIMEOUT)
            .await
        {
            // The messages may have arrived, and must not be handled twice.
            Err(CallError::Unknown(_)) => {
                inbox.report_lost(|| Why::Unreachable, count);
                Ok(true)
            }
            answer => answer,
        }
    }
}

/// The side of the next owner.
impl<A: Kind> Shards<A> {
    /// Stores the checkpoint of an awaited key, and answers once the backup has it.
    pub(crate) fn store_confirmed(
        &self,
        from: NodeId,
        key: &str,
        entry: Entry,
        term: u64,
        reply: Reply<Option<bool>>,
    ) {
        let mut replica = self.replicas.get(shard_of(key));
        // This node has not finished its takeover in that term, so the sender has to ask again.
        let Some(held) = replica.ownership.as_ref().filter(|held| held.term >= term) else {
            return reply.send(None);
        };
        let is_awaited =
            held.awaited.get(&hash_of(key)).is_some_and(|hosts| hosts.contains_key(&from));
        let is_latest = replica.entries.get(key).is_none_or(|known| known.version <= entry.version);
        if is_awaited && is_latest {
            replica.write(key, entry, Box::new(move || reply.send(Some(true))));
            self.replicas.note_changes([shard_of(key)]);
            self.replicas.taken.notify_one();
        } else {
            // A shard that this node has let go itself may yet be claimed by a node that awaits the key.
            let is_final = !held.released;
            drop(replica);
            reply.send(is_final.then_some(false));
        }
    }

    /// Takes the messages of a key, if this node can have them handled. Returns whether it has.
    pub(crate) fn receive_parcel(&self, from: NodeId, parcel: Parcel, mail: Mail) -> bool {
        let Some(node) = self.directory.node() else { return false };
        let Parcel { key, places, groups, is_back } = parcel;
        let open = || {
            let opened = mail.open(&node, from, actor_of_key(self.activations.label(), &key));
            let queued = |(position, message, deadline)| Queued {
                message,
                deadline,
                place: places.get::<usize>(position).copied().flatten(),
            };
            Backlog { messages: opened.into_iter().map(queued).collect(), groups }
        };
        if is_back {
            self.activations.receive_back(&key, open)
        } else {
            self.activations.receive(
                &key,
                || self.replicas.get(shard_of(&key)).serving().is_some(),
                open,
            )
        }
    }

    /// Waits a moment for a key that cannot start yet. If its actor stays on another host, the messages go
    /// there.
    pub(crate) async fn wait_for_key(&self, inbox: &Inbox<A::Msg>) {
        let staying = self.replicas.get(inbox.shard).serving().and_then(|held| {
            // If the key is leaving two hosts, the second host holds messages that are older than those
            // here. These must not overtake them (KH-2).
            let hosts = held.awaited.get(&inbox.hash).filter(|hosts| hosts.len() == 1)?;
            hosts.iter().find_map(|(host, stays)| stays.then_some(*host))
        });
        if let Some(host) = staying {
            self.pass(host, inbox, Direction::Back).await;
        }
        sleep(VIEW_INTERVAL).await;
    }

    /// Finds out which awaited keys have arrived (KH-1).
    pub(crate) async fn follow_leavers(self: Arc<Self>) {
        loop {
            sleep(VIEW_INTERVAL).await;
            let mut awaited = BTreeMap::<NodeId, BTreeSet<(Shard, u64)>>::new();
            for shard in 0..=Shard::MAX {
                let replica = self.replicas.get(shard);
                let Some(held) = &replica.ownership else { continue };
                for host in held.awaited.values().flat_map(BTreeMap::keys) {
                    awaited.entry(*host).or_default().insert((shard, held.term));
                }
            }
            if awaited.is_empty() {
                self.replicas.awaits.notified().await;
            }
            join_all(awaited.into_iter().map(|(host, shards)| self.ask_for_leavers(host, shards)))
                .await;
        }
    }

    /// Stops awaiting the keys that have left `host`, and notes which of the others stay there.
    async fn ask_for_leavers(&self, host: NodeId, terms: BTreeSet<(Shard, u64)>) {
        let shards = terms.iter().map(|(shard, _)| *shard).collect();
        let leavers = match self.ask(host, |reply| Request::Leavers { shards, reply }).await {
            Some(leavers) => leavers,
            // A living host that does not answer may still run the keys (KH-1).
            None if self.directory.view().hosts.contains(&host) => return,
            // Nothing more will come from a host that is gone.
            None => Vec::new(),
        };
        let leavers =
            BTreeMap::from_iter(leavers.into_iter().map(|leaver| (leaver.hash, leaver.stays)));
        for (shard, term) in terms {
            let mut replica = self.replicas.get(shard);
            // The answer is out of date if the shard has been claimed again meanwhile.
            let Some(held) = replica.ownership.as_mut().filter(|held| held.term == term) else {
                continue;
            };
            let awaited = held.awaited.len();
            held.awaited.retain(|hash, hosts| {
                if hosts.remove(&host).is_some() {
                    hosts.extend(leavers.get(hash).map(|stays| (host, *stays)));
                }
                !hosts.is_empty()
            });
            if held.awaited.len() < awaited {
                replica.reschedule_all();
            }
        }
    }
}

/// Encodes messages for another node, and returns their places beside them. A message that cannot be
/// encoded becomes a dead letter.
fn encode<M: mobula_actors::Protocol>(
    node: &Node,
    inbox: &Inbox<M>,
    messages: VecDeque<Queued<M>>,
) -> (VecDeque<Option<Place>>, Vec<Forwarded>) {
    let carrier = extension::carrier(node);
    let encode = |Queued { message, deadline, place }: Queued<M>| match carrier
        .as_ref()
        .ok_or(Why::Unreachable)
        .and_then(|carrier| wire::pass_on_named(carrier, &message))
    {
        Ok(outgoing) => Some((place, Forwarded::new(outgoing, deadline, Box::new(message)))),
        Err(why) => {
            inbox.report_lost(|| why, 1);
            wire::discarding(|| Why::Unreachable, || drop(message));
            None
        }
    };
    messages.into_iter().filter_map(encode).unzip()
}
