//! Writes a value with its names.

use smallvec::SmallVec;

use super::{
    ATTACHMENT, FIELD, MAP, NONE, REFERENCE, RUN, SEQ, SKIPPED, SOME, STRUCT, TUPLE, VALUES,
    VARIANT, append,
};
use crate::wire::erased::{Encode, Error, Part, Sink, Token, Variant};
use crate::wire::positional::append_value;
use crate::wire::trace::{ACTOR_REF, PAYLOAD, REPLY};

/// Appends a value to `bytes`.
pub(crate) fn write(value: &dyn Encode, bytes: &mut Vec<u8>) -> Result<(), String> {
    let mut writer = Writer { bytes, open: SmallVec::new(), run: Run::No };
    value.encode_to(&mut writer).map_err(Error::into_text)
}

struct Writer<'a> {
    bytes: &'a mut Vec<u8>,
    /// The values whose count is written at their end, the innermost last.
    open: SmallVec<Open, 8>,
    run: Run,
}

struct Open {
    /// The position of its count.
    at: usize,
    fields: usize,
}

/// A sequence that begins with bytes is written without a tag for each.
#[derive(Clone, Copy)]
enum Run {
    No,
    Possible,
    /// With the position of its count.
    Begun(usize),
}

impl Writer<'_> {
    fn value(&mut self, name: &str) {
        self.bytes.extend(VALUES.iter().position(|value| *value == name).map(|tag| tag as u8));
    }

    /// Writes a tag and room for a count, and returns the position of that.
    fn counted(&mut self, tag: u8) -> usize {
        self.bytes.extend_from_slice(&[tag, 0, 0, 0, 0]);
        self.bytes.len() - 4
    }

    fn set_count(&mut self, at: usize, count: usize) -> Result<(), Error> {
        let count = u32::try_from(count).map_err(|_| Error::new("it has too many elements"))?;
        self.bytes[at..at + 4].copy_from_slice(&count.to_le_bytes());
        Ok(())
    }

    fn begin(&mut self, tag: u8) {
        let at = self.counted(tag);
        self.open.push(Open { at, fields: 0 });
    }

    fn end(&mut self, elements: Option<usize>) -> Result<(), Error> {
        let Some(Open { at, fields }) = self.open.pop() else { return Ok(()) };
        self.set_count(at, elements.unwrap_or(fields))
    }

    fn tuple(&mut self, count: usize) -> Result<(), Error> {
        let at = self.counted(TUPLE);
        self.set_count(at, count)
    }

    fn field(&mut self, tag: u8, name: &str) {
        if let Some(open) = self.open.last_mut() {
            open.fields += 1;
        }
        self.bytes.push(tag);
        append(self.bytes, name);
    }

    fn variant(&mut self, variant: Variant) {
        self.bytes.push(VARIANT);
        append(self.bytes, (variant.number, variant.name));
    }
}

impl Sink for Writer<'_> {
    fn put(&mut self, part: Part<'_>) -> Result<(), Error> {
        if let Run::Begun(at) = std::mem::replace(&mut self.run, Run::No) {
            self.set_count(at, self.bytes.len() - at - 4)?;
        }
        match part {
            Part::Value(value) => {
                self.value(value.name());
                append_value(self.bytes, value);
            }
            Part::I128(value) => {
                self.value("i128");
                append(self.bytes, value);
            }
            Part::U128(value) => {
                self.value("u128");
                append(self.bytes, value);
            }
            Part::None => self.bytes.push(NONE),
            Part::Some => self.bytes.push(SOME),
            Part::UnitStruct => self.value("unit"),
            Part::NewtypeStruct(REPLY | PAYLOAD) => self.bytes.push(ATTACHMENT),
            Part::NewtypeStruct(ACTOR_REF) => self.bytes.push(REFERENCE),
            Part::NewtypeStruct(_) => {}
            Part::Tuple(count) => self.tuple(count)?,
            Part::Struct(..) => self.begin(STRUCT),
            Part::Field(name) => self.field(FIELD, name),
            Part::SkippedField(name) => self.field(SKIPPED, name),
            Part::FieldsEnd => self.end(None)?,
            Part::UnitVariant(variant) => {
                self.variant(variant);
                self.value("unit");
            }
            Part::NewtypeVariant(variant) => self.variant(variant),
            Part::TupleVariant(variant, count) => {
                self.variant(variant);
                self.tuple(count)?;
            }
            Part::StructVariant(variant, _) => {
                self.variant(variant);
                self.begin(STRUCT);
            }
            Part::Seq(_) | Part::MaybeBytes(_) => {
                self.begin(SEQ);
                self.run = Run::Possible;
            }
            Part::Map(_) => self.begin(MAP),
            Part::ElementsEnd(count) => self.end(Some(count))?,
        }
        Ok(())
    }

    fn byte(&mut self, byte: u8) -> Result<(), Error> {
        match self.run {
            Run::No => return self.put(Part::Value(Token::U8(byte))),
            Run::Possible => self.run = Run::Begun(self.counted(RUN)),
            Run::Begun(_) => {}
        }
        self.bytes.push(byte);
        Ok(())
    }
}
