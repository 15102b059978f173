//! Data shared by all cells of one kind on one engine.

use std::any::TypeId;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use crate::engine::Engine;
use crate::observe::meter::Meter;
use crate::observe::probe::KindProbe;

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

/// The kinds of an engine that have cells, by actor type. Their number is bounded by the actor
/// types of the program.
#[derive(Default)]
pub(crate) struct KindTable(Mutex<BTreeMap<TypeId, Weak<KindInfo>>>);

impl KindTable {
    pub(crate) fn of(&self, id: TypeId, kind: &'static str, engine: &Engine) -> Arc<KindInfo> {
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
    fn first(&self, id: TypeId, kind_info: Arc<KindInfo>) -> Arc<KindInfo> {
        let mut kind_table = self.kind_table();
        if let Some(known) = kind_table.get(&id).and_then(Weak::upgrade) {
            return known;
        }
        kind_table.insert(id, Arc::downgrade(&kind_info));
        kind_info
    }

    fn kind_table(&self) -> MutexGuard<'_, BTreeMap<TypeId, Weak<KindInfo>>> {
        // No user code runs under this lock, so the data is consistent even if it is poisoned.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
