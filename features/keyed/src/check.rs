//! Shows `mobula check` what the keys of this node have stored.

use mobula_actors::Kind;
use mobula_actors::wire::{named, stored};
use mobula_node::check::Description;

use crate::sharding::Shard;
use crate::shards::Shards;

impl<A: Kind> Shards<A> {
    /// Leaves out the checkpoints of actors that are awake, since those take another when they move.
    pub(crate) fn describe_stored(&self, subject: &str, program: &mut Description) {
        let owned = || {
            (0..=Shard::MAX)
                .map(|shard| self.replicas.get(shard))
                .filter(|it| it.ownership.is_some())
        };
        let mut checkpoints = owned().flat_map(|replica| {
            let keys = replica.stored_keys("").map(|(key, _)| key.as_str());
            let sleeping = keys.filter(|key| !replica.running.contains_key(*key));
            let states = sleeping.filter_map(|key| replica.checkpoint(key));
            Vec::from_iter(states.map(|state| stored::names(&state).unwrap_or_default().to_vec()))
        });
        let reminders = owned().flat_map(|replica| {
            let reminders = replica.entries.values().flat_map(|entry| &entry.reminders);
            Vec::from_iter(reminders.map(|it| it.message.clone()))
        });
        let mut reminders = reminders.map(|message| named::in_own_order::<A::Msg>(&message));
        program.stored_values(subject, [&mut checkpoints, &mut reminders]);
    }
}
