//! A ticket desk that keeps counting when one of its nodes is killed.

use std::time::Duration;

use mobula::prelude::*;
use mobula::serve::{Failure, Http, Listener, Service, Serving};
use mobula::supervision::SuperviseError;

#[derive(Serialize, Deserialize)]
enum DispenserMsg {
    Take(Reply<u64>),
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
        let DispenserMsg::Take(reply) = msg;
        self.issued += 1;
        ctx.reply_when_stored(reply, self.issued);
        Ok(())
    }

    fn saved_state(&self) -> Option<&impl Wire> {
        Some(&self.issued)
    }
}

#[derive(Serialize, Deserialize)]
struct Customer {
    name: String,
}

#[derive(Serialize, Deserialize)]
enum ClerkMsg {
    Ticket(Customer, Reply<Result<String, Failure>>),
}
protocol!(ClerkMsg = "desk.clerk/1");

struct Clerk {
    dispenser: ActorRef<DispenserMsg>,
}
kind!(Clerk = "desk.clerk");

impl Actor for Clerk {
    type Args = ActorRef<DispenserMsg>;
    type Msg = ClerkMsg;

    async fn start(dispenser: Self::Args, _: &mut Context<Self>) -> Result<Self, Fault> {
        Ok(Self { dispenser })
    }

    async fn handle(&mut self, msg: ClerkMsg, _: &mut Context<Self>) -> Result<(), Fault> {
        let ClerkMsg::Ticket(customer, reply) = msg;
        reply.send(match self.dispenser.call(DispenserMsg::Take).await {
            Ok(number) => Ok(format!("{} has ticket {number}", customer.name)),
            Err(error) => Err(Failure::new(502, error.to_string())),
        });
        Ok(())
    }
}

async fn start_dispenser(node: &Node) -> Result<ActorRef<DispenserMsg>, Fault> {
    let desk = Supervisor::spec(Strategy::OneForOne)
        .intensity(5, Duration::from_secs(10))
        .child("dispenser", Dispenser::spec(()).anywhere())
        .named("desk")
        .on_cluster();
    match node.supervise(desk).await {
        // Every node tries to start the supervisor, and only one succeeds.
        Ok(_) | Err(SuperviseError::Exists { .. }) => {}
        Err(error) => return Err(error.into()),
    }
    let dispenser = node.cluster_tree("desk").child("dispenser").await?;
    dispenser.ok_or_else(|| Fault::new("the desk has no dispenser"))
}

#[tokio::main]
async fn main() -> Result<(), Fault> {
    let builder = Node::builder().host::<Dispenser>().host::<Clerk>().with(Serving::default());
    let node = builder.start_from_env().await?;

    let dispenser = start_dispenser(&node).await?;
    let clerk = Clerk::spec(dispenser).anywhere();
    let clerks = Service::new("clerks", clerk).replicas(3..=3).on_cluster().start(&node).await?;

    Http::new()
        .try_post("/ticket", &clerks, ClerkMsg::Ticket)
        .listen(Listener::new("8000").share_port())
        .serve(&node)
        .await?;
    Ok(())
}
