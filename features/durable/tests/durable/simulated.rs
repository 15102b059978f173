//! Entities and workflows take effect once on a simulated cluster, whose faults overlap, and a tree keeps its state.

use std::cell::Cell;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::future::join_all;
use mobula_actors::{Actor, Fault, Reply, protocol};
use mobula_durable::{
    Durable, DurableBuilder, DurableNode, DurableTrees, Entity, EntityRef, Flow, Tx,
    UnreliableJournal, Workflow,
};
use mobula_node::testing::{Disturbance, Program, SimulatedCluster, Simulation, eventually};
use mobula_node::{Node, Standing};
use mobula_supervision::{Strategy, Supervisor};
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use crate::till::{self, Till, TillMsg};

/// How often the step of a payout has run. Each run of a simulation has a process of its own.
static PAID: AtomicU64 = AtomicU64::new(0);

#[derive(Serialize, Deserialize)]
enum TallyMsg {
    /// Adds one here, and one to the entity with this key.
    Add(String, Reply<()>),
    Copy,
    Read(Reply<u64>),
}
protocol!(TallyMsg = "test.tally/1");

#[derive(Default, Serialize, Deserialize)]
struct Tally(u64);

impl Entity for Tally {
    const KIND: &'static str = "test.tally";
    type Msg = TallyMsg;
    type Event = ();

    fn apply(&mut self, (): ()) {
        self.0 += 1;
    }

    async fn handle(&self, msg: TallyMsg, tx: &mut Tx<Self>) -> Result<(), Fault> {
        match msg {
            TallyMsg::Add(partner, reply) => {
                tx.persist(());
                tx.send::<Self>(&partner, TallyMsg::Copy)?;
                tx.reply(reply, ());
            }
            TallyMsg::Copy => tx.persist(()),
            TallyMsg::Read(reply) => tx.reply(reply, self.0),
        }
        Ok(())
    }
}

struct Payout;

impl Workflow for Payout {
    const KIND: &'static str = "test.payout/1";
    type Input = u64;
    type Output = u64;

    async fn run(flow: &mut Flow, number: u64) -> Result<u64, Fault> {
        flow.sleep(Duration::from_secs(3)).await?;
        let pay = |_| async move {
            PAID.fetch_add(1, Ordering::Relaxed);
            Ok::<_, Fault>(number)
        };
        Ok(flow.step("pay", pay).await?)
    }
}

/// A root that is cut off still reaches the journal, and starts the children of a healthy host anew.
#[test]
fn the_next_root_of_a_tree_adopts_no_run_that_has_been_replaced() {
    const TILLS: [&str; 3] = ["a", "b", "c"];
    Simulation::new().seeds(0..6).repeat_first(0).run(async |cluster| {
        let database = UnreliableJournal::new().await.unwrap();
        let journal = database.journal();
        let program = Program::new(move |node| till::host(node, journal.clone()));
        for _ in 0..3 {
            cluster.add(&program).await;
        }
        let spec = Supervisor::spec(Strategy::OneForOne).named("store");
        let spec = TILLS.iter().fold(spec, |spec, id| spec.child(*id, Till::spec(0).anywhere()));
        let nodes = cluster.nodes();
        for node in &nodes {
            node.supervise_durable(spec.clone()).await.unwrap();
        }
        let add = async |node: &Node, id: &str| {
            let till = node.durable_child("store", id).await.ok()??;
            till.call(|reply| TillMsg::Add(1, reply)).await.ok()
        };
        for id in TILLS {
            assert_eq!(eventually(async || add(&nodes[0], id).await).await, 1);
        }

        let _outage = cluster.silence(&nodes[..1]);
        eventually(async || !nodes[0].majority().dead.is_empty()).await;
        let add_soon = async |id| timeout(Duration::from_millis(200), add(&nodes[0], id)).await;
        let answers = join_all(TILLS.map(&add_soon)).await;
        cluster.kill(&nodes[0]);
        for (id, answer) in TILLS.into_iter().zip(answers) {
            let total = eventually(async || add(&nodes[1], id).await).await;
            assert!(total > answer.ok().flatten().unwrap_or(1), "{id} has gone back to {total}");
        }
    });
}

#[test]
fn every_request_counts_once_and_every_workflow_ends() {
    Simulation::new().seeds(0..3).run(async |cluster| {
        let database = UnreliableJournal::new().await.unwrap();
        let journal = database.journal();
        let durable = move || Durable::new(journal.clone()).entity::<Tally>().workflow::<Payout>();
        let program = Program::new(move |node| node.durable(durable()));
        for _ in 0..3 {
            cluster.add(&program).await;
        }
        let is_over = Cell::new(false);
        let faults = async {
            let time = Duration::from_secs(20);
            tokio::join!(cluster.disturb(Disturbance::ALL, time), database.disturb(cluster, time));
            is_over.set(true);
        };
        let load = async {
            let mut requests = 0;
            while !is_over.get() {
                request(cluster, requests).await;
                requests += 1;
                sleep(Duration::from_secs(1)).await;
            }
            requests
        };
        let ((), requests) = tokio::join!(faults, load);

        let read = async |key| cluster.any_node().entity::<Tally>(key).call(TallyMsg::Read).await;
        for number in 0..requests {
            let payout = cluster.any_node().workflow::<Payout>(number.to_string());
            assert_eq!(payout.result().await.unwrap(), number);
        }
        eventually(async || match read("copy").await {
            Ok(count) if count >= requests => Ok(()),
            other => Err(format!("the copy has {other:?} of {requests}")),
        })
        .await;
        assert_eq!(
            (read("first").await.unwrap(), read("copy").await.unwrap()),
            (requests, requests)
        );
        // Only a node that is lost while it runs a step repeats it, and there are four such faults.
        assert!((requests..=requests + 4).contains(&PAID.load(Ordering::Relaxed)));
    });
}

/// DE-5.
#[test]
fn reads_see_what_the_other_side_of_a_partition_has_written_once_it_has_rejoined() {
    Simulation::new().seeds(0..1).repeat_first(0).run(async |cluster| {
        let journal = UnreliableJournal::new().await.unwrap().journal();
        let durable = move || Durable::new(journal.clone()).entity::<Tally>();
        let program = Program::new(move |node| node.durable(durable()));
        let nodes = [cluster.add(&program).await, cluster.add(&program).await];
        let partition = cluster.silence(&nodes[..1]);
        let is_alone = |node: &Node| node.members()[1].standing == Standing::Gone;
        eventually(async || nodes.iter().all(is_alone)).await;
        // Each side is the last to write to half of the keys.
        for key in 0..16 {
            for node in [&nodes[key % 2], &nodes[1 - key % 2]] {
                let tally = node.entity::<Tally>(key.to_string());
                tally.call(|reply| TallyMsg::Add("copy".into(), reply)).await.unwrap();
            }
        }
        drop(partition);
        cluster.kill(eventually(async || nodes.iter().find(|node| node.is_fenced())).await);
        let node = cluster.add(&program).await;
        sleep(Duration::from_secs(2)).await;

        for key in 0..16 {
            let read = async || node.entity::<Tally>(key.to_string()).call(TallyMsg::Read).await;
            assert_eq!(eventually(read).await, 2, "key {key}");
        }
    });
}

/// Repeats both parts through other nodes until they have succeeded.
async fn request(cluster: &SimulatedCluster, number: u64) {
    let add = |reply| TallyMsg::Add("copy".into(), reply);
    eventually(async || {
        let tally =
            EntityRef::<Tally>::new(&cluster.any_node(), "first").timeout(Duration::from_secs(2));
        tally.call_once(number.to_string(), add).await
    })
    .await;
    eventually(async || {
        let start = cluster.any_node().workflow::<Payout>(number.to_string()).start(number);
        tokio::time::timeout(Duration::from_secs(2), start).await.ok()?.ok()
    })
    .await;
}
