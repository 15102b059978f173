//! Pipelines that write to a folder.

use std::path::Path;

use mobula_node::Node;

use super::builder::Pipeline;
use crate::error::DataError;
use crate::output::{Layout, check_rows};
use crate::progress::Report;
use crate::run::{self, Earlier, Target};

/// A pipeline with its output folder.
///
/// # Examples
/// ```
/// let job = mobula_data::Pipeline::csv("sales/").write_parquet("by-year/").partition_by(["year"]).append();
/// ```
#[derive(Debug)]
#[must_use]
pub struct Job {
    pipeline: Pipeline,
    target: Target,
}

impl Pipeline {
    /// Ends the pipeline with a folder that gets one Parquet file for each piece.
    pub fn write_parquet(self, folder: impl AsRef<Path>) -> Job {
        self.write(folder.as_ref(), Layout::Parquet)
    }

    /// Ends the pipeline with a folder that gets one file of JSON lines for each piece, once all are done. Columns
    /// of bytes are refused.
    pub fn write_json_lines(self, folder: impl AsRef<Path>) -> Job {
        self.write(folder.as_ref(), Layout::JsonLines)
    }

    /// Ends the pipeline with a folder that gets one CSV file for each piece, once all are done.
    ///
    /// Text is in quotes, lists and objects are JSON, and columns of bytes are refused. Text that a spreadsheet would
    /// compute, such as `=1+1`, gets a `'` before it; see [`Job::keep_formulas`].
    pub fn write_csv(self, folder: impl AsRef<Path>) -> Job {
        self.write(folder.as_ref(), Layout::Csv { keeps_formulas: false })
    }

    /// Ends the pipeline with a folder that gets a file for each row, once all are done: the column `bytes` under
    /// the name in `path`.
    ///
    /// A row is bad if its path is absolute or has `..`. If a name is taken by other content, it gets a suffix.
    pub fn write_files(self, folder: impl AsRef<Path>) -> Job {
        self.write(folder.as_ref(), Layout::Files)
    }

    pub(crate) fn write(mut self, folder: &Path, layout: Layout) -> Job {
        self.definition.options.excluded = Some(folder.to_owned());
        let target = Target {
            folder: folder.to_owned(),
            layout,
            earlier: Earlier::Continue,
            appends: false,
            retries_bad: false,
        };
        Job {
            pipeline: self
                .require(!folder.as_os_str().is_empty(), "name an output folder")
                .require_uncut(),
            target,
        }
    }
}

impl Job {
    /// Writes Parquet into folders such as `year=2024/`, once all pieces are done. The columns must have text,
    /// integers, booleans or dates, and are not stored in the files.
    pub fn partition_by(mut self, columns: impl IntoIterator<Item = impl Into<String>>) -> Self {
        let columns: Vec<String> = columns.into_iter().map(Into::into).collect();
        let is_valid = self.target.layout == Layout::Parquet && !columns.is_empty();
        self.target.layout = Layout::Partitioned(columns);
        self.require(
            is_valid,
            "`partition_by` takes at least one column, and follows `write_parquet`",
        )
    }

    /// Writes the text in CSV unchanged. Use it only if the text is trusted, or if no spreadsheet opens the files.
    pub fn keep_formulas(mut self) -> Self {
        let is_csv = matches!(self.target.layout, Layout::Csv { .. });
        self.target.layout = Layout::Csv { keeps_formulas: true };
        self.require(is_csv, "`keep_formulas` must follow `write_csv`")
    }

    /// Adds the input files that the folder has not had yet. The files that are done may be gone, but must not have
    /// changed.
    pub fn append(mut self) -> Self {
        self.target.appends = true;
        let can_grow = self.pipeline.definition.input.can_grow();
        self.require(
            can_grow,
            "`append` needs files as its source, without `limit`, `skip`, `shuffle` or `shard`, a query or a union",
        )
    }

    /// Tries the bad rows of the folder once more, each from the stage that has failed on it. The rows that pass
    /// go to further parts. If the code was corrected, add [`mix_versions`](Self::mix_versions).
    pub fn retry_bad(mut self) -> Self {
        self.target.retries_bad = true;
        self
    }

    /// Replaces what an earlier job has written to the folder, finished or not, once the input and the
    /// stages have been checked. Other files stay. Of nodes that share a job, none may use this.
    pub fn overwrite(self) -> Self {
        self.with(Earlier::Overwrite)
    }

    /// Continues although a stage has another [version](Pipeline::version) or model. The finished pieces
    /// keep the rows of the earlier version or model.
    pub fn mix_versions(self) -> Self {
        self.with(Earlier::MixVersions)
    }

    /// Processes the pieces that the folder does not have yet, and returns when it has all. Nodes of a
    /// cluster that run the same job share the work.
    ///
    /// # Errors
    /// See [`DataError`].
    ///
    /// # Cancel safety
    /// Dropping the future stops the job after the current batches. The next run continues.
    pub async fn run(self, node: &Node) -> Result<Report, DataError> {
        let Self { mut pipeline, target } = self;
        if target.layout != Layout::Parquet {
            let layout = target.layout.clone();
            let check = move |rows: crate::Batch, _| Ok(check_rows(&layout, rows.arrow()?)?.into());
            pipeline = pipeline.function(format!("check for {}", target.layout), check).version(1);
        }
        let is_clear = !(target.appends && target.earlier == Earlier::Overwrite);
        run::job::run(
            pipeline.require(is_clear, "use either `overwrite` or `append`").checked()?,
            target,
            node,
        )
        .await
    }

    fn with(mut self, earlier: Earlier) -> Self {
        let before = std::mem::replace(&mut self.target.earlier, earlier);
        self.require(
            [Earlier::Continue, earlier].contains(&before),
            "use either `overwrite` or `mix_versions`",
        )
    }

    fn require(self, holds: bool, mistake: &str) -> Self {
        Self { pipeline: self.pipeline.require(holds, mistake), ..self }
    }
}
