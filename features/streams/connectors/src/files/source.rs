//! The lines of a file, or of all files in a folder, as one partition.

use std::collections::VecDeque;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use mobula_actors::Fault;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::folder::{Earlier, Folder};
use super::lines::{Lines, Mark};
use super::{failed, modified_ns, require_local, version};
use crate::{Fetched, Input, Locator, Outcome, Position, Reader, Record, Rest, unknown_option};

/// A reader that never ends can locate the records of so many files.
const LOCATED_FILES_MAX: usize = 100_000;
/// After a restart, it can locate the records of so many files before the current file.
const RECENT_FILES_MAX: usize = 8;

/// A file or a folder with a record on each line.
#[derive(Clone, Debug)]
pub struct LinesInput {
    path: PathBuf,
    follows: bool,
    /// The file whose unread lines an operator has given up.
    lost: Option<String>,
}

/// A position. Journals store it as JSON.
#[derive(Default, Serialize, Deserialize)]
struct Place {
    /// The name within the folder, if the source is one.
    file: String,
    mark: Mark,
    /// Shows whether the next file is the same file under another name.
    version: (u64, u64),
    /// The lines that have been read of all files, and of the files before this file.
    lines: u64,
    lines_before: u64,
    /// Whether the file was known to have further lines.
    has_more: bool,
    earlier: Earlier,
    /// The last files before this one, each after the number of lines before it. A checkpoint may hold
    /// records of them that still wait for their turn.
    #[serde(default, skip_serializing_if = "VecDeque::is_empty")]
    recent: VecDeque<(u64, String)>,
}

struct LinesReader {
    input: LinesInput,
    folder: Option<Folder>,
    lines: Option<Lines>,
    place: Place,
    /// The current file, if it was written without growing while the stream was down.
    touched: Option<PathBuf>,
    /// The files that were begun, each after the number of lines before it.
    begun: Arc<Mutex<VecDeque<(u64, PathBuf)>>>,
}

impl LinesInput {
    /// Describes the source, which ends unless its option `follow` is `true`.
    pub fn new(path: &Path) -> Self {
        Self { path: path.to_owned(), follows: false, lost: None }
    }

    fn reader(&self, position: Option<&str>) -> Result<LinesReader, Fault> {
        require_local(&self.path)?;
        let is_folder = fs::metadata(&self.path).map_err(failed(&self.path))?.is_dir();
        let place = position.map_or_else(
            || Some(Place::default()),
            |position| {
                serde_json::from_str(position)
                    .ok()
                    .filter(|it: &Place| it.file.is_empty() != is_folder)
            },
        );
        let place = place.ok_or_else(crate::foreign_position)?;
        let open_folder = || Folder::open(self.path.clone(), &place.file, place.earlier);
        let folder = is_folder.then(open_folder).transpose()?;
        let path = if is_folder { self.path.join(&place.file) } else { self.path.clone() };
        let has_file = !is_folder || position.is_some();
        let lines = if has_file { Lines::open(path.clone(), place.mark)? } else { None };
        if lines.is_none() && place.has_more && self.lost.as_ref() != Some(&place.file) {
            return Err(Fault::permanent(format!(
                "{} is gone, but was not read to its end: restore it, or name it in the option `lost`",
                place.file
            )));
        }
        let is_touched = lines.as_ref().is_some_and(|Lines { metadata, .. }| {
            position.is_some()
                && metadata.len() == place.mark.byte
                && modified_ns(metadata) != place.version.1
        });
        let touched = is_touched.then(|| path.clone());
        let recent = place.recent.iter().map(|(before, name)| (*before, self.path.join(name)));
        let begun = Arc::new(Mutex::new(recent.chain([(place.lines_before, path)]).collect()));
        Ok(LinesReader { input: self.clone(), folder, lines, place, touched, begun })
    }
}

impl Input for LinesInput {
    fn name(&self) -> String {
        format!("file:{}", self.path.display())
    }

    fn set(&mut self, option: &str, value: &str) -> Result<(), String> {
        match option {
            "follow" => self.follows = crate::flag(option, value)?,
            "lost" => self.lost = Some(value.to_owned()),
            _ => return Err(unknown_option(&self.name(), option)),
        }
        Ok(())
    }

    fn ends(&self) -> bool {
        !self.follows
    }

    fn version(&self) -> Option<u64> {
        super::content_version(&self.path)
    }

    fn comes_in_batches(&self) -> bool {
        self.follows && self.path.is_dir()
    }

    fn open<'a>(
        &'a self,
        _: &'a str,
        partitions: &'a [(u32, Option<Position>)],
    ) -> Outcome<'a, Box<dyn Reader>> {
        Box::pin(async {
            if self.follows && self.path.try_exists().is_ok_and(|exists| !exists) {
                require_local(&self.path)?;
                return Err(Fault::new("it does not exist yet"));
            }
            let position = partitions.first().and_then(|(_, position)| position.as_deref());
            Ok(Box::new(self.reader(position)?) as _)
        })
    }
}

impl Reader for LinesReader {
    fn fetch(&mut self, _: u32, limit: usize) -> Outcome<'_, Fetched> {
        Box::pin(async move {
            self.folder.as_mut().map(Folder::audit_some).transpose()?;
            let mut records = Vec::new();
            let rest = self.read(&mut records, limit)?;
            let position = if records.is_empty() { Position::new() } else { self.position()? };
            let lag = if rest == Rest::More { self.lag() } else { 0 };
            Ok(Fetched { records, position, rest, lag })
        })
    }

    fn take_warnings(&mut self) -> Vec<String> {
        let current = self.touched.take().or_else(|| self.lines.as_mut()?.take_touched());
        let earlier = self.folder.as_mut().and_then(|folder| folder.touched.take());
        let mut warnings = Vec::from_iter(current.into_iter().chain(earlier).map(|path| {
            format!(
                "{} was written or moved in after the stream had passed it, and is not read again: if it has new or corrected lines, add them at the end of the source",
                path.display()
            )
        }));
        if let Some(folder) = &mut self.folder {
            if self.input.follows {
                folder.left_out.excuse_unfinished();
            }
            warnings.extend(folder.left_out.take_warning(&folder.path));
        }
        warnings
    }

    fn locator(&self) -> Locator {
        let begun = self.begun.clone();
        Arc::new(move |_, offset| {
            let begun = begun.lock();
            let later = begun.partition_point(|(before, _)| *before < offset);
            match later.checked_sub(1).map(|index| &begun[index]) {
                Some((before, path)) => format!("{}, line {}", path.display(), offset - before),
                None => format!("line {offset} of all files together"),
            }
        })
    }
}

impl LinesReader {
    /// Does no I/O once it has records, so that a fault loses none.
    fn read(&mut self, records: &mut Vec<Record>, limit: usize) -> Result<Rest, Fault> {
        loop {
            let has_next = self.folder.as_ref().is_some_and(|it| it.files_waiting() > 0);
            if let Some(lines) = &mut self.lines {
                while records.len() < limit
                    && let Some(line) = lines.next_line()
                {
                    self.place.count(line, records);
                }
                if !records.is_empty() || limit == 0 {
                    return Ok(Rest::More);
                }
                if lines.refill()? {
                    continue;
                }
                if (has_next || !self.input.follows)
                    && let Some(line) = lines.last_line()?
                {
                    self.place.count(line, records);
                    continue;
                }
            }
            if has_next {
                self.begin_next_file()?;
            } else if let Some(rest) = self.look_for_files()? {
                return Ok(rest);
            }
        }
    }

    /// Returns `None` if there are new files.
    fn look_for_files(&mut self) -> Result<Option<Rest>, Fault> {
        let mut rest = match self.input.follows {
            true if self.lines.as_ref().is_some_and(Lines::is_being_written) => Rest::More,
            true => Rest::CaughtUp,
            false => Rest::Finished,
        };
        let Some(folder) = &mut self.folder else { return Ok(Some(rest)) };
        if rest == Rest::Finished {
            folder.audit_all(&self.place.file)?;
        } else if !folder.watch(&self.place.file)? {
            rest = Rest::More;
        }
        Ok((folder.files_waiting() == 0).then_some(rest))
    }

    fn begin_next_file(&mut self) -> Result<(), Fault> {
        let Some(folder) = &mut self.folder else { return Ok(()) };
        let name = folder.next_file().unwrap_or_default().to_owned();
        let path = folder.path.join(&name);
        let next = Lines::open(path.clone(), Mark::default())?.ok_or_else(|| {
            Fault::permanent(format!("{name} was removed before it was read: restore it"))
        })?;
        let finished = self.lines.as_ref().map(|it| &it.metadata);
        // A new file may get the inode of a deleted one within one tick of the clock, so its content counts too.
        if finished.map_or(self.place.version, version) == version(&next.metadata)
            && Lines::open(path.clone(), self.lines.as_ref().map_or(self.place.mark, Lines::mark))
                .is_ok()
        {
            return Err(Fault::permanent(format!(
                "{} was renamed or linked to {name}, and would be read twice: undo that",
                self.place.file
            )));
        }
        self.place.remember_file();
        folder.advance(std::mem::replace(&mut self.place.file, name), finished);
        (self.lines, self.place.lines_before) = (Some(next), self.place.lines);
        let mut begun = self.begun.lock();
        if self.input.follows && begun.len() == LOCATED_FILES_MAX {
            begun.pop_front();
        }
        begun.push_back((self.place.lines, path));
        Ok(())
    }

    fn position(&mut self) -> Result<Position, Fault> {
        if let Some(lines) = &self.lines {
            (self.place.mark, self.place.has_more) = (lines.mark(), lines.unread_bytes() > 0);
            self.place.version = version(&lines.metadata);
        }
        self.place.earlier = self.folder.as_ref().map_or_default(|it| it.earlier);
        Ok(serde_json::to_string(&self.place)?)
    }

    /// Assumes that the lines and files to come are like the current ones.
    fn lag(&self) -> u64 {
        let Some(lines) = &self.lines else { return 0 };
        let files = self.folder.as_ref().map_or(0, Folder::files_waiting) as u64;
        let line_bytes = self.place.mark.byte / (self.place.lines - self.place.lines_before).max(1);
        (lines.unread_bytes() + files * lines.metadata.len()).div_ceil(line_bytes.max(1))
    }
}

impl Place {
    fn remember_file(&mut self) {
        if self.lines > self.lines_before {
            self.recent.push_back((self.lines_before, self.file.clone()));
        }
        if self.recent.len() > RECENT_FILES_MAX {
            self.recent.pop_front();
        }
    }

    #[inline]
    fn count(&mut self, line: Result<Bytes, String>, records: &mut Vec<Record>) {
        self.lines += 1;
        if !line.as_ref().is_ok_and(Bytes::is_empty) {
            records.push(Record { offset: self.lines, time: None, value: line });
        }
    }
}
