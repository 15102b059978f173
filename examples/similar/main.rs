//! Recommends items: of a table of embeddings the rows that are most like what somebody chose.
//!
//! The table is cut into shards, one for each node of a small cluster in this process. Each shard owns
//! its rows on a device, and searches for many callers at a time. A node is killed on the way: its
//! shard continues elsewhere. Every answer is compared with a plain loop over all rows.

// An example exports nothing: `pub` marks what a module offers to the others.
#![allow(unreachable_pub)]

mod crew;
mod failure;
mod flags;
mod npy;
mod oracle;
#[path = "../common/outcome.rs"]
mod outcome;
#[path = "../common/output.rs"]
mod output;
mod search;
mod shard;
mod table;
#[cfg(feature = "data")]
mod texts;

use std::fmt;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Parser;
use mobula::placement::host::detect;
use serde::Serialize;

use crew::Crew;
use failure::Failure;
use flags::Flags;
use oracle::Oracle;
use search::Search;
use table::Table;

/// Searches while a node dies and its shard comes back, and some more.
const SEARCHES_WITH_KILL: usize = 30;

#[tokio::main]
async fn main() -> ExitCode {
    let flags = Flags::parse();
    #[cfg(feature = "data")]
    if let Some(query) = &flags.query {
        return outcome::end(texts::run(&flags, query).await, flags.json, |_| true, "");
    }
    let differs = "not all answers are those of the plain loop";
    outcome::end(run(&flags).await, flags.json, |report| report.exact, differs)
}

async fn run(flags: &Flags) -> Result<Report, Failure> {
    let table = match &flags.input {
        Some(file) => Table::open(file).map_err(|error| Failure::Input(file.clone(), error))?,
        None => Table::seeded(flags.rows, flags.dim, flags.seed),
    };
    let [needed, installed] = [table.bytes(), detect().memory_bytes].map(|bytes| bytes >> 20);
    if installed > 0 && needed > installed {
        return Err(Failure::TooLarge { needed, installed });
    }
    let k = flags.k.min(u16::try_from(table.rows).unwrap_or(u16::MAX));
    let oracle = Oracle::new(&table, k, flags.seed)?;
    let mut crew = Crew::start(&table, flags.nodes.into()).await?;
    let search = Search::new(crew.shards.clone(), k);
    let device = search.device().await?;
    let mut exact = true;
    let mut batches = Vec::new();
    for size in [1, 8, 64] {
        let (batch, agrees) = measure(&search, &oracle, size, flags.seconds).await?;
        exact &= agrees;
        batches.push(batch);
    }
    let mut killed = 0;
    for number in 0..SEARCHES_WITH_KILL {
        if !flags.no_kill && number == SEARCHES_WITH_KILL / 3 {
            crew.kill().await?;
            killed += 1;
        }
        let batch = oracle.batch(number, 8);
        exact &= oracle.agrees(&batch, &search.best(&batch.queries).await?);
    }
    crew.stop().await;
    let (rows, dim) = (table.rows, table.columns);
    Ok(Report { device, rows, dim, k, exact, killed, batches })
}

/// Asks for `size` queries at a time, one time after the other, and says whether all answers agree.
async fn measure(
    search: &Search,
    oracle: &Oracle,
    size: usize,
    seconds: u64,
) -> Result<(Batch, bool), Failure> {
    let (mut times, mut agrees) = (Vec::new(), true);
    let began = Instant::now();
    while times.is_empty() || began.elapsed() < Duration::from_secs(seconds) {
        let batch = oracle.batch(times.len(), size);
        let clock = Instant::now();
        let found = search.best(&batch.queries).await?;
        times.push(clock.elapsed());
        agrees &= oracle.agrees(&batch, &found);
    }
    let asked = times.iter().sum::<Duration>();
    let queries_per_s = (times.len() * size) as f64 / asked.as_secs_f64();
    times.sort_unstable();
    let p99 = times[(times.len() * 99).div_ceil(100) - 1];
    Ok((Batch { size, queries_per_s, p99_ms: p99.as_secs_f64() * 1e3 }, agrees))
}

#[derive(Debug, Serialize)]
struct Report {
    device: String,
    rows: usize,
    dim: usize,
    k: u16,
    /// Whether every answer was that of the plain loop.
    exact: bool,
    /// Nodes that were killed on the way.
    killed: u32,
    batches: Vec<Batch>,
}

#[derive(Debug, Serialize)]
struct Batch {
    /// Queries that are asked at a time.
    size: usize,
    queries_per_s: f64,
    p99_ms: f64,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { device, rows, dim, k, exact, killed, batches } = self;
        writeln!(f, "the best {k} of {rows} rows of {dim}, on {device}")?;
        writeln!(f, "  batch    queries/s     p99 ms")?;
        for Batch { size, queries_per_s, p99_ms } in batches {
            writeln!(f, "  {size:>5}  {queries_per_s:>11.1}  {p99_ms:>9.1}")?;
        }
        let answers = if *exact { "all answers exact" } else { "some answers WRONG" };
        writeln!(f, "  {answers}, {killed} of the nodes killed")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn run_with(arguments: &[&str]) -> Result<Report, Failure> {
        let all = ["similar", "--seconds", "1"].iter().chain(arguments);
        run(&Flags::try_parse_from(all).unwrap()).await
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn every_answer_is_exact_while_a_node_dies() {
        let report = run_with(&["--rows", "5000", "--dim", "40", "-k", "7"]).await.unwrap();
        assert!(report.exact, "{report}");
        assert_eq!((report.killed, report.batches.len(), &report.device[..]), (1, 3, "cpu"));
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_file_of_numpy_is_a_table_and_any_other_file_is_refused() {
        let header = "{'descr': '<f8', 'fortran_order': False, 'shape': (300, 5), }\n";
        let values = (0..1_500).flat_map(|at| (f64::from(at * 37 % 101) / 7.0).to_le_bytes());
        let bytes =
            [b"\x93NUMPY\x01\0", &(header.len() as u16).to_le_bytes()[..], header.as_bytes()];
        let bytes: Vec<u8> = bytes.concat().into_iter().chain(values).collect();
        let path = std::env::temp_dir().join(format!("similar-{}.npy", std::process::id()));
        let file = path.to_str().unwrap();
        std::fs::write(&path, &bytes).unwrap();
        let report = run_with(&["--input", file, "--no-kill"]).await.unwrap();
        assert!(report.exact && report.killed == 0, "{report}");
        std::fs::write(&path, &bytes[..bytes.len() - 1]).unwrap();
        let cut = run_with(&["--input", file]).await.unwrap_err().to_string();
        let last = bytes.len() - 8;
        std::fs::write(&path, [&bytes[..last], &f64::NAN.to_le_bytes()].concat()).unwrap();
        let no_number = run_with(&["--input", file]).await.unwrap_err().to_string();
        std::fs::remove_file(&path).unwrap();
        assert!(no_number.contains("row 299 has NaN"), "{no_number}");
        assert!(cut.contains("the file ends after"), "{cut}");
    }
}
