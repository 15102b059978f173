//! The source that makes values up, and records what a type asks for.

use std::ops::Range;

use super::{ACTOR_REF, Asks, Ended, PAYLOAD, REPLY, Seen, Trace};
use crate::wire::erased::{Asked, Error, Source, Token};
use crate::wire::shape::What;

/// The labels of parts without names.
const UNNAMED: [&str; 64] = [""; 64];
/// Tuples with more parts are treated as arrays.
const TUPLE_MAX: usize = 16;

/// What is offered to a type that asks for a text or takes anything, until it accepts one.
pub(crate) const SAMPLES: [Token<'static>; 11] = [
    Token::Text("a"),
    Token::Text("1"),
    Token::Text("2001-02-03T04:05:06Z"),
    Token::Text("2001-02-03T04:05:06"),
    Token::Text("2001-02-03"),
    Token::Text("04:05:06"),
    Token::Text("https://example.com/"),
    Token::Text("00000000-0000-0000-0000-000000000001"),
    Token::Text("1.2.3"),
    Token::U64(1),
    Token::Bool(true),
];

/// One pass over a type.
pub(super) struct Walker<'t> {
    trace: &'t mut Trace,
    /// The place of the next value.
    at: usize,
    /// The number of the chosen variant, until its enum has asked for it.
    variant: Option<u32>,
    /// The values that have begun and not ended, the innermost last.
    open: Vec<Open>,
}

/// A value whose parts are being made.
#[derive(Default)]
struct Open {
    at: usize,
    /// The numbers of the parts to come. After the last part, the first is used again.
    left: Range<usize>,
    /// Whether the place counts as made if its type accepts the value.
    makes: bool,
    /// The part that was chosen, which counts as refused if the type rejects the value.
    choice: Option<usize>,
}

impl<'t> Walker<'t> {
    pub(super) fn new(trace: &'t mut Trace) -> Self {
        Self { trace, at: 0, variant: None, open: Vec::new() }
    }

    fn walk(&mut self, asked: Asked) -> Seen<Token<'static>> {
        let unnamed = |len: usize| UNNAMED.get(..len).ok_or(Ended);
        match asked {
            Asked::Value(name, made_up) => self.leaf(What::Value, name, made_up),
            Asked::Text => {
                let sample = self.sample();
                self.leaf(What::Value, "text", sample)
            }
            Asked::UnitStruct(name) => self.leaf(What::Struct, name, Token::Unit),
            Asked::UnitVariant => self.leaf(What::Variant, "", Token::Unit),
            Asked::NewtypeStruct(PAYLOAD) => self.leaf(What::Value, PAYLOAD, Token::Unit),
            Asked::NewtypeStruct(name @ (REPLY | ACTOR_REF)) => {
                self.product(What::Struct, name, &[""])
            }
            Asked::NewtypeStruct(name) => self.newtype(What::Struct, name),
            Asked::NewtypeVariant => self.newtype(What::Variant, ""),
            Asked::Tuple(len) if len > TUPLE_MAX => self.array(len),
            Asked::Tuple(len) => self.product(What::Tuple, "", unnamed(len)?),
            Asked::TupleStruct(name, len) => self.product(What::Struct, name, unnamed(len)?),
            Asked::TupleVariant(len) => self.product(What::Variant, "", unnamed(len)?),
            Asked::Struct(name, fields) => self.product(What::Struct, name, fields),
            Asked::StructVariant(fields) => self.product(What::Variant, "", fields),
            Asked::Option => self.option(),
            Asked::Seq => self.elements(What::List, &[""]).map(|()| Token::Seq),
            Asked::Map => self.elements(What::Map, &["key", "value"]).map(|()| Token::Map),
            Asked::Enum(name, variants) => self.choose_variant(name, variants),
            // Such a place stays unknown, so its type is sent with names.
            Asked::Any if !self.trace.is_thorough => {
                self.trace.places[self.at].closed = true;
                Ok(self.sample())
            }
            Asked::Any => self.unreadable(self.at, Asks::Type),
            Asked::Identifier => self.identifier(),
        }
    }

    fn sample(&mut self) -> Token<'static> {
        self.trace.sampled = Some(self.at);
        match self.trace.places[self.at].rejected % SAMPLES.len() {
            0 if self.trace.is_thorough => Token::Text(""),
            number => SAMPLES[number],
        }
    }

    fn leaf(&mut self, what: What, name: &str, made_up: Token<'static>) -> Seen<Token<'static>> {
        self.trace.set(self.at, what, name, &[])?;
        self.trace.made(self.at);
        Ok(made_up)
    }

    fn newtype(&mut self, what: What, name: &str) -> Seen<Token<'static>> {
        self.trace.set(self.at, what, name, &[""])?;
        let part = self.trace.part(self.at, 0)?;
        self.begin(Open { makes: true, ..Open::default() });
        self.at = part;
        Ok(Token::Inner)
    }

    /// Makes all parts in order.
    fn product(&mut self, what: What, name: &str, labels: &[&'static str]) -> Seen<Token<'static>> {
        self.trace.set(self.at, what, name, labels)?;
        self.begin(Open { left: 0..labels.len(), makes: true, ..Open::default() });
        Ok(Token::Seq)
    }

    /// Makes an array, whose elements share one part.
    fn array(&mut self, len: usize) -> Seen<Token<'static>> {
        self.trace.set(self.at, What::Array, &len.to_string(), &[""])?;
        self.begin(Open { left: 0..len, makes: true, ..Open::default() });
        Ok(Token::Seq)
    }

    fn option(&mut self) -> Seen<Token<'static>> {
        self.elements(What::Option, &[""])?;
        Ok(if self.advance() { Token::Inner } else { Token::None })
    }

    /// Makes one element if there is something new to find in it, otherwise none.
    fn elements(&mut self, what: What, labels: &[&'static str]) -> Seen<()> {
        self.trace.set(self.at, what, "", labels)?;
        let parts = self.trace.places[self.at].parts.clone();
        let choice = parts.iter().copied().find(|&part| !self.trace.is_complete(part));
        let left = if choice.is_some() { 0..parts.len() } else { 0..0 };
        let makes = choice.is_none() || !self.trace.is_thorough;
        self.begin(Open { left, makes, choice, ..Open::default() });
        Ok(())
    }

    fn choose_variant(&mut self, name: &str, variants: &[&'static str]) -> Seen<Token<'static>> {
        self.trace.set(self.at, What::Enum, name, variants)?;
        let parts = self.trace.places[self.at].parts.clone();
        let unseen = parts.iter().position(|&part| !self.trace.is_complete(part));
        let known = || parts.iter().position(|&part| self.trace.places[part].made);
        let number = unseen.or_else(known).ok_or(Ended)?;
        self.variant = Some(u32::try_from(number).map_err(|_| Ended)?);
        self.begin(Open { choice: Some(parts[number]), ..Open::default() });
        self.at = parts[number];
        Ok(Token::Inner)
    }

    /// Asked for by a struct with flattened fields, which is read as a map, and by an enum with `tag`
    /// and `content`, which is read as a struct.
    fn identifier(&mut self) -> Seen<Token<'static>> {
        let around = self.trace.places[self.at].parent.unwrap_or(self.at);
        let is_map = self.trace.places[around].what == What::Map;
        self.unreadable(around, if is_map { Asks::Names } else { Asks::Type })
    }

    /// Ends the pass, because messages do not contain what the type asks for.
    fn unreadable(&mut self, at: usize, asks: Asks) -> Seen<Token<'static>> {
        self.trace.places[self.at].closed = true;
        self.trace.unreadable.push((at, asks));
        Err(Ended)
    }

    fn begin(&mut self, value: Open) {
        self.trace.chosen.extend(value.choice);
        self.open.push(Open { at: self.at, ..value });
    }
}

impl<'de> Source<'de> for Walker<'_> {
    fn next(&mut self, asked: Asked) -> Result<Token<'de>, Error> {
        self.trace.sampled = None;
        match self.variant.take() {
            Some(number) => Ok(Token::U32(number)),
            None => self.walk(asked).map_err(|ended| Error::new(&ended.to_string())),
        }
    }

    fn advance(&mut self) -> bool {
        let Some(open) = self.open.last_mut() else { return false };
        let Some(number) = open.left.next() else { return false };
        let parts = &self.trace.places[open.at].parts;
        self.at = parts[number % parts.len()];
        true
    }

    fn remaining(&self) -> Option<usize> {
        None
    }

    fn end(&mut self, is_accepted: bool) -> Result<(), Error> {
        self.variant = None;
        match self.open.pop() {
            Some(Open { at, makes: true, .. }) if is_accepted => self.trace.made(at),
            Some(Open { choice: Some(part), .. }) if !is_accepted => self.trace.refuse(part),
            _ => {}
        }
        Ok(())
    }
}
