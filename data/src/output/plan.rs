//! `_plan.json`: which job a folder belongs to, and how its input is cut into pieces.

use std::collections::BTreeMap;
use std::ops::Range;

use arrow::datatypes::Schema;
use serde::{Deserialize, Serialize};

use crate::storage::Entry;

const FORMAT: u32 = 1;

#[derive(Serialize, Deserialize)]
pub(crate) struct Plan {
    format: u32,
    /// Random. The nodes that run the job find each other by it.
    pub(crate) id: String,
    pub(crate) job: Identity,
    columns: Vec<String>,
    /// The first row of each piece, and the number of all rows.
    cuts: Vec<u64>,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Identity {
    input: String,
    /// The size of each file, and when it was modified in microseconds since 1970.
    files: BTreeMap<String, (u64, i64)>,
    stages: Vec<String>,
    /// Missing in the plans of earlier versions.
    input_columns: Option<Vec<String>>,
}

impl Plan {
    pub(crate) fn new(job: Identity, schema: &Schema, cuts: Vec<u64>) -> Self {
        let id = format!("{:032x}", fastrand::u128(..));
        Self { format: FORMAT, id, job, columns: describe(schema), cuts }
    }

    pub(crate) fn pieces(&self) -> usize {
        self.cuts.len() - 1
    }

    pub(crate) fn rows_of(&self, piece: usize) -> Range<u64> {
        self.cuts[piece]..self.cuts[piece + 1]
    }

    pub(crate) fn rows(&self) -> u64 {
        self.cuts[self.pieces()]
    }

    pub(crate) fn check_columns(&self, schema: &Schema) -> Result<(), String> {
        compare("columns", &self.columns, &describe(schema))
    }

    pub(super) fn is_valid(&self) -> bool {
        self.format == FORMAT && matches!(self.cuts[..], [0, _, ..]) && self.cuts.is_sorted()
    }

    pub(super) fn check(&self, now: &Self) -> Result<(), String> {
        self.job.check(&now.job)?;
        compare("columns", &self.columns, &now.columns)?;
        if self.rows() != now.rows() {
            return Err(format!("its input had {} rows, not {}", self.rows(), now.rows()));
        }
        Ok(())
    }
}

impl Identity {
    pub(crate) fn new(input: &str, files: &[Entry], schema: &Schema, stages: Vec<String>) -> Self {
        let files =
            files.iter().map(|file| (file.name(), (file.bytes, file.modified_us))).collect();
        Self { input: input.into(), files, stages, input_columns: Some(describe(schema)) }
    }

    /// The error is the first difference.
    pub(crate) fn check(&self, now: &Self) -> Result<(), String> {
        if self.input != now.input {
            return Err(format!("its input was {}, not {}", self.input, now.input));
        }
        for name in now.files.keys().chain(self.files.keys()) {
            match (self.files.get(name), now.files.get(name)) {
                (None, _) => return Err(format!("{name} was not part of its input")),
                (_, None) => return Err(format!("{name} is no longer part of the input")),
                (before, after) if before != after => return Err(format!("{name} has changed")),
                _ => {}
            }
        }
        if let (Some(before), Some(now)) = (&self.input_columns, &now.input_columns) {
            compare("input columns", before, now)?;
        }
        compare("stages", &self.stages, &now.stages)
    }
}

fn describe(schema: &Schema) -> Vec<String> {
    schema.fields().iter().map(|field| format!("{}: {}", field.name(), field.data_type())).collect()
}

fn compare(what: &str, before: &[String], now: &[String]) -> Result<(), String> {
    if before == now {
        return Ok(());
    }
    Err(format!("its {what} were [{}], not [{}]", before.join(", "), now.join(", ")))
}
