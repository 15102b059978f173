//! An actor for each account, and random payments between them.
//!
//! The first half shows what a plain actor and its messages cost. In the second, the accounts are
//! supervised, and one in a hundred panics. After each half, every account is compared with what
//! the payers were told, so that no money can appear or vanish unnoticed.
//!
//! `plain.rs` and `kept.rs` have the accounts, and `payer.rs` and `trial.rs` put them to work.

// An example exports nothing: `pub` marks what a module offers to the others.
#![allow(unreachable_pub)]

mod flags;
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
mod trial;

use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use mobula::prelude::*;
use mobula::supervision::Event;

use flags::Flags;
use payer::Bank;
use report::{Half, Report};
use trial::measure;

/// The accounts that the supervisor is asked for at a time.
const STARTS_AT_ONCE: usize = 64;
const WHOLE_RUN: Duration = Duration::from_hours(24);

#[tokio::main(worker_threads = 2)]
async fn main() -> ExitCode {
    let flags = Flags::from_command_line();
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

#[cfg(test)]
mod tests {
    use clap::Parser;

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
