//! Makes declared stages of what `python/mobula/_streams/declared.py` has recorded. They run without Python.

mod aggregates;
mod rows;

use std::sync::Arc;

use serde::Deserialize;

use self::aggregates::{Aggregates, Column};
use self::rows::{Row, Scalar};
use super::Json;
use super::definition::Definition;
use super::process::Code;
use super::sources::SourceSpec;
use super::steps::{Getter, Purpose};
use super::{fields, keys};
use crate::declared::join::Join;
use crate::declared::lookup::Lookup;
use crate::declared::retractions::add_changes;
use crate::declared::shape::Shape;
use crate::declared::top::Top;
use crate::declared::windowing;
use crate::define::{Key, compound_key};
use crate::graph::Graph;
use crate::steps::Step;
use crate::steps::plain::each;
use crate::time::Millis;

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum DeclaredCall {
    Aggregate { kind: String, key: Vec<String>, windows: WindowsSpec, columns: Vec<Column> },
    Top { kind: String, key: Vec<String>, count: usize, by: String },
    Join { kind: String, other: Box<Definition>, on: Vec<String>, within: Millis },
    Lookup { table: SourceSpec, on: Vec<String> },
    Changes,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum WindowsSpec {
    Hopping(Millis, Millis),
    Days(String),
    Sessions(Millis),
}

impl DeclaredCall {
    pub(super) fn apply(&self, graph: &mut Graph, code: &Arc<Code>) {
        match self {
            Self::Aggregate { kind, key, windows, columns } => {
                graph.add_step(key_step(kind, key, code));
                let shape = graph.shape_or_mistake(windows.shape());
                let names: Vec<_> = columns.iter().map(Column::to_string).collect();
                let what = format!("{} by {key:?}", names.join(", "));
                let aggregates =
                    Aggregates { key: key.clone(), columns: columns.clone(), code: code.clone() };
                graph.add_stage(windowing::stage(kind, shape, &what, aggregates));
            }
            Self::Top { kind, key, count, by } => {
                graph.add_step(key_step(kind, key, code));
                let field = by.clone();
                let top = Top {
                    count: *count,
                    key_of: Arc::new(|result: &Json| result.key.clone()),
                    score_of: Box::new(move |result| {
                        Scalar::of(keys::field(&result.text, &field)?)
                    }),
                    ranked: Box::new(|rank, result| {
                        Row::of(&result)?.with("rank", &rank.to_string())
                    }),
                };
                top.add_to(graph, kind, &format!("of {by} by {key:?}"));
            }
            Self::Join { kind, other, on, within } => {
                let mut right = other.build(code).graph;
                graph.add_step(key_step(kind, on, code));
                right.add_step(key_step(kind, on, code));
                let (key_of, shared) = (Arc::new(|event: &Json| event.key.clone()), on.clone());
                let join = Join {
                    left_key: key_of.clone(),
                    right_key: key_of,
                    within: *within,
                    combine: Box::new(move |left, right| {
                        Row::of(left)?.joined(&Row::of(right)?, &shared)
                    }),
                };
                join.add_to(graph, right, kind, &format!("a join on {on:?}"));
            }
            Self::Lookup { table, on } => lookup(on).add_to(graph, table.table(code)),
            Self::Changes => add_changes(graph, |result: Json, is_retraction| {
                Row::of(&result)?.with("retracted", if is_retraction { "true" } else { "false" })
            }),
        }
    }
}

impl WindowsSpec {
    fn shape(&self) -> Result<Shape, String> {
        match self {
            Self::Hopping(length, every) => Shape::hopping(*length, *every),
            Self::Days(zone) => Shape::days(zone),
            Self::Sessions(gap) => Shape::sessions(*gap),
        }
    }
}

/// Returns the step that gives each event the key that `by` would give it for the same fields.
fn key_step(kind: &str, names: &[String], code: &Arc<Code>) -> Box<dyn Step> {
    let getter = match names {
        [] => {
            return each("`group_by`", |_, event: Json, _| {
                Ok(Some(Json { key: ().text(), ..event }))
            });
        }
        [name] => Getter::Field(name.clone()),
        _ => Getter::Fields(names.to_vec()),
    };
    getter.step(Purpose::Key { kind: kind.to_owned() }, code)
}

/// An event that matches no row gets null in the columns of the table.
fn lookup(on: &[String]) -> Lookup<Json, Json, Json> {
    let (names, shared) = (on.to_vec(), on.to_vec());
    let key_of = move |event: &Json| {
        let mut parts = Vec::new();
        for name in &names {
            match keys::field(&event.text, name)? {
                "null" => return Ok(None),
                value => parts.push(fields::key(value)?),
            }
        }
        Ok(Some(compound_key(parts)))
    };
    Lookup {
        event_key: Box::new(key_of.clone()),
        row_key: Box::new(key_of),
        combine: Box::new(move |event, row, first| {
            let row = match (row, first) {
                (Some(row), _) => Row::of(row)?,
                (None, Some(first)) => Row::of(first)?.as_nulls(),
                (None, None) => Row::default(),
            };
            Row::of(&event)?.joined(&row, &shared)
        }),
    }
}
