//! Makes a stream of the calls that `python/mobula/_streams/define.py` has recorded.

use std::sync::Arc;
use std::time::Duration;

use serde::Deserialize;

use super::Json;
use super::connectors::SinkSpec;
use super::declared::DeclaredCall;
use super::process::{Code, encode};
use super::sources::SourceSpec;
use super::stage::Class;
use super::steps::{Getter, Purpose, Steps, Unskipped};
use crate::define::Stream;
use crate::graph::{Fork, Graph};
use crate::status::SetAside;
use crate::steps::plain::{branch, each};
use crate::steps::{Fields, Step};
use crate::time::Millis;
use crate::windows::Lateness;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Definition {
    source: SourceSpec,
    calls: Vec<StreamCall>,
    /// The number of a part that has its effect when Python loads it.
    #[serde(default, rename = "marks")]
    _marks: Option<usize>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "snake_case")]
enum StreamCall {
    By {
        key: Getter,
        class: usize,
        kind: String,
        fields: Fields,
        keep: Option<Millis>,
    },
    Declared(DeclaredCall),
    Map(Getter),
    Filter(Getter),
    FlatMap(Getter),
    BeginBranch,
    EndBranch,
    #[cfg(all(feature = "serve", feature = "cli"))]
    Ask(super::ask::Target),
    Write(SinkSpec),
    Bad(SinkSpec),
    Late(SinkSpec),
    BadRowsMax(f64),
    Lateness(Millis),
    Deadline(u64),
    Memory(u64),
    Workers(usize),
    CheckpointInterval(u64),
}

impl Definition {
    pub(super) fn build(&self, code: &Arc<Code>) -> Stream<Json> {
        let mut graph = self.source.graph(code);
        let mut branches = Vec::new();
        self.calls.iter().for_each(|call| call.apply(&mut graph, &mut branches, code));
        Stream::of(graph)
    }
}

impl StreamCall {
    /// `branches` has the places at which the unfinished branches begin.
    fn apply(&self, graph: &mut Graph, branches: &mut Vec<Fork>, code: &Arc<Code>) {
        match self {
            Self::By { key, class, kind, fields, keep } => {
                graph.add_step(key.step(Purpose::Key { kind: kind.clone() }, code));
                let (code, kind, fields) = (code.clone(), kind.clone(), fields.clone());
                graph.add_stage(Box::new(Class {
                    code,
                    number: *class,
                    kind,
                    fields,
                    keep: *keep,
                }));
            }
            Self::Declared(call) => call.apply(graph, code),
            Self::Map(function) => graph.add_step(function.step(Purpose::Map, code)),
            Self::Filter(function) => graph.add_filter(function.step(Purpose::Filter, code)),
            Self::FlatMap(function) => {
                graph.add_step(function.step(Purpose::Map, code));
                graph.add_step(each("`flat_map`", |_, list: Json, _| list.items().map(Some)));
                graph.add_flattening::<Json>();
            }
            Self::BeginBranch => branches.push(graph.begin_branch()),
            Self::EndBranch => {
                let steps = branches.pop().map(|place| graph.end_branch(place));
                graph.add_step(branch::<Json>(steps.unwrap_or_default()));
            }
            #[cfg(all(feature = "serve", feature = "cli"))]
            Self::Ask(target) => {
                graph.retractions.end_at("`ask`");
                graph.add_step(target.step(code));
            }
            Self::Write(sink) => {
                let step = sink.attach(graph.output_from, graph, code);
                graph.add_step(step);
            }
            Self::Bad(sink) => graph.bad = Some(divert(sink, graph, code)),
            Self::Late(sink) => graph.late = Some(divert(sink, graph, code)),
            Self::BadRowsMax(share) => graph.bad_share = *share,
            Self::Lateness(ms) => graph.lateness = Lateness::stated(*ms),
            Self::Deadline(ms) => graph.deadline = Some(Duration::from_millis(*ms)),
            Self::Memory(bytes) => graph.memory_bytes = *bytes,
            Self::Workers(count) => graph.workers_per_node = Some(*count),
            Self::CheckpointInterval(ms) => {
                graph.checkpoint_interval = Some(Duration::from_millis(*ms))
            }
        }
    }
}

fn divert(sink: &SinkSpec, graph: &mut Graph, code: &Arc<Code>) -> Box<dyn Step> {
    let as_json = each("encoding", |_, record: SetAside, _| Ok(Some(Json::of(encode(&record)))));
    Box::new(Unskipped(Steps(vec![as_json, sink.attach(Millis::MIN, graph, code)])))
}
