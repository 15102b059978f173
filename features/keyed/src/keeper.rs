//! Takes the place of a supervisor: keeps the checkpoints of one key and learns of its ends.

use std::any::Any;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use mobula_actors::spawner::{Notice, Watch};
use mobula_actors::{Control, Exit, Fault};
use mobula_node::keys::hash_of;
use mobula_node::topics::internals::SubscribedKey;
use parking_lot::{Mutex, MutexGuard};
use serde_bytes::ByteBuf;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::journal::Held;
use crate::limits::{BACKOFF, STATE_BYTES_MAX};
use crate::once::answers::Answers;
use crate::protocol::{Entry, Reminder, Version, millis, now};
use crate::replica::{Acknowledge, Replica};
use crate::sharding::Shard;
use crate::shards::Replicas;
use crate::subscriptions::Subscribers;

pub(crate) struct KeyCheckpoints {
    pub(crate) replicas: Arc<Replicas>,
    pub(crate) shard: Shard,
    pub(crate) key: String,
    /// The ownership in which the actor started.
    since: u64,
    pub(crate) control: Mutex<Option<Arc<dyn Control>>>,
    pub(crate) ended: Notify,
    /// Ends the first start, which has no `control` yet.
    pub(crate) killed: Notify,
    writes: Arc<Mutex<Writes>>,
    pub(crate) schedule: Mutex<Schedule>,
    /// The run has got a reminder.
    pub(crate) reminded: Notify,
    /// `None` unless the key is in the journal.
    pub(crate) held: Option<Box<Held>>,
    /// `None` unless the key has got a `call_once`.
    pub(crate) answers: Mutex<Option<Box<Answers>>>,
}

/// What the present run has done besides changing its state.
#[derive(Default)]
pub(crate) struct Schedule {
    has_crashed: bool,
    /// The actor has been asked to go to sleep.
    pub(crate) is_idle: bool,
    /// Nothing that the run does can bring the key back (KU-5).
    is_deleted: bool,
    pub(crate) reminders: Vec<Reminder>,
    /// The reminder that is being handled, as it was before, and since when. It is boxed, since most keys have none.
    pub(crate) delivered: Option<Box<(Reminder, Instant)>>,
    /// It differs from that of the latest checkpoint.
    pub(crate) has_changed: bool,
}

/// The checkpoints that no second node is known to have. They outlive the ownership, so that the next owner
/// can confirm them.
struct Writes {
    /// That of the latest checkpoint.
    version: Version,
    /// The latest checkpoint, while `waiting` is not empty. It is boxed, since most keys have none.
    latest: Option<Box<Entry>>,
    waiting: VecDeque<(Version, Acknowledge)>,
}

/// Lists an actor as running in its shard, and ends it when dropped.
pub(crate) struct Running(pub(crate) Arc<KeyCheckpoints>);

impl Schedule {
    /// Whether the run has crashed while it had a reason to be awake. A crash in `#[on_stop]` must not end its sleep.
    pub(crate) fn was_cut_short(&self) -> bool {
        self.has_crashed && !self.is_idle
    }
}

impl KeyCheckpoints {
    pub(crate) fn replica(&self) -> MutexGuard<'_, Replica> {
        self.replicas.get(self.shard)
    }

    /// Returns the checkpoint for a new run, and goes back to the reminders that were stored with it.
    pub(crate) fn restore(&self) -> Option<Bytes> {
        let replica = self.replicas.get(self.shard);
        let reminders = replica.latest(&self.key).map(|entry| entry.reminders.clone());
        *self.schedule.lock() =
            Schedule { reminders: reminders.unwrap_or_default(), ..Schedule::default() };
        replica.checkpoint(&self.key)
    }

    /// Records whether the next owner has to start the key (KG-1). An owner stores that at once, with the latest
    /// state, since the actor may not get to its next checkpoint.
    pub(crate) fn set_awake(&self, is_awake: bool) {
        let mut replica = self.replicas.get(self.shard);
        let mut schedule = self.schedule.lock();
        if let Some(entry) = replica.latest_mut(&self.key) {
            entry.failed_starts = 0;
        }
        let latest = replica.latest(&self.key);
        if !self.owns(&replica) {
            schedule.has_changed = true;
        } else if !schedule.is_deleted && latest.is_some_and(|it| it.is_awake) != is_awake {
            let entry = Entry { is_awake, not_before: 0, ..latest.cloned().unwrap_or_default() };
            self.write_to(&mut replica, entry, Box::new(|| ()));
        }
    }

    /// Delays the next start without a message, so that a key which always fails does not spin. Starts that
    /// callers cause meanwhile do not lengthen the pause.
    pub(crate) fn pause_starts(&self) {
        if let Some(entry) = self.replica().latest_mut(&self.key)
            && entry.not_before <= now()
        {
            entry.not_before = now() + millis(BACKOFF.pause(entry.failed_starts));
            entry.failed_starts = entry.failed_starts.saturating_add(1);
        }
    }

    /// Whether the ownership in which the actor started still lasts. In a journal, only the claim counts.
    pub(crate) fn is_owner(&self) -> bool {
        self.owns(&self.replicas.get(self.shard))
    }

    pub(crate) fn is_fenced(&self) -> bool {
        self.held.as_ref().is_some_and(|held| held.is_fenced.load(Ordering::SeqCst))
    }

    /// Ends the run, or the first start.
    pub(crate) fn kill(&self, exit: Exit) {
        let control = self.control.lock().clone();
        match control {
            Some(control) => control.kill(exit),
            None => self.killed.notify_waiters(),
        }
    }

    /// Writes a deletion, after which nothing that the run does brings the key back (KU-5).
    pub(crate) fn delete_key(&self, stored: Acknowledge) {
        self.subscribers().inspect(|subscribers| subscribers.unsubscribe_all(&self.key));
        *self.schedule.lock() = Schedule { is_deleted: true, ..Schedule::default() };
        self.write(None, stored);
    }

    /// Returns the latest checkpoint, unless it is stored or goes to the journal.
    pub(crate) fn unconfirmed(&self) -> Option<Entry> {
        self.writes.lock().latest.as_deref().cloned()
    }

    pub(crate) fn is_confirmed(&self) -> bool {
        self.writes.lock().waiting.is_empty()
    }

    /// Tells the actor that its checkpoints up to `version` are stored.
    pub(crate) fn acknowledge(&self, version: Version) {
        acknowledge(&self.writes, version);
    }

    /// Tells the actor that its checkpoints are lost.
    pub(crate) fn give_up(&self) {
        let mut writes = self.writes.lock();
        let lost = (writes.latest.take(), std::mem::take(&mut writes.waiting));
        drop(writes);
        drop(lost);
    }

    /// Whether the next checkpoint is needed for something else than the state.
    fn has_other_changes(&self) -> bool {
        self.has_new_answers() || self.schedule.lock().has_changed
    }

    fn subscribers(&self) -> Option<Arc<dyn Subscribers>> {
        self.replicas.subscribers.get()?.upgrade()
    }

    fn owns(&self, replica: &Replica) -> bool {
        match self.held {
            Some(_) => !self.is_fenced(),
            None => replica.ownership.as_ref().is_some_and(|held| held.since == self.since),
        }
    }

    /// Stores a state together with the schedule of the run.
    fn write(&self, state: Option<&[u8]>, stored: Acknowledge) {
        self.finish_reminder();
        self.finish_call();
        self.finish_late_calls();
        let mut replica = self.replicas.get(self.shard);
        let stored = self.checkpoint_answers(stored);
        let mut schedule = self.schedule.lock();
        schedule.has_changed = false;
        let entry = Entry {
            state: state.map(ByteBuf::from),
            is_awake: true,
            reminders: schedule.reminders.clone(),
            ..Entry::default()
        };
        let entry = if schedule.is_deleted { Entry::default() } else { entry };
        self.write_to(&mut replica, entry, stored);
    }

    /// Gives an entry the next version, and stores it.
    fn write_to(&self, replica: &mut Replica, entry: Entry, stored: Acknowledge) {
        let mut writes = self.writes.lock();
        let is_owner = self.owns(replica);
        let (term, count) = writes.version;
        if let Some(held) = &self.held {
            let version = (term, count.saturating_add(1));
            if let Some(loaded) = replica.loaded.get_mut(&self.key).filter(|_| is_owner) {
                (*loaded, writes.version) =
                    (Entry { version, written_at: now(), ..entry }, version);
                writes.waiting.push_back((version, stored));
                held.changed.notify_one();
            }
            return;
        }
        let version = replica
            .next_version(&self.key)
            .filter(|_| is_owner)
            .unwrap_or_else(|| (term, count.saturating_add(1)));
        let answers = self.checkpointed_answers();
        let entry = Entry { version, written_at: now(), answers, ..entry };
        if is_owner && let Some(ownership) = &replica.ownership {
            self.replicas.first_hosts.get_or_init(|| ownership.consulted.clone());
            let writes = self.writes.clone();
            replica.write(
                &self.key,
                entry.clone(),
                Box::new(move || acknowledge(&writes, version)),
            );
            self.replicas.note_changes([self.shard]);
        }
        (writes.version, writes.latest) = (version, Some(Box::new(entry)));
        writes.waiting.push_back((version, stored));
    }

    fn note_end(&self, exit: &Exit) {
        if *exit == Exit::Normal && !self.schedule.lock().is_deleted {
            self.delete_key(Box::new(|| ()));
        } else if exit.is_abnormal() {
            self.schedule.lock().has_crashed = true;
            self.subscribers().inspect(|subscribers| subscribers.note_crash(&self.key));
            // A reminder has its own pause, which must not delay the others (KM-2).
            if !self.fail_delivered_reminder() {
                self.pause_starts();
            }
            if *exit != Exit::Killed {
                tracing::warn!(target: "mobula::keyed", key = self.key, %exit, "a keyed actor returns to its last checkpoint");
            }
        }
        self.end_calls(exit);
        self.ended.notify_one();
    }

    fn refuse(&self, bytes: usize) {
        let fault = format!(
            "its checkpoint has {bytes} bytes; the limit is {STATE_BYTES_MAX}: split the state over several keys"
        );
        if let Some(control) = &*self.control.lock() {
            control.kill(Exit::Failed(Fault::new(fault)));
        }
    }
}

fn acknowledge(writes: &Mutex<Writes>, stored: Version) {
    let mut writes = writes.lock();
    let count = writes.waiting.partition_point(|(version, _)| *version <= stored);
    let acknowledged = Vec::from_iter(writes.waiting.drain(..count));
    if writes.waiting.is_empty() {
        writes.latest = None;
    }
    drop(writes);
    acknowledged.into_iter().for_each(|(_, acknowledge)| acknowledge());
}

impl Watch for KeyCheckpoints {
    fn notice(&self, notice: Notice) {
        match notice {
            Notice::Checkpoint { state, .. } if state.len() > STATE_BYTES_MAX => {
                self.refuse(state.len())
            }
            Notice::Checkpoint { state, stored, .. } => self.write(Some(&state), stored),
            Notice::Ended { exit, .. } => self.note_end(&exit),
            _ => {}
        }
    }

    fn checkpoint_bytes_max(&self) -> usize {
        STATE_BYTES_MAX
    }

    fn subscriber(&self) -> Option<Box<dyn Any + Send>> {
        let (host, key) = (self.subscribers()?, self.key.as_str().into());
        Some(Box::new(SubscribedKey { host, key, shard: self.shard }))
    }

    /// A stop first deletes what is stored of the key, so that the next start decides about a new one (KU-6).
    fn fails_start(&self, exit: &Exit) -> bool {
        let replica = self.replicas.get(self.shard);
        *exit != Exit::Normal || replica.latest(&self.key).is_none_or(Entry::is_deleted)
    }

    fn deletes_at_stop(&self) -> bool {
        true
    }

    fn delete(&self, stored: Acknowledge) {
        self.delete_key(stored);
    }

    fn has_no_state(&self, stored: Option<Acknowledge>) {
        if stored.is_some() || self.has_other_changes() {
            let state = self.replicas.get(self.shard).checkpoint(&self.key);
            self.write(state.as_deref(), stored.unwrap_or_else(|| Box::new(|| ())));
        }
    }

    fn is_blank(&self) -> bool {
        let has_contents = self.replica().latest(&self.key).is_some_and(Entry::has_contents);
        // Only a key with a state expires, which ends its subscriptions.
        let is_subscribed = || self.subscribers().is_some_and(|it| it.has_subscribed(&self.key));
        !has_contents && !self.has_other_changes() && !is_subscribed()
    }

    fn reminder_is_put_off(&self) {
        if !self.put_call_off() {
            self.put_reminder_off();
        }
    }

    fn as_any(&self) -> Option<&dyn Any> {
        Some(self)
    }
}

impl Running {
    /// Returns `None` if the shard is not served here, or the key has yet to arrive or is being deleted.
    pub(crate) fn enter(replicas: &Arc<Replicas>, key: &str) -> Option<Self> {
        let hash = hash_of(key);
        let shard = hash as Shard;
        let mut replica = replicas.get(shard);
        let since = replica.serving().filter(|held| !held.awaited.contains_key(&hash))?.since;
        let version = replica.next_version(key).filter(|_| !replica.running.contains_key(key))?;
        let keeper = Arc::new(KeyCheckpoints {
            replicas: replicas.clone(),
            shard,
            key: key.to_owned(),
            since,
            control: Mutex::default(),
            ended: Notify::new(),
            killed: Notify::new(),
            writes: Arc::new(Mutex::new(Writes {
                version,
                latest: None,
                waiting: VecDeque::new(),
            })),
            schedule: Mutex::default(),
            reminded: Notify::new(),
            held: replicas.journal.get().cloned().map(Held::new),
            answers: Mutex::default(),
        });
        replica.entries.get(key).inspect(|entry| keeper.load_answers(entry));
        replica.running.insert(key.into(), Arc::downgrade(&keeper));
        Some(Self(keeper))
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let control = self.0.control.lock().take();
        if let Some(control) = control {
            control.retire();
            control.kill(Exit::Killed);
        }
        let KeyCheckpoints { replicas, shard, key, .. } = &*self.0;
        let mut replica = replicas.get(*shard);
        replica.running.remove(&**key);
        replica.loaded.remove(key);
        replica.reschedule(key, 0);
    }
}
