//! Plain lines of text, in the same encodings as tables.

use std::ops::Range;

use memchr::memchr2_iter;

use crate::encoding::{Encoding, damaged, decode};
use crate::error::TableError;
use crate::segments::{Place, Segment, too_long};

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
    ///
    /// # Errors
    ///
    /// [`TableError::Line`] if it is not UTF-8, and no encoding is stated or marked.
    pub fn into_lines(self) -> Result<SegmentLines, TableError> {
        let Self { place, bytes } = self;
        let (text, damage) = decode(bytes, place.encoding, place.line)?;
        let (bytes, mut lines) = (text.as_bytes(), Vec::new());
        let (mut number, mut start) = (place.line, 0);
        for end in memchr2_iter(b'\n', b'\r', bytes).chain([bytes.len()]) {
            let is_second_half = end == start && end > 0 && bytes[end - 1..].starts_with(b"\r\n");
            if !bytes[start..end].trim_ascii().is_empty() || place.omitted_to.is_some() {
                lines.push((number, start..end));
            }
            (number, start) = (number + u64::from(!is_second_half), end + 1);
        }
        Ok(SegmentLines { place, text, lines, damage })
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
            Some(at) if *at < range.end => Err(damaged(number, Encoding::Utf8)),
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
