//! `_plan.json`: which job a folder belongs to, and how its input is cut into pieces.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use arrow::datatypes::{Schema, SchemaRef};
use serde::{Deserialize, Serialize};

use crate::rules::Rules;
use crate::source::Outline;
use crate::stage::StageSpec;

/// The metadata with which a column names the model that has computed it.
pub(crate) const MODEL_KEY: &str = "mobula.model";

#[derive(Serialize, Deserialize)]
pub(crate) struct Plan {
    #[serde(rename = "format")]
    pub(crate) rules: Rules,
    /// Random. The nodes that run the job find each other by it.
    pub(crate) id: String,
    pub(crate) job: Identity,
    columns: Vec<String>,
    #[serde(default)]
    models: BTreeSet<String>,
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
    /// The version of each stage. Format 1 has none.
    #[serde(default)]
    versions: Vec<String>,
}

impl Plan {
    /// `schemas` are those of the input and of the output of each stage.
    pub(crate) fn new(rules: Rules, job: Identity, schemas: &[SchemaRef], cuts: Vec<u64>) -> Self {
        let id = format!("{:032x}", fastrand::u128(..));
        let (columns, models) = (describe(&schemas[schemas.len() - 1]), models(schemas));
        Self { rules, id, job, columns, models, cuts }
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

    pub(crate) fn check_models(&self, schemas: &[SchemaRef]) -> Result<(), String> {
        if self.rules == Rules::FORMAT_1 {
            return Ok(());
        }
        compare("models", &Vec::from_iter(self.models.clone()), &Vec::from_iter(models(schemas)))
    }

    pub(super) fn is_valid(&self) -> bool {
        (Rules::FORMAT_1..=Rules::LATEST).contains(&self.rules)
            && matches!(self.cuts[..], [0, _, ..])
            && self.cuts.is_sorted()
    }

    pub(super) fn check(&self, now: &Self) -> Result<(), String> {
        if self.rules != now.rules {
            return Err("another release of Mobula has just begun it".into());
        }
        self.job.check(&now.job)?;
        compare("columns", &self.columns, &now.columns)?;
        if self.rows() != now.rows() {
            return Err(format!("its input had {} rows, not {}", self.rows(), now.rows()));
        }
        Ok(())
    }
}

impl Identity {
    pub(crate) fn new(input: &Outline, stages: &[StageSpec]) -> Self {
        let files = input.files.iter().map(|file| (file.name(), (file.bytes, file.modified_us)));
        Self {
            input: input.description.clone(),
            files: files.collect(),
            stages: stages.iter().map(|stage| stage.name.clone()).collect(),
            input_columns: Some(describe(&input.schema)),
            versions: stages.iter().map(StageSpec::version).collect(),
        }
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

    pub(crate) fn check_versions(&self, now: &Self) -> Result<(), String> {
        let mut stages = (1..).zip(&self.stages).zip(self.versions.iter().zip(&now.versions));
        match stages.find(|(_, (before, now))| before != now) {
            Some(((number, name), (before, now))) => {
                Err(format!("stage {number} ({name}) had {before}, and now has {now}"))
            }
            None => Ok(()),
        }
    }
}

fn models(schemas: &[SchemaRef]) -> BTreeSet<String> {
    let fields = schemas.iter().skip(1).flat_map(|schema| schema.fields());
    fields.filter_map(|field| field.metadata().get(MODEL_KEY).cloned()).collect()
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
