//! The bench `stream_keys`: a window of a day for each of many cards, from a file to files.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, BufWriter, Write};
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::Duration;

use rivals_harness::{Outcome, Sample, Unit};
use serde::Deserialize;

const MIDNIGHT: u64 = 1_700_006_400_000;
/// The events span less than a day.
const SPAN_MS: u64 = 80_000_000;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
struct Day {
    n: u64,
    total: u64,
    most: u64,
}

#[derive(Deserialize)]
struct Row {
    card: String,
    #[serde(flatten)]
    day: Day,
}

/// Runs a side, which gets its input and a folder for its results, and prints its seconds. Returns its rate, and
/// the peak memory of all its processes for each card.
pub(crate) fn measure(mut side: Command, scale: f64, folder: &Path) -> Outcome<Vec<Sample>> {
    let (cards, input, output) =
        ((2e6 * scale) as u64, folder.join("in.jsonl"), folder.join("out"));
    let expected = write_payments(&input, cards)?;
    let mut child = side.arg(input).arg(&output).stdout(Stdio::piped()).spawn()?;
    let mut peak_bytes = 0;
    while child.try_wait()?.is_none() {
        peak_bytes = peak_bytes.max(resident_bytes(&child.id().to_string()));
        sleep(SAMPLE_INTERVAL);
    }
    let ended = child.wait_with_output()?;
    if !ended.status.success() {
        return Err(format!("{side:?} ended with {}", ended.status).into());
    }
    check_results(&output, expected)?;
    let seconds: f64 = String::from_utf8(ended.stdout)?.trim().parse()?;
    Ok(vec![
        Sample::new(2.0 * cards as f64 / seconds, Unit::EventsPerSecond),
        Sample::new(peak_bytes as f64 / cards as f64, Unit::Bytes),
    ])
}

/// Writes two payments for each card, and returns the day of each.
fn write_payments(path: &Path, cards: u64) -> Outcome<Vec<Day>> {
    let mut days = vec![Day::default(); cards as usize];
    let mut file = BufWriter::new(File::create(path)?);
    for id in 0..2 * cards {
        let (time, card, cents) =
            (MIDNIGHT + id * SPAN_MS / (2 * cards), id * 7_919 % cards, id % 997);
        writeln!(file, r#"{{"time":{time},"card":"card-{card}","cents":{cents}}}"#)?;
        let day = &mut days[card as usize];
        *day = Day { n: day.n + 1, total: day.total + cents, most: day.most.max(cents) };
    }
    file.into_inner()?.sync_all()?;
    Ok(days)
}

fn check_results(folder: &Path, mut expected: Vec<Day>) -> Outcome<()> {
    for file in fs::read_dir(folder)? {
        for line in BufReader::new(File::open(file?.path())?).lines() {
            let Row { card, day } = serde_json::from_str(&line?)?;
            let number: usize = card.trim_start_matches("card-").parse()?;
            if expected.get_mut(number).map(std::mem::take).as_ref() != Some(&day) {
                return Err(format!("{card} has the wrong or repeated result {day:?}").into());
            }
        }
    }
    match expected.iter().position(|day| day.n > 0) {
        Some(card) => Err(format!("card-{card} has no result").into()),
        None => Ok(()),
    }
}

/// Returns the memory of a process and all its descendants. A process that has just ended has none.
fn resident_bytes(process: &str) -> u64 {
    let status = fs::read_to_string(format!("/proc/{process}/status")).unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let kib = line.and_then(|it| it.trim_end_matches("kB").trim().parse().ok()).unwrap_or(0);
    let threads = fs::read_dir(format!("/proc/{process}/task")).into_iter().flatten().flatten();
    let children: String =
        threads.filter_map(|it| fs::read_to_string(it.path().join("children")).ok()).collect();
    1_024 * kib + children.split_whitespace().map(resident_bytes).sum::<u64>()
}
