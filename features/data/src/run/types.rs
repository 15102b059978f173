//! The types of the output of each stage, which widen while a job runs.

use std::collections::BTreeSet;
use std::sync::Arc;

use arrow::array::{AsArray, RecordBatch};
use arrow::datatypes::{DataType, FieldRef, Fields, Int64Type, Schema, SchemaRef};
use parking_lot::Mutex;

use super::probe::Probed;
use crate::categories::Watch;
use crate::columns::{self, EXACT_MAX};
use crate::output::MODEL_KEY;
use crate::widening;

pub(super) struct Types {
    /// For the source, and for each stage.
    steps: Vec<Mutex<Step>>,
    guess: SchemaRef,
}

#[derive(Default)]
struct Step {
    schema: Option<SchemaRef>,
    /// The columns that have had integers which a float would round.
    long: BTreeSet<String>,
    categories: Watch,
}

impl Types {
    pub(super) fn new(probed: &Probed, stages: usize) -> Self {
        let step = |index| Step { schema: probed.schemas.get(index).cloned(), ..Step::default() };
        Self {
            steps: (0..=stages).map(step).map(Mutex::new).collect(),
            guess: probed.output.clone(),
        }
    }

    /// Makes the output at least as wide as the pieces that are done.
    pub(super) fn include(&self, stored: &SchemaRef) -> Result<(), String> {
        let mut last = self.steps[self.steps.len() - 1].lock();
        let stored = columns::planned(stored)?;
        last.schema = Some(match &last.schema {
            // The order of the columns is the stored one, and their metadata that of this run.
            Some(own) => {
                let ordered = widening::widened(&stored, own)?;
                let renewed =
                    ordered.fields().iter().map(|field| match own.fields().find(field.name()) {
                        Some((_, own)) if own.metadata().contains_key(MODEL_KEY) => own.clone(),
                        _ => field.clone(),
                    });
                Schema::new(renewed.collect::<Fields>()).into()
            }
            None => stored,
        });
        Ok(())
    }

    /// The schema of the output of a stage, from 1, if it has had any.
    pub(super) fn after(&self, stage: usize) -> Option<SchemaRef> {
        self.steps[stage].lock().schema.clone()
    }

    pub(super) fn output(&self) -> SchemaRef {
        self.after(self.steps.len() - 1).unwrap_or_else(|| self.guess.clone())
    }

    pub(super) fn observe_input(&self, rows: &RecordBatch) {
        self.steps[0].lock().categories.observe(rows);
    }

    /// Names the columns whose ordered categories have differed between batches.
    pub(super) fn notes(&self) -> BTreeSet<String> {
        self.steps.iter().flat_map(|step| Vec::from_iter(step.lock().categories.notes())).collect()
    }

    /// Converts the output of a stage to its types, and widens the types if it has to. Otherwise says why the
    /// rows do not fit.
    pub(super) fn fit(&self, stage: usize, rows: &RecordBatch) -> Result<RecordBatch, String> {
        let long: Vec<_> = long_columns(rows).collect();
        let mut step = self.steps[stage].lock();
        let schema = match &step.schema {
            Some(known)
                if known.fields() == rows.schema_ref().fields() && !has_narrow_keys(known) =>
            {
                known.clone()
            }
            known => {
                let found = with_wide_keys(&*columns::planned(rows.schema_ref())?);
                match known {
                    Some(known) => step.widened(known, &found)?,
                    None => found,
                }
            }
        };
        let rows = widening::convert(rows, &schema)?;
        step.schema = Some(schema);
        step.long.extend(long);
        step.categories.observe(&rows);
        Ok(rows)
    }
}

impl Step {
    fn widened(&self, known: &Schema, found: &Schema) -> Result<SchemaRef, String> {
        for (field, (_, other)) in
            known.fields().iter().filter_map(|it| Some((it, found.fields().find(it.name())?)))
        {
            let name = field.name();
            if other.data_type().is_floating() && self.long.contains(name) {
                return Err(format!(
                    "the column `{name}` has floats, and integers too large for a float"
                ));
            }
            if let [Some(one), Some(two)] = [field, other].map(|it| it.metadata().get(MODEL_KEY))
                && one != two
            {
                return Err(format!(
                    "the replicas have different models, {one} and {two}; state a revision"
                ));
            }
        }
        widening::widened(known, found)
            .map_err(|cause| format!("{cause}; return one type, or state the `schema`"))
    }
}

fn long_columns(rows: &RecordBatch) -> impl Iterator<Item = String> {
    rows.schema_ref().fields().iter().zip(rows.columns()).filter_map(|(field, column)| {
        let sizes =
            column.as_primitive_opt::<Int64Type>()?.values().iter().map(|it| it.unsigned_abs());
        (sizes.fold(0, |bits, size| bits | size) >= EXACT_MAX).then(|| field.name().clone())
    })
}

fn has_narrow_keys(schema: &Schema) -> bool {
    schema.fields().iter().any(|field| wide_keys(field).is_some())
}

/// pandas numbers the categories of a batch with as few bits as it can, which the categories of all batches
/// would exceed.
fn with_wide_keys(schema: &Schema) -> SchemaRef {
    let fields =
        schema.fields().iter().map(|field| wide_keys(field).unwrap_or_else(|| field.clone()));
    Schema::new(fields.collect::<Fields>()).into()
}

fn wide_keys(field: &FieldRef) -> Option<FieldRef> {
    let DataType::Dictionary(keys, values) = field.data_type() else { return None };
    let kind = DataType::Dictionary(DataType::Int32.into(), values.clone());
    (keys.primitive_width() < Some(4))
        .then(|| Arc::new(field.as_ref().clone().with_data_type(kind)))
}
