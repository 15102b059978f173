//! Lists the keys of a kind, and finds the actor or the checkpoint of one.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use mobula_actors::carrier::BoxFuture;
use mobula_actors::{CallError, Control, Exit, Kind};
use mobula_node::Node;
use mobula_node::keys::{ActorAndCheckpoint, KeyPage, KeyedActors, ReminderStatus};

use crate::journal::Record;
use crate::keeper::KeyCheckpoints;
use crate::protocol::{Entry, Reminder};
use crate::replica::Replica;
use crate::service::label;
use crate::sharding::{Directory, Shard, shard_of};
use crate::shards::Shards;
use crate::subscriptions::is_list;

/// The number of keys in one answer.
const PAGE_KEYS: usize = 1_000;

/// Returns the keys of the kind `A` that are awake, or have a checkpoint or a reminder, in their order. It wakes none
/// of them. A key that is created or deleted meanwhile may be listed or not.
///
/// # Errors
/// Returns [`CallError::Rejected`] if this node lacks the right `checkpoint`, or if some keys have no host for 5 s.
///
/// # Examples
/// ```no_run
/// # async fn run<Cart: mobula_actors::Kind<Args = String>>(node: mobula_node::Node) -> Result<(), mobula_actors::CallError> {
/// for customer in mobula_keyed::list::<Cart>(&node).await? {
///     println!("{customer} has a cart");
/// }
/// # Ok(())
/// # }
/// ```
pub async fn list<A: Kind<Args = String>>(node: &Node) -> Result<Vec<String>, CallError> {
    Directory::of(node, &label::<A>()).list_keys().await
}

/// Returns the reminders of a key, the earliest first, as its latest checkpoint has them. It does not wake the key.
///
/// # Errors
/// As for [`list`].
///
/// # Examples
/// ```no_run
/// # async fn run<Offer: mobula_actors::Kind<Args = String>>(node: mobula_node::Node) -> Result<(), mobula_actors::CallError> {
/// let reminders = mobula_keyed::reminders::<Offer>(&node, "piano").await?;
/// # Ok(())
/// # }
/// ```
pub async fn reminders<A: Kind<Args = String>>(
    node: &Node,
    key: &str,
) -> Result<Vec<ReminderStatus>, CallError> {
    Directory::of(node, &label::<A>()).reminders_of(key).await
}

impl<A: Kind> KeyedActors for Shards<A> {
    fn kill(&self, key: &str) {
        self.keeper_of(key).inspect(|keeper| keeper.kill(Exit::Killed));
    }

    fn keys<'a>(&'a self, shard: Shard, from: &'a str) -> BoxFuture<'a, Option<KeyPage>> {
        Box::pin(async move {
            self.is_complete(shard).then_some(())?;
            let Some((store, kind)) = self.replicas.journal.get() else {
                return Some(self.keys_in_memory(shard, from));
            };
            if shard != 0 {
                return Some(self.keys_in_memory(shard, from));
            }
            // The pages are those of the database, so the first one takes all others along.
            let (mut keys, mut next) = (Vec::new(), from.is_empty().then(String::new));
            while let Some(page) = next.map(|from| self.keys_in_memory(shard, &from)) {
                keys.extend(page.keys);
                next = page.next;
            }
            let page = store.keys(kind, from).await;
            keys.extend(page.keys);
            Some(KeyPage { keys, next: page.next })
        })
    }

    fn find<'a>(&'a self, key: &'a str) -> BoxFuture<'a, Option<ActorAndCheckpoint>> {
        Box::pin(async move {
            let checkpoint = self.entry_of(key).await?.state.map(|state| state.into_vec().into());
            Some((self.actor_of(key), checkpoint))
        })
    }

    fn reminders<'a>(&'a self, key: &'a str) -> BoxFuture<'a, Option<Vec<ReminderStatus>>> {
        let status = |it: &Reminder| {
            let due = SystemTime::UNIX_EPOCH + Duration::from_millis(it.next_attempt());
            ReminderStatus::new(&it.name, due, it.period.map(Duration::from_millis), it.failures)
        };
        Box::pin(
            async move { Some(self.entry_of(key).await?.reminders.iter().map(status).collect()) },
        )
    }
}

impl<A: Kind> Shards<A> {
    fn keys_in_memory(&self, shard: Shard, from: &str) -> KeyPage {
        let (replica, range) =
            (self.replicas.get(shard), (Bound::Included(from), Bound::Unbounded));
        let running = replica.running.range::<str, _>(range).map(|(key, _)| &**key);
        // A key is also held in the journal to see whether it exists.
        let exists = |key: &&str| replica.loaded.get(*key).is_some_and(|it| !it.is_deleted());
        let running = running.filter(|key| self.replicas.journal.get().is_none() || exists(key));
        let stored = replica.stored_keys(from).map(|(key, _)| &**key).take(PAGE_KEYS + 1);
        let both = BTreeSet::from_iter(running.take(PAGE_KEYS + 1).chain(stored));
        let mut keys = both.into_iter().map(str::to_owned);
        KeyPage { keys: keys.by_ref().take(PAGE_KEYS).collect(), next: keys.next() }
    }

    /// Returns the latest checkpoint, which is empty for an unknown key; `None` if this node cannot tell.
    async fn entry_of(&self, key: &str) -> Option<Entry> {
        self.is_complete(shard_of(key)).then_some(())?;
        let in_memory = self.replicas.get(shard_of(key)).latest(key).cloned().unwrap_or_default();
        match self.replicas.journal.get() {
            Some((store, kind)) if in_memory.is_deleted() => {
                Some(store.read(kind, key).await.ok()?.map_or_default(Record::into_entry))
            }
            _ => Some(in_memory),
        }
    }

    pub(crate) fn keeper_of(&self, key: &str) -> Option<Arc<KeyCheckpoints>> {
        self.replicas.get(shard_of(key)).running.get(key)?.upgrade()
    }

    pub(crate) fn actor_of(&self, key: &str) -> Option<Arc<dyn Control>> {
        self.keeper_of(key)?.control.lock().clone()
    }
}

impl Replica {
    /// Returns the keys from one on that have not been deleted.
    pub(crate) fn stored_keys(&self, from: &str) -> impl Iterator<Item = (&String, &Entry)> {
        let entries = self.entries.range::<str, _>((Bound::Included(from), Bound::Unbounded));
        entries.filter(|(key, it)| !it.is_deleted() && !is_list(key))
    }

    pub(crate) fn checkpoint(&self, key: &str) -> Option<Bytes> {
        Some(Bytes::copy_from_slice(self.latest(key)?.state.as_ref()?))
    }
}
