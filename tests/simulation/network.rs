//! The simulated faults have the effects of real ones.

use std::time::{Duration, Instant, SystemTime};

use mobula::actors::limits::DEADLINE_DEFAULT;
use mobula::prelude::*;
use mobula::testing::{PATIENCE, Program, SimulatedCluster, Simulation, all_see, eventually};
use tokio::time::sleep;

use crate::add_nodes;

const SECOND: Duration = Duration::from_secs(1);

#[derive(Clone, Default, Serialize, Deserialize)]
struct Notebook(Vec<u32>);

#[mobula::actor(kind = "test.notebook")]
impl Notebook {
    pub fn write(&mut self, number: u32, _ballast: Vec<u8>) {
        self.0.push(number);
    }

    pub fn read(&self) -> Vec<u32> {
        self.0.clone()
    }

    pub fn time(&self) -> SystemTime {
        SystemTime::now()
    }
}

fn simulate(test: impl AsyncFnOnce(&SimulatedCluster) + Send + 'static) {
    Simulation::new().seeds(0..4).run(test);
}

/// Returns the node of a notebook, and a reference to it from another node.
async fn remote_notebook(cluster: &SimulatedCluster) -> (Node, ActorRef<NotebookMsg>) {
    let home = add_nodes(cluster, 2, &Program::new(|node| node)).await.remove(0);
    let host = cluster.add(&Program::new(|node| node.host::<Notebook>())).await;
    (host, home.supervised(Notebook::default()).anywhere().await.unwrap())
}

/// MN-1.
#[test]
fn a_short_silence_delays_messages_and_loses_none() {
    simulate(async |cluster| {
        let (host, notebook) = remote_notebook(cluster).await;
        let (silence, began) = (cluster.silence(&[host]), Instant::now());
        let writes = async {
            let write = |number| notebook.write(number, vec![0; number as usize * 2_000]);
            for written in
                futures::future::join_all((0..20).map(|it| write(it).into_future())).await
            {
                written.unwrap();
            }
            began.elapsed()
        };
        let healing = async {
            sleep(SECOND / 2).await;
            drop(silence);
        };
        let (took, ()) = tokio::join!(writes, healing);
        assert!(took >= SECOND / 2);
        assert_eq!(notebook.read().await, Ok(Vec::from_iter(0..20)));
    });
}

#[test]
fn a_killed_node_is_gone_at_once_and_a_silent_one_after_seconds() {
    simulate(async |cluster| {
        let nodes = add_nodes(cluster, 5, &Program::new(|node| node)).await;
        let began = Instant::now();
        cluster.kill(&nodes[4]);
        all_see(&nodes[..4], 4).await;
        assert!(began.elapsed() < SECOND, "{:?}", began.elapsed());

        let (silence, began) = (cluster.silence(&nodes[3..4]), Instant::now());
        let is_gone = |it: &Member| Some(it.node) == nodes[3].id() && it.standing == Standing::Gone;
        assert!(nodes[0].until(PATIENCE, |members| members.iter().any(is_gone)).await);
        assert!((2 * SECOND..15 * SECOND).contains(&began.elapsed()), "{:?}", began.elapsed());
        drop(silence);
        eventually(async || nodes[3].is_fenced()).await;
    });
}

/// The two that are left declare each other dead, and the newcomer takes one side.
#[test]
fn a_split_cluster_becomes_one_again_although_a_node_has_joined_meanwhile() {
    Simulation::new().seeds(0..8).run(async |cluster| {
        let nodes = add_nodes(cluster, 3, &Program::new(|node| node)).await;
        let silence = cluster.silence(&nodes[..1]);
        sleep(4 * SECOND).await;
        cluster.kill(&nodes[1]);
        let seeds = [nodes[0].addresses(), nodes[2].addresses()].concat();
        let newcomer = cluster.member().join(seeds).start().await.unwrap();
        sleep(20 * SECOND).await;
        drop(silence);
        eventually(async || nodes[0].is_fenced() || nodes[2].is_fenced() && newcomer.is_fenced())
            .await;
    });
}

#[test]
fn a_slow_link_delays_both_directions() {
    simulate(async |cluster| {
        let (host, notebook) = remote_notebook(cluster).await;
        let (_slow, began) = (cluster.slow_down(&[host], SECOND / 4), Instant::now());
        notebook.read().await.unwrap();
        assert!((SECOND / 2..DEADLINE_DEFAULT).contains(&began.elapsed()));
    });
}

#[test]
fn all_nodes_can_be_slow_at_once() {
    simulate(async |cluster| {
        let (_, notebook) = remote_notebook(cluster).await;
        let (_slow, began) = (cluster.slow_down(&cluster.nodes(), SECOND / 4), Instant::now());
        notebook.read().await.unwrap();
        assert!((SECOND / 2..DEADLINE_DEFAULT).contains(&began.elapsed()));
    });
}

#[test]
#[should_panic(expected = "leave a node outside it")]
fn a_silence_that_would_cut_nothing_off_is_refused() {
    simulate(async |cluster| {
        drop(cluster.silence(&add_nodes(cluster, 2, &Program::new(|node| node)).await))
    });
}

#[test]
fn a_node_can_be_silenced_while_it_joins() {
    simulate(async |cluster| {
        let program = Program::new(|node| node);
        cluster.add(&program).await;
        let stall = async {
            // A node can join within one pause of `eventually`.
            while cluster.nodes().len() < 2 {
                sleep(Duration::from_millis(1)).await;
            }
            let joining = cluster.nodes().remove(1);
            let _silence = cluster.silence(std::slice::from_ref(&joining));
            sleep(SECOND).await;
            assert_eq!(joining.members().len(), 1);
        };
        let (joined, ()) = tokio::join!(cluster.add(&program), stall);
        assert_eq!(joined.members().len(), 2);
    });
}

#[test]
fn a_muted_node_handles_a_call_whose_answer_does_not_arrive() {
    simulate(async |cluster| {
        let (host, notebook) = remote_notebook(cluster).await;
        notebook.write(1, Vec::new()).await.unwrap();
        let muted = cluster.mute(&[host]);
        let answer = notebook.write(2, Vec::new()).timeout(SECOND / 4).await;
        assert!(matches!(answer, Err(CallError::Unknown(_))), "{answer:?}");
        drop(muted);
        assert_eq!(notebook.read().await, Ok(vec![1, 2]));
    });
}

#[test]
fn only_the_clock_of_one_node_is_shifted() {
    simulate(async |cluster| {
        let (host, notebook) = remote_notebook(cluster).await;
        cluster.shift_clock(&host, 60);
        let ahead = notebook.time().await.unwrap().duration_since(SystemTime::now()).unwrap();
        assert!((59 * SECOND..=60 * SECOND).contains(&ahead), "{ahead:?}");
    });
}
