//! Cuts a text between rows, so that its parts can be parsed on several threads, and found again.

use std::fmt;
use std::io::{self, ErrorKind, Read};
use std::ops::Range;

use memchr::{memchr, memchr2, memchr2_iter, memrchr2};

use crate::encoding::{Encoding, Text, damaged, not_utf8};
use crate::error::TableError;
use crate::guess::Guess;
use crate::limits::SEGMENT_BYTES;
use crate::marks::line_breaks;
use crate::options::Options;
use crate::records::Dialect;

/// The segments of a text: whole rows of about [`SEGMENT_BYTES`] together.
///
/// ```
/// use mobula_tables::{Options, Segments};
///
/// let mut segments = Segments::of_lines(&b"tea\r\n\r\ncoffee"[..], 1_000, &Options::default())?;
/// let lines = segments.next_segment()?.unwrap().into_lines()?;
/// assert_eq!(lines.get(1).unwrap()?, (3, "coffee"));
/// # Ok::<(), mobula_tables::TableError>(())
/// ```
pub struct Segments<R> {
    text: Text<R>,
    has_ended: bool,
    has_failed: bool,
    /// What has been read and not yet returned, with its offset in the text and its line.
    buffer: Vec<u8>,
    offset: u64,
    line: u64,
    /// Where the text starts in the file, if it has the same bytes.
    origin: Option<u64>,
    /// None if it is neither stated nor marked.
    pub(crate) encoding: Option<Encoding>,
    guess: Option<Guess>,
    /// How cells are delimited, if line breaks can be inside of them.
    pub(crate) quoting: Option<Dialect>,
    row_bytes_max: usize,
}

/// Where a segment is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Place {
    bytes: Range<u64>,
    origin: Option<u64>,
    pub(crate) line: u64,
    pub(crate) encoding: Option<Encoding>,
    pub(crate) row_bytes_max: usize,
    /// The last line of its only row, if that is too long to be kept.
    pub(crate) omitted_to: Option<u64>,
}

/// Some rows that are not parsed yet.
#[derive(Debug)]
pub struct Segment {
    /// Where they are from.
    pub place: Place,
    pub(crate) bytes: Vec<u8>,
}

impl<R: Read> Segments<R> {
    /// Opens plain lines. Of the options, only `encoding` and `skip_lines` apply.
    ///
    /// # Errors
    ///
    /// [`TableError`] if the bytes are not text.
    pub fn of_lines(
        bytes: R,
        line_bytes_max: usize,
        options: &Options,
    ) -> Result<Self, TableError> {
        let (text, encoding) = Text::open(bytes, options)?;
        let guesses = options.guesses_encoding && encoding.is_none();
        let mut this = Self {
            origin: text.offset(),
            text,
            has_ended: false,
            has_failed: false,
            buffer: Vec::new(),
            offset: 0,
            line: 1,
            encoding,
            guess: guesses.then_some(Guess { known: None, first_rules: options.first_rules }),
            quoting: None,
            row_bytes_max: line_bytes_max,
        };
        this.skip_lines(options.skip_lines)?;
        Ok(this)
    }

    /// Reads the next segment; none at the end.
    ///
    /// # Errors
    ///
    /// [`TableError`] if the rest of the text cannot be read.
    pub fn next_segment(&mut self) -> Result<Option<Segment>, TableError> {
        if self.has_failed {
            return Err(ended_by_error());
        }
        self.cut().inspect_err(|_| self.has_failed = true)
    }

    /// Reads on to a segment that an earlier pass with the same options has found.
    ///
    /// # Errors
    ///
    /// [`TableError`] if the text ends before it, or if this is [past](Self::is_past) it.
    pub fn segment_at(&mut self, place: &Place) -> Result<Segment, TableError> {
        while self.offset < place.bytes.end {
            let is_wanted = self.offset == place.bytes.start && place.omitted_to.is_none();
            let length = match is_wanted {
                true => place.bytes.end - self.offset,
                false if place.omitted_to.is_some() => place.bytes.end - self.offset,
                false => place.bytes.start.saturating_sub(self.offset),
            } as usize;
            let length = if is_wanted { length } else { length.min(SEGMENT_BYTES) };
            self.fill(length)?;
            if length == 0 || self.buffer.len() < length {
                return Err(TableError::Unreadable(ErrorKind::UnexpectedEof.into()));
            }
            let bytes = self.take(length);
            if is_wanted {
                return Ok(Segment { place: place.clone(), bytes });
            }
        }
        Ok(Segment { place: place.clone(), bytes: Vec::new() })
    }

    /// Whether the start of a segment has been read already.
    pub fn is_past(&self, place: &Place) -> bool {
        self.offset > place.bytes.start
    }

    /// Whether the text up to here was taken for Windows-1252, without that being stated.
    #[doc(hidden)]
    pub fn has_guessed_encoding(&self) -> bool {
        self.guess.is_some_and(|guess| guess.known == Some(Encoding::Windows1252))
    }

    /// The next bytes, at most `length` of them, which stay unread.
    pub(crate) fn peek(&mut self, length: usize) -> Result<Segment, TableError> {
        self.fill(length.max(SEGMENT_BYTES))?;
        if let Some(guess) = &mut self.guess {
            let whole = memrchr2(b'\n', b'\r', &self.buffer).filter(|_| !self.has_ended);
            let text = &self.buffer[..whole.unwrap_or(self.buffer.len())];
            self.encoding = Some(guess.observe(text, self.line)?);
        }
        let head = &self.buffer[..length.min(self.buffer.len())];
        // The head may end in the middle of a character, which is no damage.
        if self.encoding.is_none()
            && let Err(cause) = str::from_utf8(head)
            && cause.error_len().is_some()
        {
            return Err(not_utf8(head, cause, self.line));
        }
        let Self { offset, origin, line, row_bytes_max, .. } = *self;
        let bytes = offset..offset;
        let encoding = self.encoding.or(Some(Encoding::Utf8));
        let place = Place { bytes, origin, line, encoding, row_bytes_max, omitted_to: None };
        Ok(Segment { place, bytes: head.to_vec() })
    }

    fn cut(&mut self) -> Result<Option<Segment>, TableError> {
        let (offset, line) = (self.offset, self.line);
        let mut wanted = SEGMENT_BYTES;
        let (bytes, omitted_to) = loop {
            self.fill(wanted)?;
            match self.last_row_end(wanted) {
                Some(0) => return Ok(None),
                Some(end) => break (self.take(end), None),
                None if wanted > self.row_bytes_max => {
                    self.skip_row()?;
                    break (Vec::new(), Some(line.max(self.line - 1)));
                }
                None => wanted = (2 * wanted).min(self.row_bytes_max.saturating_add(2)),
            }
        };
        if let Some(guess) = &mut self.guess {
            self.encoding = Some(guess.observe(&bytes, line)?);
        }
        let Self { origin, row_bytes_max, encoding, .. } = *self;
        let range = offset..self.offset;
        let place = Place { bytes: range, origin, line, encoding, row_bytes_max, omitted_to };
        Ok(Some(Segment { place, bytes }))
    }

    fn fill(&mut self, length: usize) -> Result<(), TableError> {
        let missing = length.saturating_sub(self.buffer.len());
        if missing == 0 || self.has_ended {
            return Ok(());
        }
        let (mut filled, mut outcome) = (self.buffer.len(), Ok(()));
        while filled < length && outcome.is_ok() && !self.has_ended {
            // A small file needs no large buffer.
            if filled == self.buffer.len() {
                let is_long = self.offset > 0 || filled >= 64 << 10;
                self.buffer.resize(if is_long { length } else { length.min(64 << 10) }, 0);
            }
            match self.text.read(&mut self.buffer[filled..]) {
                Ok(0) => self.has_ended = true,
                Ok(read) => filled += read,
                Err(cause) if cause.kind() == ErrorKind::Interrupted => {}
                Err(cause) => outcome = Err(cause),
            }
        }
        self.buffer.truncate(filled);
        outcome.map_err(|cause| self.unreadable(cause))
    }

    fn unreadable(&self, cause: io::Error) -> TableError {
        match self.encoding {
            Some(encoding) if cause.kind() == ErrorKind::InvalidData && self.origin.is_none() => {
                damaged(self.line + line_breaks(&self.buffer), encoding)
            }
            _ => TableError::Unreadable(cause),
        }
    }

    fn take(&mut self, length: usize) -> Vec<u8> {
        let rest = self.buffer[length..].to_vec();
        let mut taken = std::mem::replace(&mut self.buffer, rest);
        taken.truncate(length);
        self.offset += length as u64;
        self.line += line_breaks(&taken);
        taken
    }

    /// The end of the last whole row within `length` bytes.
    fn last_row_end(&self, length: usize) -> Option<usize> {
        if self.has_ended && self.buffer.len() <= length {
            return Some(self.buffer.len());
        }
        // The last byte may be the first half of CRLF, or of a doubled quote.
        let text = &self.buffer[..length - 1];
        let mut unquoted = Vec::new();
        walk(text, self.quoting, Spot::CellStart, |range| unquoted.push(range));
        let find = |range: &Range<usize>| {
            Some(range.start + memrchr2(b'\n', b'\r', &text[range.clone()])?)
        };
        unquoted.iter().rev().find_map(find).map(|at| self.after_line_end(at))
    }

    fn after_line_end(&self, at: usize) -> usize {
        at + 1 + usize::from(self.buffer[at..].starts_with(b"\r\n"))
    }

    fn skip_lines(&mut self, last: u64) -> Result<(), TableError> {
        while self.line <= last {
            self.fill(SEGMENT_BYTES)?;
            // The last byte may be the first half of CRLF.
            let text = &self.buffer[..self.buffer.len().saturating_sub(1)];
            let ends = memchr2_iter(b'\n', b'\r', text)
                .filter(|at| !self.buffer[*at..].starts_with(b"\r\n"));
            match ends.take((last - self.line + 1) as usize).last() {
                Some(end) => drop(self.take(end + 1)),
                None if self.skip_row()? => {}
                None => break,
            }
        }
        Ok(())
    }

    /// Passes over one row without keeping it in memory. Returns false at the end.
    fn skip_row(&mut self) -> Result<bool, TableError> {
        let (line, mut spot) = (self.line, Spot::CellStart);
        loop {
            self.fill(SEGMENT_BYTES)?;
            let text = &self.buffer[..self.buffer.len() - usize::from(!self.has_ended)];
            let mut end = None;
            spot = walk(text, self.quoting, spot, |range| {
                let find = || Some(range.start + memchr2(b'\n', b'\r', &text[range.clone()])?);
                end = end.or_else(find);
            });
            let halves_line_end = !self.has_ended && text.ends_with(b"\r");
            let length = text.len() - usize::from(halves_line_end);
            self.take(end.map_or(length, |at| self.after_line_end(at)));
            match spot {
                _ if end.is_some() => return Ok(true),
                Spot::Quoted if self.has_ended => return Err(unclosed(line)),
                _ if self.has_ended => return Ok(false),
                _ => {}
            }
        }
    }
}

impl Place {
    /// The bytes of the file that have the segment, unless the text was converted from another encoding.
    pub fn in_file(&self) -> Option<Range<u64>> {
        let end = if self.omitted_to.is_some() { self.bytes.start } else { self.bytes.end };
        self.origin.map(|origin| origin + self.bytes.start..origin + end)
    }

    /// Its size as text.
    pub fn bytes(&self) -> u64 {
        self.bytes.end - self.bytes.start
    }

    /// Makes the segment of the bytes that [`in_file`](Self::in_file) names.
    pub fn with(&self, bytes: Vec<u8>) -> Segment {
        Segment { place: self.clone(), bytes }
    }

    /// The error for its only row, if that is too long.
    pub(crate) fn omission(&self) -> Option<TableError> {
        self.omitted_to.map(|last| too_long(self.line..last, self.row_bytes_max))
    }
}

impl<R> fmt::Debug for Segments<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Segments").field("line", &self.line).finish_non_exhaustive()
    }
}

pub(crate) fn too_long(lines: Range<u64>, bytes_max: usize) -> TableError {
    let found = match lines.is_empty() {
        true => "a longer one".into(),
        false => format!("a longer one, up to line {}", lines.end),
    };
    TableError::at(lines.start, format!("a row of at most {bytes_max} bytes"), found)
}

pub(crate) fn ended_by_error() -> TableError {
    TableError::Unreadable(io::Error::other("an error above ended the table"))
}

pub(crate) fn unclosed(line: u64) -> TableError {
    let expected =
        "a closing `\"` for each opening one; set `quote` to none if quotes are just text";
    TableError::at(line, expected, "a quotation that never ends")
}

/// What a quote would mean at some position.
#[derive(Clone, Copy, PartialEq)]
enum Spot {
    /// It opens a quotation. That includes the spot after a closing quote, which doubles it.
    CellStart,
    InCell,
    Quoted,
}

/// Reports the ranges of a text that are outside of quotations, and returns the spot at its end.
fn walk(
    text: &[u8],
    quoting: Option<Dialect>,
    mut spot: Spot,
    mut unquoted: impl FnMut(Range<usize>),
) -> Spot {
    let Some((Dialect { separator, trims, .. }, quote)) =
        quoting.and_then(|it| Some((it, it.quote.byte()?)))
    else {
        unquoted(0..text.len());
        return spot;
    };
    let after = |byte: u8| match byte {
        _ if byte == separator => Spot::CellStart,
        b'\n' | b'\r' => Spot::CellStart,
        _ => Spot::InCell,
    };
    let mut start = 0;
    loop {
        let end = memchr(quote, &text[start..]).map_or(text.len(), |at| start + at);
        if spot != Spot::Quoted && end > start {
            unquoted(start..end);
            let counts = |byte: &u8| !trims || *byte != b' ' || *byte == separator;
            spot = text[start..end].iter().copied().rfind(counts).map_or(spot, after);
        }
        spot = match spot {
            _ if end == text.len() => return spot,
            Spot::CellStart => Spot::Quoted,
            Spot::Quoted => Spot::CellStart,
            Spot::InCell => Spot::InCell,
        };
        start = end + 1;
    }
}
