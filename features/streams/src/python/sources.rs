//! Makes sources of the calls that `python/mobula/_streams/sources.py` has recorded.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mobula_connectors::SPELLED;
use serde::Deserialize;

use super::connectors::InputSpec;
use super::process::{Code, encode};
use super::steps::{Getter, Purpose, Steps, characters_of};
use super::{Json, fields};
use crate::define::{Source, Stream, set_on_sources, text};
use crate::graph::{Graph, Layout};
use crate::steps::Step;
use crate::steps::plain::each;
use crate::values::Shape;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct SourceSpec {
    input: InputSpec,
    calls: Vec<SourceCall>,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum SourceCall {
    Decode(Getter),
    /// The function checks what the shape does not, such as the values of an enum.
    Typed(Shape, Getter),
    Time(Getter, u32),
    Disorder(u64),
    IdleAfter(u64),
    Option(String, String),
    Merge(SourceSpec),
    /// The time is JSON.
    Then(String, SourceSpec),
    Archive(PathBuf),
    Sorted,
}

/// How the records of one of the merged sources become events.
#[derive(Default)]
struct Decoder {
    decode: Option<Getter>,
    typed: Option<(Shape, Getter)>,
    time: Option<(Getter, u32)>,
}

impl SourceSpec {
    /// Returns the graph of a stream that has only these sources.
    pub(super) fn graph(&self, code: &Arc<Code>) -> Graph {
        let (source, decoders) = self.build(code);
        Self::decoded(source, decoders, code)
    }

    /// Like [`Source::into_table`]. CSV keeps the spelling of the columns of the key, unless the program decodes it.
    pub(super) fn table(&self, key: &[String], code: &Arc<Code>) -> Graph {
        let (mut source, mut decoders) = self.build(code);
        source.leave_unsorted();
        for (origin, decoder) in source.origins.iter_mut().zip(&mut decoders) {
            let is_plain = decoder.decode.is_none() && decoder.typed.is_none();
            if is_plain && origin.input.name().starts_with("csv:") {
                // Rows need no time, and its getter could not read those columns.
                decoder.time = None;
                let refusals = key.iter().filter_map(|it| origin.input.set(SPELLED, it).err());
                source.mistakes.extend(refusals);
            }
        }
        Self::decoded(source, decoders, code)
    }

    fn decoded(mut source: Source<Json>, decoders: Vec<Decoder>, code: &Arc<Code>) -> Graph {
        // Python has checked that all sources have a type if one has.
        if decoders.iter().any(|decoder| decoder.typed.is_some()) {
            source.keep_values_of_tables();
        }
        let mut graph = Stream::from(source).graph;
        for (source, decoder) in graph.sources.iter_mut().zip(decoders) {
            source.decode = decoder.step(source.layout, code);
        }
        graph
    }

    fn build(&self, code: &Arc<Code>) -> (Source<Json>, Vec<Decoder>) {
        let mut decoders = vec![Decoder::default()];
        let source = self
            .calls
            .iter()
            .fold(self.input.source(code), |source, call| call.apply(source, &mut decoders, code));
        (source, decoders)
    }
}

impl SourceCall {
    /// The source gets stand-ins for the functions, so that it can check whether it needs them.
    fn apply(
        &self,
        mut source: Source<Json>,
        decoders: &mut Vec<Decoder>,
        code: &Arc<Code>,
    ) -> Source<Json> {
        let mut added = |other: &SourceSpec| {
            let (other, more) = other.build(code);
            decoders.extend(more);
            other
        };
        match self {
            Self::Decode(function) => {
                set_on_sources(decoders, |decoder| &mut decoder.decode, function);
                source.decode(|_| Ok(Json::default()))
            }
            Self::Typed(shape, check) => {
                set_on_sources(decoders, |it| &mut it.typed, &(shape.clone(), check.clone()));
                source
            }
            Self::Time(time, unit_ns) => {
                set_on_sources(decoders, |decoder| &mut decoder.time, &(time.clone(), *unit_ns));
                source.time(|_| 0)
            }
            Self::Disorder(ms) => source.disorder(Duration::from_millis(*ms)),
            Self::IdleAfter(ms) => source.idle_after(Duration::from_millis(*ms)),
            Self::Option(name, value) => source.option(name, value),
            Self::Merge(other) => source.merge(added(other)),
            Self::Then(time, live) => match fields::time(time, 1_000_000) {
                Ok(time) => source.then(time, added(live)),
                Err(why) => {
                    source.mistakes.push(format!("in `then`, {why}"));
                    source
                }
            },
            Self::Sorted => source.sorted(),
            Self::Archive(folder) => source.archive(folder),
        }
    }
}

impl Decoder {
    fn step(self, layout: Layout, code: &Arc<Code>) -> Box<dyn Step> {
        let is_json = self.decode.is_none();
        let mut steps = vec![each("decoding", move |_, record: Bytes, _| {
            let text =
                if is_json { fields::checked(&record)? } else { encode(&characters_of(&record)) };
            Ok(Some(Json::of(text)))
        })];
        steps.extend(self.decode.map(|function| function.step(Purpose::Decode, code)));
        if let Some((shape, check)) = self.typed {
            steps.push(each("decoding", move |_, event: Json, _| {
                Ok(Some(Json::of(shape.conform(text(&event.text)?)?.into())))
            }));
            steps.push(check.step(Purpose::Decode, code));
        }
        let time = self.time.filter(|_| layout != Layout::Archive);
        steps.extend(time.map(|(time, unit_ns)| time.step(Purpose::Time { unit_ns }, code)));
        Box::new(Steps(steps))
    }
}
