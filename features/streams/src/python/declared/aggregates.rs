//! The aggregates of `python/mobula/_streams/aggregates.py`. As in SQL, they leave null out.

use std::collections::BTreeSet;
use std::fmt;
use std::mem::take;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::rows::Row;
use super::scalars::{Scalar, Sum, identity};
use crate::batch::{PartitionId, Stamp};
use crate::declared::aggregation::Aggregation;
use crate::declared::columns::{self, Columns};
use crate::declared::shape::Shape;
use crate::declared::windowing;
use crate::error::{Halt, Work};
use crate::format::Slot;
use crate::graph::Graph;
use crate::python::process::{Code, as_lines, malformed};
use crate::python::steps::outcome;
use crate::python::{Json, keys};
use crate::steps::Scope;
use crate::time::Millis;
use crate::windows::Window;

#[derive(Clone)]
pub(super) struct Aggregates {
    pub(super) key: Vec<String>,
    pub(super) columns: Vec<Column>,
    /// The function that makes the values of the user's own aggregates, if there are any.
    pub(super) finish: Option<usize>,
    pub(super) code: Arc<Code>,
}

#[derive(Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(in crate::python) struct Column {
    name: String,
    function: Function,
    /// Only a count of all events has none.
    field: Option<String>,
    /// Whether an event without that field counts as one with null.
    #[serde(default)]
    optional: bool,
    /// The index of its cell, which [`Aggregation::arranged`] sets.
    #[serde(skip)]
    slot: usize,
    /// It is null in the windows that begin by this time.
    #[serde(skip)]
    since: Option<Millis>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Function {
    Count,
    Sum,
    Mean,
    Min,
    Max,
    Distinct,
    First,
    Last,
    Collect,
    /// A class of the user's, with the function that merges a list of its states. A step before the stage has put
    /// the state for one event into the field, or a list with the reason why it has none. A step after the stage makes
    /// the result of such a list of states for each pane.
    Own {
        class: String,
        merge: usize,
    },
}

/// What a column keeps. Values are JSON as it came.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) enum Cell {
    #[default]
    Empty,
    Count(u64),
    Sum(Sum),
    Extreme(Scalar, String),
    Distinct(BTreeSet<String>),
    Timed(Vec<(Millis, Option<Source>, String)>),
    States(Vec<String>),
}

/// The partition, the offset and the path of an event, which order the events of the same time. The results of earlier
/// windows have none, and are in the order of their JSON.
type Source = ((u16, u16), u64, Vec<u8>);

impl Aggregation for Aggregates {
    type In = Json;
    /// The JSON of each field of the key.
    type Key = Vec<String>;
    type Summary = Vec<Cell>;
    type Out = Json;

    fn needs_compaction(&self) -> bool {
        self.finish.is_some()
    }

    fn arranged(&self, slots: &[Slot]) -> Option<Self> {
        let mut arranged = self.clone();
        for column in &mut arranged.columns {
            let text = column.to_string();
            column.slot = slots.iter().position(|slot| slot.holds(&text)).unwrap_or(slots.len());
            column.since = slots.get(column.slot).map_or(Some(Millis::MAX), |slot| slot.since);
        }
        Some(arranged)
    }

    fn may_freeze(&self) -> bool {
        !self.needs_compaction()
    }

    fn key_text(&self, event: &Json) -> String {
        event.key.clone()
    }

    fn key_of(&self, event: &Json) -> Result<Vec<String>, String> {
        self.key.iter().map(|name| keys::field(&event.text, name).map(String::from)).collect()
    }

    fn summary_of(&self, event: Json, stamp: &Stamp) -> Result<Vec<Cell>, String> {
        let mut cells = vec![Cell::Empty; self.width()];
        // An event from before a column counts only in windows in which that is null, and may lack its field.
        for column in self.columns.iter().filter(|it| it.since < Some(stamp.own_time())) {
            cells[column.slot] = column.cell_of(&event, stamp)?;
        }
        Ok(cells)
    }

    fn merge(&self, cells: &mut Vec<Cell>, others: &Vec<Cell>) {
        cells.resize(self.width(), Cell::Empty);
        for (column, other) in self.columns_in(others) {
            column.function.merge(&mut cells[column.slot], other);
        }
    }

    /// The states of a pane stay together, since a sum of floats depends on how they are grouped.
    fn merge_pane(&self, cells: &mut Vec<Cell>, pane: &Vec<Cell>) {
        cells.resize(self.width(), Cell::Empty);
        for (column, other) in self.columns_in(pane) {
            let cell = &mut cells[column.slot];
            match other {
                Cell::States(states) => {
                    column.function.merge(cell, &Cell::States(vec![as_list(states.iter())]));
                }
                _ => column.function.merge(cell, other),
            }
        }
    }

    fn results(
        &self,
        key: &Vec<String>,
        mut window: Window<Vec<Cell>>,
    ) -> Result<Vec<Json>, String> {
        let values = self.columns.iter().map(|column| match column.since {
            Some(since) if window.start <= since => Ok("null".into()),
            _ => column.result(take(&mut window.value[column.slot])),
        });
        let values = values.collect::<Result<Vec<_>, _>>()?;
        let (mut row, start, end) =
            (Row::default(), window.start.to_string(), window.end.to_string());
        self.key.iter().zip(key).for_each(|(name, value)| row.push(name, value));
        row.push("window_start", &start);
        row.push("window_end", &end);
        self.columns.iter().zip(&values).for_each(|(column, value)| row.push(&column.name, value));
        Ok(vec![row.to_json()])
    }

    fn compact<'a>(&'a self, summaries: &'a mut [Vec<Cell>], scope: &'a mut Scope) -> Work<'a, ()> {
        Box::pin(async move {
            for column in &self.columns {
                let Function::Own { merge, .. } = column.function else { continue };
                let lists =
                    summaries.iter_mut().filter_map(|cells| match cells.get_mut(column.slot) {
                        Some(Cell::States(states)) if states.len() > 1 => Some(states),
                        _ => None,
                    });
                self.merge_in_python(merge, lists.collect(), scope).await?;
            }
            Ok(())
        })
    }

    fn finish_view<'a>(&'a self, results: Vec<Json>, scope: &'a mut Scope) -> Work<'a, Vec<Json>> {
        Box::pin(async move {
            let Some(finish) = self.finish.filter(|_| !results.is_empty()) else {
                return Ok(results);
            };
            let (process, rows) =
                (self.code.process(scope).await?, results.iter().map(|it| &it.text));
            let lines = process.call(finish, "each", as_lines(rows), &json!({})).await?;
            lines
                .into_iter()
                .map(|line| outcome(line)?.map(Json::of).map_err(Halt::stuck))
                .collect()
        })
    }
}

impl Aggregates {
    pub(super) fn add_to(self, graph: &mut Graph, kind: &str, shape: Shape) {
        let list = self.columns.iter().map(|column| columns::Column {
            name: column.name.clone(),
            text: column.to_string(),
            fields: (!matches!(column.function, Function::Own { .. }))
                .then(|| self.key.iter().chain(&column.field).cloned().collect()),
        });
        let texts: Vec<_> = self.columns.iter().map(Column::to_string).collect();
        let by = format!(" by {:?}", self.key);
        let columns = Columns { list: list.collect(), ending: format!("{by} in {shape}"), shape };
        graph.columns.insert(graph.stages.len(), columns);
        graph.add_stage(windowing::stage(kind, shape, &(texts.join(", ") + &by), self));
    }

    /// Returns the number of cells in a new summary.
    fn width(&self) -> usize {
        self.columns.iter().map(|column| column.slot + 1).max().unwrap_or(0)
    }

    /// Returns the columns with their cells. A summary from before a deploy may lack some.
    fn columns_in<'a>(&'a self, cells: &'a [Cell]) -> impl Iterator<Item = (&'a Column, &'a Cell)> {
        self.columns.iter().filter_map(|column| Some((column, cells.get(column.slot)?)))
    }

    /// Replaces each list of states by one state.
    async fn merge_in_python(
        &self,
        function: usize,
        lists: Vec<&mut Vec<String>>,
        scope: &mut Scope,
    ) -> Result<(), Halt> {
        if lists.is_empty() {
            return Ok(());
        }
        let values: Vec<_> =
            lists.iter().map(|states| Bytes::from(as_list(states.iter()))).collect();
        let process = self.code.process(scope).await?;
        let lines = process.call(function, "each", as_lines(&values), &json!({})).await?;
        for (states, line) in lists.into_iter().zip(lines) {
            // A failure comes again when the window ends, and then sets that aside.
            if let Ok(merged) = outcome(line)? {
                *states = vec![String::from_utf8(merged.into()).map_err(malformed)?];
            }
        }
        Ok(())
    }
}

impl Column {
    fn cell_of(&self, event: &Json, stamp: &Stamp) -> Result<Cell, String> {
        let Some(field) = &self.field else { return Ok(Cell::Count(1)) };
        let json = match keys::field(&event.text, field) {
            Err(_) if self.optional => "null",
            found => found?,
        };
        let scalar = || Scalar::of(json).map_err(|why| format!("in the field {field:?}, {why}"));
        Ok(match self.function {
            _ if json == "null" => Cell::Empty,
            Function::Count => Cell::Count(1),
            Function::Sum | Function::Mean => Cell::Sum(Sum::of(json).ok_or_else(|| {
                format!("in the field {field:?}, {json:.50} is no number: convert it with `map`")
            })?),
            Function::Min | Function::Max => {
                scalar()?.map_or(Cell::Empty, |it| Cell::Extreme(it, json.into()))
            }
            Function::Distinct => Cell::Distinct([identity(json)].into()),
            Function::First | Function::Last | Function::Collect => {
                Cell::Timed(vec![(stamp.own_time(), source_of(stamp), json.into())])
            }
            Function::Own { .. } if json.starts_with('[') => {
                let reason = serde_json::from_str(json).map(|[reason]: [String; 1]| reason);
                return Err(reason.unwrap_or_else(|error| error.to_string()));
            }
            Function::Own { .. } => Cell::States(vec![json.into()]),
        })
    }

    fn result(&self, cell: Cell) -> Result<String, String> {
        let too_large = || format!("{} is too large for a number", self.name);
        Ok(match (&self.function, cell) {
            (Function::Count | Function::Distinct, Cell::Empty) => "0".into(),
            (Function::Collect, Cell::Empty) => "[]".into(),
            (_, Cell::Empty) => "null".into(),
            (_, Cell::Count(count)) => count.to_string(),
            (Function::Mean, Cell::Sum(sum)) => sum.mean().ok_or_else(too_large)?,
            (_, Cell::Sum(sum)) => sum.total().ok_or_else(too_large)?,
            (_, Cell::Extreme(_, json)) => json,
            (_, Cell::Distinct(values)) => values.len().to_string(),
            (Function::Collect, Cell::Timed(mut values)) => {
                values.sort();
                as_list(values.iter().map(|(.., json)| json))
            }
            (_, Cell::Timed(mut values)) => {
                values.pop().map_or_else(|| "null".into(), |(.., json)| json)
            }
            (_, Cell::States(states)) => as_list(states.iter()),
        })
    }
}

impl fmt::Display for Column {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.function {
            Function::Own { class, .. } => write!(f, "{}={class}", self.name),
            function => {
                let function = format!("{function:?}").to_lowercase();
                write!(f, "{}={function}({})", self.name, self.field.as_deref().unwrap_or_default())
            }
        }
    }
}

impl Function {
    fn merge(&self, cell: &mut Cell, other: &Cell) {
        let is_better = match (self, &mut *cell, other) {
            (_, Cell::Empty, _) => true,
            (Self::Min, Cell::Extreme(own, _), Cell::Extreme(other, _)) => other < own,
            (Self::Max, Cell::Extreme(own, _), Cell::Extreme(other, _)) => other > own,
            (Self::First, Cell::Timed(own), Cell::Timed(other)) => other < own,
            (Self::Last, Cell::Timed(own), Cell::Timed(other)) => other > own,
            (_, cell, other) => return cell.add(other),
        };
        if is_better {
            cell.clone_from(other);
        }
    }
}

impl Cell {
    fn add(&mut self, other: &Self) {
        match (self, other) {
            (Self::Count(own), Self::Count(other)) => *own += other,
            (Self::Sum(own), Self::Sum(other)) => own.add(other),
            (Self::Distinct(own), Self::Distinct(other)) => own.extend(other.iter().cloned()),
            (Self::Timed(own), Self::Timed(other)) => own.extend_from_slice(other),
            (Self::States(own), Self::States(other)) => own.extend_from_slice(other),
            // The other cell is empty, since both are of one column.
            _ => {}
        }
    }
}

fn source_of(stamp: &Stamp) -> Option<Source> {
    let PartitionId { source, number } = stamp.partition().filter(|_| stamp.origin().is_none())?;
    Some(((source, number), stamp.offset, stamp.path().to_vec()))
}

fn as_list<'a>(values: impl Iterator<Item = &'a String>) -> String {
    format!("[{}]", values.map(String::as_str).collect::<Vec<_>>().join(","))
}
