//! Makes a vector of every text file of a folder: batch inference, offline, and restartable.
//!
//! Readers count the 3-grams of texts on the processor, an embedder takes many texts at a time through two
//! layers on a device. At most so many files are under way as the window has room for. What is done stands
//! in the results, and is not done again by the next run. The layers come from a seed: this is no learned
//! model, and shows only how one is served. With `--model`, a pipeline makes real embeddings instead.
//!
//! `reader.rs` and `embedder.rs` have the actors.

// An example exports nothing: `pub` marks what a module offers to the others.
#![allow(unreachable_pub)]

mod embedder;
mod flags;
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
use futures::{StreamExt, stream};
use indicatif::{ProgressBar, ProgressStyle};
use mobula::actors::Retry;
use mobula::prelude::*;

use embedder::{Embedder, EmbedderMethods, EmbedderRef, VRAM_BYTES};
use flags::Flags;
use layers::embedding;
use reader::{Reader, ReaderMethods, ReaderRef};
use report::{Report, Skipped};
use results::Results;

/// Files that are under way: what bounds the memory of a run.
const WINDOW: usize = 64;
/// Every file of so many is compared with a plain loop.
const CHECKED_OF: usize = 16;
/// How long a file may wait for its turn, a restart of the embedder included.
const DONE_WITHIN: Duration = Duration::from_secs(120);
const RESTARTS_MAX: u32 = 5;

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
    let differs = "not all vectors are those of the plain loop";
    outcome::end(run(&flags).await, flags.json, |report| report.exact, differs)
}

async fn run(flags: &Flags) -> Result<Report, Fault> {
    let folder = flags.folder.clone().unwrap_or_default();
    let (mut left, skipped) = reader::files(&folder)
        .map_err(|error| format!("{} cannot be looked through: {error}", folder.display()))?;
    let unusable = |error| format!("the results cannot be read or written: {error}");
    let mut results = Results::open(&flags.out).map_err(unusable)?;
    left.retain(|file| *file != flags.out);
    let files = left.len();
    left.retain(|file| !results.has(file));

    let node = Node::local();
    let threads = std::thread::available_parallelism().map_or(1, |threads| threads.get() as u32);
    let readers = node.supervised(Reader::spec(Reader).blocking()).replicas(threads).await?;
    let needs = Demand::device(1.0).vram(VRAM_BYTES).prefer(DeviceKind::Cuda);
    let embedder = node.supervised(Embedder::spec(()).needs(needs).on_thread());
    let embedder = embedder.intensity(RESTARTS_MAX, DONE_WITHIN).await?;
    let device = embedder.device().timeout(DONE_WITHIN).await?;

    let done_before = files - left.len();
    let mut report =
        Report { device, files, done_before, skipped, exact: true, ..Report::default() };
    let style = ProgressStyle::with_template("{bar:40} {pos} of {len} files, {eta} left")?;
    let (bar, began) = (ProgressBar::new(left.len() as u64).with_style(style), Instant::now());
    let start =
        |(number, file)| tokio::spawn(embed(readers.clone(), embedder.clone(), number, file));
    let mut outcomes = stream::iter(left).enumerate().map(start).buffer_unordered(WINDOW);
    while let Some(outcome) = outcomes.next().await {
        match outcome?? {
            Outcome::Embedded { file, vector, is_exact } => {
                results.add(&file, &vector).map_err(unusable)?;
                report.embedded += 1;
                report.exact &= is_exact;
            }
            Outcome::Skipped(skipped) => report.skipped.push(skipped),
        }
        bar.inc(1);
    }
    bar.finish_and_clear();
    report.files_per_s = report.embedded as f64 / began.elapsed().as_secs_f64();
    node.stop().await;
    Ok(report)
}

enum Outcome {
    Embedded { file: PathBuf, vector: Vec<f32>, is_exact: bool },
    Skipped(Skipped),
}

/// Takes a file through both stages.
async fn embed(
    readers: ReaderRef,
    embedder: EmbedderRef,
    number: usize,
    file: PathBuf,
) -> Result<Outcome, CallError> {
    let grams = match readers.count(file.clone()).timeout(DONE_WITHIN).await? {
        Ok(grams) => grams,
        Err(why) => return Ok(Outcome::Skipped(Skipped::new(&file, why))),
    };
    // An embedder that crashes loses its batch, so its next run is asked again.
    let ask = || embedder.embed(grams.clone()).timeout(DONE_WITHIN);
    let vector = Retry::retries(RESTARTS_MAX).idempotent().run(ask).await?;
    let is_exact = !number.is_multiple_of(CHECKED_OF) || vector == embedding(&grams);
    Ok(Outcome::Embedded { file, vector, is_exact })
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
            encoding: None,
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
        assert!(run(&flags).await.err().unwrap().to_string().contains("another run writes there"));
        drop(other);

        let letter = Flags { out: folder.join("within/7.txt"), ..flags };
        let before = std::fs::read(&letter.out).unwrap();
        assert!(run(&letter).await.err().unwrap().to_string().contains("holds something else"));
        assert_eq!(std::fs::read(&letter.out).unwrap(), before, "it was no file of results");
        std::fs::remove_dir_all(&folder).unwrap();
    }
}
