//! A cluster has each tree once, and a planned change waits for facts and not for timers.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use futures::future::{join, join_all};
use mobula::cluster::NodeBuilder;
use mobula::node::limits::{FIRST_SEED_DELAY, JOIN_TIMEOUT_DEFAULT};
use mobula::prelude::*;
use mobula::testing::{PATIENCE, Program, SimulatedCluster, Simulation, all_see, eventually};
use tokio::time::{sleep, timeout};

use crate::add_nodes;

const ADDRESSES: [&str; 3] = ["127.0.0.1:9001", "127.0.0.1:9002", "127.0.0.1:9003"];
/// No timeout about ownership is this short, and neither is the pause before an election is repeated.
const PROMPTLY: Duration = Duration::from_millis(200);

#[derive(Clone, Default, Serialize, Deserialize)]
struct Counter(u64);

#[mobula::actor(kind = "test.counter")]
impl Counter {
    fn new(_name: String) -> Self {
        Self(0)
    }

    #[stored]
    pub fn count(&mut self) -> u64 {
        self.0 += 1;
        self.0
    }

    /// Only a clean move keeps this, since nothing waits for a checkpoint.
    pub fn bump(&mut self) {
        self.0 += 1;
    }
}

fn simulate(test: impl AsyncFn(&SimulatedCluster) + Send + Sync + 'static) {
    Simulation::new().seeds(0..2).repeat_first(0).run(test);
}

fn member_at(cluster: &SimulatedCluster, address: &str) -> NodeBuilder {
    cluster.member().host::<Counter>().listen(address)
}

async fn singleton(node: &Node) -> ActorRef<CounterMsg> {
    node.supervised(Counter::spec(String::new())).on_cluster("counter").await.unwrap()
}

fn tree_of(children: usize) -> SupervisorSpec {
    let tree = Supervisor::spec(Strategy::OneForOne).named("counters").on_cluster();
    (0..children)
        .fold(tree, |tree, id| tree.child(id.to_string(), Counter::spec(String::new()).anywhere()))
}

async fn children_of(node: &Node, children: usize) -> Vec<ActorRef<CounterMsg>> {
    let tree = node.cluster_tree("counters");
    let child = async |id: usize| tree.child(&id.to_string()).await.unwrap().unwrap();
    join_all((0..children).map(&child)).await
}

/// JN-1.
#[test]
fn only_the_first_seed_begins_a_cluster_and_the_others_join_it() {
    simulate(async |cluster| {
        let start =
            async |address| member_at(cluster, address).join(ADDRESSES).start().await.unwrap();
        let first = start(ADDRESSES[0]).await;
        let counter = timeout(FIRST_SEED_DELAY + PROMPTLY, singleton(&first)).await.unwrap();
        assert_eq!(counter.count().await, Ok(1));
        first.stop().await;

        let second = start(ADDRESSES[1]).await;
        assert!(timeout(JOIN_TIMEOUT_DEFAULT / 2, singleton(&second)).await.is_err());
        let first = start(ADDRESSES[0]).await;
        let (one, other) = join(singleton(&first), singleton(&second)).await;
        assert_eq!((one.count().await, other.count().await), (Ok(1), Ok(2)));
    });
}

/// JN-1.
#[test]
fn a_node_whose_seed_is_still_waiting_waits_too() {
    simulate(async |cluster| {
        let old = member_at(cluster, ADDRESSES[0]).start().await.unwrap();
        singleton(&old).await.count().await.unwrap();
        let late = member_at(cluster, ADDRESSES[2]).join([ADDRESSES[1]]).start().await.unwrap();
        let later = cluster.member().host::<Counter>().join([ADDRESSES[2]]).start().await.unwrap();
        let start_seed = async {
            sleep(JOIN_TIMEOUT_DEFAULT / 2).await;
            member_at(cluster, ADDRESSES[1]).join([ADDRESSES[0]]).start().await.unwrap()
        };
        let (one, other, _seed) = tokio::join!(singleton(&late), singleton(&later), start_seed);
        assert_eq!((one.count().await, other.count().await), (Ok(2), Ok(3)));
    });
}

/// JN-1.
#[test]
fn a_host_serves_no_key_until_its_join_timeout_has_passed() {
    simulate(async |cluster| {
        let (began, join_timeout) = (Instant::now(), Duration::from_secs(20));
        let host = cluster.member().host_keyed::<Counter>().join([ADDRESSES[0]]);
        let host = host.join_timeout(join_timeout).start().await.unwrap();
        assert_eq!(host.keyed::<Counter>("key").count().timeout(PATIENCE).await, Ok(1));
        assert!((join_timeout..join_timeout + 2 * PROMPTLY).contains(&began.elapsed()));
    });
}

/// JN-1.
#[test]
fn the_only_seed_is_found_again_before_it_begins_another_cluster() {
    Simulation::new().seeds(0..4).repeat_first(0).run(async |cluster| {
        let start =
            async |address| member_at(cluster, address).join([ADDRESSES[0]]).start().await.unwrap();
        let seed = start(ADDRESSES[0]).await;
        let others = [start(ADDRESSES[1]).await, start(ADDRESSES[2]).await];
        assert_eq!(singleton(&others[0]).await.count().await, Ok(1));
        seed.stop().await;
        sleep(Duration::from_millis(cluster.random_below(20_000))).await;
        assert_eq!(singleton(&start(ADDRESSES[0]).await).await.count().await, Ok(2));
    });
}

/// DU-1.
#[test]
fn the_oldest_of_three_trees_remains_and_retains_the_checkpoints_of_the_others() {
    Simulation::new().seeds(0..6).repeat_first(0).run(async |cluster| {
        let (mut nodes, mut counters) = (Vec::new(), Vec::new());
        for (address, count) in ADDRESSES.into_iter().zip([1, 10, 20]) {
            let node = member_at(cluster, address).start().await.unwrap();
            let counter = singleton(&node).await;
            for _ in 0..count {
                counter.count().await.unwrap();
            }
            nodes.push(node);
            counters.push(counter);
            sleep(PROMPTLY).await;
        }

        let _bridge = cluster.member().listen("127.0.0.1:0").join(ADDRESSES).start().await.unwrap();
        all_see(&nodes, 4).await;
        sleep(Duration::from_millis(cluster.random_below(20))).await;
        nodes[2].stop().await;
        let retained = eventually(async || {
            nodes[1].retained_states().await.ok().filter(|states| states.len() == 2)
        });
        let (retained, tree) = (retained.await, nodes[0].tree("counter").await.unwrap());
        let mut rescued = BTreeSet::new();
        for state in retained {
            let child = tree.spawn(state.child, Counter::spec(String::new()).anywhere()).await;
            rescued.insert(child.unwrap().count().await.unwrap());
        }
        assert_eq!(rescued, BTreeSet::from([11, 21]));
        assert!(counters[1].count().await.is_err());
        assert_eq!(singleton(&nodes[1]).await.count().await, Ok(2));
    });
}

/// LV-2, RB-1, RB-2.
#[test]
fn a_rolling_replacement_lets_no_call_fail_and_waits_for_no_timer() {
    const CHILDREN: usize = 12;
    Simulation::new().seeds(0..6).repeat_first(0).run(async |cluster| {
        let program = Program::new(|node| node.host::<Counter>()).with_tree(tree_of(CHILDREN));
        let hosts = add_nodes(cluster, 1 + cluster.seed() as usize % 3, &program).await;
        let client = cluster.add(&Program::new(|node| node)).await;
        let counters = children_of(&client, CHILDREN).await;
        let is_over = Cell::new(false);
        let replace_all = async {
            for host in &hosts {
                cluster.add(&program).await;
                let began = Instant::now();
                cluster.drain(host).await;
                assert!(began.elapsed() < 2 * PROMPTLY, "a drain took {:?}", began.elapsed());
            }
            sleep(PROMPTLY).await;
            is_over.set(true);
        };
        let count = async |counter: &ActorRef<CounterMsg>| {
            for expected in (1..).take_while(|_| !is_over.get()) {
                assert_eq!(counter.count().timeout(PROMPTLY).await, Ok(expected));
                sleep(Duration::from_millis(cluster.random_below(10))).await;
            }
        };
        join(replace_all, join_all(counters.iter().map(&count))).await;
    });
}

/// LV-2. The news that the tree is released waits until a slow node has confirmed the end of another tree.
#[test]
fn a_root_leaves_only_when_its_slow_successor_has_the_tree() {
    Simulation::new().seeds(0..4).repeat_first(0).run(async |cluster| {
        let mut others = add_nodes(cluster, 5, &Program::new(|node| node.host::<Counter>())).await;
        let root = others.remove(0);
        root.supervise(tree_of(2)).await.unwrap();
        let ending = root.supervise(tree_of(0).named("ending")).await.unwrap();
        sleep(Duration::from_secs(2)).await;
        root.drain(PATIENCE).await;

        others.sort_by_key(Node::id);
        let _slow = cluster.slow_down(&others[..1], 2 * PROMPTLY);
        ending.stop(PATIENCE).await;
        cluster.drain(&root).await;
        assert!(others[0].tree("counters").await.is_some(), "the successor lacks the tree");
    });
}

/// LV-1.
#[test]
fn a_tree_outlives_all_its_nodes_but_one_leaving_at_once() {
    Simulation::new().seeds(0..8).repeat_first(0).run(async |cluster| {
        let program = Program::new(|node| node.host::<Counter>()).with_tree(tree_of(2));
        let mut leaving = add_nodes(cluster, 3 + cluster.random_below(3) as usize, &program).await;
        let last = leaving.remove(1 + cluster.random_below(leaving.len() as u64 - 1) as usize);
        let counters = children_of(&last, 2).await;
        for counter in &counters {
            assert_eq!(counter.count().await, Ok(1));
        }
        let drain = async |node| {
            sleep(Duration::from_millis(cluster.random_below(20))).await;
            cluster.drain(node).await;
        };
        join_all(leaving.iter().map(&drain)).await;
        for counter in &counters {
            assert_eq!(counter.count().await, Ok(2));
        }
    });
}

/// DR-3, DR-4, LV-2.
#[test]
fn children_lose_no_message_when_all_old_nodes_stop_within_a_moment() {
    const CHILDREN: usize = 12;
    Simulation::new().seeds(0..8).repeat_first(0).run(async |cluster| {
        let program = Program::new(|node| node.host::<Counter>()).with_tree(tree_of(CHILDREN));
        let hosts = add_nodes(cluster, 6, &program).await;
        let client = cluster.add(&Program::new(|node| node)).await;
        let counters = children_of(&client, CHILDREN).await;
        let drain = async |node| {
            sleep(Duration::from_millis(cluster.random_below(20))).await;
            timeout(FIRST_SEED_DELAY, cluster.drain(node)).await.expect("no timer has to expire");
        };
        let is_over = Cell::new(false);
        let drain_old = async {
            sleep(PROMPTLY).await;
            join_all(hosts[..4].iter().map(&drain)).await;
            is_over.set(true);
        };
        let bump = async |counter: &ActorRef<CounterMsg>| {
            let mut sent = 0;
            while !is_over.get() {
                counter.bump().send().await.unwrap();
                sent += 1;
                sleep(Duration::from_millis(cluster.random_below(10))).await;
            }
            assert_eq!(counter.count().await, Ok(sent + 1));
        };
        join(drain_old, join_all(counters.iter().map(&bump))).await;
        join_all(hosts[4..].iter().map(&drain)).await;
    });
}

/// LV-2.
#[test]
fn a_large_tree_is_adopted_in_a_few_round_trips() {
    const CHILDREN: usize = 200;
    const DELAY: Duration = Duration::from_millis(40);
    Simulation::new().seeds(0..1).repeat_first(0).run(async |cluster| {
        let root = cluster.add(&Program::new(|node| node.host::<Counter>())).await;
        let nodes = add_nodes(cluster, 2, &Program::new(|node| node.host::<Counter>())).await;
        root.supervise(tree_of(CHILDREN)).await.unwrap();
        root.drain(PATIENCE).await;
        let _slow = cluster.slow_down(&nodes[2..], DELAY);
        timeout(DELAY * 40, cluster.drain(&root)).await.unwrap();
        for counter in children_of(&nodes[1], CHILDREN).await {
            assert_eq!(counter.count().await, Ok(1));
        }
    });
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Model(u64);

#[mobula::actor(kind = "test.model")]
impl Model {
    #[on_start]
    async fn load(&mut self) {
        sleep(Duration::from_secs(20)).await;
    }

    pub async fn work(&mut self) -> u64 {
        sleep(PROMPTLY).await;
        self.0 += 1;
        self.0
    }
}

/// RE-3.
#[test]
fn a_root_stays_until_a_child_that_starts_slowly_has_its_forwarded_messages() {
    simulate(async |cluster| {
        let program = Program::new(|node| node.host::<Model>());
        let root = cluster.add(&program).await;
        let spec = Spec::from(Model::default()).start_timeout(PATIENCE);
        root.supervised(spec.clone()).on_cluster("model").await.unwrap();
        let other = cluster.add(&program).await;
        let model = other.supervised(spec).on_cluster("model").await.unwrap();
        for _ in 0..20 {
            model.work().send().await.unwrap();
        }
        cluster.drain(&root).await;
        assert_eq!(model.work().timeout(PATIENCE).await, Ok(21));
    });
}

/// OP-3. The root takes a healthy host for dead, so the children that it deletes go on there.
#[test]
fn the_next_root_adopts_no_child_that_has_been_deleted_and_added_again() {
    const IDS: [&str; 3] = ["a", "b", "c"];
    Simulation::new().seeds(0..8).repeat_first(0).run(async |cluster| {
        let nodes = add_nodes(cluster, 3, &Program::new(|node| node.host::<Counter>())).await;
        let (root, others) = nodes.split_first().unwrap();
        let tree = root.supervise(tree_of(0)).await.unwrap();
        let add = async |id| tree.spawn(id, Counter::spec(String::new()).anywhere()).await.unwrap();
        for id in IDS {
            assert_eq!(add(id).await.count().await, Ok(1));
        }

        let outage = cluster.silence(&nodes[..1]);
        eventually(async || !root.majority().dead.is_empty()).await;
        drop(outage);
        let replace = async |id| {
            tree.terminate(id).await.ok()?;
            tree.delete(id).await.ok()?;
            let child = tree.spawn(id, Counter::spec(String::new()).anywhere()).await.ok()?;
            child.count().await.ok()?;
            child.count().await.ok()
        };
        let counts = join_all(IDS.map(&replace)).await;
        sleep(Duration::from_secs(1)).await;
        // A root that the others have declared dead too has changed nothing.
        if others.iter().all(|node| node.majority().dead.is_empty()) {
            assert_eq!(counts, [Some(2); 3]);
            cluster.kill(root);
            for id in IDS {
                let count = async || {
                    let child: ActorRef<CounterMsg> =
                        others[0].cluster_tree("counters").child(id).await.ok()??;
                    child.count().await.ok()
                };
                assert_eq!(eventually(count).await, 3, "{id}");
            }
        }
    });
}
