//! Shows `mobula check` what the keys of this node have stored, and whether their kind has switched to the journal.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::future::ready;
use std::iter;
use std::time::Instant;

use futures::stream::{self, BoxStream, StreamExt};
use mobula_actors::Kind;
use mobula_actors::wire::{named, stored};
use mobula_node::check::{Description, Effect, Finding};
use parking_lot::Mutex;
use serde_bytes::ByteBuf;
use tokio::runtime::Handle;
use tokio::time::timeout;

use crate::journal::{KIND_PREFIX, Record};
use crate::sharding::{Shard, shard_of};
use crate::shards::Shards;

/// The number of keys that are read from the journal at a time.
const CONCURRENCY: usize = 32;

/// The kinds that a program hosts without the option `journal`.
#[derive(Default)]
struct WithoutOption(Mutex<BTreeSet<&'static str>>);

/// What one key has stored: the names and values of its checkpoint, and the messages of its reminders.
type Stored = (Option<Vec<u8>>, Vec<ByteBuf>);

/// Says where a program keeps the keys of a kind.
pub(crate) fn describe(
    program: &mut Description,
    kind: &'static str,
    has_option: bool,
    has_switched: bool,
) {
    if !has_option {
        program.engine().attached::<WithoutOption>().0.lock().insert(kind);
    }
    if has_switched {
        program.state(&[KIND_PREFIX, kind].concat(), "journal");
    }
    // A program fails the check if it lacks a stored type, and nodes of the previous release state this one
    // after the switch. So a new program always has it.
    if has_switched || program.search_deadline().is_none() {
        program.stored::<()>(&format!("keyed {kind} in the journal"));
    }
}

/// Returns a finding for each kind that the new program would refuse, because a running node or its own journal says that
/// it has switched. The names in `in_journal` begin with [`KIND_PREFIX`].
#[must_use]
pub fn refusals(running: &Description, in_journal: &[String]) -> Vec<Finding> {
    let refusal = |kind: &&str| {
        let label = [KIND_PREFIX, kind].concat();
        let text = "it has switched to the journal, so the new program would serve none of its keys: keep the option `journal`";
        (running.fact(&label).is_some() || in_journal.contains(&label))
            .then(|| Finding::new(Effect::Refused, format!("keyed {kind}"), text))
    };
    running.engine().attached::<WithoutOption>().0.lock().iter().filter_map(refusal).collect()
}

impl<A: Kind> Shards<A> {
    /// Leaves out the checkpoints of actors that are awake, since such actors take another checkpoint when they move.
    /// It blocks while it reads the journal.
    pub(crate) fn describe_stored(&self, subject: &str, program: &mut Description) {
        let Some(deadline) = program.search_deadline() else { return };
        let owned = || {
            (0..=Shard::MAX)
                .map(|shard| self.replicas.get(shard))
                .filter(|it| it.ownership.is_some())
        };
        let checkpoints = owned().flat_map(|replica| {
            let keys = replica.stored_keys("").map(|(key, _)| key.as_str());
            let sleeping = keys.filter(|key| !replica.running.contains_key(*key));
            let states = sleeping.filter_map(|key| replica.checkpoint(key));
            Vec::from_iter(states.map(|state| stored::names(&state).unwrap_or_default().to_vec()))
        });
        let reminders = owned().flat_map(|replica| {
            let reminders = replica.entries.values().flat_map(|entry| &entry.reminders);
            Vec::from_iter(reminders.map(|it| it.message.clone()))
        });
        // Each key is read once, so its reminders are put aside until all checkpoints have been seen.
        let (keys, put_aside) = (RefCell::new(self.stored_in_journal()), RefCell::new(Vec::new()));
        let next_in_journal = || {
            let left = deadline.checked_duration_since(Instant::now())?;
            let next = Handle::current().block_on(timeout(left, keys.borrow_mut().next()));
            let (checkpoint, reminders) = next.ok()??;
            put_aside.borrow_mut().extend(reminders);
            Some(checkpoint)
        };
        let in_journal = iter::once_with(|| {
            while next_in_journal().is_some() {}
            put_aside.take()
        });
        let mut checkpoints = checkpoints.chain(iter::from_fn(&next_in_journal).flatten());
        let reminders = reminders.chain(in_journal.flatten());
        let mut reminders = reminders.map(|message| named::in_own_order::<A::Msg>(&message));
        program.stored_values(subject, [&mut checkpoints, &mut reminders]);
    }

    /// Reads the keys of this node's shards. An empty checkpoint stands for what cannot be read.
    fn stored_in_journal(&self) -> BoxStream<'_, Stored> {
        let unreadable = || (Some(Vec::new()), Vec::new());
        let Some((store, kind)) = self.replicas.journal.get() else {
            return stream::iter(self.switch.has_switched().then(unreadable)).boxed();
        };
        let pages = stream::unfold(Some(String::new()), move |from| async move {
            let page = store.keys(kind, &from?).await;
            Some((stream::iter(page.keys), page.next))
        });
        let is_own = |key: &String| ready(self.replicas.get(shard_of(key)).ownership.is_some());
        let read = move |key: String| async move {
            let Ok(record) = store.read(kind, &key).await else { return unreadable() };
            let entry = record.map_or_default(Record::into_entry);
            let state = entry.state.filter(|_| self.keeper_of(&key).is_none());
            let checkpoint = state.map(|state| stored::names(&state).unwrap_or_default().to_vec());
            (checkpoint, entry.reminders.into_iter().map(|it| it.message).collect())
        };
        pages.flatten().filter(is_own).map(read).buffered(CONCURRENCY).boxed()
    }
}
