//! Files as people save them.

use std::process::Command;
use std::time::Duration;

use mobula_data::Pipeline;
use mobula_data::arrow::array::AsArray;
use test_support::{has, needs};

use crate::support::{Folder, collect, fail_on, lines};

/// The text with each kind of line end, in each encoding that need not be stated.
fn saved(text: &str) -> Vec<Vec<u8>> {
    let encodings = |text: String| {
        let marked = format!("\u{feff}{text}");
        let [little, big] = [u16::to_le_bytes, u16::to_be_bytes]
            .map(|bytes| marked.encode_utf16().flat_map(bytes).collect());
        [little, big, marked.into(), text.into()]
    };
    ["\n", "\r\n", "\r"].into_iter().flat_map(|end| encodings(text.replace('\n', end))).collect()
}

/// Reads all forms of the texts in one job.
async fn assert_all_read_as(
    source: fn(std::path::PathBuf) -> Pipeline,
    texts: &[&str],
    expected: &[&str],
) {
    let (folder, files) =
        (Folder::new(), texts.iter().flat_map(|text| saved(text)).collect::<Vec<_>>());
    for (number, content) in files.iter().enumerate() {
        folder.write(&format!("in/{number}"), content);
    }
    folder.write("in/empty", "");
    folder.run(source(folder.path("in/*"))).await.unwrap();
    assert_eq!(folder.lines().await, expected.repeat(files.len()));
}

#[tokio::test]
async fn every_form_of_a_csv_file_gives_the_same_rows() {
    let texts = [
        "shop,zip,amount,day\n\"Café, Köln\",01067,1250.5,2016-12-24\nNA,80331,,2017-01-02\n",
        "Sales\n\nshop;zip;amount;day\nCafé, Köln;01067;1.250,50;24.12.2016\n;;;\nNA;80331;;02.01.2017",
        "day\tshop\tzip\tamount\n12/24/2016\tCafé, Köln\t01067\t1,250.50\n1/2/2017\tNA\t80331\tN/A\n\n",
    ];
    assert_all_read_as(
        Pipeline::csv,
        &texts,
        &["Café, Köln|01067|1250.5|2016-12-24", "NA|80331||2017-01-02"],
    )
    .await;
}

#[tokio::test]
async fn every_form_of_json_lines_and_text_gives_the_same_rows() {
    let json =
        "{\"a\": 1, \"b\": \"é\", \"c\": {\"d\": [1]}}\n\n{\"b\": [2], \"a\": 2.5, \"e\": {}}";
    assert_all_read_as(Pipeline::json_lines, &[json], &["1.0|é|{d: [1]}|", "2.5|[2]||{}"]).await;
    let text = |path| Pipeline::text(path).map(|it| it.without("path"));
    assert_all_read_as(text, &[" Grüße, \"x\n\n007\n"], &[" Grüße, \"x", "007"]).await;
}

#[tokio::test]
async fn csv_types_lose_nothing() {
    let folder = Folder::new();
    let text = ",long,phone,version,ok,at,at\n\
        0,123456789012345678901,+4930123,1.10,TRUE,2020-01-01T12:00:00+02:00,2020-01-01\n\
        1,2,+1555,1.2,false,2020-01-01T00:00:00Z,2020-01-01 08:30\n";
    folder.run(Pipeline::csv(folder.write("a.csv", text)).keep_text("version")).await.unwrap();
    let first =
        "0|123456789012345678901|+4930123|1.10|true|2020-01-01T10:00:00Z|2020-01-01T00:00:00";
    assert_eq!(folder.lines().await[0], first);
}

#[tokio::test]
async fn a_long_csv_file_has_several_pieces_and_its_last_rows_count_for_the_types() {
    let folder = Folder::new();
    let rows: String = (0..3_000).map(|id| format!("{id},\"two\nlines of text\",1\n")).collect();
    let file = folder.write("a.csv", format!("id,note,price\n{rows}3000,x,0.5\n3001,trunc"));
    folder.run(Pipeline::csv(file).map(fail_on(|id| id == 2_000)).piece_rows(500)).await.unwrap();
    folder.assert_ids((0..=3_000).filter(|id| *id != 2_000)).await;
    assert_eq!(folder.lines().await.last().unwrap(), "3000|x|0.5");
    assert_eq!(folder.bad_places(), [4_002, 6_003]);
}

#[tokio::test]
async fn damaged_lines_of_json_are_bad_rows() {
    let folder = Folder::new();
    let file = folder.write(
        "a.jsonl",
        b"\xef\xbb\xbf{\"id\": 1}\n[2]\n{\"id\": \"\xff\"}\n{\"id\": 4}\n{\"id\": 5",
    );
    folder.run(Pipeline::json_lines(file).bad_rows_max(1.0)).await.unwrap();
    folder.assert_ids([1, 4]).await;
    assert_eq!(folder.bad_places(), [2, 3, 5]);
}

#[tokio::test]
async fn files_of_another_kind_are_refused_with_a_remedy() {
    let folder = Folder::new();
    folder.write("1.tsv", "a\tb\n1\t2");
    folder.write("2.tsv", "a\tc\n1\t2");
    for (pipeline, expected) in [
        (Pipeline::csv(folder.path("*.tsv")), "2.tsv: it has the column `c` and not `b`"),
        (Pipeline::csv(folder.write("book", "PK\x03\x04")), "save the table as CSV"),
        (
            Pipeline::csv(folder.write("quote", "a,b\n1,2\n3,\"x\n4,y\n")),
            "line 3: expected a closing",
        ),
        (Pipeline::json_lines(folder.write("array", "[{\"a\": 1}]")), "converts an array"),
        (Pipeline::text(folder.write("packed", b"\x1f\x8b")), "cannot be unpacked"),
    ] {
        folder.assert_refused(pipeline, expected).await;
    }
}

/// FS-1.
#[tokio::test]
async fn a_folder_is_read_without_hidden_files_loops_and_the_output() {
    let folder = Folder::new();
    for name in ["a [1]/_b", "c", ".hidden", ".git/d"] {
        folder.write(name, name);
    }
    std::os::unix::fs::symlink(folder.path(""), folder.path("loop")).unwrap();
    std::os::unix::fs::symlink("nowhere", folder.path("broken")).unwrap();
    for _ in 0..2 {
        let report = folder.run(Pipeline::files(folder.path("")).bad_rows_max(0.5)).await.unwrap();
        assert_eq!((report.rows, report.bad_rows), (2, 1));
    }
    assert_eq!(
        Folder::new().run(Pipeline::files(folder.path("a [1]/**/*"))).await.unwrap().rows,
        1
    );
}

#[tokio::test]
async fn sound_becomes_samples_and_video_becomes_frames() {
    if !has(needs::FFMPEG, "ffmpeg", &["-version"]) {
        return;
    }
    let folder = Folder::new();
    for (name, graph) in
        [("a.mp4", "testsrc=d=1:s=32x32[out0];sine=d=1.02[out1]"), ("b.wav", "sine=d=2.02")]
    {
        let made = Command::new("ffmpeg")
            .args(["-f", "lavfi", "-i", graph])
            .arg(folder.path(name))
            .output();
        assert!(made.unwrap().status.success());
    }
    folder.write("c.mp4", &std::fs::read(folder.path("a.mp4")).unwrap()[..500]);
    folder.run(Pipeline::audio(folder.path("[a-c].*"), 8_000).bad_rows_max(0.5)).await.unwrap();
    let sounds = folder.output().await;
    let lengths = sounds.column("samples").unwrap().as_list::<i32>().offsets().lengths();
    assert_eq!(Vec::from_iter(lengths.map(|samples| samples / 800)), [10, 20]);
    assert!(folder.bad()[0].file.ends_with("c.mp4"));
    let frames = Pipeline::video(folder.path("a.mp4"), Duration::from_millis(300), (4, 2));
    let frames = collect(frames).await.unwrap();
    assert_eq!(lines(&frames.select(&["seconds"]).unwrap()), ["0.0", "0.3", "0.6", "0.9"]);
    assert_eq!(frames.bytes("pixels").unwrap().value(3).len(), 4 * 2 * 3);
    let too_long = collect(Pipeline::audio(folder.path("b.wav"), 2_000_000).memory(32 << 20)).await;
    assert!(too_long.unwrap_err().to_string().contains("more than 8 MiB when decoded"));
}

/// JK-1.
#[tokio::test]
async fn columns_that_no_one_type_holds_exactly_stay_text() {
    let json = "{\"a\": 9007199254740993}\n{\"a\": 0.5}";
    assert_all_read_as(Pipeline::json_lines, &[json], &["9007199254740993", "0.5"]).await;
    let csv = "id,at\n1,2020-01-01 10:00\n2,2020-01-01T10:00:00+02:00\n";
    let rows = ["1|2020-01-01 10:00", "2|2020-01-01T10:00:00+02:00"];
    assert_all_read_as(Pipeline::csv, &[csv], &rows).await;
}

#[tokio::test]
async fn a_header_may_have_years_or_an_unnamed_index() {
    for (text, last_column, first_row) in [
        ("id,name,2024\n1,a,2.5\n2,b,3.5", "2024", "1|a|2.5"),
        ("country,2023,2024\nPeru,5,6\nChad,7,8", "2024", "Peru|5|6"),
        (",text\n0,x\n1,y", "text", "0|x"),
        ("desk,NA,1999\nlamp,4,25", "column 3", "desk||1999"),
        ("desk,-,1999\nlamp,4,25", "column 3", "desk|-|1999"),
        ("rent,2000,2000\nfood,300,280", "column 3", "rent|2000|2000"),
        ("Ada,2020-01-01,2021-03-04\nBo,,", "column 3", "Ada|2020-01-01|2021-03-04"),
        ("Ada,1950,2001\nBo,1960,2011", "column 3", "Ada|1950|2001"),
    ] {
        let folder = Folder::new();
        folder.run(Pipeline::csv(folder.write("a.csv", text))).await.unwrap();
        folder.output().await.column(last_column).unwrap();
        assert_eq!(folder.lines().await[0], first_row);
    }
}

#[tokio::test]
async fn a_point_that_may_separate_thousands_stays_text() {
    assert_all_read_as(Pipeline::csv, &["a;b\nx;1.250\ny;900"], &["x|1.250", "y|900"]).await;
}
