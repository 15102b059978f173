//! Collects the warnings that the thread of a test logs.

use std::fmt::Debug;
use std::sync::{Arc, Mutex};

use tracing::field::Field;
use tracing::span::{Attributes, Id, Record};
use tracing::subscriber::{DefaultGuard, set_default};
use tracing::{Event, Level, Metadata, Subscriber};

pub(crate) struct Warnings {
    fields: Fields,
    _guard: DefaultGuard,
}

#[derive(Clone, Default)]
struct Fields(Arc<Mutex<Vec<String>>>);

impl Warnings {
    pub(crate) fn watch() -> Self {
        let fields = Fields::default();
        Self { _guard: set_default(fields.clone()), fields }
    }

    pub(crate) fn count(&self, text: &str) -> usize {
        self.fields.0.lock().unwrap().iter().filter(|field| field.contains(text)).count()
    }
}

impl Subscriber for Fields {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_event() && *metadata.level() == Level::WARN
    }

    fn event(&self, event: &Event<'_>) {
        let mut fields = self.0.lock().unwrap();
        event.record(&mut |_: &Field, value: &dyn Debug| fields.push(format!("{value:?}")));
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}
