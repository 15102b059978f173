//! Stages that have changed, and folders of earlier releases.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, SystemTime};

use mobula_data::{DataError, Job, Pipeline, Report};
use mobula_node::Node;

use crate::support::{Folder, fail_on, keep, numbers};

/// `id` and `5`. The plans have its size.
const STORED_GZIP: &[u8] = b"\x1f\x8b\x08\x00\x00\x00\x00\x00\x00\x03\xcb\x4c\xe1\x32\xe5\x02\x00\x0b\x2c\x37\xa9\x05\x00\x00\x00";

async fn run(
    folder: &Folder,
    pipeline: Pipeline,
    how: fn(Job) -> Job,
) -> Result<Report, DataError> {
    how(pipeline.write_parquet(folder.path("out"))).run(&Node::local()).await
}

/// The test runs itself again, since it needs a program with an argument that names a file.
#[tokio::test]
async fn a_changed_file_in_the_arguments_of_the_program_is_noted() {
    let folder = Folder::new();
    let Ok(model) = std::env::var("NAMED_MODEL") else {
        let model = folder.write("model=1", "old");
        let mut again = Command::new(std::env::current_exe().unwrap());
        again.arg("a_changed_file_in_the_arguments").arg(format!("--skip={}", model.display()));
        again.arg("--skip").arg(&model);
        let output = again.env("NAMED_MODEL", model).output().unwrap();
        return assert!(String::from_utf8_lossy(&output.stdout).contains("1 passed"), "{output:?}");
    };
    let notes =
        async |how| run(&folder, numbers(0..8).map(keep(|_| true)), how).await.unwrap().notes;
    for _ in 0..2 {
        assert_eq!(notes(|job| job).await, [""; 0]);
    }
    let modified = |path: &Path| fs::metadata(path).unwrap().modified().unwrap();
    while modified(model.as_ref()) <= modified(&folder.path("out/_plan.json")) {
        fs::write(&model, "new").unwrap();
    }
    let noted = notes(|job| job).await;
    let changed = format!("{model} has changed");
    assert_eq!(noted.iter().filter(|it| it.starts_with(&changed)).count(), 2, "{noted:?}");
    assert_eq!(notes(Job::overwrite).await, [""; 0]);
}

/// JR-1, JR-2.
#[tokio::test]
async fn another_version_is_refused_unless_it_replaces_or_may_mix() {
    let folder = Folder::new();
    let even = || numbers(0..8).map(keep(|id| id % 2 == 0)).piece_rows(4);
    let odd = || numbers(0..8).map(keep(|id| id % 2 == 1)).version("odd");
    folder.run(even()).await.unwrap();
    folder.assert_refused(odd(), "stage 1 (map) had the code of the build").await;
    fs::remove_file(folder.path("out/part-000001.parquet")).unwrap();
    folder.assert_refused(odd(), "and now has the version `odd` (`mix_versions` would").await;
    run(&folder, odd(), Job::mix_versions).await.unwrap();
    folder.assert_ids([0, 2, 5, 7]).await;
    folder.assert_refused(even(), "it has rows of several versions").await;

    folder.write("out/notes.txt", "mine");
    let broken = numbers(0..8).map(|batch| batch.select(&["name"]));
    assert!(run(&folder, broken, Job::overwrite).await.is_err());
    folder.assert_ids([0, 2, 5, 7]).await;
    for _ in 0..2 {
        assert_eq!(run(&folder, odd(), Job::overwrite).await.unwrap().pieces_written, 1);
        folder.assert_ids([1, 3, 5, 7]).await;
    }
    assert!(folder.path("out/notes.txt").exists());
    folder.write("out/mine.parquet", "");
    let refusal = run(&folder, odd(), Job::overwrite).await.unwrap_err().to_string();
    assert!(refusal.contains("no job has written mine.parquet"), "{refusal}");
    assert!(folder.path("out/part-000000.parquet").exists());
    let both = run(&folder, odd(), |job| job.overwrite().mix_versions()).await;
    assert!(matches!(both, Err(DataError::Invalid(_))));
}

/// JR-3.
#[tokio::test]
async fn code_that_has_finished_no_piece_is_simply_corrected() {
    let folder = Folder::new();
    let job =
        |is_bad, version| numbers(0..8).map(fail_on(is_bad)).version(version).bad_rows_max(0.0);
    folder.assert_refused(job(|id| id == 3, 1), "3 is unlucky").await;
    folder.run(job(|_| false, 2)).await.unwrap();
    folder.assert_ids(0..8).await;
}

/// DW-3.
#[tokio::test]
async fn a_part_from_the_job_that_was_replaced_is_noticed() {
    let (folder, part) = (Folder::new(), "out/part-000000.parquet");
    folder.run(numbers(0..8)).await.unwrap();
    let late = fs::read(folder.path(part)).unwrap();
    run(&folder, numbers(0..9), Job::overwrite).await.unwrap();
    folder.write(part, late);
    folder.assert_refused(numbers(0..9), "part-000000.parquet is from a job that").await;
}

#[tokio::test]
async fn a_folder_of_each_format_continues_under_its_own_rules() {
    let later = &["5|", "1|2023", "2|2023"];
    let formats: [(_, &[_]); 3] = [(1, &["3", "4", "1", "2"]), (2, later), (3, later)];
    for (format, lines) in formats {
        let folder = Folder::new();
        for (name, content) in [
            ("in/year=2023/a.csv", b"id\n1\n2\n".to_vec()),
            ("in/_b.csv", b"id\n3\n4\n".to_vec()),
            ("in/c.csv.gz", STORED_GZIP.to_vec()),
        ] {
            let file = File::open(folder.write(name, content)).unwrap();
            file.set_modified(SystemTime::UNIX_EPOCH + Duration::from_secs(1_000_000_000)).unwrap();
        }
        let fixture =
            Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/fixtures/format-{format}"));
        let plan = fs::read_to_string(fixture.join("_plan.json")).unwrap();
        folder.write(
            "out/_plan.json",
            plan.replace("\"in/", &format!("\"{}", folder.path("in/").display())),
        );
        fs::copy(fixture.join("part-000000.parquet"), folder.path("out/part-000000.parquet"))
            .unwrap();
        let report = folder.run(Pipeline::csv(folder.path("in"))).await.unwrap();
        assert_eq!((report.pieces, report.pieces_written), (2, 1));
        assert_eq!(folder.lines().await, lines);
    }
}

/// Makes a plan look like one of a release that guessed encodings.
fn remove_strictness(plan: &Path) {
    let mut fields: serde_json::Map<_, _> =
        serde_json::from_slice(&fs::read(plan).unwrap()).unwrap();
    assert_eq!(fields.remove("strict_encoding"), Some(true.into()));
    fs::write(plan, serde_json::to_vec(&fields).unwrap()).unwrap();
}

#[tokio::test]
async fn a_job_whose_first_step_was_begun_with_the_guess_of_encodings_continues_with_it() {
    let folder = Folder::new();
    let first = Pipeline::csv(folder.write("a.csv", "name\nZoë\n")).map(Ok);
    let second = Pipeline::csv(folder.write("b.csv", b"name\nS\xf8ren\n")).map(Ok);
    let both = first.union(second);
    folder.assert_refused(both.clone(), "b.csv: line 2: expected UTF-8").await;
    remove_strictness(&folder.path("out/.steps/1/_plan.json"));
    folder.run(both).await.unwrap();
    assert_eq!(folder.lines().await, ["Zoë", "Søren"]);
}

#[tokio::test]
async fn a_new_folder_refuses_another_encoding_in_a_file_that_is_appended() {
    let folder = Folder::new();
    folder.write("in/a.csv", "name\nZoë\n");
    folder.run(Pipeline::csv(folder.path("in"))).await.unwrap();
    folder.write("in/b.csv", b"name\nS\xf8ren\n");
    let refusal = run(&folder, Pipeline::csv(folder.path("in")), Job::append).await.unwrap_err();
    assert!(refusal.to_string().contains("b.csv: line 2: expected UTF-8"), "{refusal}");
}

#[tokio::test]
async fn text_is_read_by_the_earlier_rules_in_an_earlier_folder() {
    let folder = Folder::new();
    let text = b"region,2022,x\n\"a\" b,\"38,40\",\"c\r\nd\"\n\xc0\xc1\xc2\xc3,1.899,e\n";
    let file = folder.write("a.csv", text);
    File::open(&file).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
    let plan = serde_json::json!({
        "format": 1,
        "id": "1",
        "job": {"input": "CSV", "files": {file.to_str().unwrap(): [text.len(), 0]}, "stages": []},
        "columns": ["column 1: Utf8", "column 2: Float64", "column 3: Utf8"],
        "cuts": [0, 3],
    });
    folder.write("out/_plan.json", plan.to_string());
    folder.run(Pipeline::csv(file)).await.unwrap();
    assert_eq!(folder.lines().await, ["region|2022.0|x", "a b|38.4|c\nd", "ÀÁÂÃ|1899.0|e"]);
}
