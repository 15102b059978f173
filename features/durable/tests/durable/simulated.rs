//! Entities and workflows take effect once on a simulated cluster, whose faults overlap, and a tree keeps its state.

use std::cell::Cell;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use mobula_actors::demand::Demand;
use mobula_actors::{Actor, Fault, Reply, protocol};
use mobula_decisions::placement::Capacity;
use mobula_durable::{
    Durable, DurableBuilder, DurableNode, DurableTrees, Entity, EntityRef, Flow, Tx,
    UnreliableJournal, Workflow,
};
use mobula_node::testing::{Disturbance, Program, SimulatedCluster, Simulation, eventually};
use mobula_node::{Node, Standing};
use mobula_supervision::{Strategy, Supervisor, SupervisorSpec};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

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

#[test]
fn the_next_root_of_a_tree_adopts_no_run_that_has_been_replaced() {
    lose_a_mistaken_root(["a", "b", "c"], |tills| tills);
}

/// The restart of the sibling restarts the nested supervisor, whose children are new actors then.
#[test]
fn the_next_root_of_a_tree_adopts_no_actor_that_has_been_replaced() {
    lose_a_mistaken_root(["tills/a", "tills/b", "tills/c"], |tills| {
        let spec = Supervisor::spec(Strategy::OneForAll).supervisor("tills", tills);
        spec.child("sibling", Till::spec(0).anywhere())
    });
}

/// A root takes paused hosts for dead, starts their children anew, and dies before the hosts go on. `tree` gets the
/// supervisor of the tills, and returns a tree in which they have these `paths`.
fn lose_a_mistaken_root(paths: [&'static str; 3], tree: fn(SupervisorSpec) -> SupervisorSpec) {
    Simulation::new().seeds(0..6).repeat_first(0).run(async move |cluster| {
        let database = UnreliableJournal::new().await.unwrap();
        let journal = database.journal();
        // Without the root, there is no room for a new run beside the old ones.
        for drawers in [3, 2, 1] {
            let counters = [("drawers".to_owned(), drawers)].into();
            let capacity = Capacity { counters, actors: 100, ..Capacity::default() };
            let journal = journal.clone();
            let host = move |node| till::host(node, journal.clone()).capacity(capacity.clone());
            cluster.add(&Program::new(host)).await;
        }
        let till = || Till::spec(0).needs(Demand::default().counter("drawers", 1)).anywhere();
        let add_till = |spec: SupervisorSpec, id| spec.child(id, till());
        let tills =
            ["a", "b", "c"].into_iter().fold(Supervisor::spec(Strategy::OneForOne), add_till);
        let spec = tree(tills).named("store");
        let nodes = cluster.nodes();
        for node in &nodes {
            node.supervise_durable(spec.clone()).await.unwrap();
        }
        let add = async |node: &Node, path: &str| {
            let till = node.durable_child("store", path).await.ok()??;
            till.call(|reply| TillMsg::Add(1, reply)).await.ok()
        };
        for path in paths {
            assert_eq!(eventually(async || add(&nodes[0], path).await).await, 1);
        }

        nodes[1..].iter().for_each(|node| cluster.pause(node));
        eventually(async || nodes[0].majority().dead.len() == 2).await;
        let mut totals = Vec::new();
        for path in paths {
            totals.push(eventually(async || add(&nodes[0], path).await).await);
        }
        cluster.kill(&nodes[0]);
        cluster.heal();
        let began = Instant::now();
        for (path, total) in paths.into_iter().zip(totals) {
            assert_eq!(eventually(async || add(&nodes[1], path).await).await, total + 1, "{path}");
        }
        assert!(began.elapsed() < Duration::from_secs(5), "a new run has waited for a drawer");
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
