//! The subscriptions of keys to topics, which last while their actors sleep.
//!
//! A subscription needs code, which only the `start` of its actor can name. So a node that takes a shard
//! starts the keys that had subscriptions elsewhere. It finds them in *lists*, which are entries of the shard
//! beside the checkpoints, and are copied like them. The name of a list begins with NUL, which no key can have.
//!
//! Invariant **KS-1**: a key that has subscribed is started on each node that takes its shard, even if it sleeps
//! and its previous node has died.

use std::any::Any;
use std::ops::Bound;
use std::sync::Arc;

use mobula_actors::id::ActorId;
use mobula_actors::{Kind, SpawnBoxed};
use mobula_node::extension;
use mobula_node::keys::{actor_of_key, hash_of};
use mobula_node::topics::internals::{KeyHost, Offer, Relay};
use serde_bytes::ByteBuf;

use crate::protocol::Entry;
use crate::replica::Replica;
use crate::sharding::{Shard, shard_of};
use crate::shards::Shards;

/// The subscribers of a topic in one shard are spread over so many lists, since each change rewrites one.
const LISTS_PER_TOPIC: u64 = 16;

/// The subscribers among the keys of a kind.
pub(crate) trait Subscribers: KeyHost {
    /// Ends all subscriptions of a key whose state is deleted.
    fn unsubscribe_all(&self, key: &str);

    /// Has the next run of a key told that it has returned to its last checkpoint.
    fn note_crash(&self, key: &str);

    fn has_subscribed(&self, key: &str) -> bool;
}

impl<A: Kind> KeyHost for Shards<A> {
    fn id(&self, key: &str) -> ActorId {
        actor_of_key(self.activations.label(), key)
    }

    fn serves(&self, shard: Shard) -> bool {
        self.replicas.get(shard).serving().is_some()
    }

    fn offer(&self, shard: Shard, key: &str, message: &mut dyn Any) -> Offer {
        let message = message.downcast_mut::<Option<A::Msg>>().and_then(Option::take);
        let is_taken =
            message.is_some_and(|it| self.activations.offer(key, it, || self.serves(shard)));
        if is_taken { Offer::Taken } else { Offer::Refused }
    }

    fn remember(&self, key: &str, topic: &str) -> bool {
        self.set_listed(key, topic, true)
    }

    fn forget(&self, key: &str, topic: &str) {
        self.set_listed(key, topic, false);
    }
}

impl<A: Kind> Subscribers for Shards<A> {
    fn unsubscribe_all(&self, key: &str) {
        for (topic, relay) in self.topics_of(key) {
            self.forget(key, &topic);
            relay.inspect(|relay| relay.unsubscribe(self.id(key)));
        }
    }

    fn note_crash(&self, key: &str) {
        self.topics_of(key)
            .filter_map(|(_, relay)| relay)
            .for_each(|relay| relay.note_crash(self.id(key)));
    }

    fn has_subscribed(&self, key: &str) -> bool {
        self.topics_of(key).next().is_some()
    }
}

impl<A: Kind> Shards<A> {
    /// Starts the keys of a shard whose subscriptions are not on this node yet (KS-1).
    pub(crate) fn start_subscribers(self: &Arc<Self>, shard: Shard) {
        let lists = |(name, list): (&str, &Entry)| Some((name.get(1..)?.to_owned(), list.clone()));
        let lists = Vec::from_iter(self.replicas.get(shard).lists("\0").filter_map(lists));
        let Some(node) = self.directory.node().filter(|_| !lists.is_empty()) else { return };
        let (this, weak) = (self.clone(), node.downgrade());
        // The table of a topic belongs to the runtime of the actors.
        extension::engine(&node).runtime().spawn_boxed(async move {
            for (topic, list) in lists {
                let relay = weak.upgrade().and_then(|node| Relay::find(&node, &topic));
                let is_here = |key: &&str| relay.as_ref().is_some_and(|it| it.has(this.id(key)));
                keys(&list).filter(|key| !is_here(key)).for_each(|key| this.activations.rouse(key));
            }
        });
    }

    /// Returns the topics to which a key has subscribed, each with its relay if this node has one.
    fn topics_of(&self, key: &str) -> impl Iterator<Item = (String, Option<Arc<Relay>>)> {
        let topics = {
            let (replica, prefix) = (self.replicas.get(shard_of(key)), list_name(key, ""));
            let lists = replica.lists(&prefix).filter(|(_, list)| keys(list).any(|it| it == key));
            Vec::from_iter(lists.map(|(topic, _)| topic.to_owned()))
        };
        topics.into_iter().map(|topic| {
            let relay = self.directory.node().and_then(|node| Relay::find(&node, &topic));
            (topic, relay)
        })
    }

    /// Returns whether the key was in its list. Only the owner of the shard can change that.
    fn set_listed(&self, key: &str, topic: &str, is_listed: bool) -> bool {
        let (mut replica, name) = (self.replicas.get(shard_of(key)), list_name(key, topic));
        let mut all = Vec::from_iter(replica.entries.get(&name).into_iter().flat_map(keys));
        let was_listed = all.contains(&key);
        if let Some(version) = replica.next_version(&name).filter(|_| was_listed != is_listed) {
            all.retain(|other| *other != key);
            all.extend(is_listed.then_some(key));
            let state = (!all.is_empty()).then(|| ByteBuf::from(all.join("\0")));
            replica.write(&name, Entry::new(version, state), Box::new(|| ()));
            self.replicas.note_changes([shard_of(key)]);
        }
        was_listed
    }
}

impl Replica {
    /// Returns the lists whose names begin with `prefix`, by the rest of their names.
    fn lists<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = (&'a str, &'a Entry)> {
        let from = self.entries.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
        from.map_while(move |(name, list)| Some((name.strip_prefix(prefix)?, list)))
    }
}

pub(crate) fn is_list(name: &str) -> bool {
    name.starts_with('\0')
}

/// NUL, a hexadecimal digit, and the topic. The lowest byte of the hash has chosen the shard.
fn list_name(key: &str, topic: &str) -> String {
    format!("\0{:x}{topic}", (hash_of(key) >> 8) % LISTS_PER_TOPIC)
}

/// A list has NUL between its keys.
fn keys(list: &Entry) -> impl Iterator<Item = &str> {
    let text = list.state.as_ref().and_then(|state| str::from_utf8(state).ok());
    text.into_iter().flat_map(|text| text.split('\0'))
}
