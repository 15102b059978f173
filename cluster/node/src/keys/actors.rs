//! Lists the keys of a kind, shows their states and kills their actors, from any node.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use futures::future::try_join_all;
use mobula_actors::carrier::BoxFuture;
use mobula_actors::{CallError, Control, DEADLINE_DEFAULT, Reply, Why};
use mobula_decisions::machine::SharedSort;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::VIEW_INTERVAL;
use super::directory::Directory;
use super::protocol::KeyMsg;
use super::view::{Shard, shard_of};
use crate::hosting::state::ActorState;

/// The keyed actors of one kind on a host.
pub trait KeyedActors: Send + Sync + 'static {
    /// Kills the actor of a key, if it runs here.
    fn kill(&self, key: &str);

    /// Returns the keys of a shard from the key `from` on; `None` if the shard is not served here. The keys in a
    /// journal all count as keys of shard 0.
    fn keys<'a>(&'a self, shard: Shard, from: &'a str) -> BoxFuture<'a, Option<KeyPage>>;

    /// Returns what there is of a key; `None` if its shard is not served here.
    fn find<'a>(&'a self, key: &'a str) -> BoxFuture<'a, Option<ActorAndCheckpoint>>;

    /// Returns the stored reminders of a key, with the same `None`.
    fn reminders<'a>(&'a self, key: &'a str) -> BoxFuture<'a, Option<Vec<ReminderStatus>>>;
}

/// A reminder of a key, as an operator sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ReminderStatus {
    /// The name under which the actor has set it.
    pub name: String,
    /// When it comes next, by the clock of the node that has the key.
    pub due: SystemTime,
    /// Its period, if it repeats.
    pub period: Option<Duration>,
    /// How often in a row it has failed on that node.
    pub failures: u32,
}

impl ReminderStatus {
    #[doc(hidden)]
    #[must_use]
    pub fn new(name: &str, due: SystemTime, period: Option<Duration>, failures: u32) -> Self {
        Self { name: name.to_owned(), due, period, failures }
    }
}

/// The running actor of a key, and its latest checkpoint.
pub type ActorAndCheckpoint = (Option<Arc<dyn Control>>, Option<Bytes>);

/// Some of the keys of a shard, in their order.
#[derive(Debug, Serialize, Deserialize)]
pub struct KeyPage {
    /// The keys.
    pub keys: Vec<String>,
    /// The first key of the next page.
    pub next: Option<String>,
}

impl Directory {
    /// Returns all keys that have an actor or a checkpoint, in their order.
    ///
    /// # Errors
    /// Fails if a shard has no owner for 5 s, or if this node lacks the right `checkpoint`.
    pub async fn list_keys(&self) -> Result<Vec<String>, CallError> {
        let shards = (1..=Shard::MAX).map(|shard| self.keys_of(shard));
        let mut keys = Vec::from_iter(try_join_all(shards).await?.into_iter().flatten());
        // The journal comes last, since keys may be moving there.
        keys.extend(self.keys_of(0).await?);
        keys.sort_unstable();
        keys.dedup();
        Ok(keys)
    }

    /// Returns the state of a key, without starting its actor.
    ///
    /// # Errors
    /// As for [`list_keys`](Self::list_keys).
    #[doc(hidden)]
    pub async fn state_of(&self, key: &str) -> Result<ActorState, CallError> {
        let label = self.label();
        let request = |state| KeyMsg::State { label: label.into(), key: key.into(), state };
        self.ask_owner(shard_of(key), &request).await
    }

    /// Returns the reminders of a key, the earliest first, without starting its actor.
    ///
    /// # Errors
    /// As for [`list_keys`](Self::list_keys).
    #[doc(hidden)]
    pub async fn reminders_of(&self, key: &str) -> Result<Vec<ReminderStatus>, CallError> {
        let label = self.label();
        let request =
            |reminders| KeyMsg::Reminders { label: label.into(), key: key.into(), reminders };
        let mut reminders = self.ask_owner(shard_of(key), &request).await?;
        reminders.shared_sort_by_key(|reminder| reminder.due);
        Ok(reminders)
    }

    /// Kills the actor of a key. All hosts are told, since an actor that is stuck cannot follow its shard.
    pub(super) fn kill(&self, key: &str) {
        let Some(peers) = self.peers() else { return };
        for host in &self.view().hosts {
            peers.tell(*host, KeyMsg::Kill { label: self.label().into(), key: key.into() });
        }
    }

    async fn keys_of(&self, shard: Shard) -> Result<Vec<String>, CallError> {
        let (label, mut keys, mut next) = (self.label(), Vec::new(), Some(String::new()));
        while let Some(from) = next {
            let request =
                |page| KeyMsg::Keys { label: label.into(), shard, from: from.clone(), page };
            let page = self.ask_owner(shard, &request).await?;
            keys.extend(page.keys);
            next = page.next;
        }
        Ok(keys)
    }

    /// Asks until an owner serves the shard.
    async fn ask_owner<T: Send + 'static>(
        &self,
        shard: Shard,
        request: &(impl Fn(Reply<Option<T>>) -> KeyMsg + Sync),
    ) -> Result<T, CallError> {
        let until = Instant::now() + DEADLINE_DEFAULT;
        loop {
            let owner = self.view().owner(shard).and_then(|it| self.peers()?.module(it));
            let error = match owner {
                Some(owner) => match owner.call(request).await {
                    Ok(Some(answer)) => return Ok(answer),
                    Ok(None) => CallError::Rejected(Why::Moving),
                    Err(error @ CallError::Rejected(Why::Denied(_) | Why::Incompatible(_))) => {
                        return Err(error);
                    }
                    Err(error) => error,
                },
                None => CallError::Rejected(Why::NoRoute),
            };
            if Instant::now() >= until {
                return Err(error);
            }
            sleep(VIEW_INTERVAL).await;
        }
    }
}
