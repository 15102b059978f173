//! Splits text into rows, with the line in which each starts.

use std::io::{self, Read};

use csv::{ByteRecord, ErrorKind, ReaderBuilder, StringRecord, Terminator};
use encoding_rs::WINDOWS_1252;

use crate::encoding::Encoding;
use crate::error::{TableError, quoted};
use crate::limits::ROW_BYTES_MAX;

/// Follows the last line. If it does not come back as a row of its own, it is inside a quotation.
const END: &[u8] = b"\n\x04";

/// The rows of a text that have some text in them, one at a time.
pub(crate) struct Records<R> {
    reader: csv::Reader<Lines<R>>,
    /// None as long as all is ASCII.
    encoding: Option<Encoding>,
    ended: bool,
}

impl<R: Read> Records<R> {
    pub(crate) fn new(text: R, separator: u8, encoding: Option<Encoding>) -> Self {
        let lines = Lines { text, end: END, returned: false, left: 0, ended: false };
        let reader = ReaderBuilder::new()
            .delimiter(separator)
            .terminator(Terminator::Any(b'\n'))
            .has_headers(false)
            .flexible(true)
            .from_reader(lines);
        Self { reader, encoding, ended: false }
    }

    /// UTF-8 as long as nothing speaks against it.
    pub(crate) fn encoding(&self) -> Encoding {
        self.encoding.unwrap_or(Encoding::Utf8)
    }

    /// Reads the next row into `cells` and returns its line, from 1; none at the end.
    pub(crate) fn next(&mut self, cells: &mut StringRecord) -> Result<Option<u64>, TableError> {
        let mut row = std::mem::take(cells).into_byte_record();
        while !self.ended {
            let line = self.read(&mut row)?;
            if self.ended {
                break;
            }
            if !row.iter().all(|cell| cell.trim_ascii().is_empty()) {
                *cells = self.decoded(row, line)?;
                return Ok(Some(line));
            }
        }
        Ok(None)
    }

    fn read(&mut self, row: &mut ByteRecord) -> Result<u64, TableError> {
        self.reader.get_mut().left = ROW_BYTES_MAX;
        let more = self.reader.read_byte_record(row).map_err(|cause| self.fault(cause, row))?;
        let breaks = row.as_slice().iter().filter(|byte| **byte == b'\n').count() as u64;
        // Only the last row ends without a line end, which would be counted.
        let last = self.reader.get_ref().ended;
        let line = self.reader.position().line() - breaks - u64::from(!last);
        if !more {
            let cause = io::Error::other("an error above ended the table");
            return Err(TableError::Unreadable(cause));
        }
        self.ended = last && row.as_slice() == &END[1..];
        if last && !self.ended {
            let found = "a quotation that never ends".to_owned();
            return Err(TableError::at(line, "a closing `\"` for each opening one", found));
        }
        Ok(line)
    }

    fn fault(&self, cause: csv::Error, row: &ByteRecord) -> TableError {
        let line = row.position().map_or(1, csv::Position::line);
        let ErrorKind::Io(cause) = cause.into_kind() else {
            return TableError::at(line, "a row of a table", "something else");
        };
        match cause.kind() {
            io::ErrorKind::FileTooLarge if self.reader.get_ref().left == 0 => {
                let mib = ROW_BYTES_MAX >> 20;
                let expected =
                    format!("a row of at most {mib} MiB, with a closing `\"` for each opening one");
                TableError::at(line, expected, "a longer one")
            }
            io::ErrorKind::InvalidData => damaged(self.reader.position().line(), "UTF-16"),
            _ => TableError::Unreadable(cause),
        }
    }

    /// The first row that is not ASCII decides between UTF-8 and Windows-1252.
    fn decoded(&mut self, row: ByteRecord, line: u64) -> Result<StringRecord, TableError> {
        if self.encoding == Some(Encoding::Windows1252) {
            return Ok(from_windows_1252(&row));
        }
        let ascii = row.as_slice().is_ascii();
        match StringRecord::from_byte_record(row) {
            Ok(cells) if ascii => Ok(cells),
            Ok(cells) => {
                self.encoding.get_or_insert(Encoding::Utf8);
                Ok(cells)
            }
            Err(cause) if self.encoding.is_none() => {
                self.encoding = Some(Encoding::Windows1252);
                Ok(from_windows_1252(&cause.into_byte_record()))
            }
            Err(_) => Err(damaged(line, "UTF-8")),
        }
    }
}

/// The error for text that is not in the encoding that the file began with.
pub(crate) fn damaged(line: u64, encoding: &str) -> TableError {
    let expected = format!("{encoding}, as at the start; save the table as UTF-8 again");
    TableError::at(line, expected, "bytes that are none")
}

/// Every byte is a character there.
fn from_windows_1252(row: &ByteRecord) -> StringRecord {
    row.iter().map(|cell| WINDOWS_1252.decode_without_bom_handling(cell).0).collect()
}

/// The cells of a row without the empty ones at its end.
pub(crate) fn filled(row: &StringRecord) -> usize {
    (0..row.len()).rfind(|at| !row[*at].trim().is_empty()).map_or(0, |last| last + 1)
}

/// What an error shows of a row.
pub(crate) fn shown(cells: &StringRecord, separator: u8) -> String {
    let separator = char::from(separator).to_string();
    quoted(&cells.iter().collect::<Vec<_>>().join(&separator))
}

/// A text in which every line ends with `\n`, and no more of it for one row than it may have.
struct Lines<R> {
    text: R,
    /// What is still to follow the text.
    end: &'static [u8],
    /// Whether the last byte was `\r`.
    returned: bool,
    left: usize,
    ended: bool,
}

impl<R: Read> Read for Lines<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.left == 0 {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        let most = into.len().min(self.left);
        let kept = loop {
            match self.text.read(&mut into[..most]) {
                Ok(0) => break self.end.read(&mut into[..most])?,
                Ok(read) => match self.unify(&mut into[..read]) {
                    0 => {}
                    kept => break kept,
                },
                Err(cause) if cause.kind() == io::ErrorKind::Interrupted => {}
                Err(cause) => return Err(cause),
            }
        };
        self.left -= kept;
        self.ended = kept == 0;
        Ok(kept)
    }
}

impl<R> Lines<R> {
    /// Turns `\r\n` and `\r` into `\n`, and returns how many bytes are left.
    fn unify(&mut self, bytes: &mut [u8]) -> usize {
        if !self.returned && !bytes.contains(&b'\r') {
            return bytes.len();
        }
        let mut kept = 0;
        for at in 0..bytes.len() {
            let byte = bytes[at];
            let second = self.returned && byte == b'\n';
            self.returned = byte == b'\r';
            if !second {
                bytes[kept] = if self.returned { b'\n' } else { byte };
                kept += 1;
            }
        }
        kept
    }
}
