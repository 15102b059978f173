//! Reads a value by its names, and refuses whatever would change it (NM-1).

use smallvec::SmallVec;

use super::losses::{Rewrite, check_losses};
use super::renames::{check_renames, lost_entry};
use super::{DEPTH_MAX, Item, SKIPPED, malformed, walk};
use crate::wire::aliases::Aliases;
use crate::wire::erased::{Asked, Decode, Error, Source, Token};
use crate::wire::shape::{Shape, shown};
use crate::wire::trace::{ACTOR_REF, PAYLOAD, REPLY};

/// What a reader can find out about the type that it reads for. Most values need none of it.
#[derive(Clone, Copy)]
pub(crate) struct Target<'s> {
    pub(crate) shape: &'s dyn Fn() -> Shape,
    /// Without it, the parts that serde buffers are not checked.
    pub(crate) rewrite: Option<&'s Rewrite<'s>>,
    /// The other names that the writer knows.
    pub(crate) aliases: &'s Aliases,
}

/// The name of a field or a variant in a value.
pub(crate) struct Label<'de> {
    pub(crate) name: &'de str,
    /// Its position in the bytes.
    pub(crate) at: usize,
    /// All names that its struct or enum takes.
    pub(crate) among: &'static [&'static str],
}

/// Reads a value that must take up all bytes. Returns the places of the fields that were left out, because the
/// type does not have them.
pub(crate) fn read(
    bytes: &[u8],
    value: &mut dyn Decode,
    target: Target<'_>,
) -> Result<Vec<String>, String> {
    let mut reader = Reader::new(bytes, target);
    match (value.decode_from(&mut reader), reader.failed_at) {
        (Ok(()), _) => Ok(reader.left_out),
        (Err(error), Some(place)) if !place.is_empty() => Err(format!("{place}: {error}")),
        (Err(error), _) => Err(error.into_text()),
    }
}

/// Reads a value, and returns the names in it.
pub(crate) fn labels<'de>(
    bytes: &'de [u8],
    value: &mut dyn Decode,
    target: Target<'_>,
) -> Vec<Label<'de>> {
    let mut reader = Reader { labels: Some(Vec::new()), ..Reader::new(bytes, target) };
    value.decode_from(&mut reader).ok().and(reader.labels).unwrap_or_default()
}

struct Reader<'de, 's> {
    bytes: &'de [u8],
    rest: &'de [u8],
    /// The position of the latest item.
    item_at: usize,
    /// The elements that come before `rest`.
    run: &'de [u8],
    /// The name or number of a variant, until its enum has asked for it.
    identifier: Option<Token<'de>>,
    /// The values that have begun and not ended, the innermost last.
    open: SmallVec<Open<'de>, 8>,
    /// Where the first value was refused.
    failed_at: Option<String>,
    left_out: Vec<String>,
    labels: Option<Vec<Label<'de>>>,
    /// The type has taken a part without saying what it expects there.
    has_unchecked_part: bool,
    /// A field that may have been renamed, which only a comparison can tell.
    doubt: Option<Error>,
    target: Target<'s>,
}

#[derive(Default)]
struct Open<'de> {
    /// The name of a struct or an enum.
    name: &'static str,
    /// The variant, or the field that is being read.
    label: &'de str,
    /// The number of its elements, or of its keys and values, and how many of them have begun.
    count: usize,
    taken: usize,
    is_tuple: bool,
    /// Set if its parts are fields.
    written: Option<&'de [u8]>,
    /// The fields that the type has, if it is a struct.
    fields: Option<&'static [&'static str]>,
    has_unknown_field: bool,
}

impl<'de, 's> Reader<'de, 's> {
    fn new(bytes: &'de [u8], target: Target<'s>) -> Self {
        Self {
            bytes,
            rest: bytes,
            item_at: 0,
            run: &[],
            identifier: None,
            open: SmallVec::new(),
            failed_at: None,
            left_out: Vec::new(),
            labels: None,
            has_unchecked_part: false,
            doubt: None,
            target,
        }
    }

    fn token(&mut self, asked: Asked) -> Result<Token<'de>, Error> {
        let before = (self.rest, self.run);
        let mut item = self.item()?;
        let wraps = match (asked, item) {
            (Asked::NewtypeStruct(REPLY | PAYLOAD), Item::Attachment)
            | (Asked::NewtypeStruct(ACTOR_REF), Item::Reference)
            | (Asked::Option, Item::Some) => return self.begin(Open::default(), Token::Inner),
            (Asked::Option, Item::None) => return self.begin(Open::default(), Token::None),
            (Asked::NewtypeStruct(REPLY | PAYLOAD | ACTOR_REF), _) => false,
            (Asked::NewtypeStruct(_) | Asked::NewtypeVariant | Asked::Option, _) => true,
            _ => false,
        };
        if wraps {
            // A value may have become optional, or have got a type of its own.
            (self.rest, self.run) = before;
            return self.begin(Open::default(), Token::Inner);
        }
        if let Item::Some = item {
            // The value may have been optional. A type that takes anything has no word for the option.
            item = self.item()?;
            if let (Asked::Any, Item::None | Item::Value("unit", _)) | (_, Item::Some) =
                (asked, item)
            {
                return Err(mismatch(Item::Some, asked));
            }
        }
        self.plain(asked, item)
    }

    /// Returns the token for an item that is no option.
    fn plain(&mut self, asked: Asked, item: Item<'de>) -> Result<Token<'de>, Error> {
        use Asked::{Any, StructVariant, TupleStruct, TupleVariant};
        let (name, fields) = match asked {
            Asked::Struct(name, fields) => (name, Some(fields)),
            StructVariant(fields) => ("", Some(fields)),
            TupleStruct(name, _) | Asked::Enum(name, _) => (name, None),
            _ => ("", None),
        };
        let takes_elements = matches!(
            asked,
            Any | Asked::Seq
                | Asked::Tuple(_)
                | TupleStruct(..)
                | TupleVariant(_)
                | Asked::Value("bytes", _)
        );
        let takes_entries = matches!(asked, Any | Asked::Map) || fields.is_some();
        let open = Open { name, fields, ..Open::default() };
        match item {
            Item::Value(written, token) => value(asked, written, token),
            Item::None if matches!(asked, Any) => Some(Token::Unit),
            Item::Field(label) if matches!(asked, Any | Asked::Identifier | Asked::Text) => {
                Some(self.field(label))
            }
            Item::Seq(count) | Item::Tuple(count) if takes_elements => {
                let is_tuple = matches!(item, Item::Tuple(_));
                return self.begin(Open { count, is_tuple, ..open }, Token::Seq);
            }
            Item::Map(count) if takes_entries => {
                return self.begin(Open { count: count.saturating_mul(2), ..open }, Token::Map);
            }
            Item::Struct(count) if takes_entries => {
                let (count, written) = (count.saturating_mul(2), Some(self.rest));
                return self.begin(Open { count, written, ..open }, Token::Map);
            }
            Item::Variant(number, label) if matches!(asked, Any | Asked::Enum(..)) => {
                return self.variant(asked, number, Open { label, ..open });
            }
            _ => None,
        }
        .ok_or_else(|| mismatch(item, asked))
    }

    fn variant(&mut self, asked: Asked, number: u32, open: Open<'de>) -> Result<Token<'de>, Error> {
        if let Asked::Enum(_, variants) = asked {
            let name = Token::Text(self.known_name(open.label, variants));
            self.identifier = Some(if open.label.is_empty() { Token::U32(number) } else { name });
            return self.begin(open, Token::Inner);
        }
        // A type that takes anything sees a variant as it would in JSON.
        let (name, mut behind) = (Token::Text(open.label), self.rest);
        if let Item::Value("unit", _) = Item::take(&mut behind)? {
            self.rest = behind;
            return Ok(name);
        }
        self.identifier = Some(name);
        self.begin(Open { count: 2, ..open }, Token::Map)
    }

    fn field(&mut self, label: &'de str) -> Token<'de> {
        let fields = self.open.last().and_then(|open| open.fields);
        let label = fields.map_or(label, |fields| self.known_name(label, fields));
        if let Some(open) = self.open.last_mut() {
            open.label = label;
            open.has_unknown_field |= open.is_at_unknown_field();
        }
        Token::Text(label)
    }

    /// Returns the name by which a type that takes the names `among` knows a field or a variant.
    fn known_name(&mut self, name: &'de str, among: &'static [&'static str]) -> &'de str {
        if let Some(labels) = &mut self.labels {
            labels.push(Label { name, at: self.item_at, among });
        }
        self.target.aliases.known_name(name, among)
    }

    /// Skips the value of a field that the type does not have.
    fn leave_out(&mut self) -> Result<Token<'de>, Error> {
        if let Some(Open { written: None, label, .. }) = self.open.last() {
            return Err(lost_entry(label));
        }
        self.left_out.push(self.place());
        walk(&mut self.rest, &mut |item, _| match item {
            Item::Attachment => Err(Error::new(
                "its reader has no such field, and cannot leave out a reply or a payload",
            )),
            _ => Ok(()),
        })?;
        Ok(Token::Unit)
    }

    fn item(&mut self) -> Result<Item<'de>, Error> {
        loop {
            if let Some(byte) = self.run.split_off_first() {
                return Ok(Item::Value("u8", Token::U8(*byte)));
            }
            self.item_at = self.bytes.len() - self.rest.len();
            match Item::take(&mut self.rest)? {
                Item::Run(run) => self.run = run,
                item => return Ok(item),
            }
        }
    }

    fn begin(&mut self, value: Open<'de>, token: Token<'de>) -> Result<Token<'de>, Error> {
        if self.open.len() >= DEPTH_MAX {
            return Err(Error::new(&format!("it is nested more than {DEPTH_MAX} levels deep")));
        }
        self.open.push(value);
        Ok(token)
    }

    /// Checks the innermost value, which its type has accepted.
    fn check_end(&mut self) -> Result<(), Error> {
        match self.open.last() {
            Some(Open { count, taken, .. }) if taken < count => {
                Err(Error::new(&format!("it has {count} parts, and its reader takes {taken}")))
            }
            Some(&Open {
                has_unknown_field: true,
                written: Some(written),
                fields: Some(fields),
                count,
                ..
            }) => {
                let doubt = check_renames(written, count / 2, fields, self.target)?;
                self.doubt = self.doubt.take().or(doubt);
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// Returns the way to the present value, such as `TillMsg.Pay.0 > Payment.cents`.
    fn place(&self) -> String {
        let mut place = String::new();
        for open in &self.open {
            if !open.name.is_empty() {
                place.push_str(if place.is_empty() { "" } else { " > " });
                place.push_str(open.name);
            }
            if !open.label.is_empty() {
                place = format!("{place}.{}", shown(open.label));
            } else if open.is_tuple && open.taken > 0 {
                place = format!("{place}.{}", open.taken - 1);
            }
        }
        place.trim_start_matches('.').to_owned()
    }
}

impl Open<'_> {
    fn is_at_unknown_field(&self) -> bool {
        !self.label.is_empty() && self.fields.is_some_and(|fields| !fields.contains(&self.label))
    }
}

impl<'de> Source<'de> for Reader<'de, '_> {
    fn next(&mut self, asked: Asked) -> Result<Token<'de>, Error> {
        if let Some(identifier) = self.identifier.take() {
            return Ok(identifier);
        }
        let open = self.open.last();
        if matches!(asked, Asked::Any) && open.is_some_and(Open::is_at_unknown_field) {
            return self.leave_out();
        }
        let is_name_of_field =
            open.is_some_and(|open| open.fields.is_some() && open.taken % 2 == 1);
        let is_in_map = open.is_some_and(|open| open.written.is_none());
        self.has_unchecked_part |= matches!(asked, Asked::Any);
        match self.token(asked)? {
            // The keys of a map are its fields, if a struct reads it.
            Token::Text(key) if is_name_of_field && is_in_map => Ok(self.field(key)),
            token @ Token::Text(_) => Ok(token),
            // The struct would take a number for the position of a field.
            _ if is_name_of_field => Err(Error::new("it is a map, and its reader takes a struct")),
            token => Ok(token),
        }
    }

    fn byte(&mut self) -> Option<u8> {
        self.run.split_off_first().copied()
    }

    fn advance(&mut self) -> bool {
        let Some(open) = self.open.last_mut() else { return false };
        if (open.written.is_some() || open.fields.is_some()) && open.taken % 2 == 0 {
            open.label = "";
            while open.taken < open.count
                && self.rest.first() == Some(&SKIPPED)
                && Item::take(&mut self.rest).is_ok()
            {
                open.taken += 2;
            }
        }
        let has_more = open.taken < open.count;
        open.taken += usize::from(has_more);
        has_more
    }

    fn remaining(&self) -> Option<usize> {
        // A wrong count must not reserve much memory.
        self.open.last().map(|open| (open.count - open.taken).min(self.rest.len() + self.run.len()))
    }

    fn end(&mut self, is_accepted: bool) -> Result<(), Error> {
        let checked = if is_accepted { self.check_end() } else { Ok(()) };
        if (!is_accepted || checked.is_err()) && self.failed_at.is_none() {
            self.failed_at = Some(self.place());
        }
        self.open.pop();
        checked
    }

    fn finish(&mut self) -> Result<(), Error> {
        // A type that hides the error of a part has gone on in the middle of that part.
        if self.failed_at.is_some() || !self.run.is_empty() {
            return Err(malformed());
        }
        Error::unless_empty(self.rest)?;
        let Some(rewrite) = self.target.rewrite else { return Ok(()) };
        match self.doubt.take() {
            Some(refusal) if rewrite(self.bytes).is_none() => Err(refusal),
            None if !self.has_unchecked_part => Ok(()),
            _ => check_losses(self.bytes, rewrite),
        }
    }
}

/// Returns the token for a value without parts, if a type that asks for this gets the same value.
fn value<'de>(asked: Asked, written: &str, token: Token<'de>) -> Option<Token<'de>> {
    let token = narrowed(written, token);
    let is_integer = |name: &str| name.starts_with(['u', 'i']) && name != "unit";
    let fits = match asked {
        Asked::Any => true,
        Asked::Identifier => return Some(token.widest()),
        Asked::Value(name @ ("u128" | "i128"), _) => return widened(name, written, token),
        Asked::Value("f32", _) => match token {
            Token::F64(value) => value.is_nan() || f64::from(value as f32) == value,
            _ => written == "f32",
        },
        Asked::Value("f64", _) => matches!(written, "f32" | "f64"),
        // The type checks the range.
        Asked::Value(name, _) => name == written || (is_integer(name) && is_integer(written)),
        Asked::Text => matches!(written, "text" | "char"),
        Asked::UnitStruct(_) | Asked::UnitVariant => written == "unit",
        Asked::Seq | Asked::Tuple(_) => written == "bytes",
        _ => false,
    };
    fits.then_some(token)
}

/// Converts a number of 128 bits to one of 64, if it fits.
fn narrowed<'de>(written: &str, token: Token<'de>) -> Token<'de> {
    let Token::Wide(bits) = token else { return token };
    match (u64::try_from(u128::from_be_bytes(bits)), i64::try_from(i128::from_be_bytes(bits))) {
        (Ok(value), _) => Token::U64(value),
        (_, Ok(value)) if written == "i128" => Token::I64(value),
        _ => token,
    }
}

fn widened<'de>(asked: &str, written: &str, token: Token<'de>) -> Option<Token<'de>> {
    let (bits, is_signed) = match token.widest() {
        Token::U64(value) => (u128::from(value).to_be_bytes(), false),
        Token::I64(value) => (i128::from(value).to_be_bytes(), true),
        Token::Wide(bits) => (bits, written == "i128"),
        _ => return None,
    };
    // Both types give the same value to bits whose highest one is not set.
    (bits[0] < 0x80 || is_signed == (asked == "i128")).then_some(Token::Wide(bits))
}

#[cold]
fn mismatch(written: Item<'_>, asked: Asked) -> Error {
    let taken = match asked {
        Asked::Any => "anything but this",
        Asked::Value(name, _) => name,
        Asked::Text | Asked::Identifier => "text",
        Asked::Seq => "a list",
        Asked::Map => "a map",
        Asked::Tuple(_) | Asked::TupleStruct(..) | Asked::TupleVariant(_) => "a tuple",
        Asked::UnitStruct(_) | Asked::UnitVariant => "no fields",
        Asked::Struct(..) | Asked::StructVariant(_) => "a struct",
        Asked::Enum(..) => "an enum",
        Asked::NewtypeStruct(ACTOR_REF) => "a reference to an actor",
        Asked::NewtypeStruct(_) | Asked::NewtypeVariant | Asked::Option => "a reply or a payload",
    };
    Error::new(&format!("it was written as {}, and its reader takes {taken}", written.described()))
}
