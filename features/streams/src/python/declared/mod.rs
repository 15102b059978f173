//! Makes declared stages of what `python/mobula/_streams/declared.py` has recorded. They run without Python.

mod aggregates;
mod rows;
mod scalars;
mod spellings;

use std::sync::Arc;

use serde::Deserialize;

use self::aggregates::{Aggregates, Column};
use self::rows::{Naming, Row};
use self::scalars::{Scalar, identity};
use super::Json;
use super::definition::Definition;
use super::keys;
use super::process::Code;
use super::sources::SourceSpec;
use crate::declared::join::Join;
use crate::declared::lookup::Lookup;
use crate::declared::retractions::add_changes;
use crate::declared::shape::Shape;
use crate::declared::top::Top;
use crate::define::{Key, compound_key};
use crate::graph::Graph;
use crate::steps::Step;
use crate::steps::plain::each;
use crate::time::Millis;

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "snake_case")]
pub(super) enum DeclaredCall {
    Aggregate {
        kind: String,
        key: Vec<String>,
        windows: WindowsSpec,
        columns: Vec<Column>,
        finish: Option<usize>,
    },
    Top {
        kind: String,
        key: Vec<String>,
        count: usize,
        by: String,
    },
    Join {
        kind: String,
        other: Box<Definition>,
        on: Vec<String>,
        within: Millis,
        prefix: Option<String>,
    },
    Lookup {
        table: SourceSpec,
        on: Vec<String>,
        prefix: Option<String>,
    },
    Changes,
    /// The digest that release 0.5.0 has of the functions that the results of the last stage pass.
    Version(String),
    /// A digest of the functions that the results have passed so far.
    Way(String),
    /// The name of a column of the user's own in the last stage, and a digest of its class.
    OwnColumn(String, String),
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
            Self::Aggregate { kind, key, windows, columns, finish } => {
                graph.add_step(group_step(kind, key));
                let shape = graph.shape_or_mistake(windows.shape());
                let aggregates = Aggregates {
                    key: key.clone(),
                    columns: columns.clone(),
                    finish: *finish,
                    code: code.clone(),
                };
                aggregates.add_to(graph, kind, shape);
            }
            Self::Top { kind, key, count, by } => {
                graph.add_step(group_step(kind, key));
                let (field, columns) = (by.clone(), columns_so_far(graph));
                let top = Top {
                    count: *count,
                    key_of: Arc::new(|result: &Json| result.key.clone()),
                    score_of: Box::new(move |result| {
                        Scalar::of(keys::field(&result.text, &field)?)
                    }),
                    ranked: Box::new(move |rank, result| {
                        Row::of(&result)?.completed(&columns).with("rank", &rank.to_string())
                    }),
                };
                graph.scores.insert(graph.stages.len(), by.clone());
                top.add_to(graph, kind, &format!("of {by} by {key:?}"));
            }
            Self::Join { kind, other, on, within, prefix } => {
                let mut right = other.build(code).graph;
                graph.add_step(join_step(kind, on));
                right.add_step(join_step(kind, on));
                let key_of = Arc::new(|event: &Json| event.key.clone());
                let naming = Naming::new(kind.clone(), on, prefix.clone());
                let columns = columns_so_far(graph);
                let join = Join {
                    left_key: key_of.clone(),
                    right_key: key_of,
                    within: *within,
                    combine: Box::new(move |left, right, scope| {
                        Row::of(left)?.completed(&columns).joined(&Row::of(right)?, &naming, scope)
                    }),
                };
                join.add_to(graph, right, kind, &format!("a join on {on:?}"));
            }
            Self::Lookup { table, on, prefix } => {
                lookup(on, prefix.clone()).add_to(graph, table.table(on, code));
            }
            Self::Way(digest) => graph.retractions.trail.digest = Some(digest.clone()),
            Self::OwnColumn(name, digest) => {
                graph.retractions.trail.digest = Some(digest.clone());
                graph.add_destination(&format!("the column {name}"));
            }
            Self::Version(digest) => {
                graph.retractions.versions.insert(graph.stages.len() - 1, digest.clone());
            }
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

/// Returns the columns of the last stage, unless functions follow it. The next stage may hold results from before
/// a deploy that has added some.
fn columns_so_far(graph: &Graph) -> Vec<String> {
    let is_direct = graph.retractions.trail.digest.as_deref() == Some("");
    let last = graph.stages.len().checked_sub(1).filter(|_| is_direct);
    let columns = last.and_then(|stage| graph.columns.get(&stage));
    columns.iter().flat_map(|it| &it.list).map(|column| column.name.clone()).collect()
}

/// Returns the step that gives each event its key. As in SQL, null is a key like any other.
fn group_step(kind: &str, names: &[String]) -> Box<dyn Step> {
    let (kind, names) = (kind.to_owned(), names.to_vec());
    each("`group_by`", move |_, event: Json, _| {
        let values = values_of(&event, &names);
        let key = key_of(&values.map_err(|why| format!("it has no key for {kind}: {why}"))?);
        Ok(Some(Json { key, ..event }))
    })
}

/// Does the same for a join, and drops the events that can have no partner.
fn join_step(kind: &str, names: &[String]) -> Box<dyn Step> {
    let (kind, names) = (kind.to_owned(), names.to_vec());
    each("`join`", move |_, event: Json, _| {
        let key = matching_key(&event, &names);
        let key = key.map_err(|why| format!("it has no key for {kind}: {why}"))?;
        Ok(key.map(|key| Json { key, ..event }))
    })
}

/// An event gets null in each column of the table for which it finds no value.
fn lookup(on: &[String], prefix: Option<String>) -> Lookup<Json, Json, Json> {
    let naming = Naming::new(format!("the `lookup` on {on:?}"), on, prefix);
    let key_of = |of_part: fn(&str) -> Vec<String>| {
        let names = on.to_vec();
        Box::new(move |it: &Json| Ok(spellings::of_key(&values_of(it, &names)?, of_part)))
    };
    Lookup {
        event_key: key_of(spellings::in_event),
        row_key: key_of(spellings::in_row),
        columns_of: Some(|row| {
            Row::of(row).map_or_default(|row| row.names().map(String::from).collect())
        }),
        combine: Box::new(move |event, row, columns, scope| {
            let row = row.map(Row::of).transpose()?.unwrap_or_default();
            Row::of(&event)?.joined(&row.completed(columns), &naming, scope)
        }),
    }
}

/// Returns `None` if a part of the key is null, which matches nothing.
fn matching_key(event: &Json, names: &[String]) -> Result<Option<String>, String> {
    let values = values_of(event, names)?;
    Ok((!values.contains(&"null")).then(|| key_of(&values)))
}

fn values_of<'a>(event: &'a Json, names: &[String]) -> Result<Vec<&'a str>, String> {
    names.iter().map(|name| keys::field(&event.text, name)).collect()
}

/// Text and whole numbers give the key that `by` would give.
fn key_of(values: &[&str]) -> String {
    match values {
        [] => ().text(),
        [value] => identity(value),
        _ => compound_key(values.iter().map(|value| identity(value))),
    }
}
