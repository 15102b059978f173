//! Folders as sinks and archives.

use std::time::Duration;

use mobula_connectors::{FileOutput, Output};
use mobula_node::testing::eventually;
use mobula_streams::{Sink, Source};

use super::support::*;

#[tokio::test]
async fn a_file_appears_with_its_checkpoint() {
    let folder = Folder::new();
    let output = FileOutput::json_lines(folder.path());
    let mut writer = output.open(NAME).await.unwrap();
    writer.write(3, &items(&["1", "{\r\n}"])).await.unwrap();
    assert_eq!(folder.text(), "");
    writer.publish(5).await.unwrap();
    writer.publish(6).await.unwrap();
    assert_eq!(folder.names(), ["00000000000000000005-test.jsonl"]);
    assert_eq!(folder.text(), "1\n{}\n");
    assert_eq!(output.open(NAME).await.unwrap().delivered(), Some(5));
}

#[tokio::test]
async fn a_new_writer_removes_the_unfinished_file_of_an_old_one() {
    let folder = Folder::new();
    let output = FileOutput::json_lines(folder.path());
    let mut old = output.open(NAME).await.unwrap();
    old.write(1, &items(&["1"])).await.unwrap();
    assert_eq!(output.open(NAME).await.unwrap().delivered(), None);
    assert!(folder.names().is_empty());
    assert!(!old.publish(1).await.unwrap_err().is_permanent());
}

#[tokio::test]
async fn a_second_writer_neither_replaces_nor_repeats_a_file() {
    let cases = [
        (NAME, "1", None),
        (NAME, "2", Some("other content")),
        ("other", "1", Some("another stream")),
    ];
    for (stream, value, refusal) in cases {
        let folder = Folder::new();
        let output = FileOutput::json_lines(folder.path());
        let mut second = output.open(stream).await.unwrap();
        deliver(&output, &["1"]).await.unwrap();
        second.write(1, &items(&[value])).await.unwrap();
        match refusal {
            Some(cause) => assert_refused(second.publish(1).await, cause),
            None => second.publish(1).await.unwrap(),
        }
        assert_eq!((folder.names().len(), &*folder.text()), (1, "1\n"));
    }
}

#[tokio::test]
async fn a_second_run_into_a_folder_is_refused() {
    let folder = Folder::new();
    let path = folder.append("a", "1\n");
    let stream = || Source::<u8>::json_lines(&path).write(Sink::json_lines(folder.join("new/out")));
    run(stream()).await.unwrap();
    assert_fails(stream(), "an earlier run").await;
    assert_fails(stream().write(Sink::json_lines(folder.join("new/./out/"))), "written twice")
        .await;
}

#[tokio::test]
async fn an_archive_repeats_the_order_of_late_events() {
    let [input, archive, first, second] = std::array::from_fn(|_| Folder::new());
    input.append("a", "1000\n990\n5000\n7\n6000\n");
    let live = Source::<i64>::json_lines(input.path()).archive(archive.path());
    for (source, output) in [(live, &first), (Source::archived(archive.path()), &second)] {
        run(source.time(|it| *it).write(Sink::json_lines(output.path()))).await.unwrap();
        assert_eq!(output.text(), "990\n1000\n7\n5000\n6000\n");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_line_is_written_once_across_restarts() {
    let [journal, input, output] = std::array::from_fn(|_| Folder::new());
    for (file, lines) in [("a", "1\n2\n"), ("a", "3\n"), ("b", "4\n")] {
        let stream =
            Source::<u8>::json_lines(input.path()).follow().write(Sink::json_lines(output.path()));
        let node = journal.start(stream.checkpoint_interval(Duration::from_millis(20))).await;
        input.append(file, lines);
        eventually(async || output.text().ends_with(lines)).await;
        node.stop().await;
    }
    assert_eq!(output.text(), "1\n2\n3\n4\n");
}

#[tokio::test]
async fn nan_and_infinity_become_null_with_a_warning_and_none_has_no_warning() {
    for (fraction, written) in [("[0,0]", "null"), ("[1,0]", "null"), ("[1,2]", "0.5")] {
        let [input, output] = std::array::from_fn(|_| Folder::new());
        let path = input.append("a", format!("[1,1]\n{fraction}\n"));
        let results = Source::<(f32, f32)>::json_lines(path).map(|(a, b)| (None::<u8>, [a / b]));
        let status = run(results.write(Sink::json_lines(output.path()))).await.unwrap();
        assert_eq!(output.text(), format!("[null,[1.0]]\n[null,[{written}]]\n"));
        let warnings = status.warnings.concat();
        assert_eq!(warnings.contains("in place of NaN"), written == "null", "{warnings}");
    }
}
