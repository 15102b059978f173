//! What a pipeline consists of, and the settings of all its parts.

use std::fmt;
use std::sync::Arc;

use crate::error::{DataError, Result};
use crate::limits::{BAD_SHARE_DEFAULT, MEMORY_BYTES_DEFAULT, MEMORY_BYTES_MIN};
use crate::progress::Progress;
use crate::rules::Rules;
use crate::run::Definition;
use crate::source::{Input, Origin, ReadOptions};

/// A source of rows and the stages that they pass through. See the [crate] for an example.
///
/// A path is a file, a folder with all folders below it, or a pattern such as `2024/**/*.csv`. Nothing
/// is read, and no invalid setting is reported, before [`Job::run`](crate::Job::run) or a method that
/// returns rows, such as [`head`](Self::head).
#[derive(Clone)]
#[must_use]
pub struct Pipeline {
    pub(super) definition: Definition,
    /// The first invalid setting.
    pub(super) mistake: Option<String>,
}

impl Pipeline {
    /// Sets the memory for rows in the whole pipeline, on each node (default 1 GiB, at least 32 MiB).
    /// What actors keep for themselves, such as a model, is not part of it.
    pub fn memory(mut self, bytes: u64) -> Self {
        self.definition.options.memory_bytes = bytes;
        self.require(bytes >= MEMORY_BYTES_MIN, "`memory` is in bytes, and must be at least 32 MiB")
    }

    /// Sets the share of the input rows that may be bad, from 0 to 1. The default is 0.01 for a job, which
    /// sets them aside, and 0 for the methods that return rows.
    pub fn bad_rows_max(mut self, share: f64) -> Self {
        self.definition.options.bad_share = share;
        self.definition.states_bad_share = true;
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
        self.definition.observer = Some(Arc::new(observer));
        self
    }

    /// Overrides an `AWS_` environment variable for all `s3://` paths of the job: `endpoint`, `region`,
    /// `access_key_id`, `secret_access_key`, `profile`, `allow_http` and the other options of `object_store`.
    ///
    /// Names that begin with `google_` or `azure_` are for `gs://` and `az://` paths. With
    /// `mobula_credential_chain` set to `true`, a job without other credentials uses the role of its machine.
    #[cfg(feature = "s3")]
    pub fn s3_option(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.definition.options.storage.options.push((name.into(), value.into()));
        self
    }

    /// Lets relative paths begin at `directory`. They stay relative in the plan and in the rows.
    #[cfg(feature = "cli")]
    pub(crate) fn in_directory(mut self, directory: std::path::PathBuf) -> Self {
        self.definition.options.storage.directory = Some(directory.into());
        self
    }

    pub(super) fn new(origin: Origin) -> Self {
        let (storage, excluded, rows_wanted, only_files, earlier_types) = Default::default();
        let options = ReadOptions {
            memory_bytes: MEMORY_BYTES_DEFAULT,
            bad_share: BAD_SHARE_DEFAULT,
            rules: Rules::LATEST,
            guesses_encoding: false,
            storage,
            excluded,
            rows_wanted,
            only_files,
            earlier_types,
        };
        let definition = Definition {
            input: Input { origin, views: Vec::new() },
            options,
            states_bad_share: false,
            stages: Vec::new(),
            skip: 0,
            limit: None,
            piece_rows: None,
            samples_types: false,
            locates_rows: false,
            observer: None,
        };
        Self { definition, mistake: None }
    }

    pub(crate) fn require(mut self, holds: bool, mistake: &str) -> Self {
        if !holds {
            self.mistake.get_or_insert_with(|| mistake.into());
        }
        self
    }

    /// Refuses to go on after the output was cut, which only a stream can do.
    pub(super) fn require_uncut(self) -> Self {
        let is_uncut = self.definition.skip == 0 && self.definition.limit.is_none();
        self.require(is_uncut, "put `limit` and `skip` before the stages that can drop or add rows, or `materialize` those first")
    }

    pub(super) fn checked(self) -> Result<Definition> {
        self.mistake.map_or(Ok(self.definition), |mistake| Err(DataError::Invalid(mistake)))
    }
}

impl fmt::Debug for Pipeline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.definition.fmt(f)
    }
}
