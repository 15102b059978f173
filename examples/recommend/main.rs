//! Serves the search of the example `similar`: `POST /recommend {"chosen": [3, 14]}` answers with
//! the items that are most like the chosen ones.

// It uses only a part of the modules of `similar`, in which `pub` marks what they offer.
#![allow(dead_code, unreachable_pub)]

#[path = "../similar/crew.rs"]
mod crew;
#[path = "../similar/npy.rs"]
mod npy;
mod recommender;
#[path = "../similar/search.rs"]
mod search;
#[path = "../similar/shard.rs"]
mod shard;
#[path = "../similar/table.rs"]
mod table;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Parser, value_parser};
use mobula::prelude::*;
use mobula::serve::{Http, Service};

use crew::Crew;
use recommender::{BATCH_MAX, Recommend, Recommender};
use table::Table;

const SHARDS: usize = 3;

/// Serves recommendations at /recommend until it is interrupted.
#[derive(Parser)]
#[command(name = "recommend")]
struct Flags {
    /// A file of numpy with one embedding in each row, in place of random ones
    #[arg(long, value_name = "FILE.npy", conflicts_with = "rows")]
    input: Option<PathBuf>,
    /// The number of random embeddings
    #[arg(long, value_name = "N", default_value_t = 100_000, value_parser = value_parser!(u32).range(8..=2_000_000))]
    rows: u32,
    /// The port on loopback, or HOST:PORT
    #[arg(long, value_name = "ADDRESS", default_value = "8000")]
    listen: String,
}

#[tokio::main]
async fn main() -> ExitCode {
    let Err(error) = serve(Flags::parse()).await else { return ExitCode::SUCCESS };
    eprintln!("error: {error}");
    ExitCode::FAILURE
}

async fn serve(flags: Flags) -> Result<(), Fault> {
    let table = match flags.input {
        Some(file) => Table::open(&file)?,
        None => Table::seeded(flags.rows, 128, 7),
    };
    let (crew, service) = start(table).await?;
    let http = Http::new().try_post("/recommend", &service, Recommend);
    let server = http.listen(flags.listen).start().await?;
    eprintln!("listening on {}", server.url());
    server.drain_on_signal().await?;
    crew.stop().await;
    Ok(())
}

async fn start(table: Table) -> Result<(Crew, Service<Recommend>), Fault> {
    let crew = Crew::start(&table, SHARDS).await?;
    let spec = Recommender::spec(Recommender { table, shards: crew.shards.clone() });
    let service = Service::new("recommend", spec).replicas(1..=4).concurrency(BATCH_MAX);
    let service = service.start(&crew.front).await?;
    Ok((crew, service))
}

#[cfg(test)]
mod tests {
    use super::recommender::Query;
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn the_best_other_item_is_recommended_and_an_unknown_one_is_refused() {
        let table = Table::seeded(100, 16, 7);
        let row = |item: usize| table.read(item..item + 1).unwrap();
        let score =
            |&item: &usize| row(item).iter().zip(row(0)).map(|(a, b)| a * b).sum::<f32>() as i64;
        let (crew, service) = start(table.clone()).await.unwrap();
        let ask = |item| {
            service.call(move |reply| Recommend(Query { chosen: vec![item], k: Some(1) }, reply))
        };
        let (unknown, known) = tokio::join!(ask(100), ask(0));
        assert!(unknown.unwrap().is_err());
        assert_eq!(Some(known.unwrap().unwrap()[0].row as usize), (1..100).max_by_key(score));
        crew.stop().await;
    }
}
