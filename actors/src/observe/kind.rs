//! Data shared by all cells of one kind on one engine.

use std::any::TypeId;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use crate::engine::Engine;
use crate::observe::meter::Meter;
use crate::observe::probe::KindProbe;

/// Beyond so many names from `Actor::shown_as`, an actor is shown as its Rust type. Each has metrics of its own.
const SHOWN_NAMES_MAX: usize = 1_024;

pub(crate) struct KindInfo {
    pub(crate) kind: &'static str,
    pub(crate) engine: Engine,
    /// `None` if no recorder is installed.
    pub(crate) meter: Option<Meter>,
    /// `None` unless the engine has a probe that is interested in this kind.
    pub(crate) probe: Option<Arc<dyn KindProbe>>,
}

impl KindInfo {
    /// For cells without a run, which have no metrics.
    pub(crate) fn silent(kind: &'static str, engine: Engine) -> Arc<Self> {
        Arc::new(Self { kind, engine, meter: None, probe: None })
    }
}

/// The kinds of an engine that have cells. Their number is bounded by the actor types of the program, and by
/// [`SHOWN_NAMES_MAX`].
#[derive(Default)]
pub(crate) struct KindTable(Mutex<BTreeMap<KindId, Weak<KindInfo>>>);

/// An actor type, and the name as which it is shown in place of its own.
type KindId = (TypeId, Option<&'static str>);

impl KindTable {
    pub(crate) fn of(
        &self,
        type_id: TypeId,
        type_name: &'static str,
        shown_as: Option<&str>,
        engine: &Engine,
    ) -> Arc<KindInfo> {
        let shown_as = shown_as.and_then(interned);
        let (id, kind) = ((type_id, shown_as), shown_as.unwrap_or(type_name));
        let known = self.kind_table().get(&id).and_then(Weak::upgrade);
        known.unwrap_or_else(|| {
            // The code of the recorder runs outside the lock.
            let (meter, probe) =
                (Meter::of(kind), engine.probe().and_then(|probe| probe.kind(kind)));
            let kind_info = KindInfo { kind, engine: engine.clone(), meter, probe };
            self.first(id, Arc::new(kind_info))
        })
    }

    /// Inserts `kind_info`, unless a concurrent start was faster.
    fn first(&self, id: KindId, kind_info: Arc<KindInfo>) -> Arc<KindInfo> {
        let mut kind_table = self.kind_table();
        if let Some(known) = kind_table.get(&id).and_then(Weak::upgrade) {
            return known;
        }
        kind_table.insert(id, Arc::downgrade(&kind_info));
        kind_info
    }

    fn kind_table(&self) -> MutexGuard<'_, BTreeMap<KindId, Weak<KindInfo>>> {
        // No user code runs under this lock, so the data is consistent even if it is poisoned.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns a copy that lasts as long as the process, unless there are too many.
fn interned(name: &str) -> Option<&'static str> {
    static NAMES: Mutex<BTreeSet<&'static str>> = Mutex::new(BTreeSet::new());
    let mut names = NAMES.lock().unwrap_or_else(PoisonError::into_inner);
    if names.len() < SHOWN_NAMES_MAX && !names.contains(name) {
        names.insert(name.to_owned().leak());
    }
    names.get(name).copied()
}
