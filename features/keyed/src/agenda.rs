//! What has to happen to keys at certain times, while no actor runs for them.
//!
//! All of it follows from the entry of a key, so a new owner knows it as soon as it has the shard.
//!
//! Invariants:
//! - **KG-1** A key whose actor has ended, other than by sleeping or stopping, is started again. A key with a
//!   reminder is started when that is due.
//! - **KG-2** Only a key that sleeps and has no reminder expires.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use mobula_actors::Kind;
use mobula_node::keys::hash_of;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::limits::DELETION_MEMORY;
use crate::protocol::{Entry, Millis, Reminder, millis, now};
use crate::replica::Progress;
use crate::sharding::Shard;
use crate::shards::Shards;
use crate::subscriptions::is_list;

/// The pause between two looks at the agendas, which is how late a key that sleeps can get its reminder.
const LOOK_INTERVAL: Duration = Duration::from_millis(50);
/// The longest wait for a time without a look at the clock, which can be set.
const CLOCK_INTERVAL: Duration = Duration::from_secs(1);

/// When the keys of one shard need attention. An item can be outdated, so the entry is asked again.
#[derive(Default)]
pub(crate) struct Agenda {
    items: BTreeSet<(Millis, String)>,
    expiry: Option<Millis>,
    alarm: watch::Sender<Millis>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Task {
    Start,
    Expire,
    /// Drop the record of a deletion.
    Forget,
}

impl Agenda {
    pub(crate) fn new(expiry: Option<Duration>, alarm: watch::Sender<Millis>) -> Self {
        Self { items: BTreeSet::new(), expiry: expiry.map(millis), alarm }
    }

    /// Adds what the entry needs next, for `earliest` or later.
    pub(crate) fn add(&mut self, key: &str, entry: &Entry, earliest: Millis) {
        if let Some((due, _)) = self.next(key, entry) {
            self.items.insert((due.max(earliest), key.to_owned()));
            self.set_alarm(due.max(earliest));
        }
    }

    pub(crate) fn remove(&mut self, key: &str, entry: &Entry) {
        if let Some((due, _)) = self.next(key, entry) {
            self.items.remove(&(due, key.to_owned()));
        }
    }

    pub(crate) fn clear(&mut self) {
        self.items.clear();
    }

    fn set_alarm(&self, due: Millis) {
        self.alarm.send_if_modified(|alarm| due < std::mem::replace(alarm, due.min(*alarm)));
    }

    /// If no item is due, this sets the alarm for the first item.
    fn pop_due(&mut self, now: Millis) -> Option<String> {
        let (due, _) = self.items.first()?;
        if *due > now {
            self.set_alarm(*due);
            return None;
        }
        self.items.pop_first().map(|(_, key)| key)
    }

    pub(crate) fn next(&self, key: &str, entry: &Entry) -> Option<(Millis, Task)> {
        if entry.is_deleted() {
            let forgotten = entry.written_at.saturating_add(millis(DELETION_MEMORY));
            let answers = entry.answers.iter().map(|answer| answer.expires_at);
            return Some((answers.fold(forgotten, Millis::max), Task::Forget));
        }
        let reminders = entry.reminders.iter().map(Reminder::next_attempt);
        if let Some(due) = reminders.chain(entry.is_awake.then_some(0)).min() {
            return Some((due.max(entry.not_before), Task::Start));
        }
        let expiry = self.expiry.filter(|_| !is_list(key))?;
        Some((entry.written_at.saturating_add(expiry), Task::Expire))
    }
}

/// Waits until the clock shows `due`, or until `change` completes. `Millis::MAX` is never reached.
pub(crate) async fn sleep_until(due: Millis, change: impl Future) {
    let clock = async {
        while let rest @ 1.. = due.saturating_sub(now()) {
            sleep(Duration::from_millis(rest).min(CLOCK_INTERVAL)).await;
        }
    };
    tokio::select! {
        biased;
        _ = change => {}
        () = clock, if due < Millis::MAX => {}
    }
}

impl<A: Kind> Shards<A> {
    /// Does what is due.
    pub(crate) async fn follow_agendas(self: Arc<Self>) {
        let mut alarm = self.replicas.alarm.subscribe();
        loop {
            let (due, now) = (*alarm.borrow_and_update(), now());
            if due > now {
                sleep_until(due, alarm.changed()).await;
                continue;
            }
            self.replicas.alarm.send_replace(Millis::MAX);
            for shard in 0..=Shard::MAX {
                while let Some((key, task)) = self.next_task(shard, now) {
                    self.carry_out(shard, &key, task, now);
                    tokio::task::coop::consume_budget().await;
                }
            }
            sleep(LOOK_INTERVAL).await;
        }
    }

    /// Skips what is not this node's business. A takeover, the arrival of a key and the end of a run put it on the
    /// agenda again.
    fn next_task(&self, shard: Shard, now: Millis) -> Option<(String, Task)> {
        let mut replica = self.replicas.get(shard);
        loop {
            let key = replica.agenda.pop_due(now)?;
            let next = replica.entries.get(&key).and_then(|it| replica.agenda.next(&key, it));
            let Some((_, task)) = next.filter(|(due, _)| *due <= now) else { continue };
            let is_here =
                replica.serving().is_some_and(|it| !it.awaited.contains_key(&hash_of(&key)));
            if !replica.running.contains_key(&*key) && (is_here || matches!(task, Task::Forget)) {
                return Some((key, task));
            }
        }
    }

    fn carry_out(&self, shard: Shard, key: &str, task: Task, now: Millis) {
        let is_due = |agenda: &Agenda, entry: &Entry| matches!(agenda.next(key, entry), Some((due, Task::Expire)) if due <= now);
        let is_done = match task {
            Task::Start => return self.activations.rouse(key),
            Task::Expire => self.erase_if(key, is_due),
            Task::Forget => self.forget_deletion(shard, key),
        };
        if !is_done {
            self.replicas.get(shard).reschedule(key, now + millis(LOOK_INTERVAL));
        }
    }

    /// Returns `false` while the backup may lack the deletion, or a third node may have an older copy.
    fn forget_deletion(&self, shard: Shard, key: &str) -> bool {
        let mut replica = self.replicas.get(shard);
        let is_settled = replica
            .ownership
            .as_ref()
            .is_none_or(|held| held.progress == Progress::Done && !held.changes.contains_key(key));
        if is_settled && replica.entries.get(key).is_some_and(Entry::is_deleted) {
            replica.entries.remove(key);
        }
        is_settled
    }
}
