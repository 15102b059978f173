//! A table in PostgreSQL as a sink.

use std::collections::BTreeMap;

use futures::FutureExt;
use mobula_connectors::{Output, PostgresOutput, Standing};
use mobula_node::testing::{eventually, in_time};
use mobula_streams::{Sink, Source, StreamState, StreamsNode};
use test_support::Postgres;

use super::support::*;

struct Database {
    server: &'static Postgres,
    url: String,
}

impl Database {
    fn with(tables: &str) -> Option<Self> {
        let server = Postgres::shared()?;
        let database = Self { server, url: server.database() };
        database.sql(tables);
        Some(database)
    }

    fn sql(&self, sql: &str) -> String {
        self.server.run(r#"PGTZ=UTC psql -XAt -c "$2" "$1""#, &[&self.url, sql]).trim().into()
    }

    fn output(&self, options: &[(&str, &str)]) -> PostgresOutput {
        let mut output = PostgresOutput::new(&self.url, "t");
        options.iter().for_each(|(option, value)| output.set(option, value).unwrap());
        output
    }
}

#[tokio::test]
async fn fields_go_into_their_columns_and_the_others_keep_their_defaults() {
    let Some(db) = Database::with(
        r#"CREATE SCHEMA s; CREATE TABLE s."T x" (id serial, "Order" text DEFAULT 'none', at timestamptz,
        day date, span interval, item int8[], j jsonb, byte bytea)"#,
    ) else {
        return;
    };
    let values = [
        r#"{"Order":"it's","at":1700000000123,"day":86400000,"span":1500,"item":[9007199254740993],"j":{"a":1},"byte":[0,255]}"#,
        r#"{"at":"2024-01-01T01:00:00+01:00","j":"x"}"#,
        r#"{"Order":null,"at":null}"#,
        "{}",
    ];
    deliver(&PostgresOutput::new(&db.url, r#"s."T x""#), &values).await.unwrap();
    let expected = [
        r#"1|it's|2023-11-14 22:13:20.123+00|1970-01-02|00:00:01.5|{9007199254740993}|{"a": 1}|\x00ff"#,
        r#"2|none|2024-01-01 00:00:00+00||||"x"|"#,
        "3|||||||",
        "4|none||||||",
    ];
    assert_eq!(db.sql(r#"TABLE s."T x" ORDER BY id"#), expected.join("\n"));
}

#[tokio::test]
async fn bytes_and_times_are_stored_as_such_in_every_type_of_their_kind() {
    const NOON: &str = r#""2025-03-01T12:00:00.25+05:00""#;
    let cases: &[(&str, &str, &str)] = &[
        ("bytea", r#""AQL/""#, r"\x0102ff"),
        ("bytea", r#""\\x0102ff""#, r"\x0102ff"),
        ("digest", r#""AQL/""#, r"\x0102ff"),
        ("digest[]", r#"["AQL/",[1],null]"#, r#"{"\\x0102ff","\\x01",NULL}"#),
        ("bytea[]", "[[1],[]]", r#"{"\\x01","\\x"}"#),
        ("timestamp", NOON, "2025-03-01 07:00:00.25"),
        ("timestamp", r#""infinity""#, "infinity"),
        (
            "timestamptz",
            r#"{"secs_since_epoch":1,"nanos_since_epoch":5000}"#,
            "1970-01-01 00:00:01.000005+00",
        ),
        (
            "timestamp[]",
            &format!("[{NOON},0]"),
            r#"{"2025-03-01 07:00:00.25","1970-01-01 00:00:00"}"#,
        ),
        ("timestamp[]", &format!("[[{NOON}]]"), r#"{{"2025-03-01 07:00:00.25"}}"#),
        ("date[]", r#""{2025-03-01}""#, "{2025-03-01}"),
        ("date[]", "[]", "{}"),
        ("date[]", "null", ""),
        ("date", r#""2025-03-01""#, "2025-03-01"),
        ("time", r#""12:00:00+05:00""#, "07:00:00"),
        ("time", NOON, "07:00:00.25"),
        ("time[]", r#"["12:00:00",1500]"#, "{12:00:00,00:00:01.5}"),
        ("timetz", r#""12:00:00+05:00""#, "12:00:00+05"),
        ("interval", r#""-P1DT5.5S""#, "-1 days -00:00:05.5"),
        (
            "interval[]",
            r#"[{"secs":1,"nanos":5000},[-2,500000000],"PT1S"]"#,
            "{00:00:01.000005,-00:00:01.5,00:00:01}",
        ),
        ("int4[]", "[1.0,2]", "{1,2}"),
    ];
    let list = |part: fn(usize, &(&str, &str, &str)) -> String| {
        Vec::from_iter(cases.iter().enumerate().map(|(at, case)| part(at, case))).join(",")
    };
    let Some(db) = Database::with(&format!(
        "CREATE DOMAIN blob AS bytea; CREATE DOMAIN digest AS blob; CREATE TABLE t ({})",
        list(|at, case| format!("c{at} {}", case.0))
    )) else {
        return;
    };
    let event = format!("{{{}}}", list(|at, case| format!(r#""c{at}":{}"#, case.1)));
    deliver(&db.output(&[("bytea", "base64")]), &[&event]).await.unwrap();
    assert_eq!(
        Vec::from_iter(db.sql("TABLE t").split('|')),
        Vec::from_iter(cases.iter().map(|it| it.2))
    );
    deliver(&db.output(&[]), &[r#"{"c0":"AQL/"}"#]).await.unwrap();
    assert_eq!(db.sql("SELECT encode(c0, 'escape') FROM t WHERE c1 IS NULL"), "AQL/");
}

#[tokio::test]
async fn the_row_that_a_table_refuses_is_named() {
    let table = "CREATE TABLE t (k int UNIQUE, late int UNIQUE DEFERRABLE INITIALLY DEFERRED)";
    let Some(db) = Database::with(table) else { return };
    for (bad, cause) in [
        (r#"{"k":0}"#, "(k)=(0)"),
        (r#"{"late":0}"#, "(late)=(0)"),
        (r#"{"k":"x"}"#, "invalid input"),
        (r#"{"z":1}"#, "no column `z`"),
    ] {
        let mut rows = Vec::from_iter((0..20).map(|it| format!(r#"{{"k":{it},"late":{it}}}"#)));
        rows[13] = bad.into();
        let mut writer = db.output(&[]).open(NAME).await.unwrap();
        let rows = items(&Vec::from_iter(rows.iter().map(String::as_str)));
        assert_refused(writer.write(1, &rows).await, cause);
        assert_eq!(writer.refused_item(), Some(13));
    }
    assert_eq!(db.sql("TABLE t"), "");
}

#[tokio::test]
async fn the_last_upsert_of_each_field_wins() {
    let Some(db) = Database::with("CREATE TABLE t (k int PRIMARY KEY, a int, b int)") else {
        return;
    };
    let mut values = [r#"{"k":1,"a":0}"#, r#"{"k":1,"b":0}"#].repeat(20);
    values.extend([
        r#"{"k":1,"a":1}"#,
        r#"{"k":2,"a":2}"#,
        r#"{"a":3,"k":"1"}"#,
        r#"{"k":1,"b":4.0}"#,
        r#"{"k":2}"#,
    ]);
    deliver(&db.output(&[("upsert", "k")]), &values).await.unwrap();
    assert_eq!(db.sql("TABLE t ORDER BY k"), "1|3|4\n2|2|");
}

#[tokio::test]
async fn a_retraction_deletes_its_row_unless_a_later_result_updates_that() {
    let table = "CREATE TABLE t (id serial, k text, window_end timestamptz, n int, PRIMARY KEY (k, window_end))";
    let Some(database) = Database::with(table) else { return };
    let write = async |options: &[(&str, &str)], round, changes: &[(bool, &str, u8)]| {
        let row = |(_, key, n): &(bool, &str, u8)| {
            format!(r#"{{"k": "{key}", "window_end": 1000, "n": {n}}}"#)
        };
        let rows: Vec<_> = changes.iter().map(row).collect();
        let mut items = items(&rows.iter().map(String::as_str).collect::<Vec<_>>());
        items.iter_mut().zip(changes).for_each(|(item, change)| item.time = (change.2 / 10).into());
        let standing =
            |it: &(bool, _, _)| if it.0 { Standing::Retraction } else { Standing::Provisional };
        let standings: Vec<_> = changes.iter().map(standing).collect();
        let mut writer = database.output(options).open("test").await.unwrap();
        writer.write_changes(round, &items, &standings).await
    };
    let by_primary_key = [("primary_key", "true")];
    write(&by_primary_key, 1, &[(false, "a", 1), (false, "b", 1)]).await.unwrap();
    let changes =
        [(true, "a", 1), (false, "a", 2), (true, "b", 1), (false, "c", 1), (true, "c", 1)];
    write(&by_primary_key, 2, &changes).await.unwrap();
    assert_eq!(database.sql("SELECT id, k, n FROM t"), "1|a|2");
    let two_windows = [(false, "a", 3), (false, "a", 13)];
    assert_refused(write(&by_primary_key, 3, &two_windows).await, "add `window_start`");
}

#[tokio::test]
async fn a_refusal_names_its_remedy_and_delivers_nothing() {
    let Some(db) = Database::with("CREATE TABLE t (k int PRIMARY KEY, a varchar(2))") else {
        return;
    };
    let good = r#"{"k":1,"a":"x"}"#;
    for (bad, remedy) in [
        (r#"{"z":1}"#, "no column `z`, only k, a"),
        (r#"{"k":1}"#, "use `upsert`"),
        (r#"{"k":2.5}"#, "2.5"),
        (r#"{"k":2,"a":"long"}"#, "too long"),
        ("[1]", "no named fields"),
    ] {
        assert_refused(deliver(&db.output(&[]), &[good, bad, "{}"]).await, remedy);
    }
    for (key, bad, remedy) in
        [("a", good, "unique index"), ("z", good, "correct `upsert`"), ("k", "{}", "has no `k`")]
    {
        assert_refused(deliver(&db.output(&[("upsert", key)]), &[bad]).await, remedy);
    }
    assert_refused(PostgresOutput::new(&db.url, "typo").open(NAME).await, "create the table");
    assert_eq!(db.sql("TABLE t"), "");
    assert_eq!(db.output(&[]).open(NAME).await.unwrap().delivered(), None);
}

#[tokio::test]
async fn only_one_of_two_writers_delivers_a_round() {
    let Some(db) = Database::with("CREATE TABLE t (k int)") else { return };
    let (output, rows) = (db.output(&[]), items(&[r#"{"k":1}"#]));
    let (mut a, mut b) = tokio::try_join!(output.open(NAME), output.open(NAME)).unwrap();
    let (first, second) = tokio::join!(a.write(7, &rows), b.write(7, &rows));
    assert!(!first.and(second).unwrap_err().is_permanent());
    drop((a, b));
    assert_eq!(db.sql("TABLE t"), "1");
    assert_eq!(output.open(NAME).await.unwrap().delivered(), Some(7));
    assert_eq!(output.open("other").await.unwrap().delivered(), None);
}

#[tokio::test]
async fn a_writer_that_hangs_in_its_transaction_does_not_block_the_next() {
    let Some(db) = Database::with("CREATE TABLE t (id serial, k int)") else { return };
    let (output, rows) = (db.output(&[("timeout", "8")]), items(&[r#"{"k":1}"#]));
    let mut old = output.open(NAME).await.unwrap();
    let mut writing = old.write(1, &rows);
    // It is polled until its row is inserted, and so never commits.
    let has_inserted = || db.sql("SELECT is_called FROM t_id_seq") == "t";
    eventually(async || has_inserted() || (&mut writing).now_or_never().is_some()).await;
    in_time(deliver(&db.output(&[]), &[r#"{"k":2}"#])).await.unwrap();
    assert_eq!(db.sql("SELECT k FROM t"), "2");
}

#[tokio::test]
async fn a_statement_without_an_answer_is_given_up() {
    let Some(db) = Database::with("CREATE TABLE t (k int, slow text DEFAULT pg_sleep(600)::text)")
    else {
        return;
    };
    let impatient = db.output(&[("timeout", "1")]);
    let mut old = eventually(async || impatient.open(NAME).await.ok()).await;
    assert!(!in_time(old.write(1, &items(&[r#"{"k":1}"#]))).await.unwrap_err().is_permanent());
    in_time(deliver(&db.output(&[]), &[r#"{"k":2,"slow":""}"#])).await.unwrap();
    assert_eq!(db.sql("SELECT k FROM t"), "2");
}

#[tokio::test(flavor = "multi_thread")]
async fn each_row_arrives_once_through_a_lost_connection_and_a_missing_column() {
    let Some(db) = Database::with("CREATE TABLE t (k int)") else { return };
    let folder = Folder::new();
    let source = Source::<BTreeMap<String, u8>>::json_lines(folder.append("a", "{\"k\":1}\n"));
    let node = folder.start(source.follow().write(Sink::postgres(&db.url, "t"))).await;
    eventually(async || db.sql("TABLE t") == "1").await;
    db.sql("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = current_database() AND pid <> pg_backend_pid()");
    folder.append("a", "{\"k\":2}\n");
    eventually(async || db.sql("TABLE t") == "1\n2").await;
    folder.append("a", "{\"k\":3,\"z\":4}\n");
    let stream = node.stream(NAME);
    eventually(async || stream.status().await.is_ok_and(|it| it.state == StreamState::Stuck)).await;
    db.sql("ALTER TABLE t ADD z int");
    stream.retry().await.unwrap();
    eventually(async || db.sql("TABLE t") == "1|\n2|\n3|4").await;
    node.stop().await;
}
