//! Plain lines of text, in the same encodings as tables.

use std::fmt;
use std::io::Read;
use std::ops::Range;

use memchr::memchr2_iter;

use crate::charset::{damaged, decode};
use crate::error::TableError;
use crate::options::Options;
use crate::segments::{Place, Segment, Segments, too_long};

/// The lines of a text in UTF-8, UTF-16 or Windows-1252, which may end with LF, CRLF or CR.
///
/// ```
/// let mut lines = mobula_tables::Lines::open(&b"caf\xe9\r\n\r\ntea"[..], 1_000)?;
/// assert_eq!(lines.next_line()?, Some((1, "café".into())));
/// assert_eq!(lines.next_line()?, Some((3, "tea".into())));
/// # Ok::<(), mobula_tables::TableError>(())
/// ```
pub struct Lines<R> {
    segments: Segments<R>,
    current: Option<SegmentLines>,
    next: usize,
}

impl<R: Read> Lines<R> {
    /// Detects the encoding.
    ///
    /// # Errors
    ///
    /// [`TableError`] if the bytes are not text.
    pub fn open(bytes: R, line_bytes_max: usize) -> Result<Self, TableError> {
        let segments = Segments::of_lines(bytes, line_bytes_max, &Options::default())?;
        Ok(Self { segments, current: None, next: 0 })
    }

    /// Reads the next line that is not blank, and returns it with its number, from 1.
    ///
    /// # Errors
    ///
    /// [`TableError::Line`] if the line is too long or in another encoding than the others; the next
    /// call continues after it. [`TableError::Unreadable`] if the rest cannot be read.
    pub fn next_line(&mut self) -> Result<Option<(u64, String)>, TableError> {
        loop {
            if let Some(line) = self.current.as_ref().and_then(|lines| lines.get(self.next)) {
                self.next += 1;
                return line.map(|(number, text)| Some((number, text.to_owned())));
            }
            let Some(segment) = self.segments.next_segment()? else { return Ok(None) };
            (self.current, self.next) = (Some(segment.into_lines()), 0);
        }
    }
}

impl<R> fmt::Debug for Lines<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lines").field("segments", &self.segments).finish_non_exhaustive()
    }
}

/// The lines of a [`Segment`] that are not blank.
#[derive(Debug)]
pub struct SegmentLines {
    place: Place,
    text: String,
    lines: Vec<(u64, Range<usize>)>,
    damage: Vec<usize>,
}

impl Segment {
    /// Splits it at LF, CRLF and CR.
    pub fn into_lines(self) -> SegmentLines {
        let (place, (text, damage)) = (self.place.clone(), decode(self.bytes, self.place.encoding));
        let (bytes, mut lines) = (text.as_bytes(), Vec::new());
        let (mut number, mut start) = (place.line, 0);
        for end in memchr2_iter(b'\n', b'\r', bytes).chain([bytes.len()]) {
            let is_second_half = end == start && end > 0 && bytes[end - 1..].starts_with(b"\r\n");
            if !bytes[start..end].trim_ascii().is_empty() || place.omitted_to.is_some() {
                lines.push((number, start..end));
            }
            (number, start) = (number + u64::from(!is_second_half), end + 1);
        }
        SegmentLines { place, text, lines, damage }
    }
}

impl SegmentLines {
    /// How many lines there are, including those that cannot be read.
    pub fn count(&self) -> usize {
        self.lines.len()
    }

    /// The number of a line and its text, or an error if it is too long or damaged; none after the last.
    pub fn get(&self, index: usize) -> Option<Result<(u64, &str), TableError>> {
        let (number, range) = self.lines.get(index)?.clone();
        let next_damage = self.damage.get(self.damage.partition_point(|at| *at < range.start));
        Some(match next_damage {
            _ if range.len() > self.place.row_bytes_max || self.place.omitted_to.is_some() => {
                Err(too_long(number..number, self.place.row_bytes_max))
            }
            Some(at) if *at < range.end => Err(damaged(number, "UTF-8")),
            _ => Ok((number, &self.text[range])),
        })
    }

    /// The lines with these indexes, as [`get`](Self::get) returns them.
    pub fn range(
        &self,
        indexes: Range<usize>,
    ) -> impl Iterator<Item = Result<(u64, &str), TableError>> {
        indexes.map_while(|index| self.get(index))
    }

    /// The memory that they take.
    pub fn memory_bytes(&self) -> usize {
        self.text.capacity() + size_of_val(&self.lines[..])
    }
}
