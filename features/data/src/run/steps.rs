//! Runs the pipelines whose whole output another one needs first, such as the stages before a sort.
//!
//! - **JT-1** Each step is an ordinary job, in a hidden folder within the output. So it continues after a
//!   crash, nodes share it, and its own plan guards it against changed input and code.
//! - **JT-2** A step ends, and gives its actors back, before the next one starts.
//! - **JT-3** Once the plan of the job itself is stored, no step runs again. Its rows could differ from
//!   the rows of which the finished pieces were made.

use std::sync::Arc;

use futures::future::BoxFuture;
use mobula_node::Node;
use mobula_platform::files::{PrivateFolder, private_folder};

use super::job;
use super::round::{Earlier, Target};
use super::site::{Definition, Site};
use crate::bad::BadRow;
use crate::error::{DataError, Result};
use crate::output::{Layout, Output};
use crate::source::{Input, Origin, ReadOptions, Stored, StoredPlan};

/// Runs a pipeline into a temporary folder, which lives as long as the result. Bad rows and notes are logged.
pub(crate) fn materialize(
    definition: Definition,
    node: &Node,
) -> BoxFuture<'static, Result<Stored>> {
    Site::run(node.clone(), move |site| {
        let (folder, output) = temporary()?;
        let outer = definition.for_reading();
        let mut steps = Steps::new(&outer, &output, Earlier::Continue, site);
        let stored = steps.run_one(0, &outer).map_err(|error| outer.as_reading_error(error))?;
        let left_out = super::outlet::left_out_note(&stored.left_out);
        let skipped = steps.skipped.iter().map(|row| format!("skipped {row}"));
        for warning in left_out.into_iter().chain(stored.notes).chain(skipped) {
            tracing::warn!(target: "mobula::data", "{warning}");
        }
        let folder = Some(Arc::new(folder));
        Ok(Stored { left_out: Vec::new(), notes: Vec::new(), _folder: folder, ..stored })
    })
}

/// A folder for the steps and the query of a pipeline that has no output.
pub(super) fn temporary() -> Result<(PrivateFolder, Output)> {
    let folder = private_folder("mobula-steps-").map_err(|cause| DataError::Output {
        path: std::env::temp_dir(),
        cause: format!("{cause}; set TMPDIR to a folder for intermediate results"),
    })?;
    let output = Output::open(folder.path(), &Default::default())?;
    Ok((folder, output))
}

/// The steps of one pipeline.
pub(super) struct Steps<'a> {
    /// The pipeline that needs them, whose settings they take.
    outer: &'a Definition,
    output: &'a Output,
    earlier: Earlier,
    site: &'a Site,
    /// Whether an earlier step was begun with the guess of encodings, which then holds for all.
    pub(super) guess_encoding: bool,
    /// The bad rows of the steps that have run.
    pub(super) skipped: Vec<BadRow>,
    pub(super) memory_peak_bytes: u64,
}

impl<'a> Steps<'a> {
    pub(super) fn new(
        outer: &'a Definition,
        output: &'a Output,
        earlier: Earlier,
        site: &'a Site,
    ) -> Self {
        Self {
            outer,
            output,
            earlier,
            site,
            guess_encoding: false,
            skipped: Vec::new(),
            memory_peak_bytes: 0,
        }
    }

    /// Runs all that have not finished, and returns the input with their parts in their places.
    pub(super) fn run(&mut self, stored_plan: StoredPlan) -> Result<Input> {
        let may_run = stored_plan == StoredPlan::Replaced || self.output.plan(0)?.is_none();
        // The parts of a step do not show where their order comes from.
        let mut note = self.outer.input.note_on_shards();
        self.outer.input.with_steps_replaced(&mut |number, step| {
            if !may_run && !self.output.step(number).is_finished()? {
                return Err(self.output.changed("some of its files were removed"));
            }
            let mut stored = self.run_one(number, step)?;
            stored.notes.extend(note.take());
            Ok(Origin::Stored(stored))
        })
    }

    fn run_one(&mut self, number: usize, step: &Definition) -> Result<Stored> {
        let output = self.output.step(number);
        let target = Target {
            folder: output.folder.clone(),
            layout: Layout::Parquet,
            earlier: self.earlier,
            appends: false,
            retries_bad: false,
        };
        let mut definition = step.within(self.outer);
        definition.options.guesses_encoding = self.guess_encoding;
        let running = job::run_step(definition, target, &self.site.node);
        let found = self.site.control.block_on(running)?.map_err(|error| match error {
            // The user knows only the output, and its remedies work for the steps too.
            DataError::Changed { difference, .. } => self.output.changed(difference),
            error => error,
        })?;
        if output.is_mixed()? {
            self.output.mark_as_mixed()?;
        }
        self.memory_peak_bytes = self.memory_peak_bytes.max(found.memory_peak_bytes);
        let (parts, bad_rows) = output.contents()?;
        self.skipped.extend(bad_rows);
        let (left_out, mut notes) = (found.left_out, found.notes);
        if let Some(stage) = step.stages.last().filter(|_| found.lacks_columns) {
            notes.push(format!(
                "the stage `{}` has returned no rows, so it is taken to have the columns of its input; state its `schema`",
                stage.name
            ));
        }
        Ok(Stored { storage: output.storage, parts, left_out, notes, _folder: None })
    }
}

impl Definition {
    /// This step with the settings of the pipeline that needs it, except for the settings that it states
    /// itself.
    pub(super) fn within(&self, outer: &Self) -> Self {
        let stating = if self.states_bad_share { self } else { outer };
        Self {
            options: ReadOptions { bad_share: stating.options.bad_share, ..outer.options.clone() },
            states_bad_share: stating.states_bad_share,
            piece_rows: self.piece_rows.or(outer.piece_rows),
            samples_types: self.samples_types || outer.samples_types,
            observer: self.observer.clone().or_else(|| outer.observer.clone()),
            ..self.clone()
        }
    }

    /// The settings for a run without a folder. Nobody could find its bad rows later, so none is skipped by
    /// default (JS-2), and it shows no progress.
    pub(super) fn for_reading(&self) -> Self {
        let bad_share = if self.states_bad_share { self.options.bad_share } else { 0.0 };
        Self {
            options: ReadOptions { bad_share, ..self.options.clone() },
            observer: Some(self.observer.clone().unwrap_or_else(|| Arc::new(|_| ()))),
            ..self.clone()
        }
    }

    /// If no row may be bad, the first bad row is the error.
    pub(super) fn as_reading_error(&self, error: DataError) -> DataError {
        match error {
            DataError::BadRows { mut causes, .. }
                if self.options.bad_share == 0.0 && !causes.is_empty() =>
            {
                DataError::BadRow(causes.swap_remove(0))
            }
            error => error,
        }
    }
}
