//! Plain lines of text, in the same encodings as tables.

use std::fmt;
use std::io::{BufRead, BufReader, ErrorKind, Read};

use encoding_rs::WINDOWS_1252;

use crate::encoding::{Encoding, Text};
use crate::error::TableError;
use crate::records::damaged;

/// The lines of a text in UTF-8, UTF-16 or Windows-1252, which may end with LF, CRLF or CR.
///
/// ```
/// let mut lines = mobula_tables::Lines::open(&b"caf\xe9\r\n\r\ntea"[..], 1_000)?;
/// assert_eq!(lines.next_line()?, Some((1, "café".into())));
/// assert_eq!(lines.next_line()?, Some((3, "tea".into())));
/// # Ok::<(), mobula_tables::TableError>(())
/// ```
pub struct Lines<R> {
    text: BufReader<Text<R>>,
    /// `None` as long as all is ASCII.
    encoding: Option<Encoding>,
    line: u64,
    line_bytes_max: usize,
    is_after_return: bool,
}

impl<R: Read> Lines<R> {
    /// Detects the encoding.
    ///
    /// # Errors
    ///
    /// [`TableError`] if the bytes are not text.
    pub fn open(bytes: R, line_bytes_max: usize) -> Result<Self, TableError> {
        let (text, encoding) = Text::open(bytes)?;
        Ok(Self {
            text: BufReader::new(text),
            encoding,
            line: 0,
            line_bytes_max,
            is_after_return: false,
        })
    }

    /// Reads the next line that is not blank, and returns it with its number, from 1.
    ///
    /// # Errors
    ///
    /// [`TableError::Line`] if the line is too long or in another encoding than earlier ones; the next
    /// call continues after it. [`TableError::Unreadable`] if the rest cannot be read.
    pub fn next_line(&mut self) -> Result<Option<(u64, String)>, TableError> {
        while let Some(bytes) = self.next_bytes()? {
            self.line += 1;
            if bytes.len() > self.line_bytes_max {
                let expected = format!("a line of at most {} bytes", self.line_bytes_max);
                return Err(TableError::at(self.line, expected, "a longer one"));
            }
            if !bytes.trim_ascii().is_empty() {
                return Ok(Some((self.line, self.decode(bytes)?)));
            }
        }
        Ok(None)
    }

    /// Keeps only the start of a line that is too long.
    fn next_bytes(&mut self) -> Result<Option<Vec<u8>>, TableError> {
        let mut line = Vec::new();
        loop {
            let buffer = match self.text.fill_buf() {
                Ok([]) => return Ok((!line.is_empty()).then_some(line)),
                Ok(buffer) => buffer,
                Err(cause) if cause.kind() == ErrorKind::Interrupted => continue,
                Err(cause) => return Err(TableError::Unreadable(cause)),
            };
            let start = usize::from(self.is_after_return && buffer[0] == b'\n');
            let end = (start..buffer.len()).find(|at| matches!(buffer[*at], b'\n' | b'\r'));
            if line.len() <= self.line_bytes_max {
                line.extend_from_slice(&buffer[start..end.unwrap_or(buffer.len())]);
            }
            self.is_after_return = end.is_some_and(|end| buffer[end] == b'\r');
            let used = end.map_or(buffer.len(), |end| end + 1);
            self.text.consume(used);
            if end.is_some() {
                return Ok(Some(line));
            }
        }
    }

    /// The first line that is not ASCII decides between UTF-8 and Windows-1252.
    fn decode(&mut self, bytes: Vec<u8>) -> Result<String, TableError> {
        if self.encoding.is_none() && !bytes.is_ascii() {
            let is_utf8 = str::from_utf8(&bytes).is_ok();
            self.encoding = Some(if is_utf8 { Encoding::Utf8 } else { Encoding::Windows1252 });
        }
        if self.encoding == Some(Encoding::Windows1252) {
            return Ok(WINDOWS_1252.decode_without_bom_handling(&bytes).0.into_owned());
        }
        String::from_utf8(bytes).map_err(|_| damaged(self.line, "UTF-8"))
    }
}

impl<R> fmt::Debug for Lines<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lines").field("line", &self.line).finish_non_exhaustive()
    }
}
