//! The example `payments` on three nodes and PostgreSQL, while customers pay and one thing after another
//! goes wrong. `MOBULA_ROUNDS` sets the number of events, and `MOBULA_SEED` chooses them. By default, each
//! kind happens once.

mod audit;
mod customers;
mod database;
mod nodes;
mod releases;

use std::sync::Arc;

use fastrand::Rng;

use self::customers::Customers;
use self::database::Database;
use self::nodes::{NODES, Nodes};
use self::releases::Release;

#[derive(Clone, Copy, Debug)]
enum Event {
    Kill,
    Terminate,
    Pause,
    Deploy,
    Cancel,
    RollBack,
    SwitchOver,
}

const EVENTS: [Event; 7] = {
    use Event::*;
    [Kill, Terminate, Pause, Deploy, Cancel, RollBack, SwitchOver]
};

fn setting(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|number| number.parse().unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn money_is_conserved_and_nothing_is_paid_twice() {
    if let Some(release) = Release::of_this_process() {
        return release.run().await;
    }
    let Some(mut database) = Database::new() else { return };
    let mut rng = Rng::with_seed(setting("MOBULA_SEED").unwrap_or(1));
    let events = match setting("MOBULA_ROUNDS") {
        Some(rounds) => (0..rounds).map(|_| rng.choice(EVENTS).unwrap()).collect(),
        None => EVENTS.to_vec(),
    };
    let nodes = Nodes::start(&database.location()).await;
    let customers = Arc::new(Customers::new(nodes.addresses()).await);
    let shopping = customers.shop(&mut rng);
    for (round, event) in events.into_iter().enumerate() {
        println!("round {round}: {event:?}, after {} requests", customers.requests());
        let node = rng.usize(..NODES);
        match event {
            Event::Kill => nodes.kill(node).await,
            Event::Terminate => nodes.terminate(node).await,
            // A short pause goes unnoticed, and after a long one the node has been declared dead.
            Event::Pause => {
                nodes.pause(node, customers.progress(if rng.bool() { 1 } else { 40 })).await
            }
            Event::Deploy | Event::RollBack => {
                let release =
                    if matches!(event, Event::Deploy) { Release::Next } else { Release::First };
                nodes.deploy(release, || customers.progress(10)).await;
            }
            Event::Cancel => customers.cancel_while_approving().await,
            Event::SwitchOver => database.switch_over(),
        }
        customers.progress(20).await;
        nodes.are_ready().await;
    }
    customers.leave(shopping).await;
    nodes.deploy(Release::Next, || async {}).await;
    audit::run(&database, &customers).await;
}
