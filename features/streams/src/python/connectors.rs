//! The sources and sinks that `python/mobula/_streams/connectors.py` names.

use std::path::PathBuf;
use std::sync::Arc;

use mobula_actors::Fault;
use mobula_connectors::BYTES_MARK;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::Json;
#[cfg(feature = "kafka")]
use super::kafka::TopicSpec;
use super::process::{Code, Process, as_lines};
use super::steps::{Getter, Purpose, Steps, outcome};
use crate::define::{Effect, Sink, Source};
use crate::error::Halt;
use crate::graph::Graph;
use crate::steps::Step;
use crate::steps::plain::each;
use crate::time::Millis;

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum InputSpec {
    JsonLines(PathBuf),
    Archived(PathBuf),
    DeadLetters(PathBuf),
    #[cfg(feature = "tables")]
    Parquet(PathBuf),
    #[cfg(feature = "tables")]
    Csv(PathBuf),
    #[cfg(feature = "kafka")]
    Kafka(TopicSpec),
    #[cfg(feature = "nats")]
    Jetstream(String, String),
    #[cfg(feature = "postgres")]
    Postgres(String, String),
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct SinkSpec {
    output: OutputSpec,
    options: Vec<(String, String)>,
    encode: Option<Getter>,
    key: Option<Getter>,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum OutputSpec {
    JsonLines(PathBuf),
    #[cfg(feature = "tables")]
    Parquet(PathBuf),
    #[cfg(feature = "kafka")]
    Kafka(TopicSpec),
    #[cfg(feature = "postgres")]
    Postgres(String, String),
    Call(usize),
}

/// The function of a sink, which has a process of its own.
struct Receiver {
    code: Arc<Code>,
    number: usize,
    idle: Mutex<Option<Process>>,
}

#[derive(Serialize)]
struct Delivery {
    keys: Vec<String>,
    times: Vec<Millis>,
    /// It is empty if none is a revision.
    revisions: Vec<u32>,
}

impl InputSpec {
    #[cfg_attr(not(feature = "kafka"), expect(unused_variables, reason = "only tokens need code"))]
    pub(super) fn source(&self, code: &Arc<Code>) -> Source<Json> {
        match self {
            Self::JsonLines(path) => Source::json_lines(path),
            Self::Archived(folder) => Source::archived(folder),
            Self::DeadLetters(folder) => Source::dead_letters(folder),
            #[cfg(feature = "tables")]
            Self::Parquet(path) => Source::parquet(path),
            #[cfg(feature = "tables")]
            Self::Csv(path) => Source::csv(path),
            #[cfg(feature = "kafka")]
            Self::Kafka(topic) => Source::new(topic.input(code)),
            #[cfg(feature = "nats")]
            Self::Jetstream(url, stream) => Source::jetstream(url, stream),
            #[cfg(feature = "postgres")]
            Self::Postgres(url, table) => Source::postgres(url, table),
        }
    }
}

impl SinkSpec {
    /// Like [`Sink::attach`].
    pub(super) fn attach(
        &self,
        from: Millis,
        graph: &mut Graph,
        code: &Arc<Code>,
    ) -> Box<dyn Step> {
        let mut sink = self
            .options
            .iter()
            .fold(self.output.sink(code), |sink, (name, value)| sink.option(name, value));
        let mut steps = Vec::new();
        if let Some(function) = &self.encode {
            steps.push(function.step(Purpose::Encode, code));
            sink = sink.encode(|event| content(event).map(Vec::from));
        }
        if let Some(key) = &self.key {
            steps.push(key.step(Purpose::SinkKey, code));
            sink = sink.key(|event| event.key.clone());
        }
        let write = sink.attach(from, graph);
        if steps.is_empty() {
            return write;
        }
        steps.extend([write, each("`write`", |_, event: Json, _| Ok(Some(Json::of(event.text))))]);
        Box::new(Steps(steps))
    }
}

impl OutputSpec {
    fn sink(&self, code: &Arc<Code>) -> Sink<Json> {
        let mut sink = match self {
            Self::JsonLines(folder) => Sink::json_lines(folder),
            #[cfg(feature = "tables")]
            Self::Parquet(folder) => Sink::parquet(folder),
            #[cfg(feature = "kafka")]
            Self::Kafka(topic) => Sink::new(topic.output(code)),
            #[cfg(feature = "postgres")]
            Self::Postgres(url, table) => {
                let mut sink = Sink::postgres(url, table);
                // Only this sink tells bytes from text, so only it gets their marks.
                sink.encode =
                    Some(Box::new(|event, bytes| content(event).map(|it| bytes.extend(it))));
                return sink;
            }
            Self::Call(number) => {
                let receiver =
                    Receiver { code: code.clone(), number: *number, idle: Mutex::default() };
                let receiver = Arc::new(receiver);
                return Sink::call(move |effects| receiver.clone().deliver(effects));
            }
        };
        sink.encode = Some(Box::new(append_without_marks));
        sink
    }
}

impl Receiver {
    async fn deliver(self: Arc<Self>, effects: Vec<Effect<Json>>) -> Result<(), Fault> {
        self.call(&effects).await.map_err(|halt| match halt {
            Halt::Stuck { reason, .. } => Fault::permanent(reason),
            halt => Fault::new(halt.reason().to_owned()),
        })
    }

    /// A call that is given up takes its process with it.
    async fn call(&self, effects: &[Effect<Json>]) -> Result<(), Halt> {
        let idle = self.idle.lock().take();
        let process = match idle {
            Some(process) => process,
            None => self.code.start().await?,
        };
        let (keys, times) = effects.iter().map(|it| (it.key(), it.time())).unzip();
        let values = as_lines(effects.iter().map(|effect| &effect.value.text));
        let revisions = effects.iter().map(Effect::peek_revision);
        let revisions =
            if revisions.clone().any(|it| it > 0) { revisions.collect() } else { Vec::new() };
        let details = Delivery { keys, times, revisions };
        let mut lines = process.call(self.number, "deliver", values, &details).await?;
        *self.idle.lock() = Some(process);
        // The answer says whether the function has looked at a revision.
        if outcome(lines.pop().unwrap_or_default())?.map_err(Halt::Transient)? == "true" {
            effects.iter().for_each(|effect| _ = effect.revision());
        }
        Ok(())
    }
}

fn append_without_marks(event: &Json, bytes: &mut Vec<u8>) -> Result<(), Fault> {
    let content = content(event)?;
    if event.encoded.is_none() && content.contains(&BYTES_MARK) {
        bytes.extend(content.iter().filter(|byte| **byte != BYTES_MARK));
    } else {
        bytes.extend_from_slice(content);
    }
    Ok(())
}

fn content(event: &Json) -> Result<&[u8], Fault> {
    match &event.encoded {
        None => Ok(&event.text),
        Some(encoded) => encoded.as_deref().map_err(|why| Fault::new(why.clone())),
    }
}
