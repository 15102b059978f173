//! A long-running service that issues ticket numbers, and shuts down gracefully on SIGTERM or Ctrl-C.
//!
//! To run it on several hosts, build the node as `docs/guides/operating/cluster.md` describes and add `.on_cluster()` to
//! the tree: a node that is stopped then hands the dispenser and its state to the others.

use std::error::Error;
use std::io::Write;
use std::time::Duration;

use bytes::Bytes;
use mobula::actors::Retry;
use mobula::prelude::*;
use tokio::signal::unix::{SignalKind, signal};

#[derive(Serialize, Deserialize)]
enum DispenserMsg {
    Next(Reply<u64>),
}
protocol!(DispenserMsg = "desk.dispenser/1");

struct Dispenser {
    issued: u64,
}
kind!(Dispenser = "desk.dispenser");

impl Actor for Dispenser {
    type Args = ();
    type Msg = DispenserMsg;

    async fn start((): (), ctx: &mut Context<Self>) -> Result<Self, Fault> {
        Ok(Self { issued: ctx.restored()?.unwrap_or(0) })
    }

    async fn handle(&mut self, msg: DispenserMsg, ctx: &mut Context<Self>) -> Result<(), Fault> {
        let DispenserMsg::Next(reply) = msg;
        self.issued += 1;
        ctx.reply_when_stored(reply, self.issued);
        Ok(())
    }

    fn checkpoint(&self) -> Option<Result<Bytes, Fault>> {
        Some(postcard::to_allocvec(&self.issued).map(Bytes::from).map_err(Fault::from))
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    // Installed first, so that a signal during the start is not lost.
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;

    let node = Node::local();
    let spec = Supervisor::spec(Strategy::OneForOne).named("desk");
    let tree = node.supervise(spec.child("dispenser", Dispenser::spec(()).anywhere())).await?;
    let dispenser = tree.child("dispenser").ok_or("the tree has no dispenser")?;

    let result = tokio::select! {
        _ = terminate.recv() => Ok(()),
        _ = interrupt.recv() => Ok(()),
        () = node.fenced() => Err("the cluster declared this node dead: start it again".into()),
        result = print_tickets(&dispenser) => result,
    };
    node.stop().await;
    result
}

async fn print_tickets(dispenser: &ActorRef<DispenserMsg>) -> Result<(), Box<dyn Error>> {
    let mut ticks = tokio::time::interval(Duration::from_secs(1));
    loop {
        ticks.tick().await;
        // A repeated call can skip a number, but never issues one twice.
        let retry = Retry::retries(4).idempotent();
        let ticket = retry.run(|| dispenser.call(DispenserMsg::Next)).await?;
        writeln!(std::io::stdout(), "ticket {ticket}")?;
    }
}
