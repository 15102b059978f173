//! The builder of a pipeline.

use std::fmt;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use arrow::compute::concat_batches;
use mobula_actors::{Actor, Fault, Reply, Spec};
use mobula_node::Node;

use crate::batch::Batch;
use crate::control::Control;
use crate::error::DataError;
use crate::limits::{
    BAD_SHARE_DEFAULT, BATCH_ROWS_MAX, CALL_ROWS_DEFAULT, CALL_TIMEOUT_DEFAULT,
    MEMORY_BYTES_DEFAULT, MEMORY_BYTES_MIN, REPLICAS_MAX,
};
use crate::progress::{Progress, Report};
use crate::rules::Rules;
use crate::run::{Definition, Earlier, run};
#[cfg(feature = "query")]
use crate::source::query::Engine;
use crate::source::{Format, Input, ReadOptions, chunks};
use crate::stage::{PoolSpec, StageSpec, Starter, Work};

/// A source of rows and the stages that they pass through. See the [crate] for an example.
///
/// A path is a file, a folder with all folders below it, or a pattern such as `2024/**/*.csv`. Nothing
/// is read, and no invalid setting is reported, before [`Job::run`].
#[must_use]
pub struct Pipeline {
    definition: Definition,
    /// The first invalid setting.
    mistake: Option<String>,
}

/// A pipeline with its output folder.
#[derive(Debug)]
#[must_use]
pub struct Job {
    pipeline: Pipeline,
    folder: PathBuf,
}

impl Pipeline {
    /// Reads Parquet files, which must have the same columns. Folders such as `year=2024` add one.
    pub fn parquet(path: impl AsRef<Path>) -> Self {
        Self::read(Format::Parquet, path)
    }

    /// Reads tables of text. Encoding, separator, header and the types of the columns are detected.
    pub fn csv(path: impl AsRef<Path>) -> Self {
        Self::read(Format::Csv, path)
    }

    /// Reads files with a JSON object in each line.
    pub fn json_lines(path: impl AsRef<Path>) -> Self {
        Self::read(Format::JsonLines, path)
    }

    /// Reads each line that is not blank as a row with the columns `path` and `text`.
    pub fn text(path: impl AsRef<Path>) -> Self {
        Self::read(Format::Text, path)
    }

    /// Reads each file as a row with the columns `path` and `bytes`.
    pub fn files(path: impl AsRef<Path>) -> Self {
        Self::read(Format::Files, path)
    }

    /// Like [`files`](Self::files), but takes only the images of a folder, and reserves memory for
    /// decoding them.
    pub fn images(path: impl AsRef<Path>) -> Self {
        Self::read(Format::Images, path)
    }

    /// Reads batches from memory.
    pub fn batches(batches: impl IntoIterator<Item = impl Into<Batch>>) -> Self {
        Self::new(Input::Batches(batches.into_iter().map(Into::into).collect()))
    }

    /// Reads the result of a query over named tables, each of which is a pipeline without stages.
    #[cfg(feature = "sql")]
    pub fn sql(query: &str, tables: impl IntoIterator<Item = (impl Into<String>, Self)>) -> Self {
        let tables = tables.into_iter().map(|(name, table)| (name.into(), table)).collect();
        Self::query(query, tables, Arc::new(crate::source::query::Embedded))
    }

    #[cfg(feature = "query")]
    pub(crate) fn query(text: &str, tables: Vec<(String, Self)>, engine: Arc<dyn Engine>) -> Self {
        let (mut inputs, mut mistake) = (Vec::new(), None);
        for (name, table) in tables {
            let is_plain = table.definition.stages.is_empty();
            let table =
                table.require(is_plain, "a table cannot have stages; write it to Parquet first");
            mistake = mistake.or(table.mistake);
            inputs.push((name, table.definition.input));
        }
        Self { mistake, ..Self::new(Input::Query { text: text.into(), tables: inputs, engine }) }
    }

    /// Reads a column of CSV files as text, even if all its cells look like numbers or dates.
    pub fn keep_text(mut self, column: impl Into<String>) -> Self {
        let Input::Files { format: Format::Csv, text_columns, .. } = &mut self.definition.input
        else {
            return self.require(false, "`keep_text` applies to CSV files only");
        };
        text_columns.push(column.into());
        self
    }

    /// Adds a function, which runs on all cores and may block.
    ///
    /// It is first called with an empty batch, to find the types of its output. If it fails or panics
    /// later, the batch is halved until the bad rows are found. So it may see a row more than once, and
    /// its result for a row must not depend on other rows.
    pub fn map(
        self,
        function: impl Fn(Batch) -> Result<Batch, Fault> + Send + Sync + 'static,
    ) -> Self {
        self.stage("map", BATCH_ROWS_MAX, Work::Function(Arc::new(function)))
    }

    /// Adds a pool of actors, which grows within `replicas` while batches wait for it.
    ///
    /// `request` makes the message for a batch. The rules of [`map`](Self::map) apply; an actor that
    /// crashes is replaced. With `anywhere()` in the spec, replicas also run on other nodes.
    pub fn ask<A: Actor<Args: Clone>>(
        self,
        replicas: RangeInclusive<usize>,
        spec: Spec<A>,
        request: impl Fn(Batch, Reply<Batch>) -> A::Msg + Send + Sync + 'static,
    ) -> Self {
        let is_valid =
            !replicas.is_empty() && *replicas.start() > 0 && *replicas.end() <= REPLICAS_MAX;
        let path = std::any::type_name::<A>().split('<').next().unwrap_or_default();
        let pool = PoolSpec {
            replicas,
            timeout: CALL_TIMEOUT_DEFAULT,
            starter: Starter::new(spec, Arc::new(request)),
        };
        self.require(is_valid, &format!("`replicas` must be a range within 1 to {REPLICAS_MAX}"))
            .stage(path.rsplit("::").next().unwrap_or(path), CALL_ROWS_DEFAULT, Work::Pool(pool))
    }

    /// Sets the most rows that the last stage gets at a time: by default 256 for a pool, and 16,384
    /// for a function.
    pub fn rows(mut self, rows: usize) -> Self {
        let set = self.definition.stages.last_mut().map(|stage| stage.rows_max = rows);
        self.require(set.is_some() && rows > 0, "`rows` must follow a stage, and be at least 1")
    }

    /// Names the last stage. A job does not continue in a folder whose stages had other names.
    pub fn named(mut self, name: impl Into<String>) -> Self {
        let set = self.definition.stages.last_mut().map(|stage| stage.name = name.into());
        self.require(set.is_some(), "`named` must follow a stage")
    }

    /// States the version of the last stage, which must change whenever its results would. A job does not
    /// continue in a folder that was begun with another.
    ///
    /// By default, each build of the program is another version. That does not cover values from outside,
    /// such as flags, so include those.
    ///
    /// # Examples
    /// ```
    /// # use mobula_data::{Batch, Pipeline};
    /// # let language = "en";
    /// let reviews = Pipeline::parquet("reviews/")
    ///     .map(move |reviews: Batch| reviews.filtered("language", language))
    ///     .version(format!("1, {language}"));
    /// ```
    pub fn version(self, version: impl fmt::Display) -> Self {
        self.having(format!("the version `{version}`"))
    }

    /// Sets how long an actor of the last stage may take for a batch (default 10 minutes). A missed
    /// deadline counts as a crash.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        let Some(StageSpec { work: Work::Pool(pool), .. }) = self.definition.stages.last_mut()
        else {
            return self.require(false, "`timeout` must follow `ask`");
        };
        pool.timeout = timeout;
        self.require(!timeout.is_zero(), "`timeout` must be positive")
    }

    /// Sets the memory for rows in the whole pipeline, on each node (default 1 GiB, at least 32 MiB).
    /// What actors keep for themselves, such as a model, is not part of it.
    pub fn memory(mut self, bytes: u64) -> Self {
        self.definition.options.memory_bytes = bytes;
        self.require(bytes >= MEMORY_BYTES_MIN, "`memory` is in bytes, and must be at least 32 MiB")
    }

    /// Sets the share of the input rows that may be bad, from 0 to 1 (default 0.01).
    pub fn bad_rows_max(mut self, share: f64) -> Self {
        self.definition.options.bad_share = share;
        self.require((0.0..=1.0).contains(&share), "`bad_rows_max` must be a share from 0 to 1")
    }

    /// Sets the most input rows of a piece. A job that continues keeps its earlier pieces.
    pub fn piece_rows(mut self, rows: u64) -> Self {
        self.definition.piece_rows = Some(rows);
        self.require(rows > 0, "`piece_rows` must be at least 1")
    }

    /// Finds the types with the first rows of the input instead of an empty batch, for stages that
    /// infer types from values, as Python code does.
    pub fn sample_types(mut self) -> Self {
        self.definition.samples_types = true;
        self
    }

    /// Replaces the display of progress by a function, which is called five times a second and at the end.
    pub fn on_progress(mut self, observer: impl Fn(&Progress) + Send + Sync + 'static) -> Self {
        self.definition.observer = Some(Box::new(observer));
        self
    }

    /// Overrides an `AWS_` environment variable for all `s3://` paths of the job: `endpoint`, `region`,
    /// `access_key_id`, `secret_access_key`, `allow_http` and the other options of `object_store`.
    #[cfg(feature = "s3")]
    pub fn s3_option(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.definition.options.storage.s3.push((name.into(), value.into()));
        self
    }

    /// Lets relative paths begin at `directory`. They stay relative in the plan and in the rows.
    #[cfg(feature = "cli")]
    pub(crate) fn in_directory(mut self, directory: PathBuf) -> Self {
        self.definition.options.storage.directory = Some(directory.into());
        self
    }

    /// Ends the pipeline with a folder that gets one Parquet file for each piece.
    pub fn write_parquet(mut self, folder: impl AsRef<Path>) -> Job {
        let folder = folder.as_ref().to_owned();
        self.definition.options.excluded = Some(folder.clone());
        Job {
            pipeline: self.require(!folder.as_os_str().is_empty(), "name an output folder"),
            folder,
        }
    }

    /// Sets the version of the last stage, as the end of "the stage has …".
    pub(crate) fn having(mut self, version: String) -> Self {
        let set = self.definition.stages.last_mut().map(|stage| stage.version = Some(version));
        self.require(set.is_some(), "`version` must follow a stage")
    }

    pub(crate) fn read(format: Format, path: impl AsRef<Path>) -> Self {
        Self::new(Input::Files { format, pattern: path.as_ref().into(), text_columns: Vec::new() })
    }

    fn new(input: Input) -> Self {
        let (memory_bytes, bad_share) = (MEMORY_BYTES_DEFAULT, BAD_SHARE_DEFAULT);
        let (storage, rules) = (Default::default(), Rules::LATEST);
        let options = ReadOptions { memory_bytes, bad_share, storage, rules, excluded: None };
        let definition = Definition {
            input,
            options,
            stages: Vec::new(),
            piece_rows: None,
            samples_types: false,
            observer: None,
            earlier: Earlier::Continue,
        };
        Self { definition, mistake: None }
    }

    fn stage(mut self, name: &str, rows_max: usize, work: Work<PoolSpec>) -> Self {
        self.definition.stages.push(StageSpec { name: name.into(), version: None, rows_max, work });
        self
    }

    fn require(mut self, holds: bool, mistake: &str) -> Self {
        if !holds {
            self.mistake.get_or_insert_with(|| mistake.into());
        }
        self
    }
}

impl Job {
    /// Replaces what an earlier job has written to the folder, finished or not, once the input and the
    /// stages have been checked. Other files stay. Of nodes that share a job, none may use this.
    pub fn overwrite(self) -> Self {
        self.with(Earlier::Overwrite)
    }

    /// Continues although a stage has another [version](Pipeline::version) or model. The finished pieces
    /// keep the rows of the earlier one.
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
        match self.pipeline.mistake {
            Some(mistake) => Err(DataError::Invalid(mistake)),
            None => run(self.pipeline.definition, self.folder, node).await,
        }
    }

    fn with(mut self, earlier: Earlier) -> Self {
        let before = std::mem::replace(&mut self.pipeline.definition.earlier, earlier);
        let agrees = [Earlier::Continue, earlier].contains(&before);
        let pipeline = self.pipeline.require(agrees, "use either `overwrite` or `mix_versions`");
        Self { pipeline, ..self }
    }
}

/// Reads Parquet files, such as the output of a job, into one batch. No budget applies.
///
/// # Errors
/// Fails if there is no such file, if one is damaged, or if the job has not finished.
pub async fn read_parquet(path: impl AsRef<Path>) -> Result<Batch, DataError> {
    let (path, control) = (path.as_ref().to_owned(), Control::new());
    let read = tokio::task::spawn_blocking(move || {
        let Definition { input, options, .. } = Pipeline::parquet(&path).definition;
        let source = input.source(&options, &control)?;
        let batches =
            chunks(&*source).map(|chunk| chunk.map(|it| it.rows)).collect::<Result<Vec<_>, _>>()?;
        concat_batches(&source.outline().schema, &batches).map_err(|it| DataError::input(&path, it))
    });
    Ok(read.await.map_err(|cause| DataError::Thread(cause.to_string()))??.into())
}

impl fmt::Debug for Pipeline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pipeline").field("input", &self.definition.input).finish_non_exhaustive()
    }
}
