//! Types that change what they read on purpose, which is no loss.

use std::collections::{BTreeMap, HashSet};
use std::fmt::Debug;
use std::sync::atomic::{AtomicU64, Ordering};

use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::engine::Engine;
use crate::wire::{Wire, stored};

fn read<T: Wire>(written: &impl Wire) -> Result<T, String> {
    let engine = Engine::new(1, tokio::runtime::Handle::current());
    stored::read_value(&engine, &stored::write_value(&engine, written, Vec::new())?)
}

#[track_caller]
fn assert_refused<T: Wire + Debug>(written: &impl Wire, reason: &str) {
    let why = read::<T>(written).unwrap_err();
    assert!(why.contains(reason), "{why}");
}

#[derive(Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(tag = "state")]
enum Ride {
    Open {
        #[serde(alias = "is_private", deserialize_with = "negated", default)]
        is_shared: bool,
    },
    Paid {
        #[serde(alias = "tip")]
        tip_cents: Option<u32>,
        #[serde(skip_deserializing)]
        cached: u32,
    },
    Rated {
        #[serde(default = "next_number")]
        number: u64,
        #[serde(skip_serializing_if = "Option::is_none")]
        comment: Option<String>,
    },
}

fn negated<'de, D: serde::Deserializer<'de>>(input: D) -> Result<bool, D::Error> {
    bool::deserialize(input).map(|value| !value)
}

fn next_number() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(from = "AnyPrice")]
struct Price {
    cents: u32,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum AnyPrice {
    Old { dollars: u32 },
    New { cents: Option<u32> },
}

impl From<AnyPrice> for Price {
    fn from(price: AnyPrice) -> Self {
        match price {
            AnyPrice::Old { dollars } => Self { cents: 100 * dollars },
            AnyPrice::New { cents } => Self { cents: cents.unwrap_or(0) },
        }
    }
}

#[tokio::test]
async fn aliases_migrations_and_skipped_fields_pass() {
    let paid = Ride::Paid { tip_cents: Some(3), cached: 0 };
    assert_eq!(read(&json!({ "state": "Paid", "tip": 3, "cached": 9 })), Ok(paid));
    let open = Ride::Open { is_shared: false };
    assert_eq!(read(&json!({ "state": "Open", "is_private": true })), Ok(open));
    assert_eq!(read(&json!({ "dollars": 7 })), Ok(Price { cents: 700 }));

    // Each set has an order of its own, so its elements are compared with others.
    let rides = (0..20).flat_map(|number| {
        [
            Ride::Paid { tip_cents: Some(number), cached: 0 },
            Ride::Rated { number: 1, comment: None },
        ]
    });
    let rides = HashSet::<_>::from_iter(rides);
    assert_eq!(read::<HashSet<Ride>>(&rides).as_ref(), Ok(&rides));
}

/// NM-1.
#[tokio::test]
async fn a_loss_is_refused_with_its_field() {
    let rated = json!({ "state": "Rated", "remark": "fine" });
    assert_refused::<Ride>(&rated, "field `remark`, and its reader has `comment` instead");

    #[derive(Debug, Serialize, Deserialize)]
    #[serde(tag = "entry")]
    enum Booking {
        Deposit {
            #[serde(alias = "sum")]
            cents: Option<u32>,
        },
        Refund {
            cents: Option<u32>,
        },
    }
    let both = json!([{ "entry": "Deposit", "sum": 1 }, { "entry": "Refund", "sum": 2 }]);
    for written in [both, json!([{ "entry": "Refund", "sum": 1.5 }])] {
        assert_refused::<Vec<Booking>>(&written, "field `sum`, and its reader has `cents` instead");
    }

    #[derive(Serialize, Deserialize)]
    #[serde(tag = "state")]
    enum OldRide {
        Rated {
            number: u64,
            #[serde(skip_serializing_if = "Option::is_none")]
            remark: Option<String>,
        },
    }
    let rides = [None, Some("fine".into())].map(|remark| OldRide::Rated { number: 1, remark });
    assert_refused::<Vec<Ride>>(&rides, "field `remark`");

    #[derive(Debug, Serialize, Deserialize)]
    struct Bank {
        #[serde(default)]
        cents: BTreeMap<String, u64>,
    }
    assert_refused::<Bank>(&BTreeMap::from([("anna".to_owned(), 700)]), "for the entry `anna`");

    #[derive(Debug, Serialize, Deserialize)]
    #[serde(tag = "unit")]
    enum Length {
        Metres { value: f32 },
    }
    assert_refused::<Length>(
        &json!({ "unit": "Metres", "value": 0.1 }),
        "value: it was written as f64",
    );
    read::<Length>(&json!({ "unit": "Metres", "value": 0.5 })).unwrap();
}

#[tokio::test]
async fn an_alias_is_not_taken_for_a_missing_field() {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Order {
        #[serde(alias = "client")]
        customer: String,
        note: Option<String>,
    }

    #[derive(Serialize, Deserialize)]
    struct Extended {
        customer: String,
        note: Option<String>,
        express: bool,
    }

    #[derive(Serialize, Deserialize)]
    struct Renamed {
        customer: String,
        remark: Option<String>,
    }

    let (customer, note) = (String::from("anna"), Some(String::from("ring twice")));
    let extended = Extended { customer: customer.clone(), note: note.clone(), express: true };
    assert_refused::<Order>(
        &Renamed { customer: customer.clone(), remark: note.clone() },
        "`remark`",
    );
    assert_eq!(read(&extended), Ok(Order { customer, note }));
}
