//! The ledger under load, through the steps that a seed gives. `MOBULA_SEEDS=0..200` runs more of them.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::join_all;
use futures::{StreamExt, stream};
use mobula::prelude::*;
use mobula::testing::{Cluster, Schedule, eventually};

use super::PATIENCE;
use super::ledger::old::{Account, Entry, LedgerMsg};
use super::ledger::{Books, new, old};

const CHILDREN: [&str; 3] = ["cash", "loans", "fees"];
const KEYS: usize = 6;
/// On real clusters the seeds mostly wait, so several run together.
const SEEDS_AT_A_TIME: usize = 6;

/// KH-1, KH-2, KR-1, MA-1, DP-1, RE-3.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn planned_changes_lose_no_message_no_state_and_no_call() {
    on_real_clusters(false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failures_lose_no_change_that_was_stored() {
    on_real_clusters(true).await;
}

#[cfg(feature = "simulation")]
mod simulated {
    use std::time::Duration;

    use mobula::prelude::*;
    use mobula::testing::{SimulatedCluster, Simulation};
    use tokio::time::sleep;

    use super::run;

    /// No node is declared dead after such a silence.
    const STALL_MS_MAX: u64 = 3_500;

    #[test]
    fn planned_changes_lose_nothing_although_nodes_stall() {
        Simulation::new().seeds(1..3).repeat_first(0).run(async |cluster| {
            tokio::select! {
                () = run(cluster, cluster.seed(), false) => {}
                () = stall_one_node_at_a_time(cluster) => {}
            }
        });
    }

    #[test]
    fn failures_lose_no_change_that_was_stored() {
        let simulation = Simulation::new().seeds(1..3).repeat_first(0);
        simulation.run(async |cluster| run(cluster, cluster.seed(), true).await);
    }

    async fn stall_one_node_at_a_time(cluster: &SimulatedCluster) {
        loop {
            sleep(Duration::from_millis(1_000 + cluster.random_below(2_000))).await;
            // A side with all of these nodes is cut off from the client.
            let side = if cluster.random_below(3) == 0 {
                cluster.nodes()
            } else {
                vec![cluster.any_node()]
            };
            let (_silence, time) = (cluster.silence(&side), cluster.random_below(STALL_MS_MAX));
            let ids = Vec::from_iter(side.iter().filter_map(Node::id));
            cluster.note(format!("{ids:?} are cut off for {time} ms"));
            sleep(Duration::from_millis(time)).await;
        }
    }
}

async fn on_real_clusters(has_failures: bool) {
    let run = async |seed| run(&Cluster::new(), seed, has_failures).await;
    stream::iter(Schedule::seeds(0..1)).for_each_concurrent(SEEDS_AT_A_TIME, &run).await;
}

async fn run(cluster: &Cluster, seed: u64, has_failures: bool) {
    let schedule =
        if has_failures { Schedule::with_failures(seed) } else { Schedule::planned(seed) };
    let (old, new) = (old::program(&CHILDREN), new::program(&CHILDREN));
    for _ in 0..3 {
        cluster.add(&old).await;
    }
    let client = cluster
        .member()
        .visitor()
        .join(cluster.nodes().iter().flat_map(Node::addresses))
        .start()
        .await
        .unwrap();
    let mut accounts = Vec::new();
    for id in CHILDREN {
        accounts.push(
            eventually(async || client.cluster_tree("ledger").child(id).await.ok().flatten()).await,
        );
    }
    accounts.extend((0..KEYS).map(|key| client.keyed::<Account>(format!("key {key}"))));

    let is_over = AtomicBool::new(false);
    let changes = async {
        for step in schedule.steps() {
            if has_failures {
                copies_are_made(cluster).await;
            }
            cluster.apply(step, &old, &new).await;
        }
        is_over.store(true, Ordering::SeqCst);
    };
    let load = (0..).zip(&accounts).map(|(number, account)| {
        Sender { account, number, rng: fastrand::Rng::with_seed(seed << 8 | number), has_failures }
            .send_until(&is_over)
    });
    let ((), sent) = tokio::join!(changes, join_all(load));

    for (number, (account, sent)) in accounts.iter().zip(sent).enumerate() {
        let own = books(account, has_failures).await.remove("client").unwrap_or_default();
        let context = format!("seed {seed}, account {number}");
        if has_failures {
            assert!(own.is_sorted_by(|one, next| one < next), "{context}: {own:?}");
            let lost = Vec::from_iter(sent.stored.iter().filter(|number| !own.contains(number)));
            assert!(!sent.stored.is_empty() && lost.is_empty(), "{context}: {lost:?} were stored");
        } else {
            assert_eq!(own, Vec::from_iter(0..sent.count), "{context}");
            let partner = books(&client.keyed::<Account>(format!("partner {number}")), false).await;
            let mut copies = Vec::from_iter(partner.into_values().flatten());
            copies.sort_unstable();
            assert_eq!(copies, sent.shared, "{context}");
        }
    }
}

/// Waits as the manual asks before a node may be lost.
async fn copies_are_made(cluster: &Cluster) {
    let nodes = cluster.nodes();
    eventually(async || {
        let shares = nodes.iter().map(|node| {
            node.keyed_status::<Account>().or_else(|| node.keyed_status::<new::Account>())
        });
        shares.flatten().all(|share| share.hosts == nodes.len() && share.unsettled_shards == 0)
    })
    .await;
    eventually(async || {
        nodes[0].cluster_tree("ledger").status().await.is_ok_and(|it| it.replicas >= 3)
    })
    .await;
}

async fn books(account: &ActorRef<LedgerMsg>, may_retry: bool) -> Books {
    let read = async || account.call(LedgerMsg::Read).timeout(PATIENCE).await;
    if may_retry { eventually(read).await } else { read().await.unwrap() }
}

struct Sender<'a> {
    account: &'a ActorRef<LedgerMsg>,
    number: u64,
    rng: fastrand::Rng,
    has_failures: bool,
}

/// The numbers of the entries that a sender has had accepted.
#[derive(Default)]
struct Sent {
    count: u64,
    stored: Vec<u64>,
    /// Those that a partner gets as well.
    shared: Vec<u64>,
}

impl Sender<'_> {
    /// Sends bursts of casts, each with a call at its end.
    async fn send_until(mut self, is_over: &AtomicBool) -> Sent {
        let mut sent = Sent::default();
        while !is_over.load(Ordering::SeqCst) || sent.stored.is_empty() {
            for _ in 0..self.rng.usize(0..12) {
                let accepted = self
                    .account
                    .send(LedgerMsg::Book(self.entry(&mut sent)))
                    .timeout(PATIENCE)
                    .await;
                self.expect(accepted.map_err(|refused| refused.why.to_string()));
            }
            if self.rng.u8(..8) == 0 {
                let work = Duration::from_millis(self.rng.u64(..400));
                let answer = self
                    .account
                    .call(|reply| LedgerMsg::Later(work, reply))
                    .timeout(PATIENCE)
                    .await;
                self.expect(answer.map_err(|error| error.to_string()));
            }
            let entry = self.entry(&mut sent);
            let answer =
                self.account.call(|reply| LedgerMsg::Store(entry, reply)).timeout(PATIENCE).await;
            sent.stored.extend(answer.is_ok().then_some(sent.count - 1));
            self.expect(answer.map_err(|error| error.to_string()));
            // Now and then a key has time to fall asleep.
            let pause = if self.rng.u8(..10) == 0 { 700 } else { 100 };
            tokio::time::sleep(Duration::from_millis(self.rng.u64(..pause))).await;
        }
        sent
    }

    fn entry(&mut self, sent: &mut Sent) -> Entry {
        let work_ms = match self.rng.u32(..1_000) {
            0 => self.rng.u64(3_000..=10_000),
            1..10 => self.rng.u64(100..1_000),
            _ => self.rng.u64(1..30),
        };
        let partner = (self.rng.u8(..6) == 0).then(|| format!("partner {}", self.number));
        sent.shared.extend(partner.is_some().then_some(sent.count));
        sent.count += 1;
        let number = u32::try_from(sent.count - 1).unwrap();
        Entry { sender: "client".into(), number, work: Duration::from_millis(work_ms), partner }
    }

    fn expect(&self, result: Result<(), String>) {
        assert!(self.has_failures || result.is_ok(), "account {}: {result:?}", self.number);
    }
}
