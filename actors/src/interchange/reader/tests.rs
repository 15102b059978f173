//! The reader and the writer against `rmp_serde`, which earlier releases use.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt::Debug;

use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};

use crate::interchange::{Extension, read, write};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Value {
    Plain,
    Marked(Marker),
    Numbers(u8, i16, u64, i64, i128, u128, f32, bool),
    Text(String, char),
    Bytes(Vec<u8>, [u8; 3]),
    Named { id: Id, note: Option<String> },
    List(Vec<Self>),
    Map(BTreeMap<i32, Self>),
    Loose(Loose),
    Flat(Flat),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Marker;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Id(u32);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
enum Loose {
    Number(i64),
    Text { text: String },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Flat {
    id: u8,
    #[serde(flatten)]
    rest: BTreeMap<i16, u16>,
}

fn values() -> impl Strategy<Value = Value> {
    let numbers = any::<(u8, i16, u64, i64, i128, u128, i16, bool)>();
    let leaf = prop_oneof![
        Just(Value::Plain),
        Just(Value::Marked(Marker)),
        numbers.prop_map(|(a, b, c, d, e, f, g, h)| Value::Numbers(a, b, c, d, e, f, g.into(), h)),
        any::<(String, char)>().prop_map(|(text, letter)| Value::Text(text, letter)),
        any::<(Vec<u8>, [u8; 3])>().prop_map(|(list, array)| Value::Bytes(list, array)),
        any::<(u32, Option<String>)>().prop_map(|(id, note)| Value::Named { id: Id(id), note }),
        any::<i64>().prop_map(|number| Value::Loose(Loose::Number(number))),
        any::<String>().prop_map(|text| Value::Loose(Loose::Text { text })),
        any::<(u8, BTreeMap<i16, u16>)>().prop_map(|(id, rest)| Value::Flat(Flat { id, rest })),
    ];
    leaf.prop_recursive(3, 24, 20, |inner| {
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..20).prop_map(Value::List),
            prop::collection::btree_map(any::<i32>(), inner, 0..4).prop_map(Value::Map),
        ]
    })
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(7), ..ProptestConfig::default() })]

    #[test]
    fn what_was_written_is_read_again(value in values()) {
        let bytes = write(&value, Vec::new()).unwrap();
        prop_assert_eq!(read::<Value>(&bytes), Ok(value));
        prop_assert!(read::<IgnoredAny>(&bytes).is_ok());
    }

    #[test]
    fn the_bytes_are_those_of_rmp_serde(value in values()) {
        assert_written_as_before(value);
    }

    /// W-2.
    #[test]
    fn damaged_bytes_give_an_error_or_what_rmp_serde_gives(
        value in values(),
        at: prop::sample::Index,
        byte: u8,
    ) {
        let mut bytes = write(&value, Vec::new()).unwrap();
        let at = at.index(bytes.len());
        prop_assert!(read::<Value>(&bytes[..at]).is_err());
        bytes[at] = byte;
        if let Ok(ours) = read::<Value>(&bytes) {
            // As text, since NaN is not equal to itself.
            let theirs = rmp_serde::from_slice::<Value>(&bytes).unwrap();
            prop_assert_eq!(format!("{ours:?}"), format!("{theirs:?}"));
        }
    }
}

fn assert_written_as_before(value: impl Serialize) {
    let named = rmp_serde::Serializer::new(Vec::new()).with_struct_map();
    let mut theirs = named.with_bytes(rmp_serde::config::BytesMode::ForceIterables);
    value.serialize(&mut theirs).unwrap();
    assert_eq!(write(&value, Vec::new()).unwrap(), theirs.into_inner());
}

#[test]
fn bytes_extensions_and_unknown_lengths_are_written_as_rmp_serde_does() {
    struct Flags;
    impl Serialize for Flags {
        fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
            if to.is_human_readable() { to.serialize_str("A | B") } else { to.serialize_u8(3) }
        }
    }
    #[derive(Serialize)]
    struct Byte(u8);
    struct Odd(u8);
    impl Serialize for Odd {
        fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
            to.collect_seq((0..self.0).filter(|number| number % 2 == 1).map(|n| (n, Self(n / 4))))
        }
    }
    assert_written_as_before((vec![200_u8; 300], Vec::<u8>::new(), vec![vec![1_u8], vec![2]]));
    assert_written_as_before((VecDeque::from([1_u8]), BTreeSet::from([1_u8]), vec![1_i8]));
    assert_written_as_before((vec![Flags, Flags], vec![Byte(1)], vec![Some(1_u8)], 0.1_f64));
    assert_written_as_before(vec![Extension(1, &[7; 8]), Extension(3, &[7; 300])]);
    assert_written_as_before([Odd(0), Odd(40)]);
}

fn converted<T: DeserializeOwned + Debug + PartialEq>(value: impl Serialize) -> T {
    let bytes = write(&value, Vec::new()).unwrap();
    let ours = read(&bytes).unwrap();
    assert_eq!(rmp_serde::from_slice::<T>(&bytes).unwrap(), ours);
    ours
}

#[test]
fn other_languages_may_write_a_value_in_other_ways() {
    let named = Value::Named { id: Id(7), note: None };
    assert_eq!(converted::<Value>(BTreeMap::from([("Named", (7, ()))])), named);
    assert_eq!(converted::<Value>(BTreeMap::from([(5, BTreeMap::from([(0, 7)]))])), named);
    assert_eq!(converted::<Value>(BTreeMap::from([("Plain", ())])), Value::Plain);
    assert_eq!(converted::<Value>(0), Value::Plain);
    assert_eq!(converted::<[u8; 2]>(vec![1_u8, 2]), [1, 2]);
    assert_eq!(converted::<Vec<u32>>(vec![1_u8, 2]), [1, 2]);
    assert_eq!(converted::<(f64, i128, Marker)>((3, -4, ())), (3.0, -4, Marker));
    assert_eq!(converted::<String>(b"text".to_vec()), "text");
}

#[test]
fn types_take_all_that_their_visitors_take() {
    #[derive(Debug, PartialEq, Deserialize)]
    enum Colour {
        Rgb(u8, u8, u8),
    }
    #[derive(Debug, PartialEq)]
    struct Nothing;
    impl<'de> Deserialize<'de> for Nothing {
        fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
            from.deserialize_struct("Nothing", &[], IgnoredAny).map(|_| Self)
        }
    }
    let bytes = BTreeMap::from([("Rgb", vec![1_u8, 2, 3])]);
    assert_eq!(converted::<Colour>(bytes), Colour::Rgb(1, 2, 3));
    assert_eq!(converted::<Vec<Nothing>>(((), "text", 1.5_f32, true, 7, -7)).len(), 6);
}

#[test]
fn a_value_that_does_not_fit_is_refused_with_the_reason() {
    fn refusal<T: DeserializeOwned + Debug>(value: impl Serialize) -> String {
        read::<T>(&write(&value, Vec::new()).unwrap()).unwrap_err()
    }
    assert_eq!(refusal::<(u32, u32)>((1, 2, 3)), "3 elements instead of 2");
    assert!(refusal::<[u8; 2]>(vec![1_u8, 2, 3]).contains("invalid length 3"));
    assert_eq!(refusal::<u8>("one"), "invalid type: string \"one\", expected u8");
    assert!(refusal::<Value>("List").contains("expected a variant with fields"));
    assert_eq!(read::<u8>(&[1, 2]).unwrap_err(), "there are extra bytes after the value");
}

/// W-2.
#[test]
fn nesting_without_end_is_refused() {
    #[derive(Debug, Deserialize)]
    enum Chain {
        Link(#[expect(dead_code)] Box<Self>),
    }
    assert_eq!(read::<IgnoredAny>(&[0x91; 10_000]).unwrap_err(), "depth limit exceeded");
    assert_eq!(read::<Chain>(&[0x81, 0].repeat(100_000)).unwrap_err(), "depth limit exceeded");
}
