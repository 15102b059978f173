//! One type gets the same values from each kind of file.

use std::collections::BTreeMap;
use std::time::Duration;

use chrono::{DateTime, NaiveDate, NaiveDateTime, Utc};
use mobula_streams::{Sink, Source};
use serde::{Deserialize, Deserializer, Serialize};

use super::support::*;

#[derive(Serialize, Deserialize)]
struct Payment {
    card: String,
    time: i64,
    at: DateTime<Utc>,
    local: NaiveDateTime,
    day: NaiveDate,
    amount: Decimal,
    receipt: Vec<u8>,
    took: Duration,
    country: Option<String>,
    note: String,
    tries: Option<u8>,
    #[serde(default)]
    is_new: bool,
    kind: Kind,
    shop: Shop,
}

#[derive(Serialize, Deserialize)]
enum Kind {
    Debit,
    Credit { months: u8 },
}

#[derive(Serialize, Deserialize)]
struct Shop {
    zip: String,
    stock: BTreeMap<u8, Vec<f64>>,
}

/// Asks for any value, as the decimals of libraries do.
#[derive(Serialize)]
struct Decimal(String);

impl<'de> Deserialize<'de> for Decimal {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Digits;
        impl serde::de::Visitor<'_> for Digits {
            type Value = Decimal;
            fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str("digits")
            }
            fn visit_str<E>(self, digits: &str) -> Result<Decimal, E> {
                Ok(Decimal(digits.into()))
            }
        }
        deserializer.deserialize_any(Digits)
    }
}

const JSON: &str = concat!(
    r#"{"card":1.10,"time":"1970-01-01T01:00:01+01:00","at":1740830400000.25,"local":"2025-03-01T13:00:00+01:00","#,
    r#""day":86400000,"amount":12345678901234567.890,"receipt":"AQL/","took":1500,"country":"NA","note":"","#,
    r#""tries":NaN,"is_new":null,"kind":{"Credit":{"months":"3"}},"shop":{"zip":1067,"stock":{"7":[1]}},"x":1}"#,
);
const CSV: &str = concat!(
    "card;time;at;local;day;amount;receipt;took;country;note;tries;is_new;kind;shop\n",
    r#"1.10;1.000,0;2025-03-01T12:00:00.00025Z;01.03.2025 12:00;02.01.1970;12.345.678.901.234.567,89;\x0102ff;1500;"#,
    r#"NA;;NA;;"{""Credit"":{""months"":3}}";"{""zip"":""1067"",""stock"":{""7"":[1.0]}}""#,
);
const EXPECTED: &str = concat!(
    r#"{"card":"1.10","time":1000,"at":"2025-03-01T12:00:00.000250Z","local":"2025-03-01T12:00:00","#,
    r#""day":"1970-01-02","amount":"12345678901234567.89","receipt":[1,2,255],"#,
    r#""took":{"secs":1,"nanos":500000000},"country":"NA","note":"","tries":null,"is_new":false,"#,
    r#""kind":{"Credit":{"months":3}},"shop":{"zip":"1067","stock":{"7":[1.0]}}}"#,
    "\n"
);

/// Returns the events as JSON, and the reasons of the bad records.
async fn outcome(source: Source<Payment>) -> (String, Vec<String>) {
    let output = Folder::new();
    let stream = source.typed().time(|it| it.time).write(Sink::json_lines(output.path()));
    let status = run(stream.bad_rows_max(1.0)).await.unwrap();
    (output.text(), status.latest_bad.into_iter().map(|it| it.reason).collect())
}

#[tokio::test]
async fn json_csv_and_parquet_give_the_same_events() {
    let [input, table] = std::array::from_fn(|_| Folder::new());
    let lines = || Source::<Payment>::json_lines(input.join("a.jsonl"));
    input.append("a.jsonl", JSON);
    let sink = Sink::parquet(table.path()).option("types", "time:timestamp,at:timestamp,day:date");
    run(lines().typed().write(sink)).await.unwrap();
    for source in [lines(), Source::csv(input.append("a.csv", CSV)), Source::parquet(table.path())]
    {
        assert_eq!(outcome(source).await, (EXPECTED.into(), Vec::new()));
    }
}

#[tokio::test]
async fn a_value_that_does_not_fit_is_named_with_its_field() {
    for (good, bad, reason) in [
        ("1.10", "null", "in `card`, there is no value"),
        ("[1]", r#"[1,"x"]"#, r#"in `shop.stock.7.1`, "x" is no finite number"#),
        ("1740830400000.25", "1740830400", "in `at`, 1740830400 looks like seconds"),
        ("86400000", "20250301", "in `day`, 20250301 is no date"),
        ("NaN", "1.5", "in `tries`, 1.5 is no whole number"),
        ("NaN", "256", "in `tries`, invalid value: integer `256`"),
        ("AQL/", "a b", r#"in `receipt`, "a b" is no bytes in Base64"#),
    ] {
        let input = Folder::new();
        let (events, reasons) =
            outcome(Source::json_lines(input.append("a", JSON.replace(good, bad)))).await;
        assert!(events.is_empty() && reasons[0].starts_with(reason), "{reasons:?}");
    }
}

#[tokio::test]
async fn a_number_in_an_unknown_notation_is_not_guessed() {
    let input = Folder::new();
    let source = Source::<BTreeMap<String, f64>>::csv(input.append("a.csv", "a;b\n1.250;1\n"));
    let stream = source.typed().time(|_| 0).filter(|_| true).bad_rows_max(1.0);
    let bad = run(stream).await.unwrap().latest_bad;
    assert!(bad[0].reason.ends_with("set the option `decimal`"), "{bad:?}");
}

#[tokio::test]
async fn typed_after_decode_is_a_mistake() {
    assert_fails(Source::json_lines("a").decode(|_| Ok(1)).typed(), "decoded already").await;
}
