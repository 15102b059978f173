//! What a source of files tells a person: the files that it leaves out, and where a record is.

use std::fs::{self, File};
use std::time::{Duration, SystemTime};

use mobula_connectors::{Input, LinesInput, Rest};
use mobula_node::testing::eventually;
use mobula_streams::{Sink, Source};
use serde_json::{Value, json};

use super::support::*;

#[tokio::test]
async fn files_of_lines_that_are_left_out_are_named_once() {
    let folder = Folder::new();
    for name in ["1.jsonl", "2.jsonl.part", "_3.jsonl", ".hidden", "Thumbs.db"] {
        folder.append(name, "1\n");
    }
    folder.append("_SUCCESS", "");
    let [unfinished, skipped] = ["2.jsonl.part", "_3.jsonl"].map(|it| folder.join(it));
    let (unfinished, skipped) = (unfinished.display(), skipped.display());
    for (input, start) in [
        (LinesInput::new(folder.path()), format!("2 files are left out: {unfinished}, {skipped};")),
        (following(folder.path()), format!("{skipped} is left out;")),
    ] {
        let mut reader = open(&input, None).await.unwrap();
        let warnings = reader.take_warnings();
        assert!(warnings.len() == 1 && warnings[0].starts_with(&start), "{warnings:?}");
        drain(&mut reader).await.unwrap();
        assert_eq!(reader.take_warnings(), [""; 0]);
    }
}

#[tokio::test]
async fn an_edit_that_keeps_the_size_of_a_file_has_a_warning_also_after_a_restart() {
    for name in ["earlier", "latest"] {
        let (folder, lines) = (Folder::new(), "1\n".repeat(600));
        folder.append("earlier", &lines);
        folder.append("latest", &lines);
        let input = following(folder.path());
        let mut reader = open(&input, None).await.unwrap();
        let position = drain(&mut reader).await.unwrap().1.pop();
        let restarted = async || open(&input, position.as_deref()).await.unwrap().take_warnings();
        assert_eq!((reader.take_warnings(), restarted().await), (vec![], vec![]));

        let edited = folder.append(".edited", lines.replacen('1', "2", 1));
        let later = SystemTime::now() + Duration::from_secs(1);
        File::open(&edited).unwrap().set_modified(later).unwrap();
        fs::rename(edited, folder.join(name)).unwrap();
        let warning = eventually(async || {
            assert_eq!(drain(&mut reader).await.unwrap().0, [""; 0]);
            reader.take_warnings().pop()
        })
        .await;
        assert!(warning.contains(&format!("{name} was written")), "{warning}");
        assert_eq!((reader.take_warnings(), restarted().await), (vec![], vec![warning]));
    }
}

#[tokio::test]
async fn an_old_file_that_is_moved_in_while_a_larger_one_is_deleted_has_a_warning() {
    let folder = Folder::new();
    for name in ["1", "3", "4"] {
        folder.append(name, "1\n2\n");
    }
    let input = LinesInput::new(folder.path());
    let position = read(&input, None).await.unwrap().1.pop();
    let restarted = async || open(&input, position.as_deref()).await.unwrap().take_warnings();
    fs::remove_file(folder.join("1")).unwrap();
    assert_eq!(restarted().await, [""; 0]);
    // The clock of the file system may not have ticked yet.
    let warning = eventually(async || {
        let old = folder.append(".old", "1\n");
        File::open(&old).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
        fs::rename(old, folder.join("2")).unwrap();
        restarted().await.pop()
    })
    .await;
    assert!(warning.contains("2 was written or moved in"), "{warning}");
}

#[tokio::test]
async fn a_line_of_an_earlier_file_is_located_after_a_restart() {
    let folder = Folder::new();
    let first = folder.append("a", "1\n\n2\n");
    folder.append("b", "3\n");
    let input = LinesInput::new(folder.path());
    let stored = include_str!("../../fixtures/folder-position.json");
    let mut position: Value = read(&input, None).await.unwrap().1[2].parse().unwrap();
    // These depend on the file system.
    (position["version"], position["earlier"]["modified_ns"]) = (json!([0, 0]), json!(0));
    position["earlier"].as_object_mut().unwrap().remove("changed_ns").unwrap();
    assert_eq!(position, stored.parse::<Value>().unwrap());

    folder.append("c", "4\n");
    let mut reader = open(&input, Some(stored)).await.unwrap();
    assert_eq!(drain(&mut reader).await.unwrap().0, ["4"]);
    assert_eq!(reader.locate(0, 3), format!("{}, line 3", first.display()));
}

#[tokio::test]
async fn an_unfinished_line_is_unread_input_for_a_while() {
    let folder = Folder::new();
    let input = following(&folder.append("a", "1"));
    assert!(!input.comes_in_batches() && following(folder.path()).comes_in_batches());
    let began = std::time::Instant::now();
    let mut reader = open(&input, None).await.unwrap();
    eventually(async || reader.fetch(0, 1).await.unwrap().rest == Rest::CaughtUp).await;
    assert!(began.elapsed().as_secs() >= 1);
}

#[tokio::test]
async fn a_table_without_a_time_is_named_beside_a_history() {
    let folder = Folder::new();
    let lines = |name| Source::<i64>::json_lines(folder.append(name, "5\n"));
    let untimed = run(lines("events").time(|it| *it).merge(lines("table")).into()).await.unwrap();
    assert!(untimed.warnings[0].contains("table has no `time`"), "{untimed:?}");
    let untimed = run(lines("old").then(9, lines("new")).into()).await.unwrap();
    assert!(untimed.warnings[0].contains("old has no `time`"), "{untimed:?}");
    let both = lines("a").time(|it| *it).merge(lines("b").time(|_| 0));
    assert_eq!(run(both.into()).await.unwrap().warnings, [""; 0]);
}

#[tokio::test]
async fn nan_is_null_as_in_pipelines() {
    let [input, output] = std::array::from_fn(|_| Folder::new());
    let source = Source::<(Option<f64>, String)>::json_lines(input.append("a", r#"[NaN,"\"NaN"]"#));
    run(source.write(Sink::json_lines(output.path()))).await.unwrap();
    assert_eq!(output.text(), "[null,\"\\\"NaN\"]\n");
}

#[cfg(feature = "tables")]
#[tokio::test]
async fn sorted_tables_keep_their_warnings_and_the_places_of_their_rows() {
    let folder = Folder::new();
    let a = folder.append("a.csv", "Title\n\nn,text\n1,x\n2,\"two\nlines\"\n3\n4,y\n");
    let b = folder.append("b.csv", "n,text\n5,z\n");
    folder.append("c.txt", "n,text\n6,z\n");
    let mut origin = open(&mobula_connectors::TableInput::csv(folder.path()), None).await.unwrap();
    let (mut sorter, mut rest) = (mobula_connectors::Sorter::new(1 << 10), Rest::More);
    while rest == Rest::More {
        let fetched = origin.fetch(0, 2).await.unwrap();
        for mut record in fetched.records {
            record.time = Some(-(record.offset as i64));
            sorter.add(&record).unwrap();
        }
        rest = fetched.rest;
    }
    let mut sorted = sorter.finish(origin, None).unwrap();
    let records = sorted.fetch(0, 9).await.unwrap().records;
    let places: Vec<_> = records.iter().map(|it| sorted.locate(0, it.offset)).collect();
    let expected = [(&a, 7), (&b, 2), (&a, 8), (&a, 5), (&a, 4)];
    assert_eq!(places, expected.map(|(file, line)| format!("{}, line {line}", file.display())));
    let warnings = sorted.take_warnings().join("\n");
    assert!(
        warnings.contains("c.txt is left out") && warnings.contains("as a title"),
        "{warnings}"
    );
}
