//! The output folder, which is also the only record of a job's progress.
//!
//! - DW-1: a piece is done exactly if its file exists. The file appears atomically, and no other run
//!   of the piece replaces it, so nothing is lost or doubled, however many work on it.
//! - DW-2: the bad rows of a piece are published before its file, whose footer names them. Other files
//!   in `bad/` are left over from a crash, and are removed at the end.
//! - DW-3: each part of a finished job is from the plan of its round, which its footer names. A further
//!   round adds new files or tries bad rows again.
//! - DW-4: when all pieces are done, they get the same types and their final layout. That changes no row,
//!   so any run may repeat it.

mod export;
mod files;
mod layout;
mod ordered;
mod parquet;
mod part;
mod partitioned;
mod plan;
mod retry;
mod text;

use std::collections::BTreeSet;
use std::fmt::Display;
use std::io::{BufRead, BufReader, ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tempfile::NamedTempFile;

pub(crate) use self::export::{check_rows, settle};
#[cfg(feature = "query")]
pub(crate) use self::layout::QUERY_PREFIX;
pub(crate) use self::layout::{BAD, Layout, PARQUET_EXTENSIONS, PLAN, SUCCESS, is_marker};
use self::layout::{CLEARING, MIXED, PIECES, STEPS, is_data, is_scratch, plan_name};
pub(crate) use self::parquet::{ParquetWriter, decoded_bytes, storable};
pub(crate) use self::part::{Part, Summary, common_schema};
pub(crate) use self::partitioned::{NULL_PARTITION, PARTITIONS_KEY};
#[cfg(feature = "models")]
pub(crate) use self::plan::CONFIGURED;
pub(crate) use self::plan::{Difference, Identity, MODEL_KEY, Plan, Stamps};
pub(crate) use self::retry::Retries;
use crate::bad::BadRow;
use crate::error::{DataError, Result};
use crate::storage::{self, Entry, OpenFile, Storage};

/// Each run that finishes a round may remove the draft of another's plan or marker.
const WRITE_ATTEMPTS: usize = 8;

pub(crate) struct Output {
    pub(crate) folder: PathBuf,
    pub(crate) storage: Arc<dyn Storage>,
}

impl Output {
    pub(crate) fn open(folder: &Path, settings: &storage::Settings) -> Result<Self> {
        let path = folder.to_owned();
        match storage::of(folder, settings) {
            Ok(storage) => Ok(Self { folder: path, storage }),
            Err(cause) => Err(DataError::Output { path, cause: cause.to_string() }),
        }
    }

    pub(crate) fn plan(&self, round: usize) -> Result<Option<Plan>> {
        let Some(file) = self.find(&plan_name(round))? else { return Ok(None) };
        let file = self.storage.open(&file).map_err(|cause| self.error(cause))?;
        match serde_json::from_reader::<_, Plan>(BufReader::new(file)) {
            Ok(plan) if plan.is_valid() => Ok(Some(plan)),
            Err(cause) if cause.is_io() => Err(self.error(cause)),
            _ => Err(self
                .changed(format!("its {} is damaged or from a later version", plan_name(round)))),
        }
    }

    /// Whether the folder or this round of it was begun with the guess of encodings. The plan of a job with
    /// steps is written after theirs.
    pub(crate) fn guesses_encoding(&self, round: usize, has_steps: bool) -> Result<bool> {
        let first = match self.plan(0)? {
            None if has_steps => self.step(1).plan(0)?,
            first => first,
        };
        let own = if round > 0 { self.plan(round)? } else { None };
        Ok(first.iter().chain(&own).any(|plan| !plan.strict_encoding))
    }

    /// The plans of all rounds.
    pub(crate) fn plans(&self) -> Result<Vec<Plan>> {
        (0..).map_while(|round| self.plan(round).transpose()).collect()
    }

    /// Stores the plan unless another run was first, and returns the one that counts.
    pub(crate) fn agree_on(&self, round: usize, proposed: &Plan) -> Result<Plan> {
        if round > 0 {
            self.remove(SUCCESS)?;
        }
        if round > 0 || !self.names(2)?.iter().any(|name| is_data(name, &proposed.job.layout)) {
            self.write(
                &plan_name(round),
                &serde_json::to_vec(proposed).map_err(|it| self.error(it))?,
            )?;
        }
        let kind = if proposed.job.layout == Layout::Parquet { "Parquet" } else { "other" };
        let plan = self
            .plan(round)?
            .ok_or_else(|| self.changed(format!("it has {kind} files but no {PLAN}")))?;
        plan.check(proposed).map_err(|difference| self.changed(difference))?;
        Ok(plan)
    }

    /// Forgets the last round, which must have no pieces.
    pub(crate) fn withdraw(&self, round: usize) -> Result<()> {
        self.remove(&plan_name(round))
    }

    pub(crate) fn missing(&self, plan: &Plan) -> Result<BTreeSet<usize>> {
        let names = self.names(1)?;
        Ok(plan
            .pieces()
            .filter(|piece| !names.contains(&plan.job.layout.piece_name(*piece)))
            .collect())
    }

    pub(crate) fn has_parts(&self, plan: &Plan) -> Result<bool> {
        Ok(self.missing(plan)?.len() < plan.pieces().len())
    }

    pub(crate) fn is_mixed(&self) -> Result<bool> {
        Ok(self.find(MIXED)?.is_some())
    }

    pub(crate) fn mark_as_mixed(&self) -> Result<()> {
        self.write(MIXED, &[])
    }

    /// Removes the files of an earlier job, and no others, to make room for a layout.
    pub(crate) fn clear(&self, next: &Layout) -> Result<()> {
        let plans = self.plans().unwrap_or_default();
        let layout = plans.first().map_or_default(|plan| plan.job.layout.clone());
        let (written, names) = (files::written(self, &plans)?, self.names(usize::MAX)?);
        let is_own = |name: &&String| {
            (names.contains(PLAN) && layout.piece_of(name).is_some()) || written.contains(*name)
        };
        if let Some(other) = names.iter().find(|name| is_data(name, next) && !is_own(name)) {
            return Err(
                self.error(format!("no job has written {other}, so it is not replaced; remove it"))
            );
        }
        if layout != Layout::Parquet {
            // After a crash, the pieces would vouch for files that are gone.
            self.write(CLEARING, &[])?;
        }
        names.get(SUCCESS).map_or(Ok(()), |name| self.remove(name))?;
        // The hidden pieces come last, because they list the files of some layouts.
        let (hidden, visible): (Vec<_>, Vec<_>) =
            names.iter().filter(is_own).partition(|it| it.starts_with(PIECES));
        visible.into_iter().chain(hidden).try_for_each(|name| self.remove(name))?;
        let rounds = (0..).take_while(|round| names.contains(&plan_name(*round))).count();
        (1..rounds).rev().try_for_each(|round| self.withdraw(round))?;
        let markers = [MIXED, CLEARING, PLAN].into_iter();
        markers
            .filter(|it| names.contains(*it) || layout != Layout::Parquet)
            .try_for_each(|name| self.remove(name))
    }

    pub(crate) fn is_half_cleared(&self) -> Result<bool> {
        Ok(self.find(CLEARING)?.is_some())
    }

    /// Marks the job as finished after so many rounds, unless another node has begun a further one. It also
    /// removes what crashed runs have left, which is all but the files that are `named`.
    pub(crate) fn finish(&self, rounds: usize, named: &BTreeSet<&String>) -> Result<()> {
        let (names, has_grown) = (self.names(2)?, || Ok(self.find(&plan_name(rounds))?.is_some()));
        if has_grown()? {
            return Ok(());
        }
        // Another node that is finishing too may remove the draft of the marker.
        if self.find(SUCCESS)?.is_none()
            && let Err(error) = self.write(SUCCESS, &[])
        {
            self.find(SUCCESS)?.ok_or(error)?;
        }
        if has_grown()? {
            return self.remove(SUCCESS);
        }
        for name in names.iter().filter(|name| is_scratch(name) && !named.contains(name)) {
            // Without the right to delete, it stays.
            let _ = self.remove(name);
        }
        let _ = self.remove_steps();
        Ok(())
    }

    pub(crate) fn is_finished(&self) -> Result<bool> {
        Ok(self.find(SUCCESS)?.is_some())
    }

    /// The folder of one of its steps.
    pub(crate) fn step(&self, number: usize) -> Self {
        Self {
            folder: self.folder.join(STEPS).join(number.to_string()),
            storage: self.storage.clone(),
        }
    }

    /// Removes the steps of earlier runs, and notes that the steps that follow are to replace the output
    /// (JR-4).
    pub(crate) fn begin_replacing(&self, job: &Identity) -> Result<()> {
        self.remove_steps()?;
        self.write(&self.replacement_name(job)?, &[])
    }

    pub(crate) fn is_being_replaced_by(&self, job: &Identity) -> Result<bool> {
        Ok(self.find(&self.replacement_name(job)?)?.is_some())
    }

    pub(crate) fn end_replacing(&self, job: &Identity) -> Result<()> {
        self.remove(&self.replacement_name(job)?)
    }

    fn replacement_name(&self, job: &Identity) -> Result<String> {
        let job = job.without_former_versions();
        let digest = blake3::hash(&serde_json::to_vec(&job).map_err(|it| self.error(it))?);
        Ok(format!("{STEPS}/replacing-{:.16}", digest.to_hex().as_str()))
    }

    fn remove_steps(&self) -> Result<()> {
        self.storage.remove_folder(&self.folder.join(STEPS)).map_err(|cause| self.error(cause))
    }

    /// The parts and the bad rows of a finished step.
    pub(crate) fn contents(&self) -> Result<(Vec<Entry>, Vec<BadRow>)> {
        let removed = || self.error("files were removed from it");
        let plan = self.plan(0)?.ok_or_else(removed)?;
        let (mut parts, mut bad_rows) = (Vec::new(), Vec::new());
        for piece in plan.pieces() {
            parts.push(self.find(&plan.job.layout.piece_name(piece))?.ok_or_else(removed)?);
            let summary = Summary::of(self, &plan, piece)?.ok_or_else(removed)?;
            let Some(name) = summary.bad_file else { continue };
            for line in BufReader::new(self.read(&name)?).lines() {
                let line = line.map_err(|cause| self.error(cause))?;
                bad_rows.push(serde_json::from_str(&line).map_err(|cause| self.error(cause))?);
            }
        }
        Ok((parts, bad_rows))
    }

    pub(crate) fn find(&self, name: &str) -> Result<Option<Entry>> {
        self.storage.find(&self.folder.join(name)).map_err(|cause| self.error(cause))
    }

    pub(crate) fn draft(&self) -> Result<NamedTempFile> {
        self.storage.draft(&self.folder).map_err(|cause| self.error(cause))
    }

    /// Returns false if the name was already taken.
    pub(crate) fn publish(&self, draft: NamedTempFile, name: &str) -> Result<bool> {
        self.storage.publish(draft, &self.folder.join(name)).map_err(|cause| self.error(cause))
    }

    pub(crate) fn changed(&self, difference: impl Into<String>) -> DataError {
        DataError::Changed { path: self.folder.clone(), difference: difference.into() }
    }

    pub(crate) fn error(&self, cause: impl Display) -> DataError {
        DataError::Output { path: self.folder.clone(), cause: cause.to_string() }
    }

    fn write(&self, name: &str, content: &[u8]) -> Result<()> {
        let mut attempts = 1;
        loop {
            let mut draft = self.draft()?;
            draft.write_all(content).map_err(|cause| self.error(cause))?;
            match self.storage.publish(draft, &self.folder.join(name)) {
                Err(cause) if cause.kind() == ErrorKind::NotFound && attempts < WRITE_ATTEMPTS => {
                    attempts += 1;
                }
                published => return published.map(drop).map_err(|cause| self.error(cause)),
            }
        }
    }

    fn read(&self, name: &str) -> Result<OpenFile> {
        let file =
            self.find(name)?.ok_or_else(|| self.error(format!("{name} was removed from it")))?;
        self.storage.open(&file).map_err(|cause| self.error(cause))
    }

    fn replace(&self, draft: NamedTempFile, name: &str) -> Result<()> {
        self.storage.replace(draft, &self.folder.join(name)).map_err(|cause| self.error(cause))
    }

    fn remove(&self, name: &str) -> Result<()> {
        match self.storage.remove(&self.folder.join(name)) {
            Err(cause) if cause.kind() != ErrorKind::NotFound => Err(self.error(cause)),
            _ => Ok(()),
        }
    }

    /// The paths of the files up to some depth and of the hidden pieces, relative to the folder.
    fn names(&self, depth: usize) -> Result<BTreeSet<String>> {
        let list = |folder: &Path, depth| {
            self.storage.list(folder, depth).map_err(|cause| self.error(cause))
        };
        let files = [list(&self.folder, depth)?, list(&self.folder.join(PIECES), 1)?].concat();
        let relative = files.iter().filter_map(|file| file.path.strip_prefix(&self.folder).ok());
        Ok(relative.map(|path| path.display().to_string()).collect())
    }
}
