//! A cart for each customer on three processes, in memory or in a journal.
//!
//! Each round adds an item to every cart. One process is killed during the second round, and another
//! is drained during the third. With a journal, a last round follows a kill of all processes. Every answer
//! must list exactly the items that were added so far.

// An example exports nothing: `pub` marks what a module offers to the others.
#![allow(unreachable_pub)]

mod cart;
#[path = "../common/hosts.rs"]
mod hosts;
#[path = "../common/outcome.rs"]
mod outcome;
#[path = "../common/output.rs"]
mod output;

use std::fmt;
use std::process::ExitCode;
use std::time::{Duration, Instant, SystemTime};

use clap::{Parser, Subcommand};
use futures::{StreamExt, stream};
use mobula::keyed::KeyedOptions;
use mobula::prelude::*;

use cart::{Cart, Prices};
use hosts::{Host, Invitation};

const HOSTS: usize = 3;
/// The number of calls under way at a time.
const CALLERS: usize = 256;
/// The price in cents of the item that each round adds.
const PRICES: [u32; 5] = [250, 120, 899, 45, 1500];

/// Fills shopping carts on three nodes while one of them is killed and one is drained.
#[derive(Parser)]
#[command(name = "carts", disable_help_subcommand = true)]
struct Flags {
    /// The number of carts, 1 to 1000000
    #[arg(long, value_name = "N", default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    carts: u32,
    /// Keep the carts in this PostgreSQL database, and kill all nodes before a last round
    #[arg(long, value_name = "URL", value_parser = postgres_url)]
    journal: Option<String>,
    /// Print the result as one JSON object
    #[arg(long)]
    json: bool,
    #[command(subcommand)]
    role: Option<Role>,
}

#[derive(Subcommand)]
enum Role {
    #[command(hide = true)]
    Host,
}

#[derive(Serialize)]
struct Report {
    carts: u32,
    rounds: Vec<Round>,
}

#[derive(Serialize)]
struct Round {
    name: &'static str,
    seconds: f64,
    /// The longest wait for a cart, including retries.
    slowest_ms: u128,
    /// The number of carts with wrong contents.
    wrong: u32,
}

/// The node that calls the carts.
struct Shop {
    node: Node,
    carts: u32,
    /// Tells the customers of this run from those of earlier runs in the journal.
    run: u128,
}

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn main() -> ExitCode {
    let flags = Flags::parse();
    let report = match flags.role {
        None => run(&flags).await,
        Some(Role::Host) => match host(flags.journal.as_deref()).await {
            Ok(()) => return ExitCode::SUCCESS,
            Err(fault) => Err(fault),
        },
    };
    let is_exact = |report: &Report| report.rounds.iter().all(|round| round.wrong == 0);
    outcome::end(report, flags.json, is_exact, "some carts have wrong contents")
}

fn postgres_url(url: &str) -> Result<String, &'static str> {
    if !cfg!(feature = "postgres") {
        return Err("this needs the example to be built with `--features postgres`");
    }
    let is_postgres = url.starts_with("postgres://") || url.starts_with("postgresql://");
    is_postgres.then(|| url.to_owned()).ok_or("three nodes need a URL that begins with postgres://")
}

async fn host(journal: Option<&str>) -> Result<(), Fault> {
    let builder = Invitation::receive()?
        .builder()?
        .host_keyed_with::<Cart>(KeyedOptions::new().journal(journal.is_some()))
        .provide(Prices((0..).zip(PRICES).collect()));
    let node = match journal {
        #[cfg(feature = "postgres")]
        Some(url) => {
            use mobula::durable::{Durable, Journal};
            builder.durable(Durable::new(Journal::open(url).await?)).start().await?
        }
        _ => builder.start().await?,
    };
    hosts::tell(&node.addresses())?;
    let serve = async {
        while node.keyed_status::<Cart>().is_some_and(|share| {
            share.hosts < HOSTS
                || share.unsettled_shards > 0
                || share.is_in_journal != journal.is_some()
        }) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        hosts::tell(&"ready")?;
        node.fenced().await;
        Err(Fault::new("the other nodes have declared this one dead"))
    };
    tokio::select! {
        failed = serve => return failed,
        () = hosts::dismissed() => {}
    }
    node.drain(Duration::from_secs(120)).await;
    node.stop().await;
    Ok(())
}

async fn run(Flags { carts, journal, .. }: &Flags) -> Result<Report, Fault> {
    let (mut hosts, node) = start_cluster().await?;
    let mut shop = Shop { node, carts: *carts, run: SystemTime::UNIX_EPOCH.elapsed()?.as_millis() };
    let mut rounds = vec![round(&shop, 0, "three nodes", || ()).await?];
    rounds.push(round(&shop, 1, "one is killed", || hosts.truncate(2)).await?);
    rounds.push(round(&shop, 2, "one is drained", || hosts[0].process.stdin = None).await?);
    hosts[0].process.wait().await?;
    rounds.push(round(&shop, 3, "one is left", || ()).await?);
    if journal.is_some() {
        hosts[1].process.kill().await?;
        let (_new_hosts, node) = start_cluster().await?;
        shop.node = node;
        rounds.push(round(&shop, 4, "all were killed", || ()).await?);
    }
    Ok(Report { carts: *carts, rounds })
}

/// Starts the hosts, and a node of this process that joins them.
async fn start_cluster() -> Result<(Vec<Host>, Node), Fault> {
    let (mut hosts, invitation) = hosts::start(HOSTS, Vec::new()).await?;
    let node = invitation.builder()?.start().await?;
    for host in &mut hosts {
        host.read::<String>().await?;
    }
    Ok((hosts, node))
}

/// Adds `item` to all carts, and calls `disturb` after a quarter of them.
async fn round(
    Shop { node, carts, run }: &Shop,
    item: u32,
    name: &'static str,
    mut disturb: impl FnMut(),
) -> Result<Round, Fault> {
    let (request, expected) = (format!("round-{item}"), Some((0..=item).zip(PRICES).collect()));
    let add = async |customer| {
        let (key, sent) = (format!("customer-{run}-{customer}"), Instant::now());
        (customer, cart::add(node, &key, &request, item).await, sent.elapsed())
    };
    let (began, mut slowest_ms, mut wrong) = (Instant::now(), 0, 0);
    let mut answers = stream::iter(0..*carts).map(add).buffer_unordered(CALLERS);
    while let Some((customer, lines, took)) = answers.next().await {
        wrong += u32::from(lines? != expected);
        slowest_ms = slowest_ms.max(took.as_millis());
        if customer == carts / 4 {
            disturb();
        }
    }
    Ok(Round { name, seconds: began.elapsed().as_secs_f64(), slowest_ms, wrong })
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{} carts\n\nround               time  slowest call  wrong carts", self.carts)?;
        self.rounds.iter().try_for_each(|Round { name, seconds, slowest_ms, wrong }| {
            writeln!(f, "{name:<16}{seconds:>6.1} s{slowest_ms:>11} ms{wrong:>13}")
        })
    }
}
