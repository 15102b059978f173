//! From the bytes of a file to UTF-8, or to bytes whose encoding the rows tell.

use std::fmt;
use std::io::{self, Chain, Cursor, Read};

use encoding_rs::{Decoder, DecoderResult, UTF_16BE, UTF_16LE};

use crate::error::TableError;

/// How the characters of a file are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Encoding {
    /// UTF-8, with or without a byte-order mark; also ASCII.
    Utf8,
    /// UTF-16 with the low byte first, which Excel calls Unicode text.
    Utf16Le,
    /// UTF-16 with the high byte first.
    Utf16Be,
    /// The encoding of older Windows programs in Western Europe and America.
    Windows1252,
}

impl fmt::Display for Encoding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Utf8 => "UTF-8",
            Self::Utf16Le => "UTF-16 LE",
            Self::Utf16Be => "UTF-16 BE",
            Self::Windows1252 => "Windows-1252",
        })
    }
}

/// As many bytes tell UTF-16 and what is no text.
const SNIFFED_BYTES: u64 = 1_024;

const AS_CSV: &str = "open it in the program that made it, and save the table as CSV";
const AS_UTF_8: &str = "save it as UTF-8";
const UNPACK: &str = "unpack it first";

/// How files start that people take for tables.
const NOT_TEXT: [(&[u8], &str, &str); 8] = [
    (b"PK\x03\x04", "a workbook or a zip archive", AS_CSV),
    (b"\xd0\xcf\x11\xe0", "an old workbook", AS_CSV),
    (b"%PDF", "a PDF", AS_CSV),
    (b"PAR1", "a Parquet file", "read it as Parquet, or save the table as CSV"),
    (b"\x1f\x8b", "a gzip archive", UNPACK),
    (b"\x28\xb5\x2f\xfd", "a zstd archive", UNPACK),
    (b"\xff\xfe\0\0", "UTF-32", AS_UTF_8),
    (b"\0\0\xfe\xff", "UTF-32", AS_UTF_8),
];

type Whole<R> = Chain<Cursor<Vec<u8>>, R>;

/// The text of a file, without its byte-order mark.
pub(crate) enum Text<R> {
    /// UTF-8 or Windows-1252.
    Bytes(Whole<R>),
    Utf16(Box<Utf16<Whole<R>>>),
}

impl<R: Read> Text<R> {
    /// The text, and its encoding if the first bytes tell.
    pub(crate) fn open(mut bytes: R) -> Result<(Self, Option<Encoding>), TableError> {
        let mut start = Vec::new();
        bytes
            .by_ref()
            .take(SNIFFED_BYTES)
            .read_to_end(&mut start)
            .map_err(TableError::Unreadable)?;
        let (encoding, mark_bytes) = sniff(&start)?;
        let mut start = Cursor::new(start);
        start.set_position(mark_bytes);
        let whole = start.chain(bytes);
        let utf16 = |whole, decoder| Self::Utf16(Box::new(Utf16::new(whole, decoder)));
        let text = match encoding {
            Some(Encoding::Utf16Le) => utf16(whole, UTF_16LE.new_decoder_without_bom_handling()),
            Some(Encoding::Utf16Be) => utf16(whole, UTF_16BE.new_decoder_without_bom_handling()),
            _ => Self::Bytes(whole),
        };
        Ok((text, encoding))
    }
}

impl<R: Read> Read for Text<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Bytes(bytes) => bytes.read(into),
            Self::Utf16(text) => text.read(into),
        }
    }
}

/// The encoding, if the start of a file tells it, and the length of the byte-order mark.
fn sniff(start: &[u8]) -> Result<(Option<Encoding>, u64), TableError> {
    if let Some((_, found, remedy)) = NOT_TEXT.iter().find(|(magic, ..)| start.starts_with(magic)) {
        return Err(TableError::NotText { found, remedy });
    }
    Ok(match start {
        [0xef, 0xbb, 0xbf, ..] => (Some(Encoding::Utf8), 3),
        [0xff, 0xfe, ..] => (Some(Encoding::Utf16Le), 2),
        [0xfe, 0xff, ..] => (Some(Encoding::Utf16Be), 2),
        _ => (unmarked_utf16(start), 0),
    })
}

/// Digits, separators and Latin letters have a zero byte in UTF-16, always on the same side.
fn unmarked_utf16(start: &[u8]) -> Option<Encoding> {
    let zeros = |side: usize| start.iter().skip(side).step_by(2).filter(|byte| **byte == 0).count();
    let many = start.len() / 4;
    match (zeros(0), zeros(1)) {
        (0, low_first) if low_first > many => Some(Encoding::Utf16Le),
        (high_first, 0) if high_first > many => Some(Encoding::Utf16Be),
        _ => None,
    }
}

/// UTF-16 as UTF-8. Damaged text is an error of the kind `InvalidData` and never replaced.
pub(crate) struct Utf16<R> {
    bytes: R,
    decoder: Decoder,
    text: String,
    /// How much of `text` was read.
    given: usize,
    ended: bool,
}

impl<R: Read> Utf16<R> {
    fn new(bytes: R, decoder: Decoder) -> Self {
        Self { bytes, decoder, text: String::new(), given: 0, ended: false }
    }

    fn refill(&mut self) -> io::Result<()> {
        let mut raw = [0; 4_096];
        let read = self.bytes.read(&mut raw)?;
        self.ended = read == 0;
        self.given = 0;
        self.text.clear();
        let most = self.decoder.max_utf8_buffer_length_without_replacement(read);
        self.text.reserve(most.unwrap_or(4 * raw.len()));
        let raw = &raw[..read];
        let decoded =
            self.decoder.decode_to_string_without_replacement(raw, &mut self.text, self.ended);
        match decoded {
            (DecoderResult::InputEmpty, _) => Ok(()),
            _ => Err(io::ErrorKind::InvalidData.into()),
        }
    }
}

impl<R: Read> Read for Utf16<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        while self.given == self.text.len() && !self.ended {
            self.refill()?;
        }
        let rest = &self.text.as_bytes()[self.given..];
        let read = rest.len().min(into.len());
        into[..read].copy_from_slice(&rest[..read]);
        self.given += read;
        Ok(read)
    }
}
