//! The erased codec against the crate `postcard`, which hot protocols use.

use std::collections::BTreeMap;
use std::net::IpAddr;

use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Serialize, Deserialize)]
enum Value {
    Plain,
    Marked(Marker, ()),
    Unsigned(u8, u16, u32, u64, u128, usize),
    Signed(i8, i16, i32, i64, i128),
    Other(f32, f64, bool, char),
    Bytes(Vec<u8>, [u8; 3]),
    Named { id: Id, note: Option<String>, pair: Pair },
    Nested(Option<Box<Self>>),
    List(Vec<Self>),
    Map(BTreeMap<String, Self>),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Marker;

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Id(u32);

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Pair(u8, Result<i8, IpAddr>);

fn values() -> impl Strategy<Value = Value> {
    let leaf = prop_oneof![
        Just(Value::Plain),
        Just(Value::Marked(Marker, ())),
        any::<(u8, u16, u32, u64, u128, usize)>()
            .prop_map(|(a, b, c, d, e, f)| Value::Unsigned(a, b, c, d, e, f)),
        any::<(i8, i16, i32, i64, i128)>().prop_map(|(a, b, c, d, e)| Value::Signed(a, b, c, d, e)),
        any::<(f32, f64, bool, char)>().prop_map(|(a, b, c, d)| Value::Other(a, b, c, d)),
        any::<(Vec<u8>, [u8; 3])>().prop_map(|(list, array)| Value::Bytes(list, array)),
        any::<(u32, Option<String>, u8, Result<i8, IpAddr>)>()
            .prop_map(|(id, note, a, b)| Value::Named { id: Id(id), note, pair: Pair(a, b) }),
    ];
    leaf.prop_recursive(3, 24, 8, |inner| {
        prop_oneof![
            prop::option::of(inner.clone().prop_map(Box::new)).prop_map(Value::Nested),
            prop::collection::vec(inner.clone(), 0..8).prop_map(Value::List),
            prop::collection::btree_map(any::<String>(), inner, 0..4).prop_map(Value::Map),
        ]
    })
}

fn written(value: &impl Serialize) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    super::write("Value", &value, &mut bytes).map(|()| bytes)
}

/// Returns what the erased codec and postcard read. As text, since NaN is not equal to itself.
fn read_by_both(bytes: &[u8]) -> [Option<String>; 2] {
    let mut ours = None::<Value>;
    assert_eq!(super::read("Value", bytes, &mut ours).is_ok(), ours.is_some());
    let theirs = match postcard::take_from_bytes(bytes) {
        Ok((value, [])) => Some(value),
        _ => None,
    };
    [ours, theirs].map(|value| value.map(|value| format!("{value:?}")))
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(7), ..ProptestConfig::default() })]

    /// PZ-1.
    #[test]
    fn the_bytes_are_those_of_postcard(value in values()) {
        let bytes = postcard::to_vec(&value).unwrap();
        prop_assert_eq!(&written(&value).unwrap(), &bytes);
        let [ours, _] = read_by_both(&bytes);
        prop_assert_eq!(ours, Some(format!("{value:?}")));
    }

    /// PZ-1, W-2.
    #[test]
    fn damaged_bytes_give_what_postcard_gives(value in values(), at: prop::sample::Index, byte: u8) {
        let mut bytes = written(&value).unwrap();
        let at = at.index(bytes.len());
        prop_assert_eq!(read_by_both(&bytes[..at]), [None, None]);
        prop_assert_eq!(read_by_both(&[&bytes[..], &[byte]].concat()), [None, None]);
        bytes[at] = byte;
        let [ours, theirs] = read_by_both(&bytes);
        prop_assert_eq!(ours, theirs);
    }
}

#[test]
fn what_postcard_cannot_carry_is_refused_with_its_attribute() {
    #[derive(Serialize)]
    struct Flat {
        #[serde(flatten)]
        rest: BTreeMap<u8, u8>,
    }
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Loose {
        Nothing,
    }
    let refusal = written(&Flat { rest: BTreeMap::new() }).unwrap_err();
    assert!(refusal.starts_with("Value contains `#[serde(flatten)]`"), "{refusal}");
    let refusal = super::read("Loose", &[0], &mut None::<Loose>).unwrap_err();
    assert!(refusal.starts_with("Loose contains `#[serde(untagged)]`"), "{refusal}");
}

/// Otherwise the answers of hot protocols would be slow, or those of cold ones be compiled twice.
#[test]
fn the_erased_codec_is_told_apart_from_postcard() {
    use crate::wire::erased::{Emitter, Erased, is_erased};

    assert!(is_erased::<Erased<'_, '_>>() && is_erased::<Emitter<'_>>());
    assert!(!is_erased::<&mut postcard::Serializer<postcard::ser_flavors::Size>>());
    assert!(!is_erased::<&mut postcard::Deserializer<'_, postcard::de_flavors::Slice<'_>>>());
}
