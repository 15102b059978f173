//! Jobs on four nodes. Every five seconds one is killed and started again, and after 30 s all are.

use std::fs;
use std::path::Path;
use std::process::{Child, Command};
use std::thread::sleep;
use std::time::{Duration, Instant};

use mobula_actors::Fault;
use mobula_data::arrow::array::{BooleanArray, Int64Array, RecordBatch};
use mobula_data::arrow::datatypes::Int64Type;
use mobula_data::{Batch, Job, Pipeline, read_parquet};
use mobula_net::{Allowlist, Identity};
use mobula_node::Node;
use rivals_harness::Outcome;
use tokio::runtime::Runtime;

const NODES: usize = 4;
const KILL_INTERVAL: Duration = Duration::from_secs(5);
/// The stage sleeps, so that a job outlasts the kills on any machine: 32 s for eight workers.
const ROW_TIME: Duration = Duration::from_millis(1);
const ROWS: i64 = 256_000;

pub(crate) fn run(jobs: usize) -> Outcome<()> {
    let (runtime, calm) = (Runtime::new()?, tempfile::tempdir()?);
    runtime.block_on(async { job(calm.path(), Duration::ZERO).run(&Node::local()).await })?;
    let expected = runtime.block_on(result(calm.path()))?;
    for number in 0..jobs {
        let (folder, began) = (tempfile::tempdir()?, Instant::now());
        disturb(folder.path(), number)?;
        if runtime.block_on(result(folder.path()))? != expected {
            return Err(format!("the output in {} differs", folder.keep().display()).into());
        }
        let (rows, bad, seconds) =
            (expected.0.num_rows(), expected.1.len(), began.elapsed().as_secs());
        println!(
            r#"{{"bench":"kills","job":{number},"identical_rows":{rows},"identical_bad_rows":{bad},"s":{seconds}}}"#
        );
    }
    Ok(())
}

pub(crate) fn node(folder: &Path, number: usize) -> Outcome<()> {
    let file = |number: usize, kind| folder.join(format!("{number}.{kind}"));
    let members = (0..NODES)
        .map(|it| Ok(Identity::load(file(it, "key"))?.peer_key()))
        .collect::<Outcome<Allowlist>>()?;
    let seeds = (0..NODES)
        .filter(|it| *it != number)
        .filter_map(|it| fs::read_to_string(file(it, "address")).ok());
    let builder = Node::builder()
        .key_file(file(number, "key"))
        .members(members)
        .listen("127.0.0.1:0")
        .join(seeds);
    Runtime::new()?.block_on(async {
        let node = builder.start().await?;
        fs::write(file(number, "new"), &node.addresses()[0])?;
        fs::rename(file(number, "new"), file(number, "address"))?;
        job(folder, ROW_TIME).run(&node).await?;
        Ok(())
    })
}

fn job(folder: &Path, row_time: Duration) -> Job {
    Pipeline::batches([Batch::from_column("id", Int64Array::from_iter_values(0..ROWS))])
        .map(move |batch| {
            sleep(row_time * batch.arrow()?.num_rows() as u32);
            Ok(batch)
        })
        .rows(100)
        .map(|batch| {
            let ids = batch.numbers::<Int64Type>("id")?;
            if ids.values().iter().any(|id| id % 1_499 == 7) {
                return Err(Fault::new("a bad row"));
            }
            batch.filtered_by(&BooleanArray::from_unary(&ids, |id| id % 5 > 0))
        })
        .piece_rows(1_000)
        .memory(64 << 20)
        .on_progress(|_| ())
        .write_parquet(folder.join("out"))
}

fn disturb(folder: &Path, first_victim: usize) -> Outcome<()> {
    (0..NODES)
        .try_for_each(|number| Identity::generate().save(folder.join(format!("{number}.key"))))?;
    let start_all = || (0..NODES).map(|number| start(folder, number)).collect::<Outcome<Vec<_>>>();
    let mut nodes = start_all()?;
    for victim in (0..NODES).cycle().skip(first_victim).take(5) {
        sleep(KILL_INTERVAL);
        kill(folder, victim, &mut nodes[victim])?;
        nodes[victim] = start(folder, victim)?;
    }
    sleep(KILL_INTERVAL);
    nodes.iter_mut().enumerate().try_for_each(|(number, node)| kill(folder, number, node))?;
    for mut node in start_all()? {
        if !node.wait()?.success() {
            return Err("a node has failed".into());
        }
    }
    Ok(())
}

/// Returns when the node listens, so that the next node can join it.
fn start(folder: &Path, number: usize) -> Outcome<Child> {
    let mut node = Command::new(std::env::current_exe()?)
        .arg("node")
        .arg(folder)
        .arg(number.to_string())
        .spawn()?;
    while !folder.join(format!("{number}.address")).exists() && node.try_wait()?.is_none() {
        sleep(Duration::from_millis(10));
    }
    Ok(node)
}

fn kill(folder: &Path, number: usize, node: &mut Child) -> Outcome<()> {
    node.kill()?;
    if let Some(code) = node.wait()?.code() {
        return Err(format!("a node had already ended, with code {code}").into());
    }
    Ok(fs::remove_file(folder.join(format!("{number}.address")))?)
}

/// The rows in their order, and the bad rows.
async fn result(folder: &Path) -> Outcome<(RecordBatch, Vec<String>)> {
    let mut bad = Vec::new();
    for file in fs::read_dir(folder.join("out/bad"))? {
        bad.extend(fs::read_to_string(file?.path())?.lines().map(String::from));
    }
    bad.sort();
    Ok((read_parquet(folder.join("out")).await?.arrow().map_err(|it| it.to_string())?.clone(), bad))
}
