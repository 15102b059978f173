//! Finds the next file of a folder, and watches that nothing is added to the part that has been read.

use std::collections::{BTreeSet, HashSet, VecDeque};
use std::fs::{self, Metadata};
use std::path::PathBuf;
use std::time::{Duration, Instant, SystemTime};

use mobula_actors::Fault;
use serde::{Deserialize, Serialize};

use super::left_out::LeftOut;
use super::{changed_ns, existing, failed, modified_ns};

/// The pause between listings for each file in the folder, if the folder's timestamp has changed.
const PAUSE_IF_CHANGED: Duration = Duration::from_micros(4);
/// The same if it has not, because some file systems do not keep it up to date.
const PAUSE_OTHERWISE: Duration = Duration::from_micros(200);
/// A change of a folder may leave its timestamp as it is, if that is younger than this.
const TIMESTAMP_STEP: Duration = Duration::from_secs(2);
/// Of the files that have been read, so many are checked in each interval.
const AUDIT: (usize, Duration) = (256, Duration::from_millis(100));

/// Sums up the files before the current one. It is part of stored positions, for which a list is too long.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct Earlier {
    bytes: u64,
    /// Covers their names and sizes.
    checksum: u32,
    modified_ns: u64,
    /// Earlier releases have not noted this.
    #[serde(default)]
    changed_ns: Option<u64>,
}

#[derive(Default)]
pub(super) struct Folder {
    pub(super) path: PathBuf,
    pub(super) earlier: Earlier,
    pub(super) left_out: LeftOut,
    /// A file that was written or moved in after its turn, although the sizes do not show it.
    pub(super) touched: Option<PathBuf>,
    known: HashSet<String>,
    waiting: BTreeSet<Ranked>,
    /// The files that have been read, with their sizes and timestamps. The first is the next to be checked.
    done: VecDeque<(String, u64, u64)>,
    listed: Option<Listing>,
    audited: Option<Instant>,
}

#[derive(Clone, Copy)]
struct Listing {
    at: Instant,
    /// The timestamp of the folder, and when that was first seen.
    modified: Option<SystemTime>,
    unchanged_since: Instant,
}

/// A name after the key by which it is sorted.
type Ranked = (Vec<u8>, String);

impl Folder {
    /// Continues at the file `current`, which is empty at the start.
    pub(super) fn open(path: PathBuf, current: &str, stored: Earlier) -> Result<Self, Fault> {
        let mut folder = Self { path, ..Self::default() };
        folder.known.insert(current.to_owned());
        folder.list("")?;
        let later = folder.waiting.split_off(&ranked(current.to_owned()));
        let (mut newest, mut last_changed) = ((0, String::new()), (0, String::new()));
        for (_, name) in std::mem::replace(&mut folder.waiting, later) {
            let Some(metadata) = folder.metadata(&name)? else { continue };
            if metadata.len() > 0 {
                newest = newest.max((modified_ns(&metadata), name.clone()));
                last_changed = last_changed.max((changed_ns(&metadata), name.clone()));
            }
            folder.finish(name, Some(&metadata));
        }
        let found = folder.earlier;
        let has_only_lost = found.bytes < stored.bytes && found.modified_ns <= stored.modified_ns;
        if found.checksum != stored.checksum && !has_only_lost {
            return Err(Fault::permanent(format!(
                "a file before {current} is new or has changed, probably {}: {REMEDY}",
                newest.1
            )));
        }
        // The sum cannot show a file with an old timestamp that has taken the place of larger ones.
        let may_hide_a_file = found.checksum != stored.checksum
            && stored.changed_ns.is_some_and(|time| last_changed.0 > time);
        if newest.0 > stored.modified_ns {
            folder.touched = Some(folder.path.join(newest.1));
        } else if may_hide_a_file {
            folder.touched = Some(folder.path.join(last_changed.1));
        }
        Ok(folder)
    }

    pub(super) fn next_file(&self) -> Option<&str> {
        self.waiting.first().map(|(_, name)| name.as_str())
    }

    pub(super) fn files_waiting(&self) -> usize {
        self.waiting.len()
    }

    /// Leaves a file for the next one. Without metadata, it is gone.
    pub(super) fn advance(&mut self, from: String, metadata: Option<&Metadata>) {
        self.waiting.pop_first();
        self.finish(from, metadata);
    }

    /// Looks for new files if that is due. Returns false if there may be some that it has not seen.
    pub(super) fn watch(&mut self, current: &str) -> Result<bool, Fault> {
        if let Some(Listing { at, modified, unchanged_since }) = self.listed {
            let is_same = at >= unchanged_since + TIMESTAMP_STEP && self.modified()? == modified;
            let pause = if is_same { PAUSE_OTHERWISE } else { PAUSE_IF_CHANGED };
            if at.elapsed() < pause * self.known.len() as u32 {
                return Ok(is_same);
            }
        }
        self.list(current).map(|()| true)
    }

    /// Checks a few of the files that have been read, if that is due.
    pub(super) fn audit_some(&mut self) -> Result<(), Fault> {
        if self.audited.is_none_or(|at| at.elapsed() >= AUDIT.1) {
            self.audit(AUDIT.0)?;
            self.audited = Some(Instant::now());
        }
        Ok(())
    }

    /// Checks all files, and looks for new ones.
    pub(super) fn audit_all(&mut self, current: &str) -> Result<(), Fault> {
        self.audit(usize::MAX)?;
        self.list(current)
    }

    fn finish(&mut self, name: String, metadata: Option<&Metadata>) {
        let (bytes, modified) = metadata.map_or((0, 0), |it| (it.len(), modified_ns(it)));
        self.earlier.bytes += bytes;
        self.earlier.checksum = self.earlier.checksum.wrapping_add(checksum(&name, bytes));
        self.earlier.modified_ns = self.earlier.modified_ns.max(modified);
        self.earlier.changed_ns = self.earlier.changed_ns.max(metadata.map(changed_ns));
        if !name.is_empty() {
            self.done.push_back((name, bytes, modified));
        }
    }

    fn audit(&mut self, files: usize) -> Result<(), Fault> {
        for _ in 0..files.min(self.done.len()) {
            let (name, bytes, modified) = &self.done[0];
            match self.metadata(name)? {
                Some(found) if found.len() == *bytes => {
                    if modified_ns(&found) != *modified {
                        self.touched = Some(self.path.join(name));
                        self.done[0].2 = modified_ns(&found);
                    }
                    self.done.rotate_left(1);
                }
                Some(_) => {
                    return Err(Fault::permanent(format!(
                        "{name} has changed after its {bytes} bytes were read and a later file was begun: {REMEDY}"
                    )));
                }
                None => {
                    let earlier = &mut self.earlier;
                    earlier.bytes -= bytes;
                    earlier.checksum = earlier.checksum.wrapping_sub(checksum(name, *bytes));
                    self.known.remove(name);
                    self.done.pop_front();
                }
            }
        }
        Ok(())
    }

    fn list(&mut self, current: &str) -> Result<(), Fault> {
        let modified = self.modified()?;
        // Of two files that are created during a listing, it may show only the later one.
        if let Some(last) = self.new_files()?.into_iter().max() {
            let current = ranked(current.to_owned());
            for file in self.new_files()?.into_iter().filter(|file| *file <= last) {
                if file < current {
                    return Err(Fault::permanent(format!(
                        "the new file {} sorts before {}, which has been begun: give it a name that sorts last",
                        file.1, current.1
                    )));
                }
                self.known.insert(file.1.clone());
                self.waiting.insert(file);
            }
        }
        let (at, same) = (Instant::now(), self.listed.filter(|it| it.modified == modified));
        let unchanged_since = same.map_or(at, |it| it.unchanged_since);
        self.listed = Some(Listing { at, modified, unchanged_since });
        Ok(())
    }

    fn new_files(&mut self) -> Result<Vec<Ranked>, Fault> {
        let mut files = Vec::new();
        for entry in fs::read_dir(&self.path).map_err(failed(&self.path))? {
            let entry = entry.map_err(failed(&self.path))?;
            let name = entry.file_name().into_string().map_err(|name| {
                Fault::permanent(format!("the name {name:?} is not UTF-8: rename that file"))
            })?;
            if self.known.contains(&name) || self.left_out.takes(&name, &entry) {
                continue;
            }
            if entry.file_type().is_ok_and(|it| it.is_dir()) {
                return Err(Fault::permanent(format!(
                    "the folder {name} within it would not be read: move it away, or `merge` a source for each folder"
                )));
            }
            files.push(ranked(name));
        }
        Ok(files)
    }

    fn modified(&self) -> Result<Option<SystemTime>, Fault> {
        Ok(fs::metadata(&self.path).map_err(failed(&self.path))?.modified().ok())
    }

    fn metadata(&self, name: &str) -> Result<Option<Metadata>, Fault> {
        let path = self.path.join(name);
        existing(fs::metadata(&path), &path)
    }
}

const REMEDY: &str =
    "put its new lines into a file whose name sorts last, and move it out of the folder";

/// Puts its length before each number, so that 9 sorts before 10.
fn ranked(name: String) -> Ranked {
    let mut key = Vec::with_capacity(name.len() + 8);
    for mut part in name.as_bytes().chunk_by(|a, b| a.is_ascii_digit() == b.is_ascii_digit()) {
        if part[0].is_ascii_digit() {
            part = &part[part.iter().take_while(|digit| **digit == b'0').count()..];
            key.extend([b'0', part.len() as u8]);
        }
        key.extend(part);
    }
    (key, name)
}

/// An empty file counts like a missing one.
fn checksum(name: &str, bytes: u64) -> u32 {
    if bytes == 0 { 0 } else { crc32fast::hash(format!("{name}/{bytes}").as_bytes()) }
}
