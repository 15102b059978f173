//! Prints what happens in a run: the faults, the notes of the test, and the logs of all nodes.

use std::collections::BTreeMap;
use std::fmt::{self, Write};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tracing::field::Field;
use tracing::level_filters::LevelFilter;
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Metadata, Subscriber};

use super::world::World;

/// The variable that chooses which logs are shown.
const LEVEL_VARIABLE: &str = "MOBULA_TIMELINE";
/// The variable that asks how many seeds have reached each log statement.
const COUNTS_VARIABLE: &str = "MOBULA_COUNTS";

/// The first message of each log statement that was reached, by its file and line.
pub(super) type Reached = BTreeMap<String, String>;

pub(super) struct Timeline {
    world: Arc<World>,
    level: LevelFilter,
    /// A hash of all lines.
    digest: Mutex<DefaultHasher>,
    /// `None` unless counts were asked for.
    reached: Option<Mutex<Reached>>,
}

impl Timeline {
    pub(super) fn new(world: Arc<World>) -> Self {
        let level = std::env::var(LEVEL_VARIABLE).map_or(LevelFilter::INFO, |text| {
            text.parse().unwrap_or_else(|_| {
                panic!("{LEVEL_VARIABLE} is {text:?}: write `warn`, `info` or `debug`")
            })
        });
        let reached = std::env::var_os(COUNTS_VARIABLE).map(|_| Mutex::default());
        Self { world, level, digest: Mutex::default(), reached }
    }

    pub(super) fn note(&self, text: &str) {
        (self.world.elapsed(), text).hash(&mut *self.digest.lock());
        self.print(text);
    }

    /// Returns a hash of all lines, all packets and the time. Two runs that differ hardly ever have the same.
    pub(super) fn digest(&self) -> u64 {
        self.digest.lock().finish()
            ^ self.world.network.digest()
            ^ self.world.elapsed().as_millis() as u64
    }

    pub(super) fn reached(&self) -> Reached {
        self.reached.as_ref().map_or_default(|reached| reached.lock().clone())
    }

    fn level_max(&self) -> LevelFilter {
        if self.reached.is_some() { self.level.max(LevelFilter::DEBUG) } else { self.level }
    }

    #[expect(clippy::print_stderr, reason = "the process of the test reads this")]
    fn print(&self, text: &str) {
        let machine = Handle::try_current().ok().and_then(|it| self.world.machine_of(&it));
        let name = machine.as_ref().map_or("test", |machine| &machine.name);
        eprintln!("{:8.3} s  {name:<8} {text}", self.world.elapsed().as_secs_f64());
    }
}

impl Subscriber for Timeline {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_event() && *metadata.level() <= self.level_max()
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(self.level_max())
    }

    fn event(&self, event: &Event<'_>) {
        let (metadata, mut message, mut fields) = (event.metadata(), String::new(), String::new());
        event.record(&mut |field: &Field, value: &dyn fmt::Debug| {
            // Writing to a string cannot fail.
            let _ = match field.name() {
                "message" => write!(message, " {value:?}"),
                name => write!(fields, " {name}={value:?}"),
            };
        });
        let level = *metadata.level();
        if level <= self.level {
            self.note(&format!("{level}{message}{fields}"));
        }
        if let Some(reached) = &self.reached {
            let place =
                format!("{}:{}", metadata.file().unwrap_or(""), metadata.line().unwrap_or(0));
            reached.lock().entry(place).or_insert_with(|| format!("{level}{message}"));
        }
    }

    // No span is enabled, so the rest is never called.
    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}
