//! Reads postcard as the receiver's type asks for it, and follows the sender's shape meanwhile.

use serde::Deserialize;

use super::{Change, Translation};
use crate::wire::erased::{Asked, Error, Source, Token};
use crate::wire::positional::take_value;
use crate::wire::shape::What;
use crate::wire::trace::{ACTOR_REF, PAYLOAD, REPLY};

/// Values without bytes cost time too, so only this many are skipped beyond one for each byte.
const EMPTY_VALUES_MAX: usize = 4_096;

pub(crate) struct Reader<'de> {
    translation: &'de Translation,
    pub(super) rest: &'de [u8],
    /// The place of the next value in the sender's shape, as far as that goes.
    at: Option<usize>,
    /// The name of a field or the number of a variant, which comes before the next value.
    identifier: Option<Token<'de>>,
    /// The values that have begun and not ended, the innermost last.
    open: Vec<Open<'de>>,
    empty_values_left: usize,
}

#[derive(Default)]
struct Open<'de> {
    /// The places of the parts. After the last one, the first is used again.
    parts: &'de [usize],
    taken: usize,
    count: usize,
    /// The name of each part precedes it, and is counted like a part.
    has_names: bool,
}

impl<'de> Reader<'de> {
    pub(crate) fn new(translation: &'de Translation, rest: &'de [u8]) -> Self {
        let empty_values_left = EMPTY_VALUES_MAX + rest.len();
        Self {
            translation,
            rest,
            at: Some(0),
            identifier: None,
            open: Vec::new(),
            empty_values_left,
        }
    }

    /// Returns the parts of the next value, and whether its fields differ.
    fn enter(&self, asked: Asked) -> Result<(&'de [usize], bool), Error> {
        let Translation { theirs, changes, changed_types } = self.translation;
        match self.at.filter(|&at| theirs.nodes[at].what != What::Unknown) {
            Some(at) => match changes.get(&at) {
                Some(Change::Refused(why)) => Err(Error::new(why)),
                change => Ok((&theirs.parts[at], change.is_some())),
            },
            // A shape ends within a type that contains itself.
            None => match type_name(asked).filter(|name| changed_types.contains(*name)) {
                Some(name) => Err(Error::new(&format!("{name} differs, and is nested too deeply"))),
                None => Ok((&[], false)),
            },
        }
    }

    fn begin(&mut self, parts: &'de [usize], count: usize, token: Token<'de>) -> Token<'de> {
        self.open.push(Open { parts, count, ..Open::default() });
        token
    }

    fn inner(&mut self, part: Option<&usize>) -> Token<'de> {
        self.at = part.copied();
        self.begin(&[], 0, Token::Inner)
    }

    fn read<T: Deserialize<'de>>(&mut self) -> Result<T, Error> {
        let read = postcard::take_from_bytes(self.rest);
        let (value, rest) = read.map_err(|error| Error::new(&error.to_string()))?;
        self.rest = rest;
        Ok(value)
    }

    /// Reads a value without parts, given its name in a shape.
    fn value(&mut self, name: &str) -> Result<Token<'de>, Error> {
        let value = take_value(name, &mut self.rest).ok_or_else(cannot_skip)?;
        value.map_err(|error| Error::new(&error.to_string()))
    }

    /// Skips a field that only the sender has.
    fn skip(&mut self, at: usize) -> Result<(), Error> {
        let theirs = &self.translation.theirs;
        let (node, parts, before) = (&theirs.nodes[at], &theirs.parts[at][..], self.rest.len());
        let (parts, times) = match node.what {
            _ if [REPLY, ACTOR_REF, PAYLOAD].contains(&&*node.name) => return Err(cannot_skip()),
            What::Unknown => return Err(cannot_skip()),
            What::Value => self.value(&node.name).map(|_| (parts, 0))?,
            What::Option => (parts, self.read::<bool>()?.into()),
            What::List | What::Map => (parts, self.read()?),
            What::Array => (parts, node.name.parse().map_err(|_| cannot_skip())?),
            What::Tuple | What::Struct | What::Variant => (parts, 1),
            What::Enum => {
                let variant = self.read::<u32>()? as usize;
                (std::slice::from_ref(parts.get(variant).ok_or_else(cannot_skip)?), 1)
            }
        };
        for &part in parts.iter().cycle().take(parts.len().saturating_mul(times)) {
            self.skip(part)?;
        }
        let is_empty = usize::from(self.rest.len() == before);
        self.empty_values_left =
            self.empty_values_left.checked_sub(is_empty).ok_or_else(cannot_skip)?;
        Ok(())
    }
}

impl<'de> Source<'de> for Reader<'de> {
    fn next(&mut self, asked: Asked) -> Result<Token<'de>, Error> {
        if let Some(identifier) = self.identifier.take() {
            return Ok(identifier);
        }
        let is_named_field = self.open.last().is_some_and(|open| open.has_names);
        let (parts, has_other_fields) = self.enter(asked)?;
        Ok(match asked {
            Asked::Any if is_named_field => {
                self.skip(self.at.ok_or_else(cannot_skip)?).map(|()| Token::Unit)?
            }
            Asked::Any | Asked::Identifier => {
                return Err(Error::new("its type needs names, which messages do not contain"));
            }
            Asked::Value(name, _) => self.value(name)?,
            Asked::Text => self.value("text")?,
            Asked::UnitStruct(_) | Asked::UnitVariant => Token::Unit,
            // Their shapes describe what they refer to, and not their bytes.
            Asked::NewtypeStruct(REPLY | ACTOR_REF | PAYLOAD) => self.inner(None),
            Asked::NewtypeStruct(_) | Asked::NewtypeVariant => self.inner(parts.first()),
            Asked::Option => match self.read()? {
                true => self.inner(parts.first()),
                false => self.begin(&[], 0, Token::None),
            },
            Asked::Seq => self.read().map(|count| self.begin(parts, count, Token::Seq))?,
            Asked::Map => {
                let count = self.read::<usize>()?.saturating_mul(2);
                self.begin(parts, count, Token::Map)
            }
            Asked::Struct(..) | Asked::StructVariant(_) if has_other_fields => {
                self.open.push(Open { parts, taken: 0, count: 2 * parts.len(), has_names: true });
                Token::Map
            }
            Asked::Struct(_, fields) | Asked::StructVariant(fields) => {
                self.begin(parts, fields.len(), Token::Seq)
            }
            Asked::Tuple(count) | Asked::TupleStruct(_, count) | Asked::TupleVariant(count) => {
                self.begin(parts, count, Token::Seq)
            }
            Asked::Enum(..) => {
                let variant = self.read()?;
                self.identifier = Some(Token::U32(variant));
                self.inner(parts.get(variant as usize))
            }
        })
    }

    fn advance(&mut self) -> bool {
        let Some(open) = self.open.last_mut().filter(|open| open.taken < open.count) else {
            return false;
        };
        let number = if open.has_names { open.taken / 2 } else { open.taken };
        self.at = number.checked_rem(open.parts.len()).map(|number| open.parts[number]);
        if open.has_names && open.taken % 2 == 0 {
            self.identifier =
                self.at.map(|at| Token::Text(&self.translation.theirs.nodes[at].label));
        }
        open.taken += 1;
        true
    }

    fn remaining(&self) -> Option<usize> {
        // A wrong length must not reserve much memory.
        self.open.last().map(|open| (open.count - open.taken).min(self.rest.len()))
    }

    fn end(&mut self, is_accepted: bool) -> Result<(), Error> {
        match self.open.pop() {
            Some(open) if is_accepted && open.has_names && open.taken < open.count => {
                Err(Error::new("a struct has not read all its fields"))
            }
            _ => Ok(()),
        }
    }

    fn finish(&mut self) -> Result<(), Error> {
        Error::unless_empty(self.rest)
    }
}

fn type_name(asked: Asked) -> Option<&'static str> {
    match asked {
        Asked::UnitStruct(name)
        | Asked::NewtypeStruct(name)
        | Asked::TupleStruct(name, _)
        | Asked::Struct(name, _)
        | Asked::Enum(name, _) => Some(name),
        _ => None,
    }
}

fn cannot_skip() -> Error {
    Error::new("a field that only its sender has cannot be left out, as with a reply or a payload")
}
