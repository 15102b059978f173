//! The output folder, which is also the only record of a job's progress.
//!
//! - DW-1: a piece is done exactly if its file exists. The file appears atomically and is never
//!   replaced, so nothing is lost or doubled, however many runs work on the piece.
//! - DW-2: the bad rows of a piece are published before its file, whose footer names them. Other files
//!   in `bad/` are left over from a crash, and are removed at the end.
//! - DW-3: the parts of a finished job are all from one plan, which their footers name.

mod parquet;
mod part;
mod plan;

use std::collections::BTreeSet;
use std::fmt::Display;
use std::io::{BufReader, ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tempfile::NamedTempFile;

pub(crate) use self::parquet::{ParquetWriter, storable};
pub(crate) use self::part::{Part, Summary};
#[cfg(feature = "models")]
pub(crate) use self::plan::MODEL_KEY;
pub(crate) use self::plan::{Identity, Plan};
use crate::error::{DataError, Result};
use crate::storage::{self, DRAFT_PREFIX, Entry, Storage};

pub(crate) const PARQUET_EXTENSIONS: &[&str] = &["parquet", "pq"];
pub(crate) const BAD: &str = "bad";
pub(crate) const QUERY_PREFIX: &str = "_query-";
pub(crate) const PLAN: &str = "_plan.json";
pub(crate) const SUCCESS: &str = "_SUCCESS";
const MIXED: &str = "_MIXED";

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

    pub(crate) fn plan(&self) -> Result<Option<Plan>> {
        let Some(file) = self.find(PLAN)? else { return Ok(None) };
        let file = self.storage.open(&file).map_err(|cause| self.error(cause))?;
        match serde_json::from_reader::<_, Plan>(BufReader::new(file)) {
            Ok(plan) if plan.is_valid() => Ok(Some(plan)),
            Err(cause) if cause.is_io() => Err(self.error(cause)),
            _ => Err(self.changed(format!("its {PLAN} is damaged or from a later version"))),
        }
    }

    /// Stores the plan unless another run was first, and returns the one that counts.
    pub(crate) fn agree_on(&self, proposed: &Plan) -> Result<Plan> {
        let is_used = self.names()?.iter().any(|name| is_data(name));
        if !is_used {
            self.write(PLAN, &serde_json::to_vec(proposed).map_err(|cause| self.error(cause))?)?;
        }
        let plan = self
            .plan()?
            .ok_or_else(|| self.changed(format!("it has Parquet files but no {PLAN}")))?;
        plan.check(proposed).map_err(|difference| self.changed(difference))?;
        Ok(plan)
    }

    pub(crate) fn missing(&self, plan: &Plan) -> Result<BTreeSet<usize>> {
        let names = self.names()?;
        Ok((0..plan.pieces()).filter(|piece| !names.contains(&part::name(*piece))).collect())
    }

    pub(crate) fn is_mixed(&self) -> Result<bool> {
        Ok(self.find(MIXED)?.is_some())
    }

    pub(crate) fn mark_as_mixed(&self) -> Result<()> {
        self.write(MIXED, &[])
    }

    pub(crate) fn has_parts(&self) -> Result<bool> {
        Ok(self.names()?.iter().any(|name| part::is_name(name)))
    }

    /// Removes the files of an earlier job, and no others. After a crash, what is left is still that job.
    pub(crate) fn clear(&self) -> Result<()> {
        let names = self.names()?;
        let is_own = |name: &&String| names.contains(PLAN) && part::is_name(name);
        if let Some(other) = names.iter().find(|name| is_data(name) && !is_own(name)) {
            return Err(
                self.error(format!("no job has written {other}, so it is not replaced; remove it"))
            );
        }
        let parts = names.get(SUCCESS).into_iter().chain(names.iter().filter(is_own));
        for name in parts.chain(names.get(MIXED)).chain(names.get(PLAN)) {
            match self.storage.remove(&self.folder.join(name)) {
                Err(cause) if cause.kind() != ErrorKind::NotFound => return Err(self.error(cause)),
                _ => {}
            }
        }
        Ok(())
    }

    /// Marks the job as finished, and removes what crashed runs have left.
    pub(crate) fn finish(&self, parts: &[Summary]) -> Result<()> {
        // Another node that is finishing too may remove the draft of the marker.
        if self.find(SUCCESS)?.is_none()
            && let Err(error) = self.write(SUCCESS, &[])
        {
            self.find(SUCCESS)?.ok_or(error)?;
        }
        let named: BTreeSet<_> = parts.iter().filter_map(|part| part.bad_file.as_ref()).collect();
        for name in self.names()? {
            let is_scratch = [DRAFT_PREFIX, QUERY_PREFIX, part::BAD_PREFIX]
                .iter()
                .any(|it| name.starts_with(it));
            if is_scratch && !named.contains(&name) {
                // Another node may have removed it already.
                let _ = self.storage.remove(&self.folder.join(name));
            }
        }
        Ok(())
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
        let mut draft = self.draft()?;
        draft.write_all(content).map_err(|cause| self.error(cause))?;
        self.publish(draft, name).map(drop)
    }

    /// The paths of the files, relative to the folder.
    fn names(&self) -> Result<BTreeSet<String>> {
        let files = self.storage.list(&self.folder, 2).map_err(|cause| self.error(cause))?;
        let relative = files.iter().filter_map(|file| file.path.strip_prefix(&self.folder).ok());
        Ok(relative.map(|path| path.display().to_string()).collect())
    }
}

/// Whether a reader of the folder would take this file for a part of the dataset.
fn is_data(name: &str) -> bool {
    let extension = Path::new(name).extension().unwrap_or_default();
    let is_parquet = PARQUET_EXTENSIONS.iter().any(|it| extension.eq_ignore_ascii_case(it));
    name.starts_with("part-") || (is_parquet && !name.starts_with(['_', '.']))
}
