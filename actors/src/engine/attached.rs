//! Values of other modules that are attached to an engine, instead of process-wide statics.

use std::any::{Any, TypeId};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, OnceLock, PoisonError, RwLock};

use super::Engine;

/// One value per type, so the number is bounded by the types of the program.
#[derive(Default)]
pub(super) struct Attached(RwLock<BTreeMap<TypeId, Arc<dyn Any + Send + Sync>>>);

impl Engine {
    /// Returns the value of type `T` that belongs to this node, and creates it by default.
    #[must_use]
    pub fn attached<T: Default + Send + Sync + 'static>(&self) -> Arc<T> {
        self.core().attached.get()
    }

    /// Shares [common](Self::common) values with all engines that join the same `Commons`. Only the
    /// first call has an effect.
    pub fn join(&self, commons: &Commons) {
        let _ = self.attached::<OnceLock<Commons>>().set(commons.clone());
    }

    /// Returns the value of type `T` that is shared by all engines that have [joined](Self::join)
    /// the same `Commons`, or that belongs to this engine alone.
    #[must_use]
    pub fn common<T: Default + Send + Sync + 'static>(&self) -> Arc<T> {
        self.attached::<OnceLock<Commons>>().get_or_init(Commons::default).0.get()
    }
}

/// Values that are shared by several engines of one process.
#[derive(Clone, Default)]
pub struct Commons(Arc<Attached>);

impl fmt::Debug for Commons {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Commons")
    }
}

impl Attached {
    fn get<T: Default + Send + Sync + 'static>(&self) -> Arc<T> {
        let made = || Arc::new(T::default()) as Arc<dyn Any + Send + Sync>;
        let id = TypeId::of::<T>();
        let known = self.0.read().unwrap_or_else(PoisonError::into_inner).get(&id).cloned();
        let value = known.unwrap_or_else(|| {
            let mut values = self.0.write().unwrap_or_else(PoisonError::into_inner);
            values.entry(id).or_insert_with(made).clone()
        });
        // Each value is stored under its own type.
        value.downcast().unwrap_or_default()
    }
}
