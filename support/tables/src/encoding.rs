//! From the bytes of a file to UTF-8, or to bytes whose encoding the rows tell.

use std::fmt;
use std::io::{self, Chain, Cursor, Read};
use std::str::FromStr;

use encoding_rs::{Decoder, DecoderResult, UTF_8, UTF_16BE, UTF_16LE, WINDOWS_1252};

use crate::error::TableError;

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
    /// Another encoding that browsers know, by its name. These are never detected.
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
        match find(label).or_else(|| find(name)) {
            Some(found) if found == UTF_8 => Ok(Self::Utf8),
            Some(found) if found == UTF_16LE => Ok(Self::Utf16Le),
            Some(found) if found == UTF_16BE => Ok(Self::Utf16Be),
            Some(found) if found == WINDOWS_1252 => Ok(Self::Windows1252),
            Some(found) => Ok(Self::Other(found.name())),
            None => Err(format!(
                "the encoding `{name}` is unknown; name one such as `windows-1251`, `shift_jis` or `macintosh`"
            )),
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

/// As many bytes tell UTF-16 and what is no text.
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
    /// The text, and its encoding if that is stated or the first bytes tell.
    pub(crate) fn open(
        mut bytes: R,
        stated: Option<Encoding>,
    ) -> Result<(Self, Option<Encoding>), TableError> {
        let mut start = Vec::new();
        bytes
            .by_ref()
            .take(SNIFFED_BYTES)
            .read_to_end(&mut start)
            .map_err(TableError::Unreadable)?;
        let (encoding, mark_bytes) = sniff(&start)?;
        let encoding = if mark_bytes > 0 { encoding } else { stated.or(encoding) };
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

/// The encoding, if the start of a file tells it, and the length of the byte-order mark.
fn sniff(start: &[u8]) -> Result<(Option<Encoding>, u64), TableError> {
    if let Some((_, found, remedy)) = NOT_TEXT.iter().find(|(magic, ..)| start.starts_with(magic)) {
        return Err(TableError::NotText { found, remedy });
    }
    Ok(match start {
        // The digit is the level of compression.
        [b'B', b'Z', b'h', b'1'..=b'9', b'1', b'A', b'Y', b'&', ..] => {
            return Err(TableError::NotText { found: "a bzip2 archive", remedy: UNPACK });
        }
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

/// Another encoding as UTF-8. Damaged text is an error of the kind `InvalidData` and never replaced.
pub(crate) struct Converted<R> {
    bytes: R,
    decoder: Decoder,
    text: String,
    /// How much of `text` was read.
    given: usize,
    ended: bool,
}

impl<R: Read> Converted<R> {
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

impl<R: Read> Read for Converted<R> {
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
