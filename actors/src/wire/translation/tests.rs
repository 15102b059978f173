use std::collections::BTreeMap;

use proptest::prelude::*;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::*;
use crate::engine::Engine;
use crate::wire::erased::Erased;

macro_rules! release {
    ($release:ident { $($added:tt)* } ($($unnamed:tt)*)) => {
        mod $release {
            use super::*;

            #[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
            pub(super) struct Payment {
                pub(super) cents: u64,
                $($added)*
                pub(super) to: String,
            }

            #[derive(Debug, PartialEq, Serialize, Deserialize)]
            pub(super) enum Msg {
                Many(BTreeMap<i8, Vec<Option<Payment>>>, Plain),
                Unnamed(u8, $($unnamed)*),
                Nested(Payment, Option<Box<Self>>),
            }
        }
    };
}

/// Every kind of value.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct Plain {
    numbers: (u8, u16, u32, u64, u128, i8, i16, i32, i64, i128, f32, f64),
    others: (bool, char, (), [u16; 20], (u8, u8), Option<Result<String, ()>>),
    map: BTreeMap<String, Vec<i64>>,
}

release!(old {}());
release!(new { #[serde(default)] pub(super) extra: Plain, } (u8));
release!(required { pub(super) extra: u8, } ());

fn plain() -> Plain {
    Plain {
        numbers: (
            200,
            300,
            1 << 20,
            1 << 40,
            1 << 100,
            -2,
            -300,
            -1 << 20,
            -1 << 40,
            -1 << 100,
            0.5,
            1e9,
        ),
        others: (true, 'Ł', (), [999; 20], (1, 2), Some(Ok("text".into()))),
        map: BTreeMap::from([("a".into(), vec![-1, 1 << 50])]),
    }
}

fn translation<Ours: DeserializeOwned, Theirs: DeserializeOwned>() -> Result<Translation, Misfit> {
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let engine = Engine::new(1, runtime.handle().clone());
    Translation::new(&Shape::of::<Ours>(&engine), &Shape::of::<Theirs>(&engine))
}

fn read<Ours: DeserializeOwned>(translation: &Translation, bytes: &[u8]) -> Result<Ours, String> {
    let mut reader = Reader::new(translation, bytes);
    let value = Ours::deserialize(Erased(&mut reader)).map_err(|error| error.to_string())?;
    if reader.rest.is_empty() { Ok(value) } else { Err("extra bytes".into()) }
}

fn pass<Ours: DeserializeOwned, Theirs: Serialize + DeserializeOwned>(
    message: &Theirs,
) -> Result<Ours, String> {
    read(&translation::<Ours, Theirs>().unwrap(), &postcard::to_allocvec(message).unwrap())
}

fn old_message() -> old::Msg {
    let payment = old::Payment { cents: 700, to: "ben".into() };
    old::Msg::Many([(-1, vec![None, Some(payment)])].into(), plain())
}

fn new_message(extra: Plain) -> new::Msg {
    let payment = new::Payment { cents: 700, extra, to: "ben".into() };
    new::Msg::Many([(-1, vec![None, Some(payment)])].into(), plain())
}

#[test]
fn an_added_field_is_skipped_by_old_code_and_has_its_default_in_new_code() {
    assert_eq!(pass(&new_message(plain())), Ok(old_message()));
    assert_eq!(pass(&old_message()), Ok(new_message(Plain::default())));
}

#[test]
fn what_cannot_be_told_by_name_is_refused_on_its_own() {
    assert_eq!(pass::<required::Msg, _>(&old_message()), Err("missing field `extra`".into()));
    let unnamed = "Msg.Unnamed is a variant with 1 fields for its receiver and a variant with 2";
    assert!(pass::<old::Msg, _>(&new::Msg::Unnamed(1, 2)).unwrap_err().starts_with(unnamed));
    let nest = |inner| Some(Box::new(new::Msg::Nested(new::Payment::default(), inner)));
    assert!(pass::<old::Msg, _>(&*nest(nest(None)).unwrap()).is_ok());
    let deep = pass::<old::Msg, _>(&*nest(nest(nest(None))).unwrap());
    assert_eq!(deep, Err("Msg differs, and is nested too deeply".into()));
}

#[test]
fn a_renamed_field_or_another_type_is_no_matter_of_translation() {
    mod renamed {
        #[derive(serde::Deserialize)]
        #[expect(dead_code, reason = "only its shape is used")]
        pub(super) struct Payment {
            cents: u64,
            receiver: Option<String>,
            extra: Option<u8>,
        }
    }
    mod retyped {
        #[derive(serde::Deserialize)]
        #[expect(dead_code, reason = "only its shape is used")]
        pub(super) struct Payment {
            cents: i64,
            to: String,
            extra: Option<u8>,
        }
    }
    assert_eq!(translation::<old::Payment, renamed::Payment>().unwrap_err().place, "Payment");
    assert_eq!(translation::<old::Payment, retyped::Payment>().unwrap_err().place, "Payment.cents");
}

#[test]
fn an_answer_that_may_hide_a_change_is_refused() {
    #[derive(Deserialize)]
    #[expect(dead_code, reason = "only its shape is used")]
    enum Msg<Payment: crate::Wire> {
        #[serde(bound = "")]
        Pay(Payment),
        Watch(crate::StreamSender<u8>),
        #[serde(bound = "")]
        Get(crate::Reply<(Untraceable, Payment)>),
    }
    #[derive(Serialize, Deserialize)]
    #[serde(try_from = "String")]
    struct Untraceable;
    impl TryFrom<String> for Untraceable {
        type Error = String;
        fn try_from(text: String) -> Result<Self, String> {
            Err(text)
        }
    }
    let changes = translation::<Msg<old::Payment>, Msg<new::Payment>>().unwrap().changes;
    let refusals = changes.into_values().filter_map(|change| match change {
        Change::Refused(why) => Some(why),
        Change::Fields => None,
    });
    let refusals = Vec::from_iter(refusals);
    assert!(matches!(&refusals[..], [only] if only.starts_with("Msg.Get")), "{refusals:?}");
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 32, failure_persistence: None, ..Default::default() })]

    /// W-2.
    #[test]
    fn damaged_messages_are_read_without_a_panic(value: u8) {
        let translation = translation::<old::Msg, new::Msg>().unwrap();
        let bytes = postcard::to_allocvec(&new_message(plain())).unwrap();
        for at in 0..bytes.len() {
            prop_assert!(read::<old::Msg>(&translation, &bytes[..at]).is_err());
            let mut damaged = bytes.clone();
            damaged[at] = value;
            let _ = read::<old::Msg>(&translation, &damaged);
        }
    }
}
