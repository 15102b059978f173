//! Cuts one file into lines, and notices when what it has read is no longer there.

use std::fs::{self, File, Metadata};
use std::io::{Read, Seek, SeekFrom};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use bytes::Bytes;
use memchr::{memchr, memmem};
use mobula_actors::Fault;
use serde::{Deserialize, Serialize};

use super::{existing, failed, modified_ns, version};
use crate::{FETCH_BYTES, RECORD_BYTES_MAX};

/// An archive needs two digits for each byte of a binary record.
const LINE_BYTES_MAX: u64 = 2 * RECORD_BYTES_MAX as u64 + 1_024;
/// So many bytes before a place identify the content of its file.
const CHECKED_BYTES: usize = 1_024;
/// A line without its end counts as unread input until its file has not grown for this long.
const UNFINISHED_WAIT: Duration = Duration::from_secs(1);
const BOM: &[u8] = b"\xef\xbb\xbf";

/// A place in a file. It is part of stored positions.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct Mark {
    pub(super) byte: u64,
    checksum: u32,
}

pub(super) struct Lines {
    path: PathBuf,
    file: File,
    /// The file as it was when the buffer was filled.
    pub(super) metadata: Metadata,
    buffer: Bytes,
    /// Where the buffer begins in the file.
    start: u64,
    cursor: usize,
    /// Up to here, the buffer has no line end after the cursor.
    searched: usize,
    /// How much of an over-long line lies before the cursor.
    dropped: u64,
    grown_at: Instant,
    /// Since when the file has had a new timestamp without having grown.
    touched_at: Option<Instant>,
}

impl Lines {
    /// Returns `None` if the file does not exist.
    pub(super) fn open(path: PathBuf, mark: Mark) -> Result<Option<Self>, Fault> {
        let Some(metadata) = existing(fs::metadata(&path), &path)? else { return Ok(None) };
        if !metadata.is_file() {
            return Err(Fault::permanent(format!(
                "{} is no regular file, so it could not be read again: save its lines in one",
                path.display()
            )));
        }
        let file = File::open(&path).map_err(failed(&path))?;
        let mut lines = Self {
            path,
            file,
            metadata,
            buffer: Bytes::new(),
            start: 0,
            cursor: 0,
            searched: 0,
            dropped: 0,
            grown_at: Instant::now(),
            touched_at: None,
        };
        lines.load(mark)?;
        Ok(Some(lines))
    }

    /// Returns the next whole line of the buffer. A blank one is empty.
    #[inline]
    pub(super) fn next_line(&mut self) -> Option<Result<Bytes, String>> {
        let Some(length) = memchr(b'\n', &self.buffer[self.searched..]) else {
            self.searched = self.buffer.len();
            return None;
        };
        Some(self.cut(self.searched + length))
    }

    /// Returns what follows the last line end of a complete file.
    pub(super) fn last_line(&mut self) -> Result<Option<Result<Bytes, String>>, Fault> {
        let text = self.buffer.trim_prefix(BOM);
        if self.start == 0 && self.cursor == 0 && text.starts_with(b"[{") {
            return Err(self.refusal(ARRAY));
        }
        let has_rest = self.cursor < self.buffer.len() || self.dropped > 0;
        Ok(has_rest.then(|| self.cut(self.buffer.len())))
    }

    /// Reads on when the buffer has no whole line. Returns false if the file has nothing new.
    pub(super) fn refill(&mut self) -> Result<bool, Fault> {
        let unfinished = (self.buffer.len() - self.cursor) as u64;
        if unfinished > LINE_BYTES_MAX {
            self.dropped += unfinished;
            self.cursor = self.buffer.len();
        }
        let end = self.end();
        let is_known = |it: &Metadata| it.len() == end && version(it) == version(&self.metadata);
        if is_known(&self.file.metadata().map_err(failed(&self.path))?) {
            if existing(fs::metadata(&self.path), &self.path)?.as_ref().is_none_or(is_known) {
                return Ok(false);
            }
            // Editors and rsync append by replacing the file.
            self.file = File::open(&self.path).map_err(failed(&self.path))?;
        }
        let modified = modified_ns(&self.metadata);
        self.load(self.mark())?;
        if self.end() > end {
            (self.grown_at, self.touched_at) = (Instant::now(), None);
        } else if modified_ns(&self.metadata) != modified {
            self.touched_at.get_or_insert_with(Instant::now);
        }
        Ok(self.end() > end || memchr(b'\n', &self.buffer[self.cursor..]).is_some())
    }

    pub(super) fn mark(&self) -> Mark {
        let checked = &self.buffer[self.cursor.saturating_sub(CHECKED_BYTES)..self.cursor];
        Mark { byte: self.start + self.cursor as u64, checksum: crc32fast::hash(checked) }
    }

    /// Returns how many bytes are known to follow, unless they are all blank.
    pub(super) fn unread_bytes(&self) -> u64 {
        let buffered = self.buffer[self.cursor..].trim_ascii_start().len();
        buffered as u64 + self.metadata.len().saturating_sub(self.end())
    }

    /// Whether the rest of the last line is probably about to arrive.
    pub(super) fn is_being_written(&self) -> bool {
        self.grown_at.elapsed() < UNFINISHED_WAIT && self.unread_bytes() > 0
    }

    /// Returns the path, once, if the file was written without growing. That takes a while to be sure, because
    /// an append changes the timestamp before the size.
    pub(super) fn take_touched(&mut self) -> Option<PathBuf> {
        self.touched_at.take_if(|at| at.elapsed() >= UNFINISHED_WAIT).map(|_| self.path.clone())
    }

    fn end(&self) -> u64 {
        self.start + self.buffer.len() as u64
    }

    #[inline]
    fn cut(&mut self, end: usize) -> Result<Bytes, String> {
        let line = &self.buffer[self.cursor..end];
        self.cursor = self.buffer.len().min(end + 1);
        self.searched = self.cursor;
        let bytes = line.len() as u64 + std::mem::take(&mut self.dropped);
        if bytes > LINE_BYTES_MAX {
            return Err(format!("it has {bytes} bytes, and the limit is {RECORD_BYTES_MAX}"));
        }
        let line = line.trim_prefix(BOM);
        let line = line.trim_suffix(b"\r");
        let is_blank = line.trim_ascii_start().is_empty();
        Ok(if is_blank { Bytes::new() } else { self.buffer.slice_ref(line) })
    }

    /// Fills a new buffer from shortly before the mark. Records keep the old one alive.
    fn load(&mut self, mark: Mark) -> Result<(), Fault> {
        let metadata = self.file.metadata().map_err(failed(&self.path))?;
        let start = mark.byte.saturating_sub(CHECKED_BYTES as u64);
        let cursor = (mark.byte - start) as usize;
        let wanted = cursor + (self.buffer.len() - self.cursor) + FETCH_BYTES;
        let length = metadata.len().saturating_sub(start).min(wanted as u64);
        let mut buffer = Vec::with_capacity(length as usize);
        self.file.seek(SeekFrom::Start(start)).map_err(failed(&self.path))?;
        (&self.file).take(length).read_to_end(&mut buffer).map_err(failed(&self.path))?;
        if buffer.get(..cursor).map(crc32fast::hash) != Some(mark.checksum) {
            return Err(crate::replaced(&format!(
                "{} was truncated, replaced or rotated: restore it, and only append lines or add files to a folder",
                self.path.display()
            )));
        }
        if let Some(problem) = (mark.byte == 0).then(|| other_format(&buffer)).flatten() {
            return Err(self.refusal(problem));
        }
        (self.metadata, self.buffer, self.start) = (metadata, buffer.into(), start);
        (self.cursor, self.searched) = (cursor, cursor);
        Ok(())
    }

    fn refusal(&self, problem: &str) -> Fault {
        Fault::permanent(format!("{} {problem}", self.path.display()))
    }
}

const ARRAY: &str = "is one JSON array: put each event on a line, for example with `jq -c '.[]'`";

/// Recognizes the start of a file that has no record on each line.
fn other_format(start: &[u8]) -> Option<&'static str> {
    let text = start.trim_prefix(BOM).trim_ascii_start();
    let line_end = memchr(b'\n', text);
    let line = text[..line_end.unwrap_or(text.len())].trim_ascii_end();
    Some(match line {
        [0x1f, 0x8b, ..]
        | [0x28, 0xb5, 0x2f, 0xfd, ..]
        | [0xfd, b'7', b'z', b'X', ..]
        | [b'B', b'Z', b'h', _, b'1', b'A', ..]
        | [b'P', b'K', 3, 4, ..] => "is compressed: unpack it first",
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [0, ..] | [_, 0, ..] => {
            "is UTF-16 or binary: save it as text in UTF-8"
        }
        [b'P', b'A', b'R', b'1', 0x15, ..] => "is a Parquet file: read it with `parquet`",
        b"[" | [b'[', b'{', .., b','] if line_end.is_some() => ARRAY,
        [b'[', b'{', ..] if line.len() > RECORD_BYTES_MAX => ARRAY,
        b"{" if line_end.is_some() => {
            "has indented JSON: put each event on a line, for example with `jq -c .`"
        }
        _ if memmem::find(line, b"}\r{").is_some() => "ends its lines with CR: use LF or CRLF",
        _ => return None,
    })
}
