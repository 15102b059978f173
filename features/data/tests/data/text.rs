//! The options for text, and rows that are unusually wide, long or deep.

use std::io::Write;

use mobula_data::Pipeline;
use mobula_data::arrow::datatypes::{DataType, TimeUnit};
use mobula_node::Node;

use crate::support::{Folder, collect, ids, lines};

#[tokio::test]
async fn stated_options_replace_the_guesses_and_a_cell_of_another_type_is_a_bad_row() {
    let folder = Folder::new();
    let file = folder.write("a.csv", b"export\n007:'\xc0:\xc1':1.250\n8:-:-\nnine:x:1,5\n");
    let stated = || {
        Pipeline::csv(&file)
            .skip_lines(1)
            .separator(':')
            .quote(Some('\''))
            .header(false)
            .names(["id", "name", "sum"])
            .encoding("cp1251")
            .decimal(',')
            .missing(["-"])
            .column_type("id", DataType::Int16)
            .bad_rows_max(0.5)
    };
    assert!(folder.run(stated()).await.unwrap().notes.is_empty());
    assert_eq!(folder.lines().await, ["7|А:Б|1250.0", "8||"]);
    assert!(folder.output().await.column("name").unwrap().is_null(1));
    assert!(
        folder.bad()[0].reason.starts_with("line 4, column `id`: expected the stated type Int16")
    );
    folder.assert_refused(stated().missing(["x"]), "its input was CSV, with").await;
    folder.assert_refused(stated().encoding("klingon"), "the encoding `klingon` is unknown").await;
    folder.assert_refused(Pipeline::text(&file).header(true), "applies to CSV files only").await;
}

#[tokio::test]
async fn a_file_in_another_encoding_is_refused_before_any_output_however_many_rows_may_be_bad() {
    let sources: [(fn(std::path::PathBuf) -> Pipeline, &[u8]); 3] = [
        (Pipeline::csv, b"name\ncaf\xe9\n"),
        (Pipeline::json_lines, b"\n{\"name\": \"caf\xe9\"}\n"),
        (Pipeline::text, b"\ncaf\xe9\n"),
    ];
    for (source, content) in sources {
        let folder = Folder::new();
        let pipeline = source(folder.write("menu", content)).bad_rows_max(1.0);
        let refusal = "menu: line 2: expected UTF-8; save the file as that, or set `encoding`";
        folder.assert_refused(pipeline.clone(), refusal).await;
        assert!(folder.files("out/*").is_empty());
        folder.run(pipeline.encoding("cp1252")).await.unwrap();
        assert!(folder.lines().await.concat().ends_with("café"));
    }
}

#[tokio::test]
async fn the_report_names_what_was_guessed() {
    let folder = Folder::new();
    let report = folder
        .run(Pipeline::csv(folder.write("a.csv", "café,1\n,\ntea,2\n")))
        .await
        .unwrap()
        .to_string();
    for note in ["for data; set `header`", "a row without any value"] {
        assert!(report.contains(note), "{report}");
    }
}

#[tokio::test]
async fn times_keep_all_their_digits() {
    let folder = Folder::new();
    let text = "far,fine\n9999-12-31 23:59:59.999999,2020-01-01 00:00:00.123456789\n";
    let rows = collect(Pipeline::csv(folder.write("a.csv", text))).await.unwrap();
    assert_eq!(lines(&rows), ["9999-12-31T23:59:59.999999|2020-01-01T00:00:00.123456789"]);
    assert_eq!(
        *rows.column("fine").unwrap().data_type(),
        DataType::Timestamp(TimeUnit::Nanosecond, None)
    );
}

#[tokio::test]
async fn a_wide_header_and_a_long_cell_are_read() {
    let folder = Folder::new();
    let names: Vec<_> = (0..4_000).map(|it| format!("expression_of_gene_{it}")).collect();
    let wide =
        folder.write("wide.csv", format!("{}\n{}\n", names.join(","), ["1"; 4_000].join(",")));
    assert_eq!(collect(Pipeline::csv(wide)).await.unwrap().arrow().unwrap().num_columns(), 4_000);
    let long =
        folder.write("long.csv", format!("id,text\n1,\"{}\"\n2,short\n", "word\n".repeat(300_000)));
    assert_eq!(
        collect(Pipeline::csv(long)).await.unwrap().texts("text").unwrap().value(0).len(),
        1_500_000
    );
}

#[tokio::test]
async fn pieces_find_their_rows_in_plain_and_compressed_segments() {
    let folder = Folder::new();
    let padding = "x".repeat(1_000);
    let rows: String = (0..4_500).map(|id| format!("{id},\"{padding}\r\n\"\r\n")).collect();
    let text = format!("id,note\r\n{rows}ragged\r\n");
    let mut packed = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::none());
    packed.write_all(text.as_bytes()).unwrap();
    for file in [folder.write("a.csv", &text), folder.write("a.csv.gz", packed.finish().unwrap())] {
        let output = Folder::new();
        output.run(Pipeline::csv(file).columns(["id"]).piece_rows(1_700)).await.unwrap();
        output.assert_ids(0..4_500).await;
        assert_eq!(output.bad_places(), [9_002]);
    }
}

#[tokio::test]
async fn the_first_rows_of_a_large_file_need_only_its_start() {
    let (folder, node, padding) = (Folder::new(), Node::local(), "x".repeat(100_000));
    let rows: String = (0..200).map(|id| format!("{id},{padding}\n")).collect();
    let damaged =
        Pipeline::csv(folder.write("a.csv", format!("id,note\n{rows}200,\"never closed")));
    assert_eq!(ids(&damaged.head(3, &node).await.unwrap()), [0, 1, 2]);
    assert_eq!(damaged.schema(&node).await.unwrap().field(0).data_type(), &DataType::Int64);
    assert!(damaged.count(&node).await.unwrap_err().to_string().contains("line 202"));
    let late = Pipeline::csv(folder.write("b.csv", format!("id,note\n{rows}")))
        .map(crate::support::keep(|id| id % 198 == 1));
    assert_eq!(ids(&late.head(5, &node).await.unwrap()), [1, 199]);
}

/// JK-2.
#[tokio::test]
async fn no_row_of_json_is_too_deep_or_too_wide_for_the_others() {
    let folder = Folder::new();
    let deep = format!("{}1{}", "[".repeat(100), "]".repeat(100));
    let wide = (0..5_000).map(|key| format!("\"{key}\":1")).collect::<Vec<_>>().join(",");
    let text = format!(
        "{{\"id\":1,\"n\":NaN,\"s\":\"NaN\"}}\n{{\"id\":2,\"n\":0.5,\"deep\":{deep},\"wide\":{{{wide}}}}}\n{{{wide}}}\n"
    );
    folder
        .run(Pipeline::json_lines(folder.write("a.jsonl", text)).bad_rows_max(0.5))
        .await
        .unwrap();
    assert_eq!(folder.lines().await[0], "|1||NaN|");
    assert!(folder.lines().await[1].starts_with(&deep));
    assert!(folder.output().await.texts("wide").unwrap().value(1).contains("\"4999\":1"));
    assert_eq!(folder.bad_places(), [3]);
}

#[cfg(feature = "fuzz")]
#[test]
fn json_lines_are_the_same_with_and_without_care() {
    fn value(dice: &mut fastrand::Rng, depth: u8) -> String {
        let plain = [
            "null",
            "true",
            "7",
            "-0",
            "9007199254740993",
            "18446744073709551615",
            "1.50",
            "-0.0",
            "0.1234567890123456789",
            r#""a longer text""#,
            "1e3",
            r#""\u00e9\n""#,
        ];
        let several = |dice: &mut fastrand::Rng, key: fn(&mut fastrand::Rng) -> String| {
            Vec::from_iter((0..dice.usize(..3)).map(|_| key(dice) + &value(dice, depth + 1)))
                .join(", ")
        };
        match dice.u8(..8) {
            kind if depth == 0 || (kind == 0 && depth < 3) => {
                format!("{{{}}}", several(dice, |dice| format!("\"{}\": ", dice.char('a'..='e'))))
            }
            1 if depth < 3 => format!("[{}]", several(dice, |_| String::new())),
            _ => plain[dice.usize(..plain.len())].into(),
        }
    }
    let mut dice = fastrand::Rng::with_seed(1);
    for _ in 0..2_000 {
        mobula_data::fuzz::json_lines(
            Vec::from_iter((0..3).map(|_| value(&mut dice, 0))).join("\n").as_bytes(),
        );
    }
}

#[cfg(feature = "fuzz")]
#[test]
fn the_parsers_stand_their_corpus_and_every_cut_of_it() {
    use mobula_data::fuzz::{json_lines, table};

    for (name, parse) in [("table", table as fn(&[u8])), ("json_lines", json_lines)] {
        for file in
            std::fs::read_dir(format!("{}/../../fuzz/corpus/{name}", env!("CARGO_MANIFEST_DIR")))
                .unwrap()
        {
            let bytes = std::fs::read(file.unwrap().path()).unwrap();
            (0..=bytes.len()).for_each(|at| parse(&bytes[..at]));
        }
    }
}

#[tokio::test]
async fn a_note_says_that_integers_beyond_64_bits_are_rounded() {
    let huge = "123456789012345678901234567890";
    for (value, note_count) in [(huge.to_owned(), 1), (format!("{huge}.5"), 0)] {
        let folder = Folder::new();
        let lines = format!("{{\"n\": 0.5, \"s\": \"{huge}\"}}\n{{\"n\": {value}}}\n");
        let rows = Pipeline::json_lines(folder.write("a.jsonl", &lines));
        let notes = folder.run(rows).await.unwrap().notes;
        assert_eq!(notes.iter().filter(|it| it.contains("beyond 64 bits")).count(), note_count);
    }
}

#[tokio::test]
async fn spaces_after_separators_have_a_note_unless_trim_is_stated() {
    let folder = Folder::new();
    let file = folder.write("a.csv", "id, shop\n1,mill\n2, bakery\n");
    for (trim, shop, notes) in
        [(None, "2| bakery", 1), (Some(false), "2| bakery", 0), (Some(true), "2|bakery", 0)]
    {
        let out = Folder::new();
        let report = out.run(trim.into_iter().fold(Pipeline::csv(&file), Pipeline::trim)).await;
        let found = report.unwrap().notes;
        assert_eq!(out.lines().await, ["1|mill", shop]);
        assert_eq!(found.len(), notes, "{found:?}");
        assert!(found.iter().all(|it| it.ends_with("the column `shop`; set `trim`")));
    }
    for text in ["id, count\n1, 2\n", "id,shop,town\n1, mill,Rome\n"] {
        let report = Folder::new().run(Pipeline::csv(folder.write("b.csv", text))).await;
        assert_eq!(report.unwrap().notes, [""; 0]);
    }
}

#[tokio::test]
async fn trim_finds_quotes_after_spaces_and_keeps_what_they_enclose() {
    // The file has several segments, and none may end at a line break inside of quotes.
    let (folder, note) = (Folder::new(), "a,\n".repeat(300));
    let row = format!(" tea ,  \" \"\"{note}\" , 5\" nail\n");
    let file = folder.write("a.csv", format!("item, note, size\n{}", row.repeat(3_000)));
    let rows = collect(Pipeline::csv(file).trim(true)).await.unwrap();
    assert!(lines(&rows) == vec![format!("tea| \"{note}|5\" nail"); 3_000]);
}
