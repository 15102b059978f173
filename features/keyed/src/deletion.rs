//! Deletes the state of a key from outside, without starting its actor.

use std::sync::Arc;

use mobula_actors::{CallError, DEADLINE_DEFAULT, Exit, Kind, Reply, SpawnBoxed, Why};
use mobula_node::Node;
use mobula_node::keys::hash_of;
use parking_lot::MutexGuard;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use crate::agenda::Agenda;
use crate::keeper::Running;
use crate::limits::VIEW_INTERVAL;
use crate::protocol::{Deletion, Entry, Request, Version};
use crate::replica::{Acknowledge, Replica};
use crate::service::{Keyed, label};
use crate::sharding::{Directory, shard_of};
use crate::shards::Shards;
use crate::subscriptions::Subscribers;

/// Deletes the checkpoint of a key, and returns whether it had one. Its subscriptions and reminders end, and the next
/// message starts a new actor.
///
/// An actor that runs deletes its own state with `ctx.stop()`. But reminders can keep it awake for ever, so an actor
/// that has any is ended once no message waits for it.
///
/// # Errors
/// Returns [`CallError::Rejected`] if the actor runs and has no reminder or stays busy, if this node lacks the right `checkpoint`, or
/// if no host serves the key within 5 s. After [`CallError::Unknown`], as when the actor is stuck in a message, the key may still be deleted.
///
/// # Examples
/// ```no_run
/// # async fn run<Cart: mobula_actors::Kind<Args = String>>(node: mobula_node::Node) -> Result<(), mobula_actors::CallError> {
/// let had_state = mobula_keyed::delete::<Cart>(&node, "anna").await?;
/// # Ok(())
/// # }
/// ```
pub async fn delete<A: Kind<Args = String>>(node: &Node, key: &str) -> Result<bool, CallError> {
    let (directory, until) =
        (Directory::of(node, &label::<A>()), Instant::now() + DEADLINE_DEFAULT);
    loop {
        let owner = directory.view().owner(shard_of(key));
        let why = match owner.and_then(|owner| node.extension_on::<Keyed<A>>(owner)) {
            Some(host) => match host
                .call(|reply| Request::Delete { key: key.to_owned(), reply }.into())
                .await?
            {
                Deletion::Done { had_state } => return Ok(had_state),
                Deletion::Active => {
                    Why::Denied("the actor of the key is running: let it call `ctx.stop()`".into())
                }
                Deletion::Moving => Why::Moving,
            },
            None => Why::NoRoute,
        };
        // An actor that fails to start counts as running for a moment.
        if Instant::now() >= until {
            return Err(CallError::Rejected(why));
        }
        sleep(VIEW_INTERVAL).await;
    }
}

impl<A: Kind> Shards<A> {
    /// Answers once the backup or the journal knows of the deletion.
    pub(crate) fn delete(self: &Arc<Self>, key: &str, reply: Reply<Deletion>) {
        match self.lock_sleeping(key) {
            Ok((replica, _)) if self.replicas.journal.get().is_some() => {
                drop(replica);
                match Running::enter(&self.replicas, key) {
                    Some(running) => self.delete_in_journal(running, reply),
                    None => reply.send(Deletion::Moving),
                }
            }
            Ok((replica, _)) if replica.entries.get(key).is_none_or(Entry::is_deleted) => {
                drop(replica);
                self.unsubscribe_all(key);
                reply.send(Deletion::Done { had_state: false });
            }
            Ok((replica, version)) => {
                let had_state = replica.entries.get(key).is_some_and(|it| it.state.is_some());
                let stored = Box::new(move || reply.send(Deletion::Done { had_state }));
                self.erase(replica, key, version, stored);
            }
            Err(Deletion::Active) => self.delete_running(key, reply),
            Err(refusal) => reply.send(refusal),
        }
    }

    /// Deletes a key that has a reminder between two messages of its actor, which then ends.
    fn delete_running(&self, key: &str, reply: Reply<Deletion>) {
        let (sender, deletion) = oneshot::channel();
        let keeper = self.keeper_of(key).filter(|keeper| keeper.next_reminder().is_some());
        if let (Some(keeper), Some(actor)) = (keeper, self.actor_of(key)) {
            actor.clone().probe(Box::new(move |_| {
                // The probe overtakes waiting messages, which would bring the key back.
                if actor.backlog() > 0 {
                    return;
                }
                let had_state = keeper.replicas.get(keeper.shard).checkpoint(&keeper.key).is_some();
                keeper
                    .delete_key(Box::new(move || drop(sender.send(Deletion::Done { had_state }))));
                actor.stop(Exit::Normal);
            }));
        }
        // If the run is busy or ends first, the caller asks again.
        Handle::current()
            .spawn_boxed(async move { reply.send(deletion.await.unwrap_or(Deletion::Active)) });
    }

    /// Deletes a key that sleeps, if its entry `is_due`. Returns `false` if that has to be tried again.
    pub(crate) fn erase_if(&self, key: &str, is_due: impl FnOnce(&Agenda, &Entry) -> bool) -> bool {
        let Ok((replica, version)) = self.lock_sleeping(key) else { return false };
        if replica.entries.get(key).is_some_and(|entry| is_due(&replica.agenda, entry)) {
            self.erase(replica, key, version, Box::new(|| ()));
        }
        true
    }

    /// Locks the shard of a key that sleeps on this node, so that no actor starts. Also returns its next version.
    fn lock_sleeping(&self, key: &str) -> Result<(MutexGuard<'_, Replica>, Version), Deletion> {
        let shard = shard_of(key);
        let is_complete = self.is_complete(shard);
        let replica = self.replicas.get(shard);
        if replica.running.contains_key(key) {
            return Err(Deletion::Active);
        }
        let is_here = replica.serving().is_some_and(|it| !it.awaited.contains_key(&hash_of(key)));
        let version = replica.next_version(key).filter(|_| is_here && is_complete);
        Ok((replica, version.ok_or(Deletion::Moving)?))
    }

    fn erase(
        &self,
        mut replica: MutexGuard<'_, Replica>,
        key: &str,
        version: Version,
        stored: Acknowledge,
    ) {
        let answers = replica.entries.get(key).map_or_default(|it| it.answers.clone());
        replica.write(key, Entry { answers, ..Entry::new(version, None) }, stored);
        drop(replica);
        self.replicas.note_changes([shard_of(key)]);
        self.unsubscribe_all(key);
    }
}
