//! A shortcut for the usual line of JSON: an object without arrays or objects in it.
//!
//! It gives up on anything else, valid or not, and leaves that to `serde_json` and to Arrow's decoder.

use std::borrow::Cow;
use std::collections::HashMap;
use std::sync::Arc;

use arrow::array::{
    ArrayRef, BooleanBuilder, Float64Builder, Int64Builder, RecordBatch, StringBuilder,
};
use arrow::datatypes::{DataType, SchemaRef};

const POWERS: [f64; 16] =
    [1e0, 1e1, 1e2, 1e3, 1e4, 1e5, 1e6, 1e7, 1e8, 1e9, 1e10, 1e11, 1e12, 1e13, 1e14, 1e15];

pub(super) enum Scalar<'a> {
    Null,
    Boolean(bool),
    /// Numbers come with their text.
    Integer(i64, &'a str),
    Float(f64, &'a str),
    Text(Cow<'a, str>),
}

/// Passes each member of a line to `take`. Returns none if the line is not flat, or as soon as `take` does.
#[inline(always)]
pub(super) fn members<'a>(
    line: &'a str,
    mut take: impl FnMut(&'a str, Scalar<'a>) -> Option<()>,
) -> Option<()> {
    let mut parser = Parser { line, at: 0 };
    parser.expect(b'{')?;
    loop {
        parser.expect(b'"')?;
        let Cow::Borrowed(key) = parser.text()? else { return None };
        parser.expect(b':')?;
        take(key, parser.scalar()?)?;
        match parser.next_mark()? {
            b',' => {}
            b'}' => return parser.next_mark().is_none().then_some(()),
            _ => return None,
        }
    }
}

/// Keys are short, so a loop is faster than a call of `memcmp`.
#[inline(always)]
pub(super) fn is_same(one: &str, other: &str) -> bool {
    one.len() == other.len() && one.bytes().zip(other.bytes()).all(|(a, b)| a == b)
}

/// Converts lines that are known to fit the schema, unless one of them is not flat.
pub(super) fn convert<'a>(
    lines: impl Iterator<Item = &'a str>,
    count: usize,
    schema: &SchemaRef,
) -> Option<RecordBatch> {
    let fields = schema.fields();
    let column = |kind: &DataType| Some((Builder::new(kind, count)?, 0));
    // Each has the number of its values.
    let mut columns =
        fields.iter().map(|field| column(field.data_type())).collect::<Option<Vec<_>>>()?;
    let names: HashMap<_, _> = (0..).zip(fields).map(|(at, it)| (it.name().as_str(), at)).collect();
    // The key at each position of the last line, and its column unless it is left out.
    let mut order = Vec::<(&str, Option<usize>)>::new();
    for (row, line) in lines.enumerate() {
        let mut position = 0;
        members(line, |key, value| {
            if !order.get(position).is_some_and(|known| is_same(known.0, key)) {
                order.truncate(position);
                order.push((key, names.get(key).copied()));
            }
            position += 1;
            let Some((builder, length)) = order[position - 1].1.map(|at| &mut columns[at]) else {
                return Some(());
            };
            builder.append_nulls(row.checked_sub(*length)?);
            *length = row + 1;
            builder.append(value)
        })?;
    }
    let columns = columns.into_iter().map(|(mut builder, length)| {
        builder.append_nulls(count - length);
        builder.finish()
    });
    RecordBatch::try_new(schema.clone(), columns.collect()).ok()
}

enum Builder {
    Boolean(BooleanBuilder),
    Integer(Int64Builder),
    Float(Float64Builder),
    Text(StringBuilder),
}

impl Builder {
    fn new(kind: &DataType, rows: usize) -> Option<Self> {
        Some(match kind {
            DataType::Boolean => Self::Boolean(BooleanBuilder::with_capacity(rows)),
            DataType::Int64 => Self::Integer(Int64Builder::with_capacity(rows)),
            DataType::Float64 => Self::Float(Float64Builder::with_capacity(rows)),
            DataType::Utf8 => Self::Text(StringBuilder::with_capacity(rows, 8 * rows)),
            _ => return None,
        })
    }

    #[inline(always)]
    fn append(&mut self, value: Scalar<'_>) -> Option<()> {
        match (self, value) {
            (builder, Scalar::Null) => builder.append_nulls(1),
            (Self::Boolean(to), Scalar::Boolean(value)) => to.append_value(value),
            (Self::Integer(to), Scalar::Integer(value, _)) => to.append_value(value),
            (Self::Float(to), Scalar::Integer(value, _)) => to.append_value(value as f64),
            (Self::Float(to), Scalar::Float(value, _)) => to.append_value(value),
            (Self::Text(to), Scalar::Text(text)) => to.append_value(text),
            (Self::Text(to), Scalar::Integer(_, text) | Scalar::Float(_, text)) => {
                to.append_value(text)
            }
            _ => return None,
        }
        Some(())
    }

    #[inline(always)]
    fn append_nulls(&mut self, count: usize) {
        match self {
            _ if count == 0 => {}
            Self::Boolean(to) => to.append_nulls(count),
            Self::Integer(to) => to.append_nulls(count),
            Self::Float(to) => to.append_nulls(count),
            Self::Text(to) => to.append_nulls(count),
        }
    }

    fn finish(self) -> ArrayRef {
        match self {
            Self::Boolean(mut values) => Arc::new(values.finish()),
            Self::Integer(mut values) => Arc::new(values.finish()),
            Self::Float(mut values) => Arc::new(values.finish()),
            Self::Text(mut values) => Arc::new(values.finish()),
        }
    }
}

struct Parser<'a> {
    line: &'a str,
    at: usize,
}

impl<'a> Parser<'a> {
    /// Takes the next byte that is no space.
    #[inline(always)]
    fn next_mark(&mut self) -> Option<u8> {
        loop {
            let byte = *self.line.as_bytes().get(self.at)?;
            self.at += 1;
            if byte != b' ' {
                return Some(byte);
            }
        }
    }

    #[inline(always)]
    fn expect(&mut self, mark: u8) -> Option<()> {
        (self.next_mark()? == mark).then_some(())
    }

    #[inline(always)]
    fn scalar(&mut self) -> Option<Scalar<'a>> {
        let (rest, value) = match self.next_mark()? {
            b'"' => return self.text().map(Scalar::Text),
            b'-' | b'0'..=b'9' => return self.number(),
            b'n' => ("ull", Scalar::Null),
            b't' => ("rue", Scalar::Boolean(true)),
            b'f' => ("alse", Scalar::Boolean(false)),
            _ => return None,
        };
        self.at += self.line[self.at..].starts_with(rest).then_some(rest.len())?;
        Some(value)
    }

    /// Reads on after an opening quote.
    #[inline(always)]
    fn text(&mut self) -> Option<Cow<'a, str>> {
        let (bytes, start) = (self.line.as_bytes(), self.at);
        let mut end = start + plain_length(&bytes[start..]);
        let is_plain = *bytes.get(end)? == b'"';
        while *bytes.get(end)? == b'\\' {
            end += 2 + plain_length(bytes.get(end + 2..)?);
        }
        self.at = end + 1;
        match is_plain {
            true => Some(Cow::Borrowed(&self.line[start..end])),
            false => serde_json::from_slice(&bytes[start - 1..=end]).ok().map(Cow::Owned),
        }
    }

    /// Reads on after the first character of a number.
    #[inline(always)]
    fn number(&mut self) -> Option<Scalar<'a>> {
        let (bytes, start) = (self.line.as_bytes(), self.at - 1);
        let is_negative = bytes[start] == b'-';
        let first = start + usize::from(is_negative);
        self.at = first;
        let (whole, whole_digits) = self.digits(0);
        if !(1..=18).contains(&whole_digits) || (bytes[first] == b'0' && whole_digits > 1) {
            return None;
        }
        let sign = if is_negative { -1 } else { 1 };
        if bytes.get(self.at) != Some(&b'.') {
            // For `serde_json`, `-0` is a float.
            return (whole > 0 || !is_negative)
                .then(|| Scalar::Integer(sign * whole as i64, &self.line[start..self.at]));
        }
        self.at += 1;
        let (all, digits) = self.digits(whole);
        let text = &self.line[start..self.at];
        let number = match whole_digits + digits < POWERS.len() {
            true => all as f64 / POWERS[digits] * sign as f64,
            false => text.parse().ok()?,
        };
        (digits > 0).then_some(Scalar::Float(number, text))
    }

    /// Appends the next digits to a number, and counts them. Too many overflow it.
    #[inline(always)]
    fn digits(&mut self, mut number: u64) -> (u64, usize) {
        let start = self.at;
        while let Some(digit @ b'0'..=b'9') = self.line.as_bytes().get(self.at) {
            number = number.wrapping_mul(10).wrapping_add(u64::from(digit - b'0'));
            self.at += 1;
        }
        (number, self.at - start)
    }
}

/// The number of bytes before the first quote, backslash or control character. It tests eight at a time.
#[inline(always)]
fn plain_length(bytes: &[u8]) -> usize {
    const ONES: u64 = u64::MAX / 255;
    let below = |word: u64, limit: u64| word.wrapping_sub(ONES * limit) & !word;
    let (words, rest) = bytes.as_chunks::<8>();
    for (index, word) in words.iter().enumerate() {
        let word = u64::from_le_bytes(*word);
        let [quotes, backslashes] = b"\"\\".map(|byte| below(word ^ (ONES * u64::from(byte)), 1));
        let found = (quotes | backslashes | below(word, 0x20)) & (ONES << 7);
        if found != 0 {
            return 8 * index + found.trailing_zeros() as usize / 8;
        }
    }
    8 * words.len() + rest.iter().take_while(|byte| !matches!(byte, b'"' | b'\\' | ..0x20)).count()
}
