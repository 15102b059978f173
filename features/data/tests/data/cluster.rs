//! Jobs on several nodes, some of which are killed.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use mobula_actors::{Actor, Context, Fault, kind};
use mobula_data::{Activity, Batch, Pipeline};
use mobula_net::{Allowlist, Identity};
use mobula_node::{Node, NodeBuilder};
use mobula_resources::store::StoreConfig;
use parking_lot::Mutex;
use test_support::ChildGuard;

use crate::support::{
    Folder, PATIENCE, StageMsg, child, child_argument, eventually, fail_on, ids, inflate, numbers,
};

const NODES: usize = 3;

/// Returns its batch. The file records that a replica has crashed, and its name says when one does.
struct Echo(std::path::PathBuf);
kind!(Echo = "test.echo");

impl Actor for Echo {
    type Args = std::path::PathBuf;
    type Msg = StageMsg;

    async fn start(file: Self::Args, _: &mut Context<Self>) -> Result<Self, Fault> {
        if file.ends_with("crashed_at_start") && fs::File::create_new(&file).is_ok() {
            std::process::exit(1);
        }
        Ok(Self(file))
    }

    async fn handle(&mut self, message: StageMsg, _: &mut Context<Self>) -> Result<(), Fault> {
        let StageMsg::Apply(batch, reply) = message;
        // The first replica that sees this row takes its whole node down.
        if ids(&batch).contains(&3) && fs::File::create_new(&self.0).is_ok() {
            std::process::exit(1);
        }
        reply.send(batch.select(&["id", "blob"])?);
        Ok(())
    }
}

/// Starts the first node, and leaves keys and its address in the folder.
async fn first_node(folder: &Folder) -> Node {
    (0..NODES)
        .for_each(|number| Identity::generate().save(folder.path(&number.to_string())).unwrap());
    let node = builder(&folder.path("0")).start().await.unwrap();
    folder.write("address", &node.addresses()[0]);
    node
}

fn builder(key: &Path) -> NodeBuilder {
    let peer =
        |number: usize| Identity::load(key.with_file_name(number.to_string())).unwrap().peer_key();
    let node = Node::builder().key_file(key).members((0..NODES).map(peer).collect::<Allowlist>());
    let seed = fs::read_to_string(key.with_file_name("address"));
    node.listen("127.0.0.1:0").join(seed).store(StoreConfig::default().private())
}

fn start(folder: &Folder, key: &str) -> ChildGuard {
    ChildGuard::spawn(&mut child(&folder.path(key)))
}

#[tokio::test]
async fn large_batches_reach_actors_on_other_nodes_and_survive_the_loss_of_one() {
    echo_through_a_crash("crashed").await;
}

#[tokio::test]
async fn a_stage_whose_node_dies_during_its_first_start_runs_on_another_one() {
    echo_through_a_crash("crashed_at_start").await;
}

async fn echo_through_a_crash(marker: &str) {
    if let Some(key) = child_argument() {
        let _node = builder(&key).host::<Echo>().start().await.unwrap();
        return tokio::time::sleep(PATIENCE).await;
    }
    let folder = Folder::new();
    let node = first_node(&folder).await;
    let _hosts = ["1", "2"].map(|key| start(&folder, key));
    assert!(
        node.until(PATIENCE, |all| all.iter().filter(|it| !it.kinds.is_empty()).count() == 2).await
    );
    let spec = Echo::spec(folder.path(marker)).anywhere();
    let pipeline = numbers(0..6).map(inflate(1_100_000)).ask(1..=1, spec, StageMsg::Apply).rows(2);
    folder.run_on(&node, pipeline).await.unwrap();
    let blobs = folder.output().await.bytes("blob").unwrap();
    assert!(
        blobs.iter().flatten().map(|it| (it[0], it.len())).eq((0..6).map(|id| (id, 1_100_000)))
    );
    assert!(folder.path(marker).exists());
    eventually(|| node.store().objects().len() <= 1);
}

/// Calls `pause` in the middle of the piece with the row `at`.
fn job(at: i64, pause: impl Fn() + Send + Sync + 'static) -> Pipeline {
    let pausing = move |batch: Batch| {
        if ids(&batch).contains(&at) {
            pause();
        }
        Ok(batch)
    };
    numbers(0..2_000)
        .map(pausing)
        .rows(20)
        .map(fail_on(|id| id % 200 == 5))
        .piece_rows(200)
        .memory(32 << 20)
}

/// Runs the job with one worker up to a row that depends on the key, and waits there to be killed.
async fn run_until_killed(key: &Path, node: Node) {
    let (at, marker) = (if key.ends_with("1") { 500 } else { 1_300 }, key.with_extension("paused"));
    let pause = move || {
        fs::write(&marker, "").unwrap();
        std::thread::sleep(PATIENCE);
    };
    job(at, pause).write_parquet(key.with_file_name("out")).run(&node).await.unwrap();
}

/// A node learns of the members of a group shortly after they have joined.
fn knows_other_run(node: &Node, folder: &Folder) -> bool {
    #[derive(serde::Serialize, serde::Deserialize)]
    struct ClaimMsg;
    mobula_actors::protocol!(ClaimMsg = "mobula.data.claims/1");
    let plan: serde_json::Value =
        serde_json::from_slice(&fs::read(folder.path("out/_plan.json")).unwrap()).unwrap();
    let name = format!("mobula.data.{}", plan["id"].as_str().unwrap());
    !node.group::<ClaimMsg>(&name).unwrap().members().is_empty()
}

async fn assert_exact(folder: &Folder) {
    folder.assert_ids((0..2_000).filter(|id| id % 200 != 5)).await;
    assert_eq!(folder.bad_places(), Vec::from_iter((6..2_000).step_by(200)));
    assert!(folder.files("out/.draft*").is_empty());
}

/// DW-1.
#[tokio::test]
async fn a_job_that_was_killed_twice_repeats_only_the_piece_in_progress() {
    if let Some(key) = child_argument() {
        return run_until_killed(&key, Node::local()).await;
    }
    let folder = Folder::new();
    for key in ["1", "2"] {
        let _killed = start(&folder, key);
        eventually(|| folder.path(key).with_extension("paused").exists());
    }
    assert_eq!(folder.run(job(0, || panic!("repeated"))).await.unwrap().pieces_written, 4);
    assert_exact(&folder).await;
}

#[tokio::test]
async fn a_node_leaves_a_piece_to_another_until_that_is_killed() {
    if let Some(key) = child_argument() {
        return run_until_killed(&key, builder(&key).start().await.unwrap()).await;
    }
    let folder = Folder::new();
    let node = first_node(&folder).await;
    let other = Arc::new(Mutex::new(Some(start(&folder, "1"))));
    eventually(|| folder.path("1.paused").exists() && knows_other_run(&node, &folder));
    let victim = other.clone();
    let pipeline = job(500, move || assert!(other.lock().is_none())).on_progress(move |progress| {
        if progress.rows == 1_800 && progress.stages[0].activity == Activity::WaitsForNodes {
            victim.lock().take();
        }
    });
    assert_eq!(folder.run_on(&node, pipeline).await.unwrap().pieces_written, 8);
    assert_exact(&folder).await;
}
