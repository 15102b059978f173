//! An actor for each account, and random payments between them.
//!
//! The first half shows what a plain actor and its messages cost. In the second, the accounts are
//! supervised, and one in a hundred panics. After each half, every account is compared with what
//! the payers were told, so that no money can appear or vanish unnoticed.

// An example exports nothing: `pub` marks what a module offers to the others.
#![allow(unreachable_pub)]

mod kept;
#[path = "../common/memory.rs"]
mod memory;
#[path = "../common/outcome.rs"]
mod outcome;
#[path = "../common/output.rs"]
mod output;
#[path = "../common/panics.rs"]
mod panics;
mod payer;
mod plain;
mod report;

use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use clap::{CommandFactory, Parser, error::ErrorKind, value_parser};
use futures::{StreamExt, TryStreamExt, future::try_join_all, stream};
use mobula::machine::Rng;
use mobula::prelude::*;
use mobula::supervision::Event;

use payer::{Bank, Payer, PayerMethods};
use report::{Audit, Claims, Half, Report};

const ONE_PANICS_IN: u32 = 100;
/// The accounts that the supervisor is asked for at a time.
const STARTS_AT_ONCE: usize = 64;
const WHOLE_RUN: Duration = Duration::from_hours(24);

/// Moves money between accounts, each an actor, and checks that none appeared or vanished: first
/// without a supervisor, then while one account in a hundred panics under one.
#[derive(Clone, Copy, Parser)]
#[command(name = "accounts")]
struct Flags {
    /// Accounts, 2 to 10000000
    #[arg(long, value_name = "N", default_value_t = 100_000, value_parser = value_parser!(u32).range(2..=10_000_000))]
    actors: u32,
    /// Payments in each half; without it two for each account
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..=1_000_000_000))]
    payments: Option<u32>,
    /// Actors that order payments, each one after the other, 1 to 4096
    #[arg(long, value_name = "N", default_value_t = 64, value_parser = value_parser!(u32).range(1..=4_096))]
    payers: u32,
    /// Seed of payments and panics
    #[arg(long, value_name = "S", default_value_t = 7)]
    seed: u64,
    /// Print the result as one JSON object on the last line
    #[arg(long)]
    json: bool,
}

impl Flags {
    fn payments(self) -> u32 {
        self.payments.unwrap_or(2 * self.actors)
    }

    fn victims(self) -> u32 {
        (self.actors / ONE_PANICS_IN).max(1)
    }
}

#[tokio::main(worker_threads = 2)]
async fn main() -> ExitCode {
    let flags = Flags::parse();
    let (payments, victims) = (flags.payments(), flags.victims());
    if payments < victims {
        let message = format!(
            "--payments {payments} is less than one for each of the {victims} accounts that are \
             to panic; use at least {victims}, or fewer --actors"
        );
        Flags::command().error(ErrorKind::ArgumentConflict, message).exit();
    }
    panics::hide(kept::PLANNED);
    tokio::select! {
        // Calls are faster from a task, because no actor runs on the thread of `main`.
        result = tokio::spawn(run(flags)) => {
            let result = result.map_err(Fault::from).flatten();
            outcome::end(result, flags.json, |it| it.exact, "accounts do not have what they should")
        }
        Ok(()) = tokio::signal::ctrl_c() => outcome::refuse(130, "interrupted"),
    }
}

async fn run(flags: Flags) -> Result<Report, Fault> {
    // The first accounts stay, because reusing their memory would falsify the second measurement.
    let node = Node::local();
    let halves = [plain_half(&node, flags).await?, kept_half(&node, flags).await?];
    node.stop().await;
    let Flags { actors, payers, seed, .. } = flags;
    let exact = halves.iter().all(|half| half.exact);
    Ok(Report { actors, payments: flags.payments(), payers, seed, halves, exact })
}

async fn plain_half(node: &Node, flags: Flags) -> Result<Half, Fault> {
    let open = async {
        let mut accounts = Vec::with_capacity(flags.actors as usize);
        for _ in 0..flags.actors {
            accounts.push(node.spawn(plain::Account::spec(())).await?);
        }
        Ok(Bank::Plain(Arc::new(accounts)))
    };
    Ok(Half { name: "plain accounts", ..measure(node, flags, 0, open).await? })
}

async fn kept_half(node: &Node, flags: Flags) -> Result<Half, Fault> {
    let counts = Arc::new([AtomicU64::new(0), AtomicU64::new(0)]);
    let counted = counts.clone();
    let count = move |event: &Event| {
        let [panics, restarts] = &*counted;
        match event {
            Event::Ended { exit: Exit::Panicked(_), .. } => panics.fetch_add(1, Relaxed),
            Event::Started { epoch, .. } if *epoch > Epoch(1) => restarts.fetch_add(1, Relaxed),
            _ => 0,
        };
    };
    let spec = Supervisor::dynamic(kept::Account::spec).intensity(flags.victims(), WHOLE_RUN);
    let tree = node.supervise(spec.on_event(Arc::new(count))).await?;
    let open = async {
        let directory = kept::Directory::default();
        let start = |_| tree.start_child::<kept::Account>(directory.clone());
        let accounts = stream::iter(0..flags.actors).map(start).buffered(STARTS_AT_ONCE);
        let accounts = accounts.try_collect().await?;
        directory.get_or_init(|| accounts);
        Ok(Bank::Kept(directory))
    };
    let half = measure(node, flags, flags.victims(), open).await?;
    // The supervisor has reported every event once it has stopped.
    tree.stop(Duration::from_secs(120)).await;
    let [panics, restarts] = counts.each_ref().map(|count| count.load(Relaxed));
    Ok(Half { name: "supervised accounts, one in a hundred panics", panics, restarts, ..half })
}

/// Opens the accounts, has the payments made, and audits the books.
async fn measure(
    node: &Node,
    flags: Flags,
    victims: u32,
    open: impl Future<Output = Result<Bank, Fault>>,
) -> Result<Half, Fault> {
    let (before, began) = (memory::kibibytes("VmRSS"), Instant::now());
    let bank = open.await?;
    let start_s = began.elapsed().as_secs_f64();
    let grown = memory::kibibytes("VmRSS").zip(before).map(|(now, then)| now.saturating_sub(then));

    let began = Instant::now();
    let claims = pay(node, flags, victims, &bank).await?;
    let pay_s = began.elapsed().as_secs_f64();

    let statements = bank.statements().await?;
    let audit = Audit::of(&statements, &claims);
    let messages = statements.iter().map(|statement| statement.messages).sum();
    Ok(Half {
        start_s,
        bytes_per_actor: grown.map(|kibibytes| (kibibytes << 10) / u64::from(flags.actors)),
        pay_s,
        paid: claims.paid.len(),
        refused: claims.refused,
        unknown: claims.unknown.len(),
        messages,
        messages_per_s: messages as f64 / pay_s,
        exact: audit.is_exact(),
        audit,
        ..Half::default()
    })
}

/// Deals the payments and the victims out to the payers, and collects what they were told.
async fn pay(node: &Node, flags: Flags, victims: u32, bank: &Bank) -> Result<Claims, Fault> {
    let (mut seeds, mut runs) = (Rng::new(flags.seed), Vec::new());
    for number in 0..flags.payers {
        let share = |of: u32| (number..of).step_by(flags.payers as usize);
        let payer = Payer {
            bank: bank.clone(),
            accounts: flags.actors,
            victims: share(victims).map(|victim| victim * ONE_PANICS_IN).collect(),
            random: Rng::new(seeds.next_u64()),
        };
        let payer = node.spawn(Payer::spec(payer).temporary()).await?;
        runs.push(payer.run(share(flags.payments())).timeout(WHOLE_RUN).into_future());
    }
    let mut all = Claims::default();
    for claims in try_join_all(runs).await? {
        all.paid.extend(claims.paid);
        all.unknown.extend(claims.unknown);
        all.refused += claims.refused;
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn run_with(line: &str) -> Report {
        panics::hide(kept::PLANNED);
        run(Flags::parse_from(line.split_whitespace())).await.unwrap()
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn money_is_exact_in_both_halves_while_accounts_panic() {
        let report = run_with("accounts --actors 2000 --payers 8").await;
        let [plain, kept] = &report.halves;
        assert!(report.exact, "{report}");
        assert_eq!(
            (plain.paid as u64, plain.messages),
            (4_000 - plain.refused, 8_000 - plain.refused)
        );
        assert_eq!(kept.paid + kept.refused as usize + kept.unknown, 4_000, "{report}");
        // A planned panic is skipped if another one interrupts its payment.
        assert!((15..=20).contains(&kept.panics) && kept.panics == kept.restarts, "{report}");
        assert!((1..kept.unknown as u64).contains(&kept.audit.unknown_made), "{report}");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn two_accounts_that_pay_each_other_all_the_time_are_exact() {
        let report = run_with("accounts --actors 2 --payments 3000 --payers 16").await;
        assert!(report.exact, "{report}");
    }
}
