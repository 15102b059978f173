//! Hosts in processes of their own, which get the option in a deploy and are then all killed.

use std::cell::RefCell;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use mobula_durable::Journal;
use mobula_net::ClusterKey;
use mobula_node::Node;
use mobula_node::testing::Cluster;
use test_support::{ChildGuard, test_command};
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

use super::ledger::Ledger;
use super::{IN_MEMORY, have_switched, share, with_purses};
use crate::support::{CLUSTER, Database, PATIENCE, eventually, in_time, member};

/// The test that a host runs.
const HOST: &str =
    "keys::kills::three_processes_that_got_the_option_in_a_deploy_lose_nothing_when_all_are_killed";
/// Has the cluster key, the journal, the option and the seed, one per line.
const VARIABLE: &str = "MOBULA_KEY_HOST";
const IDLE: Duration = Duration::from_millis(100);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_processes_that_got_the_option_in_a_deploy_lose_nothing_when_all_are_killed() {
    if let Ok(orders) = std::env::var(VARIABLE) {
        return host_until_input_ends(&orders).await;
    }
    let Some(database) = Database::postgres() else { return };
    let folder = tempfile::tempdir().unwrap();
    let key = folder.path().join("cluster.key");
    CLUSTER.key().save(&key).unwrap();
    let client = RefCell::new(member().start().await.unwrap());
    let start = |has_option| Host::start(&key, &database, has_option, &client.borrow());
    let mut hosts = [false; 3].map(start);
    all_say(&mut hosts, "three hosts").await;

    let ledger = Ledger::new(0, IDLE, || vec![client.borrow().clone()]);
    let changes = async {
        for host in &mut hosts {
            ledger.progress(20).await;
            host.shut_down().await;
            *host = start(true);
            host.says("three hosts").await;
        }
        all_say(&mut hosts, "in the journal").await;
        ledger.progress(20).await;
        for host in &mut hosts {
            host.process.end();
        }
        // With a new client, nothing of the first cluster is left but its database.
        client.replace(member().start().await.unwrap());
        hosts = [true; 3].map(start);
        all_say(&mut hosts, "three hosts").await;
        ledger.progress(20).await;
    };
    ledger.call_during(changes).await;
    ledger.audit().await;
}

async fn host_until_input_ends(orders: &str) {
    let [key, location, has_option, seed] = orders.lines().collect::<Vec<_>>()[..] else {
        panic!()
    };
    let builder = Cluster::from(ClusterKey::load(key).unwrap()).member().join([seed]);
    let options = IN_MEMORY.idle(IDLE).journal(has_option.parse().unwrap());
    let journal = Journal::open(location).await.unwrap();
    let node = with_purses(builder, Some(&journal), options).start().await.unwrap();
    let report = async {
        eventually(async || share(&node).hosts == 3).await;
        println!("\nthree hosts");
        have_switched(std::slice::from_ref(&node)).await;
        println!("\nin the journal");
        std::future::pending().await
    };
    tokio::select! {
        () = report => {}
        _ = tokio::task::spawn_blocking(|| std::io::stdin().lines().count()) => {}
    }
    node.shut_down(PATIENCE).await;
}

struct Host {
    process: ChildGuard,
    lines: UnboundedReceiver<String>,
}

impl Host {
    fn start(key: &Path, database: &Database, has_option: bool, seed: &Node) -> Self {
        let (key, location, seed) = (key.display(), &database.location, &seed.addresses()[0]);
        let mut command = test_command(HOST);
        command.env(VARIABLE, format!("{key}\n{location}\n{has_option}\n{seed}"));
        let mut process = ChildGuard::spawn(command.stdin(Stdio::piped()).stdout(Stdio::piped()));
        let output = BufReader::new(process.stdout.take().unwrap());
        let (sender, lines) = unbounded_channel();
        std::thread::spawn(move || {
            output.lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
        });
        Self { process, lines }
    }

    async fn says(&mut self, line: &str) {
        while in_time(self.lines.recv()).await.expect("the host has ended") != line {}
    }

    async fn shut_down(&mut self) {
        drop(self.process.stdin.take());
        assert!(eventually(async || self.process.try_wait().unwrap()).await.success());
    }
}

async fn all_say(hosts: &mut [Host], line: &str) {
    for host in hosts {
        host.says(line).await;
    }
}
