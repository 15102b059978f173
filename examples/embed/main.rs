//! Makes a vector of every text file of a folder: batch inference, offline, and restartable.
//!
//! Readers count the 3-grams of texts on the processor, an embedder takes many texts at a time through two
//! layers on a device. At most so many files are under way as the window has room for. What is done stands
//! in the results, and is not done again by the next run. The layers come from a seed: this is no learned
//! model, and shows only how one is served. With `--model`, a pipeline makes real embeddings instead.

// An example exports nothing: `pub` marks what a module offers to the others.
#![allow(unreachable_pub)]

mod embedder;
mod failure;
mod layers;
#[cfg(feature = "data")]
mod model;
#[path = "../common/outcome.rs"]
mod outcome;
#[path = "../common/output.rs"]
mod output;
#[cfg(feature = "data")]
#[path = "../common/pipelines.rs"]
mod pipelines;
mod reader;
mod report;
mod results;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Parser;
use clap::builder::ArgPredicate;
use indicatif::{ProgressBar, ProgressStyle};
use mobula::prelude::*;
use tokio::task::JoinSet;

use embedder::{Embedder, EmbedderMsg, VRAM_BYTES};
use failure::Failure;
use layers::{Grams, embedding};
use reader::{Reader, ReaderMsg, Skip};
use report::{Report, Skipped};
use results::Results;

/// Files that are under way: what bounds the memory of a run.
const WINDOW: usize = 64;
/// Every file of so many is compared with a plain loop.
const CHECKED_OF: usize = 16;
/// How long a file may wait for its turn, a restart of the embedder included.
const DONE_WITHIN: Duration = Duration::from_secs(120);
const RESTARTS_MAX: u32 = 5;

/// Makes a vector of 256 numbers of every text file of a folder. The layers come from a seed: the
/// vectors mean nothing, unless --model names a real model.
#[derive(Clone, Debug, Parser)]
#[command(name = "embed")]
struct Flags {
    /// The folder; those within it are looked through as well
    #[arg(required_unless_present = "model")]
    folder: Option<PathBuf>,
    /// Embed each line of the .txt, .md and .log files with this model, such as all-MiniLM-L6-v2, and
    /// write Parquet to the folder --out, by default `embeddings`. Needs the feature `data`
    #[arg(long, value_name = "NAME")]
    model: Option<String>,
    /// Where the vectors go, a JSON object a line; those that are there are not made again
    #[arg(long, value_name = "FILE", default_value = "embeddings.jsonl")]
    #[arg(default_value_if("model", ArgPredicate::IsPresent, "embeddings"))]
    out: PathBuf,
    /// Print the result as one JSON object on the last line
    #[arg(long)]
    json: bool,
}

/// The actors that do the work.
#[derive(Clone)]
struct Stages {
    readers: Vec<ActorRef<ReaderMsg>>,
    embedder: ActorRef<EmbedderMsg>,
}

/// What became of a file.
type Done = (PathBuf, Result<Vec<f32>, Skip>, bool);

#[tokio::main]
async fn main() -> ExitCode {
    let flags = Flags::parse();
    if let Some(name) = &flags.model {
        #[cfg(feature = "data")]
        let result = model::run(&flags, name).await;
        #[cfg(not(feature = "data"))]
        let result = Err::<Report, _>(format!("to run {name}, build with `--features data`"));
        return outcome::end(result, flags.json, |_| true, "");
    }
    let result = run(&flags).await;
    outcome::end(
        result,
        flags.json,
        |report| report.exact,
        "not all vectors are those of the plain loop",
    )
}

async fn run(flags: &Flags) -> Result<Report, Failure> {
    let folder = flags.folder.clone().unwrap_or_default();
    let (all, closed) =
        reader::files(&folder, &flags.out).map_err(|error| Failure::Folder(folder, error))?;
    let mut results = Results::open(&flags.out)?;
    let files = all.len();
    let left: Vec<PathBuf> = all.into_iter().filter(|file| !results.has(file)).collect();
    let node = Node::local();
    let (tree, stages) = start(&node).await?;
    let device = stages.embedder.call(EmbedderMsg::Device).timeout(DONE_WITHIN).await?;
    let done_before = files - left.len();
    let mut report = Report { files, done_before, skipped: closed, ..Report::new(device) };
    let bar = ProgressBar::new(left.len() as u64).with_style(style());
    let (began, mut underway) = (Instant::now(), JoinSet::new());
    for (number, file) in left.into_iter().enumerate() {
        if underway.len() == WINDOW {
            note(underway.join_next().await, &mut results, &mut report, &bar)?;
        }
        underway.spawn(stages.clone().embed(number, file));
    }
    while let Some(done) = underway.join_next().await {
        note(Some(done), &mut results, &mut report, &bar)?;
    }
    bar.finish_and_clear();
    report.files_per_s = report.embedded as f64 / began.elapsed().as_secs_f64();
    tree.stop(DONE_WITHIN).await;
    node.stop().await;
    Ok(report)
}

fn style() -> ProgressStyle {
    let style = ProgressStyle::with_template("{bar:40} {pos} of {len} files, {eta} left");
    style.unwrap_or_else(|_| ProgressStyle::default_bar())
}

/// A reader for each thread that can run, and one embedder, which is started again when it fails.
async fn start(node: &Node) -> Result<(Tree, Stages), Failure> {
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    let needs = Demand::device(1.0).vram(VRAM_BYTES).prefer(DeviceKind::Cuda);
    let spec = Supervisor::spec(Strategy::OneForOne).intensity(RESTARTS_MAX, DONE_WITHIN);
    let tree = node.supervise(spec.child("embedder", Embedder::spec(()).needs(needs))).await?;
    let embedder = tree.child("embedder").ok_or(Failure::Gone)?;
    let mut readers = Vec::new();
    for _ in 0..threads {
        readers.push(node.spawn(Reader::spec(())).await?);
    }
    Ok((tree, Stages { readers, embedder }))
}

/// Writes down what became of a file.
fn note(
    done: Option<Result<Result<Done, Failure>, tokio::task::JoinError>>,
    results: &mut Results,
    report: &mut Report,
    bar: &ProgressBar,
) -> Result<(), Failure> {
    let Some(done) = done else { return Ok(()) };
    let (file, vector, is_exact) = done??;
    match vector {
        Ok(vector) => {
            results.add(&file, &vector)?;
            report.embedded += 1;
        }
        Err(why) => report.skipped.push(Skipped::new(&file, &why)),
    }
    report.exact &= is_exact;
    bar.inc(1);
    Ok(())
}

impl Stages {
    /// Takes a file through both stages, and says whether the vector is what a plain loop makes of it.
    async fn embed(self, number: usize, file: PathBuf) -> Result<Done, Failure> {
        let reader = &self.readers[number % self.readers.len()];
        let read = |reply| ReaderMsg::Count(file.clone(), reply);
        let grams = match reader.call(read).timeout(DONE_WITHIN).await? {
            Ok(grams) => grams,
            Err(why) => return Ok((file, Err(why), true)),
        };
        let vector = self.vector(&grams).await?;
        let is_exact = !number.is_multiple_of(CHECKED_OF) || vector == embedding(&grams);
        Ok((file, Ok(vector), is_exact))
    }

    /// A run of the embedder that ends takes what it had in hand along; its next run is asked again.
    async fn vector(&self, grams: &Grams) -> Result<Vec<f32>, Failure> {
        let mut asked = 0;
        loop {
            let embed = |reply| EmbedderMsg::Embed(grams.clone(), reply);
            match self.embedder.call(embed).timeout(DONE_WITHIN).await {
                Ok(vector) => return Ok(vector),
                Err(error) if asked == RESTARTS_MAX => return Err(error.into()),
                Err(_) => asked += 1,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::ffi::OsStr;
    use std::os::unix::ffi::OsStrExt;

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_run_goes_on_where_the_last_one_ended_and_reports_what_it_skips() {
        let folder = std::env::temp_dir().join(format!("embed-{}", std::process::id()));
        std::fs::create_dir_all(folder.join("within")).unwrap();
        for number in 0..40 {
            let text = format!("text number {number}, {}", "and so on ".repeat(number));
            std::fs::write(folder.join("within").join(format!("{number}.txt")), text).unwrap();
        }
        std::fs::write(folder.join("picture"), [0xff, 0xd8, 0xff, 0xe0]).unwrap();
        std::fs::write(folder.join("empty"), "").unwrap();
        // Not every file system takes such a name.
        let nameless =
            std::fs::write(folder.join(OsStr::from_bytes(b"no\xfftext")), "text").is_ok();
        let flags = Flags {
            folder: Some(folder.clone()),
            model: None,
            out: folder.join("out.jsonl"),
            json: false,
        };
        let first = run(&flags).await.unwrap();
        assert!(first.exact, "{first}");
        assert_eq!(
            (first.files, first.embedded, first.skipped.len()),
            (42 + usize::from(nameless), 40, 2 + usize::from(nameless))
        );

        // As if it had been killed while it wrote.
        let written = std::fs::read(&flags.out).unwrap();
        std::fs::write(&flags.out, &written[..written.len() - 9]).unwrap();
        let second = run(&flags).await.unwrap();
        assert_eq!((second.done_before, second.embedded), (39, 1));
        let lines = |bytes: &[u8]| {
            let mut lines: Vec<_> = bytes.split(|b| *b == b'\n').map(<[u8]>::to_vec).collect();
            lines.sort();
            lines
        };
        assert_eq!(lines(&std::fs::read(&flags.out).unwrap()), lines(&written));

        let other = Results::open(&flags.out).unwrap();
        assert!(run(&flags).await.unwrap_err().to_string().contains("another run writes there"));
        drop(other);

        let letter = Flags { out: folder.join("within/7.txt"), ..flags };
        let before = std::fs::read(&letter.out).unwrap();
        assert!(matches!(run(&letter).await, Err(Failure::Results(_))));
        assert_eq!(std::fs::read(&letter.out).unwrap(), before, "it was no file of results");
        std::fs::remove_dir_all(&folder).unwrap();
    }
}
