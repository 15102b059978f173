//! From bytes to text: in the encoding of a byte-order mark, in the stated one, or else in UTF-8.

use std::fmt;
use std::io::{self, Chain, Cursor, Read};
use std::str::{FromStr, Utf8Error};

use encoding_rs::{Decoder, DecoderResult, UTF_8, UTF_16BE, UTF_16LE, WINDOWS_1252};

use crate::error::TableError;
use crate::guess::unmarked_utf16;
use crate::marks::line_breaks;
use crate::options::Options;

/// How the characters of a file are stored.
///
/// ```
/// use mobula_tables::Encoding;
///
/// assert_eq!("latin-1".parse(), Ok(Encoding::Windows1252));
/// assert_eq!("cp932".parse(), Ok(Encoding::Other("Shift_JIS")));
/// ```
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
    /// Another encoding that browsers know, by its name.
    Other(&'static str),
}

/// Takes the names of the web and the usual ones of Python.
impl FromStr for Encoding {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let label = name.to_ascii_lowercase().replace('_', "-");
        let label = match label.as_str() {
            "utf-8-sig" => "utf-8",
            "utf-16-le" => "utf-16le",
            "utf-16-be" => "utf-16be",
            "latin-1" => "latin1",
            "mac-roman" | "macroman" => "macintosh",
            "cp932" => "shift_jis",
            "cp936" => "gbk",
            "cp949" => "euc-kr",
            "cp950" => "big5",
            other => other,
        };
        let find = |label: &str| encoding_rs::Encoding::for_label_no_replacement(label.as_bytes());
        find(label).or_else(|| find(name)).map(Self::of).ok_or_else(|| {
            format!(
                "the encoding `{name}` is unknown; name one such as `windows-1251`, `shift_jis` or `macintosh`"
            )
        })
    }
}

impl Encoding {
    fn of(found: &'static encoding_rs::Encoding) -> Self {
        match found {
            _ if found == UTF_8 => Self::Utf8,
            _ if found == UTF_16LE => Self::Utf16Le,
            _ if found == UTF_16BE => Self::Utf16Be,
            _ if found == WINDOWS_1252 => Self::Windows1252,
            _ => Self::Other(found.name()),
        }
    }
}

impl fmt::Display for Encoding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Utf8 => "UTF-8",
            Self::Utf16Le => "UTF-16 LE",
            Self::Utf16Be => "UTF-16 BE",
            Self::Windows1252 => "Windows-1252",
            Self::Other(name) => name,
        })
    }
}

/// As many bytes tell what is no text.
const SNIFFED_BYTES: u64 = 1_024;

const AS_CSV: &str = "open it in the program that made it, and save the table as CSV";
const AS_UTF_8: &str = "save it as UTF-8";
const UNPACK: &str = "unpack it first";

/// How files start that people take for tables.
const NOT_TEXT: [(&[u8], &str, &str); 10] = [
    (b"PK\x03\x04", "a workbook or a zip archive", AS_CSV),
    (b"\xd0\xcf\x11\xe0", "an old workbook", AS_CSV),
    (b"%PDF", "a PDF", AS_CSV),
    (b"PAR1", "a Parquet file", "read it as Parquet, or save the table as CSV"),
    (b"\x1f\x8b", "a gzip archive", UNPACK),
    (b"\x28\xb5\x2f\xfd", "a zstd archive", UNPACK),
    (b"\xfd7zXZ\0", "an xz archive", UNPACK),
    (b"\x04\x22\x4d\x18", "an LZ4 archive", UNPACK),
    (b"\xff\xfe\0\0", "UTF-32", AS_UTF_8),
    (b"\0\0\xfe\xff", "UTF-32", AS_UTF_8),
];

type Whole<R> = Chain<Cursor<Vec<u8>>, R>;

/// The text of a file, without its byte-order mark.
pub(crate) enum Text<R> {
    /// UTF-8 or Windows-1252.
    Bytes(Whole<R>),
    Converted(Box<Converted<Whole<R>>>),
}

impl<R: Read> Text<R> {
    /// The text, and its encoding if that is stated or marked.
    pub(crate) fn open(
        mut bytes: R,
        options: &Options,
    ) -> Result<(Self, Option<Encoding>), TableError> {
        let mut start = Vec::new();
        bytes
            .by_ref()
            .take(SNIFFED_BYTES)
            .read_to_end(&mut start)
            .map_err(TableError::Unreadable)?;
        require_text(&start)?;
        let (encoding, mark_bytes) = match encoding_rs::Encoding::for_bom(&start) {
            Some((marked, length)) => (Some(Encoding::of(marked)), length as u64),
            None if options.guesses_encoding => {
                (options.encoding.or_else(|| unmarked_utf16(&start)), 0)
            }
            None => (options.encoding, 0),
        };
        if encoding.is_none() && !options.guesses_encoding && has_zero_in_first_line(&start) {
            let expected =
                "UTF-8; save the file as that, or set `encoding` to a name such as `utf-16le`";
            return Err(TableError::at(1, expected, "zero bytes"));
        }
        let mut start = Cursor::new(start);
        start.set_position(mark_bytes);
        let whole = start.chain(bytes);
        let foreign = match encoding {
            Some(Encoding::Utf16Le) => Some(UTF_16LE),
            Some(Encoding::Utf16Be) => Some(UTF_16BE),
            Some(Encoding::Other(name)) => encoding_rs::Encoding::for_label(name.as_bytes()),
            _ => None,
        };
        let text = match foreign.map(encoding_rs::Encoding::new_decoder_without_bom_handling) {
            Some(decoder) => Self::Converted(Box::new(Converted::new(whole, decoder))),
            None => Self::Bytes(whole),
        };
        Ok((text, encoding))
    }
}

impl<R> Text<R> {
    /// Where the text starts in the file, unless its bytes are others than the bytes of the file.
    pub(crate) fn offset(&self) -> Option<u64> {
        match self {
            Self::Bytes(whole) => Some(whole.get_ref().0.position()),
            Self::Converted(_) => None,
        }
    }
}

impl<R: Read> Read for Text<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Bytes(bytes) => bytes.read(into),
            Self::Converted(text) => text.read(into),
        }
    }
}

fn require_text(start: &[u8]) -> Result<(), TableError> {
    // The digit is the level of compression.
    if let [b'B', b'Z', b'h', b'1'..=b'9', b'1', b'A', b'Y', b'&', ..] = start {
        return Err(TableError::NotText { found: "a bzip2 archive", remedy: UNPACK });
    }
    match NOT_TEXT.iter().find(|(magic, ..)| start.starts_with(magic)) {
        Some((_, found, remedy)) => Err(TableError::NotText { found, remedy }),
        None => Ok(()),
    }
}

/// UTF-16 can be valid UTF-8, but has a zero byte before or after each line end.
fn has_zero_in_first_line(start: &[u8]) -> bool {
    let end = memchr::memchr2(b'\n', b'\r', start).unwrap_or(start.len());
    start.iter().take(end + 2).any(|byte| *byte == 0)
}

/// Returns the text of some lines, and the positions in it of what stands for damaged bytes.
///
/// Without an encoding, such bytes are an error for the whole file, whose other lines may be misread too.
pub(crate) fn decode(
    bytes: Vec<u8>,
    encoding: Option<Encoding>,
    first_line: u64,
) -> Result<(String, Vec<usize>), TableError> {
    if encoding == Some(Encoding::Windows1252) {
        return Ok((WINDOWS_1252.decode_without_bom_handling(&bytes).0.into_owned(), Vec::new()));
    }
    let invalid = match String::from_utf8(bytes) {
        Ok(text) => return Ok((text, Vec::new())),
        Err(invalid) => invalid,
    };
    let bytes = invalid.as_bytes();
    if encoding.is_none() {
        return Err(not_utf8(bytes, invalid.utf8_error(), first_line));
    }
    let mut text = String::with_capacity(bytes.len());
    let mut damage = Vec::new();
    for chunk in bytes.utf8_chunks() {
        text.push_str(chunk.valid());
        if !chunk.invalid().is_empty() {
            damage.push(text.len());
            text.push(char::REPLACEMENT_CHARACTER);
        }
    }
    Ok((text, damage))
}

/// The error for lines that are not UTF-8, in a file whose encoding is neither stated nor marked.
pub(crate) fn not_utf8(bytes: &[u8], cause: Utf8Error, first_line: u64) -> TableError {
    let (valid, rest) = bytes.split_at(cause.valid_up_to());
    let expected = "UTF-8; save the file as that, or set `encoding` to a name such as `cp1252`";
    TableError::at(first_line + line_breaks(valid), expected, format!("the byte {:#04x}", rest[0]))
}

/// The error for text that is not in the encoding of its file.
pub(crate) fn damaged(line: u64, encoding: Encoding) -> TableError {
    let expected = format!("{encoding}; save the file as UTF-8 again, or set `encoding`");
    TableError::at(line, expected, "bytes that are not valid in that encoding")
}

/// Another encoding as UTF-8. Damaged text is an error of the kind `InvalidData` and never replaced.
pub(crate) struct Converted<R> {
    bytes: R,
    decoder: Decoder,
    text: String,
    /// How much of `text` was read.
    given: usize,
    ended: bool,
    /// Whether damage follows `text`, which is read first so that the error has the right line.
    is_damaged: bool,
}

impl<R: Read> Converted<R> {
    fn new(bytes: R, decoder: Decoder) -> Self {
        Self { bytes, decoder, text: String::new(), given: 0, ended: false, is_damaged: false }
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
        let (outcome, _) =
            self.decoder.decode_to_string_without_replacement(raw, &mut self.text, self.ended);
        self.is_damaged = outcome != DecoderResult::InputEmpty;
        Ok(())
    }
}

impl<R: Read> Read for Converted<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        while self.given == self.text.len() {
            if self.is_damaged {
                return Err(io::ErrorKind::InvalidData.into());
            }
            if self.ended {
                break;
            }
            self.refill()?;
        }
        let rest = &self.text.as_bytes()[self.given..];
        let read = rest.len().min(into.len());
        into[..read].copy_from_slice(&rest[..read]);
        self.given += read;
        Ok(read)
    }
}
