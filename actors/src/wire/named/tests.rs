//! Generated pairs of an old and a new type.

mod conversions;
mod forms;
mod types;

use proptest::prelude::Rng as _;
use proptest::test_runner::{RngAlgorithm, TestRng};

use self::forms::Form;
use self::types::{Dynamic, Field, Type, Value};
use super::*;
use crate::engine::Engine;
use crate::wire::{Analysis, Place, stored};

const PAIRS: usize = 10_000;
const NAMES: [&str; 6] = ["a", "b", "c", "d", "e", "f"];

/// What an edit means for the values of the old type.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Edit {
    Harmless,
    /// The values that it concerns must be refused, and all others read.
    Other,
}

struct Generator(TestRng);

impl Generator {
    fn below(&mut self, end: usize) -> usize {
        self.0.next_u32() as usize % end
    }

    fn fields(&mut self, depth: usize) -> Vec<Field> {
        let names = &NAMES[..1 + self.below(3)];
        names
            .iter()
            .map(|name| Field { name, of: self.a_type(depth), has_default: false })
            .collect()
    }

    fn a_type(&mut self, depth: usize) -> Type {
        match self.below(if depth == 0 { 8 } else { 22 }) {
            0 => Type::Bool,
            1 => Type::U8,
            2 => Type::U64,
            3 => Type::I16,
            4 => Type::I64,
            5 => Type::Text,
            6 => Type::F32,
            7 => Type::F64,
            8 => Type::Option(Box::new(self.a_type(depth - 1))),
            9 => Type::List(Box::new(self.a_type(depth - 1))),
            10 => Type::Map(Box::new(self.a_type(depth - 1))),
            11 => Type::Tuple((0..2).map(|_| self.a_type(depth - 1)).collect()),
            12 | 13 => Type::Enum(self.fields(depth - 1)),
            _ => {
                let fields = self.fields(depth - 1);
                self.in_any_form(fields)
            }
        }
    }

    fn in_any_form(&mut self, fields: Vec<Field>) -> Type {
        match Form::ALL.get(self.below(7)) {
            Some(form) => Type::Within(*form, fields),
            None => Type::Struct(fields),
        }
    }

    fn a_value(&mut self, of: &Type) -> Value {
        let mut number = |min: i128, max: i128| Value::Number([min, 1, 101, max][self.below(4)]);
        match of {
            Type::U8 => number(0, u8::MAX.into()),
            Type::U64 => number(0, u64::MAX.into()),
            Type::I16 => number(i16::MIN.into(), i16::MAX.into()),
            Type::I64 => number(i64::MIN.into(), i64::MAX.into()),
            Type::F32 => Value::Float([0.5, 0.1_f32][self.below(2)].into()),
            Type::F64 => Value::Float([0.5, 0.1, 1e300][self.below(3)]),
            Type::Map(inner) => Value::Struct(
                ["x", "y"][..self.below(3)].iter().map(|key| (*key, self.a_value(inner))).collect(),
            ),
            Type::Bool => Value::Bool(self.below(2) == 0),
            Type::Text => Value::Text(["", "a", "101"][self.below(3)].into()),
            Type::Option(_) if self.below(3) == 0 => Value::None,
            Type::Option(inner) => Value::Some(Box::new(self.a_value(inner))),
            Type::List(inner) => {
                Value::List((0..self.below(3)).map(|_| self.a_value(inner)).collect())
            }
            Type::Tuple(parts) => {
                Value::List(parts.iter().map(|part| self.a_value(part)).collect())
            }
            Type::Struct(fields) | Type::Within(_, fields) => {
                Value::Struct(fields.iter().map(|it| (it.name, self.a_value(&it.of))).collect())
            }
            Type::Enum(variants) => {
                let variant = &variants[self.below(variants.len())];
                Value::Variant(variant.name, Box::new(self.a_value(&variant.of)))
            }
        }
    }

    /// Changes one place of a type.
    fn edit(&mut self, edited: &mut Type) -> Edit {
        let (choice, is_enum) = (self.below(10), matches!(edited, Type::Enum(_)));
        match edited {
            Type::Option(inner) | Type::List(inner) | Type::Map(inner) if choice < 7 => {
                return self.edit(inner);
            }
            Type::Map(inner) if choice == 7 => {
                let of = Type::Map(inner.clone());
                *edited = self.in_any_form(vec![Field { name: "f", of, has_default: true }]);
            }
            Type::Struct(fields) | Type::Within(_, fields) if choice == 7 => {
                fields.iter_mut().for_each(|field| field.has_default = true);
                *edited = self.in_any_form(std::mem::take(fields));
            }
            Type::Tuple(parts) if choice < 6 => return self.edit(&mut parts[choice % 2]),
            Type::Tuple(parts) if choice == 6 => parts.push(self.a_type(0)),
            Type::Struct(fields) | Type::Within(_, fields) | Type::Enum(fields) if choice < 8 => {
                let at = self.below(fields.len());
                match choice {
                    0 => fields.rotate_left(1),
                    1 | 2 => fields.insert(
                        at,
                        Field { name: "e", of: self.a_type(1), has_default: choice == 1 },
                    ),
                    3 if fields.len() > 1 => drop(fields.remove(at)),
                    4 => (fields[at].name, fields[at].has_default) = ("f", true),
                    _ => return self.edit(&mut fields[at].of),
                }
                if choice < 2 || (choice == 2 && is_enum) || (choice == 3 && !is_enum) {
                    return Edit::Harmless;
                }
            }
            _ if choice == 8 => *edited = Type::Option(Box::new(edited.clone())),
            _ => *edited = self.a_type(1),
        }
        Edit::Other
    }
}

/// Whether `read` says what `written` says. A struct may gain fields or lose them, but not both, since that
/// is how a renamed field would lose its value.
fn is_same(written: &Value, read: &Value) -> bool {
    match (written, read) {
        (Value::Some(written), Value::Some(read)) => is_same(written, read),
        (Value::Some(written), read) => is_same(written, read),
        (written, Value::Some(read)) => is_same(written, read),
        (Value::List(written), Value::List(read)) => {
            written.len() == read.len()
                && written.iter().zip(read).all(|(one, other)| is_same(one, other))
        }
        (Value::Variant(name, written), Value::Variant(other, read)) => {
            name == other && is_same(written, read)
        }
        (Value::Number(written), Value::Float(read)) => *written == *read as i128,
        // In its buffers, serde takes a tuple for a struct, and a variant for a map with one entry.
        (Value::List(written), Value::Struct(read)) => {
            written.iter().zip(read.values()).all(|(one, other)| is_same(one, other))
        }
        (Value::Variant(name, written), Value::Struct(read)) => {
            read.get(name).is_some_and(|read| is_same(written, read))
        }
        (Value::Struct(written), Value::Variant(name, read)) => {
            written.len() == 1 && written.get(name).is_some_and(|written| is_same(written, read))
        }
        (Value::Struct(written), Value::Struct(read)) => {
            let lost = written.keys().filter(|name| !read.contains_key(*name)).count();
            let is_renamed = lost > 0 && (read.contains_key("f") || lost == written.len());
            !is_renamed
                && written
                    .iter()
                    .all(|(name, value)| read.get(name).is_none_or(|it| is_same(value, it)))
        }
        _ => written == read,
    }
}

/// NM-1, NM-2.
#[tokio::test]
async fn a_value_of_an_old_type_is_read_as_it_was_written_or_refused() {
    let mut generator = Generator(TestRng::deterministic_rng(RngAlgorithm::ChaCha));
    let engine = || Engine::new(1, tokio::runtime::Handle::current());
    let (mut refused, mut by_position) = (0, 0);
    for _ in 0..PAIRS {
        let old = generator.a_type(3);
        let (value, mut new) = (generator.a_value(&old), old.clone());
        let edit = generator.edit(&mut new);
        let context = || format!("{value:?} of {old:?} as {new:?}");

        let written = Dynamic(value.clone());
        let (named, positional, fingerprint) = old.stands_for_dynamic(|| {
            let fingerprint = Analysis::of::<Dynamic>(&engine()).fingerprint;
            (stored::encode_state(&&written).unwrap(), postcard::to_vec(&written), fingerprint)
        });
        // Postcard cannot write a flattened struct.
        if let Ok(positional) = &positional {
            let converted = to_positional(stored::names(&named).unwrap());
            assert_eq!(converted.as_ref(), Ok(positional), "{}", context());
        }
        new.stands_for_dynamic(|| {
            let mut read = None::<Dynamic>;
            match stored::decode_state(&engine(), Place::cold(&mut read), &named) {
                Ok(()) => {
                    assert!(is_same(&value, &read.as_ref().unwrap().0), "{}: {read:?}", context())
                }
                Err(why) => {
                    // Serde's buffers have no word for `Some(None)`.
                    let is_unreadable = format!("{value:?}").contains("Some(None)")
                        || format!("{value:?}").contains("Some(Some");
                    assert!(edit != Edit::Harmless || is_unreadable, "{}: {why}", context());
                    refused += 1;
                }
            }
            if fingerprint.is_some()
                && Analysis::of::<Dynamic>(&engine()).fingerprint == fingerprint
            {
                assert_eq!(
                    postcard::from_bytes::<Dynamic>(&positional.unwrap()).unwrap().0,
                    value,
                    "{}",
                    context()
                );
                by_position += 1;
            }
        });
    }
    assert!(
        (PAIRS / 10..PAIRS * 9 / 10).contains(&refused) && by_position > 0,
        "{refused}, {by_position}"
    );
}

#[derive(Debug, PartialEq, Serialize, serde::Deserialize)]
struct Saved {
    cents: u64,
    tags: Vec<Option<String>>,
}

/// These bytes are version 1 of stored values.
#[tokio::test]
async fn a_stored_checkpoint_is_read() {
    let fields =
        b"\x26\x02\0\0\0\x27\x05cents\x05\x65\x27\x04tags\x22\x02\0\0\0\x20\x21\x0f\x03tea";
    let bytes = [&[0xff; 20][..], b"mobula\x01", &[0; 8], fields].concat();
    let mut read = None;
    stored::decode_state(
        &Engine::new(1, tokio::runtime::Handle::current()),
        Place::cold(&mut read),
        &bytes,
    )
    .unwrap();
    assert_eq!(read, Some(Saved { cents: 101, tags: vec![None, Some("tea".into())] }));
}
