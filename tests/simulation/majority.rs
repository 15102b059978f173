//! Who counts towards the majority, and what a host with `OnPartition::Wait` does without one.

use std::time::{Duration, Instant};

use mobula::actors::OnPartition;
use mobula::cluster::{ClaimError, RetireError, Singleton};
use mobula::keyed::KeyedOptions;
use mobula::node::limits::RETIRE_AFTER_DEFAULT;
use mobula::prelude::*;
use mobula::testing::{PATIENCE, Program, SimulatedCluster, Simulation, eventually};
use tokio::time::sleep;

use crate::add_nodes;
use crate::methods::{lines_with, listen};

const KEYS: u64 = 24;
const WAIT: KeyedOptions = KeyedOptions::new().on_partition(OnPartition::Wait);

#[derive(Serialize, Deserialize)]
struct Account(u64);

#[mobula::actor(kind = "test.majority.account")]
impl Account {
    fn new(_owner: String) -> Self {
        Self(0)
    }

    #[stored]
    pub fn add(&mut self, cents: u64) -> u64 {
        self.0 += cents;
        self.0
    }
}

/// RD-1.
#[test]
fn a_dead_member_is_retired_after_the_stated_time_also_for_a_node_that_joins_later() {
    simulate(async |cluster| {
        let nodes = add_nodes(cluster, 5, &plain()).await;
        kill(cluster, &nodes[3..]).await;
        let died = Instant::now();
        assert_eq!(count(&nodes[0]), (3, 5, Some(0)));
        eventually(async || nodes[..3].iter().all(|it| count(it) == (3, 3, Some(1)))).await;
        let second = Duration::from_secs(1);
        let expected = RETIRE_AFTER_DEFAULT - second..RETIRE_AFTER_DEFAULT + 3 * second;
        assert!(expected.contains(&died.elapsed()), "{:?}", died.elapsed());
        let new = cluster.add(&plain()).await;
        eventually(async || count(&new) == (4, 4, Some(1))).await;
    });
}

/// RD-1.
#[test]
fn members_are_retired_although_those_who_saw_them_die_do_not_live_that_long() {
    simulate(async |cluster| {
        add_nodes(cluster, 3, &plain()).await;
        for _ in 0..8 {
            kill(cluster, &cluster.nodes()[..1]).await;
            cluster.add(&plain()).await;
            sleep(RETIRE_AFTER_DEFAULT / 4).await;
        }
        eventually(async || cluster.nodes().iter().all(|it| count(it) == (3, 3, Some(1)))).await;
    });
}

/// RD-1.
#[test]
fn a_minority_retires_nobody_however_many_nodes_join_it() {
    simulate(async |cluster| {
        let nodes = add_nodes(cluster, 4, &plain()).await;
        kill(cluster, &nodes[2..]).await;
        let living = add_nodes(cluster, 3, &plain()).await;
        sleep(3 * RETIRE_AFTER_DEFAULT).await;
        cluster.drain(&living[4]).await;
        sleep(RETIRE_AFTER_DEFAULT).await;
        assert_eq!(Vec::from_iter(living[..4].iter().map(count)), [(4, 6, Some(0)); 4]);
    });
}

/// RD-1.
#[test]
fn only_the_larger_side_of_a_partition_retires_the_other_and_goes_on_when_they_meet() {
    simulate(async |cluster| {
        let nodes = add_nodes(cluster, 5, &plain()).await;
        let outage = cluster.silence(&nodes[..2]);
        eventually(async || nodes[2..].iter().all(|it| count(it) == (3, 3, Some(1)))).await;
        sleep(2 * RETIRE_AFTER_DEFAULT).await;
        assert_eq!([count(&nodes[0]), count(&nodes[1])], [(2, 5, None); 2]);
        drop(outage);
        eventually(async || nodes[..2].iter().all(Node::is_fenced)).await;
        assert!(!nodes[2..].iter().any(Node::is_fenced));
    });
}

/// RD-3.
#[test]
fn retired_members_end_when_the_sides_meet_although_the_majority_has_shrunk_to_one_node() {
    simulate(async |cluster| {
        let nodes = add_nodes(cluster, 5, &plain()).await;
        let outage = cluster.silence(&nodes[..2]);
        eventually(async || nodes[2..].iter().all(|it| count(it) == (3, 3, Some(1)))).await;
        cluster.drain(&nodes[2]).await;
        cluster.drain(&nodes[3]).await;
        drop(outage);
        eventually(async || nodes[..2].iter().all(Node::is_fenced) || nodes[4].is_fenced()).await;
        sleep(RETIRE_AFTER_DEFAULT).await;
        assert!(!nodes[4].is_fenced());
    });
}

#[test]
fn a_node_that_leaves_cuts_the_time_short() {
    simulate(async |cluster| {
        assert_eq!(count_after_death_and_drain(cluster, PATIENCE).await, (1, 1, Some(0)));
    });
}

#[test]
fn retiring_can_be_turned_off() {
    simulate(async |cluster| {
        assert_eq!(count_after_death_and_drain(cluster, Duration::MAX).await, (1, 2, None));
    });
}

/// RD-3.
#[test]
fn scripts_do_not_help_the_smaller_side_whether_it_is_retired_or_not() {
    Simulation::new().seeds(0..4).repeat_first(0).run(async |cluster| {
        let hosts = add_nodes(cluster, 5, &plain()).await;
        let scripts =
            add_nodes(cluster, 3, &Program::new(|node| node.visitor())).await.split_off(5);
        let smaller = [&hosts[..2], &scripts[..2]].concat();
        let outage = cluster.silence(&smaller);
        eventually(async || hosts[2].majority().dead.len() == 2).await;
        sleep(if cluster.seed() % 2 == 0 {
            RETIRE_AFTER_DEFAULT / 4
        } else {
            2 * RETIRE_AFTER_DEFAULT
        })
        .await;
        drop(outage);
        eventually(async || smaller.iter().all(Node::is_fenced)).await;
        sleep(RETIRE_AFTER_DEFAULT).await;
        assert!(!hosts[2..].iter().chain(&scripts[2..]).any(Node::is_fenced));
    });
}

/// RD-2.
#[test]
fn a_visitor_counts_neither_for_itself_nor_for_a_node_that_joins_after_its_death() {
    simulate(async |cluster| {
        let first = cluster.add(&plain()).await;
        for _ in 0..3 {
            let visitor = cluster.add(&Program::new(|node| node.visitor())).await;
            eventually(async || count(&visitor) == (1, 1, Some(0))).await;
            kill(cluster, &[visitor]).await;
        }
        let second = cluster.replace(&first, &plain()).await;
        let new = cluster.add(&Program::new(|node| node.host::<Account>())).await;
        let account = new.supervised(Account::spec(String::new())).on_cluster("account").await;
        assert_eq!(account.unwrap().add(1).await, Ok(1));
        eventually(async || [count(&second), count(&new)] == [(2, 2, Some(0)); 2]).await;
        assert_eq!(new.statuses().len(), 2);
    });
}

/// QU-1.
#[test]
fn a_script_that_has_just_connected_neither_gives_a_majority_nor_takes_it() {
    Simulation::new().seeds(0..8).repeat_first(0).run(async |cluster| {
        let has_majority = cluster.seed() % 2 == 0;
        let host = cluster.add(&plain()).await;
        if !has_majority {
            kill(cluster, &[cluster.add(&plain()).await]).await;
        }
        let mut changes = host.member_changes();
        let check = async {
            changes.next().await;
            mobula::extension::reaches_majority(&host).await
        };
        let script = cluster.member().visitor().join(host.addresses());
        let (script, is_reached) = tokio::join!(script.start(), check);
        script.unwrap();
        assert_eq!(is_reached, has_majority);
    });
}

/// QU-1.
#[test]
fn a_node_that_joins_a_minority_counts_the_dead_from_its_start() {
    Simulation::new().seeds(0..8).repeat_first(0).run(async |cluster| {
        let nodes = add_nodes(cluster, 4, &plain()).await;
        kill(cluster, &nodes[1..]).await;
        let new = cluster.member().join(nodes[0].addresses()).start().await.unwrap();
        assert!(!mobula::extension::reaches_majority(&new).await);
    });
}

/// KJ-1, KJ-2.
#[test]
fn hosts_without_a_majority_are_not_ready_and_keep_every_key_through_a_deploy() {
    simulate(async |cluster| {
        let program = Program::new(|node| node.host_keyed_with::<Account>(WAIT));
        let hosts = add_nodes(cluster, 3, &program).await;
        let others = add_nodes(cluster, 4, &plain()).await.split_off(3);
        let is_settled = |host: &Node| {
            host.keyed_status::<Account>()
                .is_some_and(|it| it.hosts == 3 && it.unsettled_shards == 0)
        };
        eventually(async || hosts.iter().all(is_settled)).await;
        for key in 0..KEYS {
            hosts[0].keyed::<Account>(key.to_string()).add(100 + key).await.unwrap();
        }
        assert!(hosts.iter().all(Node::is_ready));

        // Some shards are left with a single copy, whose host cannot become their owner.
        let dead = [&hosts[2..], &others].concat();
        kill(cluster, &dead).await;
        eventually(async || !hosts[0].is_ready() && !hosts[1].is_ready()).await;
        for old in &hosts[..2] {
            let new = cluster.replace(old, &program).await;
            assert!(!new.is_ready());
        }
        let new = cluster.nodes().remove(0);
        let refused = new.keyed::<Account>("0").add(1).await;
        assert!(matches!(refused, Err(CallError::Rejected(Why::Denied(_)))), "{refused:?}");

        let living = new.id().unwrap().to_string();
        assert!(matches!(new.retire(&living).await, Err(RetireError::NotDead(_))));
        for id in dead.iter().filter_map(Node::id) {
            assert_eq!(new.retire(&id.key.to_string()).await.unwrap(), [id]);
        }
        eventually(async || cluster.nodes().iter().all(Node::is_ready)).await;
        for key in 0..KEYS {
            assert_eq!(new.keyed::<Account>(key.to_string()).add(0).await, Ok(100 + key));
        }
    });
}

/// KU-4.
#[test]
fn the_sends_that_a_minority_has_kept_are_dead_letters_when_it_steps_down() {
    simulate(async |cluster| {
        let (_listening, mut warnings) = listen();
        let program = Program::new(|node| node.host_keyed_with::<Account>(WAIT));
        let hosts = add_nodes(cluster, 3, &program).await;
        eventually(async || hosts.iter().all(Node::is_ready)).await;
        let outage = cluster.silence(&hosts[..1]);
        eventually(async || hosts.iter().map(|it| count(it).0).eq([1, 2, 2])).await;
        eventually(async || !hosts[0].is_ready()).await;
        for key in 0..KEYS {
            hosts[0].keyed::<Account>(key.to_string()).add(1).send().await.unwrap();
        }
        sleep(Duration::from_secs(5)).await;
        let engine = mobula::extension::engine(&hosts[0]);
        assert_eq!(engine.dead_letters_count(), 0);

        drop(outage);
        mobula::extension::fenced(&hosts[0]).await;
        // A node that rejoins restarts its program after 250 ms.
        sleep(Duration::from_millis(200)).await;
        assert_eq!(engine.dead_letters_count(), KEYS);
        assert_eq!(lines_with("dead letter", &mut warnings).len(), 1);
    });
}

/// KJ-1.
#[test]
fn a_new_host_serves_beside_hosts_that_have_only_lost_nodes_without_keys() {
    simulate(async |cluster| {
        let program = Program::new(|node| node.host_keyed_with::<Account>(WAIT));
        let first = cluster.add(&program).await;
        kill(cluster, &add_nodes(cluster, 3, &plain()).await[1..]).await;
        let new = cluster.add(&program).await;
        eventually(async || count(&new) == (2, 5, None)).await;
        eventually(async || first.is_ready() && new.is_ready()).await;
        for key in 0..KEYS {
            assert_eq!(first.keyed::<Account>(key.to_string()).add(key).await, Ok(key));
        }
        assert!(new.keyed_status::<Account>().unwrap().keys > 0);
    });
}

/// JN-2.
#[test]
fn a_host_does_not_wait_for_seeds_that_are_spares() {
    simulate(async |cluster| {
        let host = cluster.member().host_keyed_with::<Account>(WAIT).join(["127.0.0.1:9001"]);
        let host = host.seeds_are_spares().start().await.unwrap();
        assert_eq!(host.keyed::<Account>("anna").add(1).timeout(PATIENCE).await, Ok(1));
    });
}

/// JN-2.
#[test]
fn a_first_seed_that_is_alone_does_no_work_that_waits_until_it_meets_another_seed() {
    simulate(async |cluster| {
        let seeds = ["127.0.0.1:9001", "127.0.0.1:9002", "127.0.0.1:9003"];
        let start = async |address| {
            let host = cluster.member().host_keyed_with::<Account>(WAIT);
            host.listen(address).join(seeds).start().await.unwrap()
        };
        let first = start(seeds[0]).await;
        let script = cluster.member().visitor().join(first.addresses()).start().await.unwrap();
        let refused = first.keyed::<Account>("anna").add(1).await;
        assert!(matches!(refused, Err(CallError::Rejected(Why::Denied(_)))), "{refused:?}");
        let singleton = Singleton::new("bank").on_partition(OnPartition::Wait);
        let bank = first.spawn(Account::spec(String::new())).await.unwrap();
        let claim = singleton.try_claim(&first, &bank).await;
        assert!(matches!(claim, Err(ClaimError::Minority { .. })) && !first.is_ready());
        let tables = first.extension_tables().await;
        assert!(tables.iter().any(|table| table.title == "Keys without a majority"));

        let second = start(seeds[1]).await;
        eventually(async || first.is_ready() && second.is_ready()).await;
        assert_eq!(script.keyed::<Account>("anna").add(1).await, Ok(1));
        second.stop().await;
        eventually(async || count(&first) == (1, 1, Some(0))).await;
        assert!(singleton.try_claim(&first, &bank).await.is_ok());
    });
}

/// JN-2.
#[test]
fn a_call_to_a_host_that_waits_for_its_seed_is_answered_when_that_comes() {
    simulate(async |cluster| {
        let host = || cluster.member().host_keyed_with::<Account>(WAIT);
        let early = host().join(["127.0.0.1:9001"]).start().await.unwrap();
        let start_seed = async {
            sleep(Duration::from_secs(10)).await;
            host().listen("127.0.0.1:9001").start().await.unwrap()
        };
        let account = early.keyed::<Account>("anna");
        let (balance, seed) = tokio::join!(account.add(1).timeout(PATIENCE), start_seed);
        assert_eq!(balance, Ok(1));
        assert!(seed.is_ready());
    });
}

fn simulate(test: impl AsyncFn(&SimulatedCluster) + Send + Sync + 'static) {
    Simulation::new().seeds(0..1).repeat_first(0).run(test);
}

fn plain() -> Program {
    Program::new(|node| node)
}

/// Returns how many members answer, how many count, and how many more can be lost.
fn count(node: &Node) -> (usize, usize, Option<usize>) {
    let majority = node.majority();
    (majority.reachable, majority.counted, majority.spare())
}

async fn count_after_death_and_drain(
    cluster: &SimulatedCluster,
    retire_after: Duration,
) -> (usize, usize, Option<usize>) {
    let nodes = add_nodes(cluster, 3, &Program::new(move |it| it.retire_after(retire_after))).await;
    kill(cluster, &nodes[2..]).await;
    sleep(2 * RETIRE_AFTER_DEFAULT).await;
    assert_eq!(count(&nodes[1]), (2, 3, Some(0)));
    cluster.drain(&nodes[0]).await;
    eventually(async || count(&nodes[1]).0 == 1).await;
    count(&nodes[1])
}

/// Kills nodes at once, and waits until the others have declared them dead.
async fn kill(cluster: &SimulatedCluster, nodes: &[Node]) {
    let ids = Vec::from_iter(nodes.iter().filter_map(Node::id));
    nodes.iter().for_each(|node| cluster.kill(node));
    let knows = |node: &Node| ids.iter().all(|id| mobula::extension::has_died(node, *id));
    eventually(async || cluster.nodes().iter().all(knows)).await;
}
