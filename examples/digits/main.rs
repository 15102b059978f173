//! Digits classified by scikit-learn, in Python processes that are killed at random all the while.
//!
//! One process trains a model and says what it takes each image for. The others get the model, and
//! batches of images from actors in Rust. Then an actor in Rust evaluates the same model. All answers
//! must be equal.
//!
//! ```text
//! python3 -m venv target/venv && target/venv/bin/pip install scikit-learn
//! cargo run --release --example digits
//! ```

// An example exports nothing: `pub` marks what a module offers to the others.
#![allow(unreachable_pub)]

mod failure;
mod feeder;
mod flags;
mod linear;
mod messages;
#[path = "../common/outcome.rs"]
mod outcome;
#[path = "../common/output.rs"]
mod output;
mod pool;
mod report;

use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use mobula::machine::Rng;
use mobula::prelude::*;
use mobula::process::Program;
use tokio::task::JoinSet;

use failure::Failure;
use feeder::{Fed, Feeder, FeederMsg};
use flags::Flags;
use messages::{Lesson, PIXELS, TeacherMsg};
use pool::Pool;
use report::Report;

/// Images that are classified at a time.
const BATCH: usize = 50;
const FEEDERS: usize = 4;
/// How long a batch may take, kills included.
const FED_WITHIN: Duration = Duration::from_secs(300);

#[tokio::main]
async fn main() -> ExitCode {
    let flags = Flags::parse();
    let result = run(&flags).await;
    outcome::end(result, flags.json, |report| report.exact, "not all answers are equal")
}

async fn run(flags: &Flags) -> Result<Report, Failure> {
    let node = Node::local();
    let teacher = node.spawn(program(flags, "teacher.py").spec::<TeacherMsg, _>(())).await;
    let lesson = teacher.map_err(Failure::Python)?.call(TeacherMsg::Lesson).await?;
    if lesson.images.data.0.len() != lesson.answers.data.0.len() * PIXELS {
        return Err(Failure::Images);
    }
    let program = program(flags, "classifier.py");
    let pool = Pool::start(&node, &program, &lesson, flags.processes, flags.kills).await?;
    let mut feeders = Vec::new();
    for _ in 0..FEEDERS {
        feeders.push(node.spawn(Feeder::spec(pool.classifiers.clone())).await?);
    }

    let random = Rng::new(flags.seed);
    let killing = tokio::spawn(pool::kill(pool.classifiers.clone(), flags.kills, random));
    let (mut passes, mut again, mut wrong) = (0, 0, 0);
    let mut is_last = false;
    while !is_last {
        // One more when all kills are over.
        is_last = killing.is_finished();
        let (answers, sent_again) = classify(&feeders, &lesson).await?;
        wrong += differences(&answers, &lesson);
        again += sent_again;
        passes += 1;
    }
    killing.await??;
    let restarts = pool.settled().await?;
    let wrong_in_rust = differences(&linear::answers(&node, &lesson).await?, &lesson);
    pool.stop().await;
    node.stop().await;
    Ok(Report {
        images: lesson.answers.data.0.len(),
        accuracy: lesson.accuracy,
        processes: flags.processes,
        kills: flags.kills,
        restarts,
        passes,
        again,
        wrong,
        wrong_in_rust,
        exact: wrong + wrong_in_rust == 0,
    })
}

/// A script of this example, with the package `mobula` of this repository.
fn program(flags: &Flags, script: &str) -> Program {
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/examples/digits/");
    Program::new(flags.python())
        .arg(format!("{folder}{script}"))
        .env("PYTHONPATH", concat!(env!("CARGO_MANIFEST_DIR"), "/python"))
}

/// Has all images classified: the answers, and how many batches had to be sent again.
async fn classify(
    feeders: &[ActorRef<FeederMsg>],
    lesson: &Lesson,
) -> Result<(Vec<u8>, u64), Failure> {
    let mut answers = vec![u8::MAX; lesson.answers.data.0.len()];
    let mut batches = JoinSet::new();
    for (feeder, first) in feeders.iter().cycle().zip((0..answers.len()).step_by(BATCH)) {
        let images = lesson.images.images(first, BATCH.min(answers.len() - first));
        let feeder = feeder.clone();
        batches.spawn(async move {
            let fed =
                feeder.call(|reply| FeederMsg::Feed(images, reply)).timeout(FED_WITHIN).await?;
            Ok::<_, Failure>((first, fed))
        });
    }
    let mut sent_again = 0;
    while let Some(batch) = batches.join_next().await {
        let (first, Fed { answers: digits, again }) = batch??;
        answers.iter_mut().skip(first).zip(digits).for_each(|(answer, digit)| *answer = digit);
        sent_again += again;
    }
    Ok((answers, sent_again))
}

/// How many answers are not those that Python gave alone.
fn differences(answers: &[u8], lesson: &Lesson) -> usize {
    answers.iter().zip(&lesson.answers.data.0).filter(|(ours, theirs)| ours != theirs).count()
}
