//! Holds a key in the journal while it is in use: claims it, commits its checkpoints, and lets it go.
//!
//! Invariants:
//! - **KD-1** An actor starts from the latest commit of its key, and a checkpoint is acknowledged only after its own.
//!   A run whose claim is fenced is killed, and nothing more of it is acknowledged.
//! - **KD-2** A key moves from memory into the journal before it is used. It is used only once the backup knows that
//!   the copy in memory is void, so that this cannot bring it back after a deletion.
//! - **KD-3** Nothing of a key that has been let go stays in memory, and the journal knows when to wake it.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use futures::future::join;
use futures::stream::{FuturesUnordered, StreamExt};
use mobula_actors::{Exit, Kind, Reply, SpawnBoxed, Why, wire};
use tokio::runtime::Handle;
use tokio::sync::{Notify, oneshot};
use tokio::time::{sleep, timeout};

use super::{Claim, Record, Store, Waking};
use crate::agenda::{Task, sleep_until};
use crate::keeper::{KeyCheckpoints, Running};
use crate::limits::RETRY_PAUSE;
use crate::protocol::{Deletion, Entry, Millis, millis, now};
use crate::sharding::Inbox;
use crate::shards::Shards;
use crate::subscriptions::Subscribers;

/// The pause before another attempt to claim a key that a living node still holds.
const CLAIM_PAUSE: Duration = Duration::from_millis(100);
/// How long a key waits for the journal before it holds its messages back.
pub(crate) const PATIENCE: Duration = Duration::from_secs(1);
/// How often it then looks for calls whose time is nearly up.
const OVERDUE_INTERVAL: Duration = Duration::from_millis(100);
/// How long before its deadline such a call is rejected.
pub(crate) const OVERDUE_MARGIN: Duration = Duration::from_millis(300);

/// What the keeper of a key has if that is in the journal.
pub(crate) struct Held {
    pub(crate) store: Arc<dyn Store>,
    pub(crate) kind: Arc<str>,
    /// There is something to commit or to check.
    pub(crate) changed: Notify,
    pub(crate) is_doubted: AtomicBool,
    pub(crate) is_fenced: AtomicBool,
}

/// A key that has been claimed and loaded.
struct Hold<'a, A: Kind> {
    shards: &'a Shards<A>,
    keeper: &'a KeyCheckpoints,
    held: &'a Held,
    claim: Box<dyn Claim>,
}

impl Held {
    pub(crate) fn new((store, kind): (Arc<dyn Store>, Arc<str>)) -> Box<Self> {
        let (changed, is_doubted, is_fenced) = Default::default();
        Box::new(Self { store, kind, changed, is_doubted, is_fenced })
    }

    /// Tells a caller why a request to the journal takes long.
    pub(crate) fn delay(&self) -> String {
        let problem = self.store.problem().unwrap_or_else(|| "it is slow to answer".into());
        format!("the key waits for its journal: {problem}")
    }
}

impl<A: Kind> Shards<A> {
    /// Holds a key, and runs `serve`. Returns its result, and the time at which the key has to be looked
    /// at again, if that is too soon for the journal.
    pub(crate) async fn hold<T>(
        &self,
        keeper: &KeyCheckpoints,
        held: &Held,
        inbox: &Inbox<A::Msg>,
        serve: impl Future<Output = Option<T>>,
    ) -> (Option<T>, Option<Millis>) {
        let mut hold = match patiently(held, inbox, Hold::open(self, keeper, held)).await {
            Ok(Some(hold)) => hold,
            Ok(None) => {
                sleep(CLAIM_PAUSE).await;
                return (None, Some(0));
            }
            Err(damage) => {
                inbox.take_groups();
                inbox.reject_all(&Why::Denied(damage.into()));
                return (None, None);
            }
        };
        let due = hold.due_task();
        let is_done = AtomicBool::new(false);
        let work = async {
            if due == Some(Task::Expire) {
                keeper.delete_key(Box::new(|| ()));
            } else if due == Some(Task::Start) {
                inbox.rouse();
            }
            let served = serve.await;
            is_done.store(true, Ordering::SeqCst);
            held.changed.notify_one();
            served
        };
        // In the stream, the run is polled only when it has been woken itself, and not for each commit.
        let mut work = FuturesUnordered::from_iter([work]);
        let (served, ()) = join(work.next(), hold.keep_committing(inbox, &is_done)).await;
        let served = served.flatten();
        if inbox.is_leaving() && hold.due_task() == Some(Task::Start) {
            // This follows the key, so that it starts at once (KG-1).
            inbox.rouse();
        }
        let again = patiently(held, inbox, hold.close()).await;
        (served, again.filter(|due| *due <= held.store.horizon()))
    }

    /// Waits until a key that has been let go has work or is `due`, and has it activated again.
    pub(crate) async fn wake_at(&self, due: Millis, inbox: &Inbox<A::Msg>) {
        while now() < due && !inbox.has_work() && !inbox.is_evicted() {
            sleep_until(due, inbox.changed()).await;
        }
        inbox.wake();
    }

    /// Deletes a key that sleeps in the journal.
    pub(crate) fn delete_in_journal(self: &Arc<Self>, running: Running, reply: Reply<Deletion>) {
        let this = self.clone();
        Handle::current().spawn_boxed(async move {
            let (keeper, key) = (&*running.0, running.0.key.clone());
            let Some(held) = &keeper.held else { return };
            let deletion = match Hold::open(&this, keeper, held).await {
                Ok(Some(hold)) => hold.delete().await,
                Ok(None) => Deletion::Moving,
                Err(why) => return wire::discarding_for(&Why::Denied(why.into()), || drop(reply)),
            };
            drop(running);
            // Casts may wait for the deletion of a checkpoint that cannot be read.
            this.activations.wake(&key);
            reply.send(deletion);
        });
    }
}

impl<'a, A: Kind> Hold<'a, A> {
    /// Returns `None` if it has to be tried again.
    async fn open(
        shards: &'a Shards<A>,
        keeper: &'a KeyCheckpoints,
        held: &'a Held,
    ) -> Result<Option<Self>, String> {
        let Some((claim, record)) = held.store.claim(&held.kind, &keeper.key).await? else {
            return Ok(None);
        };
        let mut hold = Self { shards, keeper, held, claim };
        let in_memory = keeper.replica().entries.get(&keeper.key).cloned();
        let in_memory = in_memory.filter(|entry| !entry.is_void());
        let (has_to_move, is_new) = (in_memory.is_some(), record.is_none());
        // The journal keeps a record of each key that has subscribed.
        if is_new && !has_to_move && shards.has_subscribed(&keeper.key) {
            tracing::warn!(
                target: "mobula::keyed", kind = A::NAME, key = keeper.key,
                "a key was erased from the journal, but its subscriptions remain and start it again: \
                 end them with `mobula::keyed::delete`"
            );
        }
        let entry = match (record, in_memory) {
            (Some(record), in_memory) => hold.entry_of(record, in_memory.as_ref()),
            (None, in_memory) => in_memory.unwrap_or_default(),
        };
        keeper.load_answers(&entry);
        keeper.replica().loaded.insert(keeper.key.clone(), entry);
        if has_to_move && !((!is_new || hold.commit().await) && hold.void_copies().await) {
            hold.close().await;
            return Ok(None);
        }
        Ok(Some(hold))
    }

    fn entry_of(&self, record: Record, in_memory: Option<&Entry>) -> Entry {
        let key = &*self.keeper.key;
        if in_memory.is_some_and(|entry| entry.written_at > record.written_at) {
            tracing::error!(
                target: "mobula::keyed", kind = A::NAME, key,
                "a host has changed a key in memory after it was moved into the journal, and that change is lost"
            );
        }
        // After a full stop, only the start of its actor can subscribe again (KS-1).
        let has_to_subscribe = record.is_subscribed && !self.shards.has_subscribed(key);
        Entry { is_awake: record.is_awake || has_to_subscribe, ..record.into_entry() }
    }

    /// Returns whether the backup knows that the key is no longer in memory (KD-2).
    async fn void_copies(&self) -> bool {
        let (stored, is_stored) = oneshot::channel();
        {
            let mut replica = self.keeper.replica();
            let Some(version) = replica.next_version(&self.keeper.key) else { return false };
            let stored = Box::new(move || _ = stored.send(()));
            replica.write(&self.keeper.key, Entry::new(version, None), stored);
        }
        self.shards.replicas.note_changes([self.keeper.shard]);
        is_stored.await.is_ok()
    }

    fn next_task(&self) -> Option<(Millis, Task)> {
        let replica = self.keeper.replica();
        replica.agenda.next(&self.keeper.key, replica.latest(&self.keeper.key)?)
    }

    fn due_task(&self) -> Option<Task> {
        self.next_task().filter(|(due, _)| *due <= now()).map(|(_, task)| task)
    }

    /// Commits the latest checkpoint whenever there is a new one, until the claim is fenced or all `is_done`.
    async fn keep_committing(&mut self, inbox: &Inbox<A::Msg>, is_done: &AtomicBool) {
        let held = self.held;
        while !held.is_fenced.load(Ordering::SeqCst) {
            if !self.keeper.is_confirmed() {
                patiently(held, inbox, self.commit()).await;
            } else if is_done.load(Ordering::SeqCst) {
                return;
            } else if !held.is_doubted.swap(false, Ordering::SeqCst) {
                held.changed.notified().await;
            } else if !self.claim.is_current().await {
                self.fence();
            }
        }
    }

    /// Returns whether the latest checkpoint is stored.
    async fn commit(&mut self) -> bool {
        let (version, mut record, due, answers) = {
            let replica = self.keeper.replica();
            let Some(entry) = replica.loaded.get(&self.keeper.key) else { return false };
            // A running actor has its reminders in memory.
            let task = replica.agenda.next(&self.keeper.key, entry).filter(|_| !entry.is_awake);
            (entry.version, Record::new(entry), task, self.keeper.checkpointed_answers())
        };
        let waking = self.waking(&mut record, due);
        let is_stored = self.claim.commit(&record, &answers, waking).await;
        if is_stored {
            self.keeper.forget_answers(&answers);
            self.keeper.acknowledge(version);
        } else {
            self.fence();
        }
        is_stored
    }

    /// Returns what the journal has to do for a key with this record and next task, and completes the record.
    fn waking(&self, record: &mut Record, task: Option<(Millis, Task)>) -> Waking {
        record.is_subscribed = !record.is_awake && self.shards.has_subscribed(&self.keeper.key);
        // An actor without a state still has its subscriptions.
        let task = task.filter(|(_, task)| !(record.is_subscribed && *task == Task::Forget));
        Waking {
            at: task.map(|(due, _)| due),
            is_resident: record.is_awake || record.is_subscribed,
        }
    }

    /// KD-1.
    fn fence(&self) {
        self.held.is_fenced.store(true, Ordering::SeqCst);
        self.keeper.give_up();
        self.keeper.kill(Exit::Killed);
    }

    async fn delete(mut self) -> Deletion {
        let had_state = self.keeper.replica().checkpoint(&self.keeper.key).is_some();
        self.keeper.delete_key(Box::new(|| ()));
        let is_deleted = self.commit().await;
        self.close().await;
        if is_deleted { Deletion::Done { had_state } } else { Deletion::Moving }
    }

    /// Lets the key go, and returns when it needs attention again (KD-3).
    async fn close(mut self) -> Option<Millis> {
        let task = self.next_task();
        let entry = self.keeper.replica().loaded.remove(&self.keeper.key).unwrap_or_default();
        if self.held.is_fenced.load(Ordering::SeqCst) {
            self.claim.release(false).await;
            // If the journal has lost commits, no other node has the key, and it may have to be awake.
            return Some(now() + millis(RETRY_PAUSE));
        }
        let mut record = Record::new(&entry);
        let waking = self.waking(&mut record, task);
        if record.is_deleted() && !record.is_subscribed {
            self.claim.release(true).await;
            return None;
        }
        if waking != self.claim.waking() {
            self.claim.commit(&record, &[], waking).await;
        }
        self.claim.release(false).await;
        waking.at
    }
}

/// Awaits a request to the journal. If that takes long, the messages of the key wait in its inbox, and its callers
/// get the reason before their deadlines.
pub(crate) async fn patiently<M, T>(
    held: &Held,
    inbox: &Inbox<M>,
    request: impl Future<Output = T>,
) -> T {
    let (mut request, mut patience, mut _pause) = (pin!(request), PATIENCE, None);
    loop {
        if let Ok(answer) = timeout(patience, &mut request).await {
            return answer;
        }
        _pause.get_or_insert_with(|| inbox.pause());
        reject_overdue(inbox, &held.delay());
        patience = OVERDUE_INTERVAL;
    }
}

/// Rejects the calls whose time is nearly up.
pub(super) fn reject_overdue<M>(inbox: &Inbox<M>, reason: &str) {
    let soon = Instant::now() + OVERDUE_MARGIN;
    inbox.reject_calls_if(&Why::denied_for_now(reason), |deadline| deadline < soon);
}
