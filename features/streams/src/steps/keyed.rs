//! Divides events among the workers by their keys, and stamps what a keyed stage emits.
//!
//! - **KZ-1** An event without a valid key is set aside, and reaches no actor.

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

use mobula_actors::Wire;
use mobula_node::check::Description;
use mobula_node::keys::check_key;

use super::actors::KeyedActors;
use super::{Doubt, Keyed, Scope, Stage, owner};
use crate::actor::StreamActor;
use crate::batch::{self, Batch, Events, Place, Stamp, Unsendable, hash, typed};
use crate::error::catch_panic;
use crate::format::shard_of;
use crate::time::Millis;
use crate::windows::Origin;

/// The cache misses of so many keys overlap. glibc's allocator keeps no more freed blocks of a size at hand.
const KEYS_AT_ONCE: usize = 7;

/// Computes the key of an event. It runs in the sender and again in the receiver, which is cheaper than
/// carrying the key along.
pub(crate) type KeyOf<T> = Arc<dyn Fn(&T) -> String + Send + Sync>;

pub(crate) struct ByKey<A: StreamActor>(pub(crate) KeyOf<A::In>);

impl<A: StreamActor> Keyed for ByKey<A> {
    fn kind(&self) -> &str {
        A::KIND
    }

    fn fields(&self) -> Vec<String> {
        let state = serde_json::to_value(A::default()).unwrap_or_default();
        state.as_object().into_iter().flat_map(|fields| fields.keys().cloned()).collect()
    }

    fn keep(&self) -> Option<Millis> {
        A::KEEP
    }

    fn describe(&self, subject: &str, program: &mut Description) {
        program.stored::<A>(subject);
    }

    fn split(&self, batch: Batch, workers: usize, scope: &mut Scope) -> Vec<Batch> {
        split(A::KIND, &*self.0, batch, workers, scope)
    }

    fn decode(&self, bytes: &[u8]) -> Result<Batch, Unsendable> {
        batch::decode::<A::In>(bytes)
    }

    fn start(&self, number: usize, lateness: Millis) -> Box<dyn Stage> {
        Box::new(KeyedActors::<A>::new(number, self.0.clone(), lateness))
    }
}

/// Implements [`Keyed::split`] (KZ-1).
pub(crate) fn split<T: Wire>(
    kind: &str,
    key_of: &dyn Fn(&T) -> String,
    batch: Batch,
    workers: usize,
    scope: &mut Scope,
) -> Vec<Batch> {
    let mut events = typed::<T>(batch);
    // The shares are never quite even, and an extra eighth saves most of them from growing.
    let capacity = events.len() * 9 / 8 / workers;
    let mut shares: Vec<_> = (0..workers).map(|_| Events::with_capacity(capacity)).collect();
    let (watch, mut results) = (scope.watch.clone(), Vec::new());
    let _watched = watch.begin("the function for its key", Place::Step);
    if !scope.repairs.skipped.is_empty() {
        events.retain(|event| !scope.skips(event, Place::Step));
    }
    let mut keys = Vec::with_capacity(KEYS_AT_ONCE);
    while !events.is_empty() {
        keys.extend(events.iter().take(KEYS_AT_ONCE).map(|event| {
            watch.enter(&event.stamp);
            catch_panic(|| key_of(&event.value))
        }));
        for (event, key) in events.drain(..keys.len()).zip(keys.drain(..)) {
            match key.and_then(|key| check_key(&key).map(|()| key)) {
                Ok(key) => {
                    if let Some(origin) = event.stamp.origin().filter(|it| !it.is_declared()) {
                        results.push((origin, Some(hash(key.bytes()))));
                    }
                    shares[owner(shard_of(&key), workers)].push_back(event);
                }
                Err(why) => scope.refuse(&event, format!("it has no key for {kind}: {why}")),
            }
        }
    }
    let strays = scope.passages.follow_to_keys(kind, results);
    scope.doubt(kind, Doubt::StrayRevision, strays);
    shares.into_iter().map(|share| Box::new(share) as Batch).collect()
}

/// What identifies a stage in stamps and in messages.
pub(crate) struct StageName {
    /// The position of the stage in its stream.
    pub(crate) number: usize,
    pub(crate) hash: u64,
    kind: String,
    calls: u64,
}

impl StageName {
    pub(crate) fn new(number: usize, kind: &str) -> Self {
        Self {
            number,
            hash: hash(kind.bytes()),
            kind: kind.to_owned(),
            calls: RandomState::new().hash_one(number) / 2,
        }
    }

    pub(crate) fn kind(&self) -> &str {
        &self.kind
    }

    pub(crate) fn timer(&self, time: Millis, key: &str) -> Stamp {
        Stamp::of_timer(time, self.number, self.hash, key)
    }

    /// Makes an output of a key the result of a window.
    pub(crate) fn mark_result(&self, output: &mut Stamp, key: &str, window: Origin) {
        let numbers = [self.hash, window.source].into_iter().flat_map(u64::to_le_bytes);
        output.set_origin(Origin { source: hash(numbers.chain(key.bytes())), ..window });
    }

    pub(crate) fn doubt(&self, doubt: Doubt, count: u64, scope: &mut Scope) {
        // These do harm only in a later stage.
        let is_for_later = matches!(
            doubt,
            Doubt::MixedResults | Doubt::UnsentRevision | Doubt::LongPartialSession
        );
        if !is_for_later || self.number + 1 < scope.sends_once.len() {
            scope.doubt(&self.kind, doubt, count);
        }
    }

    /// Returns a number for a call of `wake`, which is higher than the last. It also differs from those before a
    /// restart.
    pub(crate) fn next_call(&mut self) -> u64 {
        self.calls += 1;
        self.calls
    }
}
