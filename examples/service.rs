//! A long-running service that issues ticket numbers, and shuts down gracefully on SIGTERM or Ctrl-C.
//!
//! To run it on several hosts, build the node as `docs/guides/operating/cluster.md` describes and add
//! `.on_cluster("dispenser")`: a node that is stopped then hands the dispenser and its state to the others.

use std::error::Error;
use std::io::Write;
use std::time::Duration;

use mobula::actors::Retry;
use mobula::prelude::*;
use tokio::signal::unix::{SignalKind, signal};

#[derive(Clone, Default, Serialize, Deserialize)]
struct Dispenser {
    issued: u64,
}

#[mobula::actor(kind = "desk.dispenser")]
impl Dispenser {
    pub fn take(&mut self) -> u64 {
        self.issued += 1;
        self.issued
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    // Installed first, so that a signal during the start is not lost.
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;

    let node = Node::local();
    let dispenser = node.supervised(Dispenser::default()).await?;

    let result = tokio::select! {
        _ = terminate.recv() => Ok(()),
        _ = interrupt.recv() => Ok(()),
        () = node.fenced() => Err("the cluster declared this node dead: start it again".into()),
        result = print_tickets(&dispenser) => result,
    };
    node.stop().await;
    result
}

async fn print_tickets(dispenser: &DispenserRef) -> Result<(), Box<dyn Error>> {
    let mut ticks = tokio::time::interval(Duration::from_secs(1));
    loop {
        ticks.tick().await;
        // A repeated call can skip a number, but never issues one twice.
        let retry = Retry::retries(4).idempotent();
        let ticket = retry.run(|| dispenser.take()).await?;
        writeln!(std::io::stdout(), "ticket {ticket}")?;
    }
}
