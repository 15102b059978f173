//! A ticket desk that keeps counting when one of its nodes is killed.

use mobula::prelude::*;
use mobula::serve::{Http, Listener, Service, Serving};

#[derive(Clone, Default, Serialize, Deserialize)]
struct Dispenser {
    issued: u64,
}

#[mobula::actor(kind = "desk.dispenser")]
impl Dispenser {
    pub fn take(&mut self, name: &str) -> String {
        self.issued += 1;
        format!("{name} has ticket {}", self.issued)
    }
}

#[tokio::main]
async fn main() -> Result<(), Fault> {
    let builder = Node::builder().host::<Dispenser>().with(Serving::default());
    let node = builder.start_from_env().await?;

    let dispenser = node.supervised(Dispenser::default()).on_cluster("dispenser").await?;
    let desk = Service::of_actor(&node, "desk", &dispenser);

    Http::new()
        .post("/ticket", &desk, DispenserMsg::take)
        .listen(Listener::new("8000").share_port())
        .serve(&node)
        .await?;
    Ok(())
}
