//! Three processes, each of which is restarted when it ends, as a launcher would do.

use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use mobula::cluster::{ClusterKey, Identity};
use mobula::testing::{eventually, in_time};
use tempfile::TempDir;
use test_support::{ChildGuard, Signal, test_command};

use crate::customers::send;
use crate::releases::{self, Release};

pub(crate) const NODES: usize = 3;
/// Both are below the ports that the system hands out.
const NODE_PORT: u16 = 17_000;
const HTTP_PORT: u16 = 18_000;
const TEST: &str = "money_is_conserved_and_nothing_is_paid_twice";

pub(crate) struct Nodes {
    nodes: Arc<[Mutex<Node>; NODES]>,
    _folder: TempDir,
}

struct Node {
    command: Command,
    release: Release,
    process: ChildGuard,
    /// The statuses of its earlier processes.
    exits: Vec<ExitStatus>,
}

impl Nodes {
    pub(crate) async fn start(database: &str) -> Self {
        let (folder, key) = (tempfile::tempdir().unwrap(), ClusterKey::generate());
        let start = |number| {
            let mut command = command(number, folder.path(), &key);
            let process = ChildGuard::spawn(command.env("DATABASE_URL", database));
            Mutex::new(Node { command, release: Release::First, process, exits: Vec::new() })
        };
        let nodes = Self { nodes: Arc::new(std::array::from_fn(start)), _folder: folder };
        let watched = Arc::downgrade(&nodes.nodes);
        tokio::spawn(async move {
            while let Some(()) =
                watched.upgrade().map(|nodes| nodes.iter().for_each(restart_if_ended))
            {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        });
        nodes.are_ready().await;
        nodes
    }

    pub(crate) fn addresses(&self) -> [SocketAddr; NODES] {
        std::array::from_fn(|number| address(number, HTTP_PORT))
    }

    pub(crate) async fn are_ready(&self) {
        for address in self.addresses() {
            eventually(async || {
                send(address, "GET /readyz", "").await.is_some_and(|it| it.0 == 200)
            })
            .await;
        }
    }

    pub(crate) async fn kill(&self, node: usize) {
        self.end(node, Signal::KILL).await;
    }

    pub(crate) async fn terminate(&self, node: usize) {
        // A node that was declared dead during a pause ends by itself, with a failure.
        println!("node {node} ended with {}", self.end(node, Signal::TERM).await);
    }

    pub(crate) async fn pause(&self, node: usize, until: impl Future<Output = ()>) {
        self.signal(node, Signal::STOP);
        in_time(until).await;
        self.signal(node, Signal::CONT);
    }

    /// Replaces one node at a time, and waits for `between` after each.
    pub(crate) async fn deploy<F: Future<Output = ()>>(
        &self,
        release: Release,
        between: impl Fn() -> F,
    ) {
        for node in 0..NODES {
            self.nodes[node].lock().unwrap().release = release;
            self.terminate(node).await;
            self.are_ready().await;
            between().await;
        }
    }

    async fn end(&self, node: usize, signal: Signal) -> ExitStatus {
        let earlier = self.signal(node, signal);
        eventually(async || self.nodes[node].lock().unwrap().exits.get(earlier).copied()).await
    }

    /// Returns the number of the process that has got the signal.
    fn signal(&self, node: usize, signal: Signal) -> usize {
        let node = self.nodes[node].lock().unwrap();
        node.process.signal(signal);
        node.exits.len()
    }
}

fn restart_if_ended(node: &Mutex<Node>) {
    let node = &mut *node.lock().unwrap();
    if let Some(exit) = node.process.try_wait().unwrap() {
        node.command.env(releases::VARIABLE, format!("{:?}", node.release));
        node.process = ChildGuard::spawn(&mut node.command);
        node.exits.push(exit);
    }
}

/// Each run of the test has addresses of its own on loopback.
fn address(node: usize, port: u16) -> SocketAddr {
    let [.., high, low] = std::process::id().to_be_bytes();
    ([127, high, low, 2 + node as u8], port).into()
}

fn command(node: usize, folder: &Path, cluster: &ClusterKey) -> Command {
    let (identity, file) = (Identity::generate(), folder.join(node.to_string()));
    let (key, certificate) = (file.with_extension("key"), file.with_extension("cert"));
    identity.save(&key).unwrap();
    let admission = cluster.admit(identity.peer_key(), Duration::from_hours(24));
    std::fs::write(&certificate, admission.to_text()).unwrap();
    let others = (0..NODES).filter(|other| *other != node);
    let seeds: Vec<_> = others.map(|other| address(other, NODE_PORT).to_string()).collect();
    let mut command = test_command(TEST);
    command.stdout(Stdio::null());
    command.env(releases::VARIABLE, format!("{:?}", Release::First));
    command.env("MOBULA_KEY", key).env("MOBULA_CERTIFICATE", certificate);
    command.env("MOBULA_LISTEN", address(node, NODE_PORT).to_string());
    command.env("MOBULA_JOIN", seeds.join(",")).env("LISTEN", address(node, HTTP_PORT).to_string());
    command.env("MOBULA_LOG", std::env::var("MOBULA_LOG").as_deref().unwrap_or("off"));
    command
}
