//! Counts runs, messages and failures by type as they happen, so that no query visits all actors.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use mobula_actors::Exit;
use mobula_actors::id::{ActorId, Epoch};
use mobula_actors::observe::{KindProbe, Probe};
use parking_lot::{Mutex, RwLock};

use super::hot::Hot;
use super::log::Log;
use super::names::Names;
use crate::report::{KindRow, Level, now_us};
use crate::text;

/// Message counters for each type, so that threads rarely write to the same one.
const STRIPES: usize = 16;
/// The number of home nodes whose actors can be found by their printed id.
const ORIGINS_MAX: usize = 4_096;

#[derive(Clone, Default)]
pub(super) struct Activity {
    pub(super) log: Arc<Log>,
    pub(super) hot: Arc<Hot>,
    pub(super) names: Arc<Mutex<Names>>,
    origins: Arc<Origins>,
    kinds: Arc<Mutex<BTreeMap<&'static str, Arc<KindCounters>>>>,
}

/// The origins of the actors that ran here. A printed id contains only half of its origin.
type Origins = RwLock<VecDeque<u64>>;

struct KindCounters {
    kind: String,
    actors: AtomicU64,
    failures: AtomicU64,
    handled: [Stripe; STRIPES],
    log: Arc<Log>,
    hot: Arc<Hot>,
    origins: Arc<Origins>,
}

#[derive(Default)]
#[repr(align(64))]
struct Stripe(AtomicU64);

impl Activity {
    /// `is_wanted` gets the full name of each type.
    pub(super) fn kinds(&self, is_wanted: impl Fn(&str) -> bool) -> Vec<KindRow> {
        let row = |counters: &Arc<KindCounters>| KindRow {
            kind: counters.kind.clone(),
            actors: counters.actors.load(Relaxed),
            handled: counters.handled.iter().map(|stripe| stripe.0.load(Relaxed)).sum(),
            failures: counters.failures.load(Relaxed),
        };
        let kinds = self.kinds.lock();
        kinds
            .iter()
            .filter(|(kind, _)| is_wanted(kind))
            .map(|(_, counters)| row(counters))
            .collect()
    }

    /// Returns the full id of an actor of this node that prints as `printed`.
    pub(super) fn resolve(&self, printed: &str) -> Option<ActorId> {
        let (prefix, number) = text::parse_actor_id(printed)?;
        let origin = *self.origins.read().iter().find(|origin| *origin >> 32 == prefix)?;
        Some(ActorId { origin, number })
    }
}

impl Probe for Activity {
    fn named(&self, actor: ActorId, name: &str) {
        self.names.lock().insert(name, actor, now_us());
    }

    fn kind(&self, kind: &'static str) -> Option<Arc<dyn KindProbe>> {
        if super::hot::is_internal(kind) {
            return None;
        }
        let counters = || KindCounters {
            kind: text::type_name(kind),
            actors: AtomicU64::new(0),
            failures: AtomicU64::new(0),
            handled: Default::default(),
            log: self.log.clone(),
            hot: self.hot.clone(),
            origins: self.origins.clone(),
        };
        Some(self.kinds.lock().entry(kind).or_insert_with(|| Arc::new(counters())).clone())
    }
}

impl KindProbe for KindCounters {
    fn run_began(&self, actor: ActorId, epoch: Epoch) {
        self.actors.fetch_add(1, Relaxed);
        if !self.origins.read().contains(&actor.origin) {
            let mut origins = self.origins.write();
            origins.push_front(actor.origin);
            origins.truncate(ORIGINS_MAX);
        }
        if epoch > Epoch(1) {
            let text = format!("starting again, as run {epoch}");
            self.log.write(Level::Info, Some(actor.to_string()), text);
        }
    }

    fn run_ended(&self, actor: ActorId, names: &[String], exit: &Exit) {
        self.actors.fetch_sub(1, Relaxed);
        if exit.is_abnormal() {
            self.failures.fetch_add(1, Relaxed);
            let text = match names.first() {
                Some(name) => format!("{name:?} {exit}"),
                None => exit.to_string(),
            };
            self.log.write_failure(actor.to_string(), self.kind.clone(), text);
        }
    }

    fn is_timing(&self) -> bool {
        self.hot.is_watched()
    }

    #[cfg(feature = "profiling")]
    fn is_profiled(&self, actor: ActorId) -> bool {
        self.hot.profiled.is(actor)
    }

    fn turn_ended(&self, actor: ActorId, messages: u64, busy: Option<Duration>) {
        self.handled[actor.number as usize % STRIPES].0.fetch_add(messages, Relaxed);
        if let Some(busy) = busy {
            self.hot.count(actor, messages, busy);
        }
    }
}
