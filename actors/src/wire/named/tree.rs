//! A value with names as a tree, for those who look into it without its type.

use std::ops::Range;

use serde::ser::{Serialize, Serializer};

use super::{DEPTH_MAX, Item, malformed, walk};
use crate::wire::erased::{Error, Token};

/// A value as JSON would have it: an option is its content, and a variant without data is its name.
pub(crate) enum Tree<'a> {
    /// A value without parts, and the name of its type.
    Leaf(&'static str, Token<'a>),
    List(Vec<Self>),
    Struct(Vec<Entry<'a>>),
    Map(Vec<Entry<'a>>),
    /// Its key is its name.
    Variant(Box<Entry<'a>>),
    /// A field that `skip_serializing_if` has left out.
    Skipped,
    /// Something whose parts mean nothing to a reader, with its description.
    Opaque(&'static str),
}

/// A field of a struct, or an entry of a map.
pub(crate) struct Entry<'a> {
    pub(super) key: Tree<'a>,
    pub(super) value: Tree<'a>,
    /// The position of the key in the bytes.
    pub(super) key_at: usize,
    pub(super) value_at: Range<usize>,
}

struct Parser<'a> {
    rest: &'a [u8],
    length: usize,
}

impl<'a> Tree<'a> {
    pub(crate) fn parse(named: &'a [u8]) -> Result<Self, Error> {
        Parser { rest: named, length: named.len() }.tree(0)
    }

    pub(super) fn text(&self) -> Option<&'a str> {
        if let Self::Leaf(_, Token::Text(text)) = self { Some(text) } else { None }
    }
}

impl<'a> Entry<'a> {
    pub(super) fn name(&self) -> Option<&'a str> {
        self.key.text()
    }

    pub(super) fn is_skipped(&self) -> bool {
        matches!(self.value, Tree::Skipped)
    }
}

impl<'a> Parser<'a> {
    fn tree(&mut self, depth: usize) -> Result<Tree<'a>, Error> {
        let before = self.rest;
        Ok(match Item::take(&mut self.rest)? {
            Item::Value(name, token) => Tree::Leaf(name, token),
            Item::None => Tree::Leaf("unit", Token::Unit),
            item if depth >= DEPTH_MAX || matches!(item, Item::Attachment | Item::Reference) => {
                self.rest = before;
                walk(&mut self.rest, &mut |_, _| Ok(()))?;
                Tree::Opaque(item.described())
            }
            Item::Some => self.tree(depth + 1)?,
            Item::Seq(count) | Item::Tuple(count) => Tree::List(self.elements(count, depth + 1)?),
            Item::Struct(count) => Tree::Struct(self.entries(count, depth + 1)?),
            Item::Map(count) => Tree::Map(self.entries(count, depth + 1)?),
            Item::Variant(_, name) => self.variant(name, self.length - before.len(), depth + 1)?,
            _ => return Err(malformed()),
        })
    }

    fn variant(&mut self, name: &'a str, key_at: usize, depth: usize) -> Result<Tree<'a>, Error> {
        let (key, start) = (Tree::Leaf("text", Token::Text(name)), self.position());
        let value = self.tree(depth)?;
        if let Tree::Leaf("unit", _) = value {
            return Ok(key);
        }
        Ok(Tree::Variant(Box::new(Entry { key, value, key_at, value_at: start..self.position() })))
    }

    fn elements(&mut self, count: usize, depth: usize) -> Result<Vec<Tree<'a>>, Error> {
        let mut elements = Vec::new();
        while elements.len() < count {
            let mut behind = self.rest;
            if let Item::Run(run) = Item::take(&mut behind)? {
                elements.extend(run.iter().map(|byte| Tree::Leaf("u8", Token::U8(*byte))));
                self.rest = behind;
            } else {
                elements.push(self.tree(depth)?);
            }
        }
        Ok(elements)
    }

    fn entries(&mut self, count: usize, depth: usize) -> Result<Vec<Entry<'a>>, Error> {
        (0..count).map(|_| self.entry(depth)).collect()
    }

    fn entry(&mut self, depth: usize) -> Result<Entry<'a>, Error> {
        let (key_at, mut behind) = (self.position(), self.rest);
        let first = Item::take(&mut behind)?;
        let key = if let Item::Field(name) | Item::Skipped(name) = first {
            self.rest = behind;
            Tree::Leaf("text", Token::Text(name))
        } else {
            self.tree(depth)?
        };
        let start = self.position();
        let value = if let Item::Skipped(_) = first { Tree::Skipped } else { self.tree(depth)? };
        Ok(Entry { key, value, key_at, value_at: start..self.position() })
    }

    fn position(&self) -> usize {
        self.length - self.rest.len()
    }
}

impl Serialize for Tree<'_> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Leaf(name, token) => serialize_leaf(name, *token, out),
            Self::List(elements) => out.collect_seq(elements),
            Self::Struct(entries) | Self::Map(entries) => {
                let present = entries.iter().filter(|entry| !entry.is_skipped());
                let pairs = present.map(|entry| (&entry.key, &entry.value));
                // JSON has no other keys than texts.
                if entries.iter().all(|entry| entry.name().is_some()) {
                    out.collect_map(pairs)
                } else {
                    out.collect_seq(pairs)
                }
            }
            Self::Variant(variant) => out.collect_map([(&variant.key, &variant.value)]),
            Self::Skipped => out.serialize_unit(),
            Self::Opaque(what) => out.collect_str(&format_args!("({what})")),
        }
    }
}

fn serialize_leaf<S: Serializer>(name: &str, token: Token<'_>, out: S) -> Result<S::Ok, S::Error> {
    match token {
        Token::F32(value) => return out.serialize_f32(value),
        Token::Wide(bits) if name == "i128" => {
            return out.serialize_i128(i128::from_be_bytes(bits));
        }
        _ => {}
    }
    match token.widest() {
        Token::Bool(value) => out.serialize_bool(value),
        Token::U64(value) => out.serialize_u64(value),
        Token::I64(value) => out.serialize_i64(value),
        Token::Wide(bits) => out.serialize_u128(u128::from_be_bytes(bits)),
        Token::F64(value) => out.serialize_f64(value),
        Token::Char(value) => out.serialize_char(value),
        Token::Text(text) => out.serialize_str(text),
        Token::Bytes(bytes) => out.serialize_bytes(bytes),
        _ => out.serialize_unit(),
    }
}
