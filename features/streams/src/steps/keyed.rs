//! Divides events among the workers by their keys, and stamps what a keyed stage emits.
//!
//! - **KZ-1** An event without a valid key is set aside, and reaches no actor.

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

use mobula_actors::Wire;
use mobula_node::check::Description;
use mobula_node::keys::check_key;

use super::actors::KeyedActors;
use super::{Keyed, Remark, Scope, Stage, owner};
use crate::actor::StreamActor;
use crate::batch::{self, Batch, Events, Place, Stamp, Unsendable, hash, typed};
use crate::error::catch_panic;
use crate::format::shard_of;
use crate::time::Millis;
use crate::windows::Origin;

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
    let events = typed::<T>(batch);
    // The shares are never quite even, and an extra eighth saves most of them from growing.
    let capacity = events.len() * 9 / 8 / workers;
    let mut shares: Vec<_> = (0..workers).map(|_| Events::with_capacity(capacity)).collect();
    let watch = scope.watch.clone();
    let _watched = watch.begin("the function for its key", Place::Step);
    for event in events {
        if scope.skips(&event, Place::Step) {
            continue;
        }
        watch.enter(&event.stamp);
        let key = catch_panic(|| key_of(&event.value));
        match key.and_then(|key| check_key(&key).map(|()| shard_of(&key))) {
            Ok(shard) => shares[owner(shard, workers)].push_back(event),
            Err(why) => scope.refuse(&event, format!("it has no key for {kind}: {why}")),
        }
    }
    shares.into_iter().map(|share| Box::new(share) as Batch).collect()
}

/// What identifies a stage in stamps and in messages.
pub(crate) struct StageName {
    /// The position of the stage in its stream.
    pub(crate) number: usize,
    pub(crate) hash: u64,
    kind: String,
    calls: u64,
    /// The warnings that this worker has given.
    warnings: Vec<&'static str>,
}

impl StageName {
    pub(crate) fn new(number: usize, kind: &str) -> Self {
        Self {
            number,
            hash: hash(kind.bytes()),
            kind: kind.to_owned(),
            calls: RandomState::new().hash_one(number),
            warnings: Vec::new(),
        }
    }

    pub(crate) fn timer(&self, time: Millis, key: &str) -> Stamp {
        Stamp::of_timer(time, self.number, self.hash, key)
    }

    /// Returns the stamp of an output of a key, which may be the result of a window.
    #[inline]
    pub(crate) fn output(
        &self,
        cause: &Stamp,
        index: usize,
        key: &str,
        window: Option<Origin>,
    ) -> Stamp {
        let mut stamp = cause.output(index, self.hash);
        if let Some(window) = window {
            let numbers = [self.hash, window.source].into_iter().flat_map(u64::to_le_bytes);
            stamp.set_origin(Origin { source: hash(numbers.chain(key.bytes())), ..window });
        }
        stamp
    }

    pub(crate) fn count_left_out(&mut self, count: u64, scope: &mut Scope) {
        if count > 0 {
            scope.left_out += count;
            let why = "has left events out of its windows, which could no longer be revised: raise `lateness` or `disorder`, and let `keep` be longer than the lateness";
            self.warn(why, scope);
        }
    }

    pub(crate) fn warn_of_unseen_revision(&mut self, scope: &Scope) {
        let why = "has handled a revised result of a window like a new one: if it counts results, add them to a window, or look at `ctx.revision`";
        self.warn(why, scope);
    }

    pub(crate) fn warn_of_endless_timers(&mut self, scope: &Scope) {
        let why = "has timers that would go on for ever after the end of the input, so each has fired only once: let a periodic timer end when its key is quiet";
        self.warn(why, scope);
    }

    /// Only a later stage has to know which result a revision replaces.
    pub(crate) fn warn_of_unclear_results(
        &mut self,
        is_mixed: bool,
        has_unsent_revision: bool,
        scope: &Scope,
    ) {
        if self.number + 1 == scope.stage_count {
            return;
        }
        if is_mixed {
            self.warn("closes unlike windows before it emits, so a later stage cannot tell which result a revision replaces: emit after each `close`", scope);
        }
        if has_unsent_revision {
            self.warn("has emitted nothing for a revised window, so a later stage keeps an earlier result if there was one: emit every window, with 0 if need be", scope);
        }
    }

    /// Returns a number for a call of `wake`. It also differs from those before a restart.
    pub(crate) fn next_call(&mut self) -> u64 {
        self.calls = self.calls.wrapping_add(1);
        self.calls
    }

    fn warn(&mut self, why: &'static str, scope: &Scope) {
        if !self.warnings.contains(&why) {
            self.warnings.push(why);
            (scope.tell)(Remark::Warns(format!("{} {why}", self.kind)));
        }
    }
}
