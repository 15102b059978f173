//! Parquet and CSV.

use std::path::Path;

use mobula_connectors::{FileOutput, Output, TableInput};
use mobula_streams::{Sink, Source};
use serde::{Deserialize, Serialize};

use super::support::*;

#[derive(Serialize, Deserialize)]
struct Rating {
    a: String,
    b: u32,
    c: i8,
    d: f64,
}

fn millis(rating: &Rating) -> i64 {
    (rating.d * 1e3) as i64
}

async fn rows(path: &Path) -> Vec<String> {
    read(&TableInput::parquet(path), None).await.unwrap().0
}

#[tokio::test]
async fn csv_without_a_header_is_sorted_and_passes_through_parquet() {
    let [input, table, output] = std::array::from_fn(|_| Folder::new());
    let path =
        input.append("a.csv", "6,5,-2,1289241941.53378\n1,1,x,1.5\n7,2,4,1289241911.72836\n");
    let source = Source::csv(path).option("names", "a,b,c,d").option("types", "a:text, c:integer");
    let stream = source.time(millis).write(Sink::parquet(table.path())).bad_rows_max(1.0);
    let bad = run(stream).await.unwrap().latest_bad;
    assert!(bad.len() == 1 && bad[0].position.ends_with("a.csv, line 2"), "{bad:?}");
    let expected = [
        r#"{"a":"7","b":2,"c":4,"d":1289241911.72836}"#,
        r#"{"a":"6","b":5,"c":-2,"d":1289241941.53378}"#,
    ];
    assert_eq!(rows(table.path()).await, expected);
    run(Source::parquet(table.path()).time(millis).write(Sink::json_lines(output.path())))
        .await
        .unwrap();
    assert_eq!(output.text(), expected.join("\n") + "\n");
}

#[tokio::test]
async fn times_and_dates_become_milliseconds() {
    let folder = Folder::new();
    folder.append("a.csv", "at;day;x\r\n1970-01-01T01:00:01.5+01:00;1970-01-02;1,5\r\n1969-12-31T23:59:59.9995Z;;2\r\n");
    assert_eq!(
        read(&TableInput::csv(folder.path()), None).await.unwrap().0,
        [r#"{"at":1500,"day":86400000,"x":1.5}"#, r#"{"at":-1,"day":null,"x":2.0}"#]
    );
}

#[tokio::test]
async fn mistakes_about_tables_are_named() {
    let folder = Folder::new();
    let csv = || Source::csv(folder.path()).time(millis);
    assert_fails(csv(), "no file matches").await;
    assert_fails(csv().follow(), "no option \"follow\"").await;
    assert_fails(csv().option("types", "a=text"), "COLUMN:TYPE").await;
    assert_fails(csv().option("separator", "tab"), "one character").await;
}

#[tokio::test]
async fn csv_in_another_encoding_needs_its_option() {
    let [input, output] = std::array::from_fn(|_| Folder::new());
    let path = input.join("a.csv");
    std::fs::write(&path, b"a,b,c,d\ncaf\xe9,1,2,1289241911.5\n").unwrap();
    let csv = || Source::csv(&path).time(millis);
    assert_fails(csv(), "a.csv: line 2: expected UTF-8; save the file as that, or set `encoding`")
        .await;
    run(csv().option("encoding", "cp1252").write(Sink::json_lines(output.path()))).await.unwrap();
    assert_eq!(output.text(), "{\"a\":\"café\",\"b\":1,\"c\":2,\"d\":1289241911.5}\n");
}

#[tokio::test]
async fn values_come_back_from_parquet_exactly() {
    let folder = Folder::new();
    let values = [
        r#"{"z":null,"id":1,"x":0.30000000000000004,"l":[],"o":null,"é\"":"007"}"#,
        r#"{"z":true,"id":18446744073709551615,"x":-0.0,"l":[{"k":[1,null]}],"o":{"t":"a\nb"},"é\"":"null"}"#,
        r#"{"z":false,"id":null,"x":5e-324,"l":null,"o":{"t":null},"é\"":""}"#,
    ].repeat(2_000);
    deliver(&FileOutput::parquet(folder.path()), &values).await.unwrap();
    assert!(rows(folder.path()).await == values);
}

#[tokio::test]
async fn all_files_get_the_widest_columns_across_restarts() {
    let folder = Folder::new();
    for value in [r#"{"n":1,"t":null}"#, r#"{"t":"a","n":1.5}"#, r#"{"n":2}"#] {
        deliver(&FileOutput::parquet(folder.path()), &[value]).await.unwrap();
    }
    let expected = [r#"{"n":1.0,"t":null}"#, r#"{"n":1.5,"t":"a"}"#, r#"{"n":2.0,"t":null}"#];
    assert_eq!(rows(folder.path()).await, expected);
    for (name, row) in folder.names().iter().zip(expected) {
        assert_eq!(rows(&folder.join(name)).await, [row]);
    }
}

#[tokio::test]
async fn files_that_cannot_be_widened_are_left_with_a_warning() {
    for (first, rewrite, cause) in
        [("9007199254740993", "true", "does not fit"), ("1", "false", "is off")]
    {
        let folder = Folder::new();
        let mut output = FileOutput::parquet(folder.path());
        output.set("rewrite", rewrite).unwrap();
        deliver(&output, &[first]).await.unwrap();
        // The second writer finds the files as the first has left them.
        for round in [2, 3] {
            let mut writer = output.open(NAME).await.unwrap();
            writer.write(round, &items(&["0.5"])).await.unwrap();
            writer.publish(round).await.unwrap();
            let warning = writer.take_warnings().concat();
            assert!(warning.contains("differ in `value`") && warning.contains(cause), "{warning}");
        }
        assert_eq!(
            rows(&folder.join(&folder.names()[0])).await,
            [format!(r#"{{"value":{first}}}"#)]
        );
    }
}

#[tokio::test]
async fn the_event_that_no_column_holds_is_named() {
    for bad in
        [r#"{"n":0.5}"#, r#"{"n":"x"}"#, r#"{"day":"2025-03-01T12:00:00Z"}"#, r#"{"t":"\ud800"}"#]
    {
        let folder = Folder::new();
        let mut output = FileOutput::parquet(folder.path());
        output.set("types", "day:date").unwrap();
        let mut writer = output.open(NAME).await.unwrap();
        writer.write(1, &items(&[r#"{"n":9007199254740993}"#])).await.unwrap();
        assert_refused(writer.write(2, &items(&["{}", bad, "{}"])).await, "does not fit");
        assert_eq!(writer.refused_item(), Some(1));
    }
}

#[tokio::test]
async fn values_without_a_common_type_need_a_column_of_text() {
    for values in [["1", "[2]"], ["9007199254740993", "0.5"], ["-1", "18446744073709551615"]] {
        let folder = Folder::new();
        let mut output = FileOutput::parquet(folder.path());
        assert_refused(deliver(&output, &values).await, "in `value`, the value");
        output.set("types", "value:text").unwrap();
        deliver(&output, &values).await.unwrap();
        assert_eq!(rows(folder.path()).await, values.map(|it| format!(r#"{{"value":"{it}"}}"#)));
    }
}

#[tokio::test]
async fn stated_types_hold_from_the_first_file_on() {
    let folder = Folder::new();
    let mut output = FileOutput::parquet(folder.path());
    output.set("types", "at:timestamp,x:float,n:integer").unwrap();
    deliver(&output, &[r#"{"at":1700000000123,"x":1}"#]).await.unwrap();
    assert_refused(deliver(&output, &[r#"{"n":1.5}"#]).await, "1.5 does not fit");
    assert_eq!(rows(folder.path()).await, [r#"{"at":1700000000123,"x":1.0,"n":null}"#]);
}
