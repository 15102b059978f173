//! Keeps the errors that the nodes log, and passes all logs on to the timeline.

use std::fmt::{self, Write};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use tokio::runtime::{self, Handle};
use tracing::dispatcher::{self, DefaultGuard};
use tracing::field::Field;
use tracing::span::{Attributes, Id, Record};
use tracing::{Dispatch, Event, Level, Metadata, Subscriber};

/// Records until it is dropped.
pub(super) struct Logs {
    lines: Arc<Mutex<Vec<Line>>>,
    _recording: DefaultGuard,
}

#[derive(Clone)]
pub(super) struct Line {
    pub(super) time: Instant,
    pub(super) machine: Option<runtime::Id>,
    /// The message, and each field as `name=value`.
    pub(super) text: String,
}

struct Recorder {
    lines: Arc<Mutex<Vec<Line>>>,
    timeline: Dispatch,
}

impl Logs {
    pub(super) fn record() -> Self {
        let (lines, timeline) = (Arc::default(), dispatcher::get_default(Dispatch::clone));
        let recorder = Recorder { lines: Arc::clone(&lines), timeline };
        Self { lines, _recording: tracing::subscriber::set_default(recorder) }
    }

    pub(super) fn lines(&self) -> Vec<Line> {
        self.lines.lock().unwrap().clone()
    }
}

impl Subscriber for Recorder {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        self.timeline.enabled(metadata)
    }

    fn event(&self, event: &Event<'_>) {
        self.timeline.event(event);
        if *event.metadata().level() == Level::ERROR {
            let mut text = String::new();
            event.record(&mut |field: &Field, value: &dyn fmt::Debug| {
                write!(text, " {field}={value:?}").unwrap();
            });
            let machine = Handle::try_current().ok().map(|runtime| runtime.id());
            self.lines.lock().unwrap().push(Line { time: Instant::now(), machine, text });
        }
    }

    // The timeline enables no span, so the rest is never called.
    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}
