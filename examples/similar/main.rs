//! Recommends items: of a table of embeddings the rows that are most like what somebody chose.
//!
//! The table is cut into shards, one for each node of a small cluster in this process. Each shard owns
//! its rows on a device, and searches for many callers at a time. A node is killed on the way: its
//! shard continues elsewhere. Every answer is compared with a plain loop over all rows.
//!
//! `shard.rs` has the actor, `crew.rs` starts it, and `search.rs` asks it.

// An example exports nothing: `pub` marks what a module offers to the others.
#![allow(unreachable_pub)]

mod crew;
mod flags;
mod npy;
mod oracle;
#[path = "../common/outcome.rs"]
mod outcome;
#[path = "../common/output.rs"]
mod output;
mod report;
mod search;
mod shard;
mod table;
#[cfg(feature = "data")]
mod texts;

use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Parser;
use mobula::prelude::*;

use crew::Crew;
use flags::Flags;
use oracle::Oracle;
use report::{Batch, Report};
use search::search;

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

async fn run(flags: &Flags) -> Result<Report, Fault> {
    let table = flags.table()?;
    let k = flags.k.min(u16::try_from(table.rows).unwrap_or(u16::MAX));
    let oracle = Oracle::new(&table, k, flags.seed)
        .map_err(|error| format!("the table cannot be read: {error}"))?;
    let mut crew = Crew::start(&table, flags.nodes.into()).await?;
    let device = crew.devices().await?;

    let (mut exact, mut batches) = (true, Vec::new());
    for size in [1, 8, 64] {
        let (mut times, end) = (Vec::new(), Instant::now() + Duration::from_secs(flags.seconds));
        while times.is_empty() || Instant::now() < end {
            let (batch, began) = (oracle.batch(times.len(), size), Instant::now());
            let found = search(&crew.shards, &batch.queries, k).await?;
            times.push(began.elapsed());
            exact &= oracle.agrees(&batch, &found);
        }
        batches.push(Batch::new(size, times));
    }
    for number in 0..SEARCHES_WITH_KILL {
        if !flags.no_kill && number == SEARCHES_WITH_KILL / 3 {
            crew.kill().await?;
        }
        let batch = oracle.batch(number, 8);
        exact &= oracle.agrees(&batch, &search(&crew.shards, &batch.queries, k).await?);
    }
    crew.stop().await;
    let (rows, dim, killed) = (table.rows, table.columns, u32::from(!flags.no_kill));
    Ok(Report { device, rows, dim, k, exact, killed, batches })
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn run_with(arguments: &[&str]) -> Result<Report, Fault> {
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
