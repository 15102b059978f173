//! Gives the earlier Parquet files of a sink the columns of its newest one.
//!
//! Most readers take the types of a folder from its first file, and round or refuse the values of the others.
//! The files are replaced from the newest to the oldest, so the oldest shows whether work is left after a crash.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use mobula_actors::Fault;

use super::sink::temporary;
use super::{existing, failed};
use crate::tables::parquet::Converter;

/// The stream waits while its files are rewritten, so a folder with more files or bytes is left as it is.
const FILES_MAX: usize = 10_000;
const BYTES_MAX: u64 = 256 << 20;

/// The published files of a sink.
pub(super) struct Published<'a> {
    pub(super) folder: &'a Path,
    /// The oldest is the first.
    pub(super) files: Vec<PathBuf>,
    pub(super) may_rewrite: bool,
}

impl Published<'_> {
    /// Returns a warning if the files cannot be made to agree.
    pub(super) fn widen(&self, converter: &Converter) -> Option<String> {
        // Others may remove or damage old files at any time, which must not stop the stream.
        let changes = |path: &PathBuf| converter.changes_since(File::open(path).ok()?).ok();
        let oldest = self.files.iter().find_map(changes);
        let newest = self.files.iter().rev().find_map(changes);
        let columns = [oldest, newest].into_iter().flatten().find(|it| !it.is_empty())?;
        let cause = self.rewrite_all(converter).err()?;
        Some(format!(
            "the files in {} differ in `{}`, so other programs may round or refuse their values, and the earlier ones cannot be rewritten ({cause}): read the folder with the schema of its last file, and state the columns in the option `types`",
            self.folder.display(),
            columns.join("`, `"),
        ))
    }

    fn rewrite_all(&self, converter: &Converter) -> Result<(), Fault> {
        if !self.may_rewrite {
            return Err(Fault::new("the option `rewrite` is off"));
        }
        let bytes = || self.files.iter().flat_map(fs::metadata).map(|it| it.len()).sum::<u64>();
        if self.files.len() > FILES_MAX || bytes() > BYTES_MAX {
            let limit = format!("{FILES_MAX} files or {} MiB", BYTES_MAX >> 20);
            return Err(Fault::new(format!("there are more than {limit}")));
        }
        self.files.iter().rev().try_for_each(|path| {
            let named = |cause| Fault::new(format!("{}: {cause}", path.display()));
            self.rewrite(path, converter).map_err(named)
        })
    }

    fn rewrite(&self, path: &Path, converter: &Converter) -> Result<(), Fault> {
        let Some(file) = existing(File::open(path), path)? else { return Ok(()) };
        if converter.changes_since(file.try_clone()?)?.is_empty() {
            return Ok(());
        }
        let copy = temporary(self.folder)?;
        converter.widen(file, copy.as_file())?;
        copy.as_file().sync_all()?;
        // A file that was moved away in the meantime must not come back.
        if path.exists() {
            copy.persist(path).map_err(|refused| failed(path)(refused.error))?;
        }
        Ok(())
    }
}
