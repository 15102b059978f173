//! A node in a process of its own, which can be killed as a process dies: without a word.

use std::io::{BufRead, BufReader, Read, Write};
use std::path::PathBuf;
use std::process::{ChildStdout, Stdio};

use mobula::net::{Allowlist, Identity};
use mobula::prelude::*;
use test_support::{ChildGuard, Signal, test_command};

use crate::puppet::{Make, Msg, Puppet};
use crate::support::{PATIENCE, member};

/// Set in a process that is to be a node: the directory of its key and members.
const NODE_DIR: &str = "MOBULA_TEST_NODE_DIR";
/// What its node says when the others declare it dead.
const FENCED: &str = "node fenced";
/// The address it joins.
const NODE_SEED: &str = "MOBULA_TEST_NODE_SEED";
/// The children of a tree that it starts, with commas between them, after a `+` if it is to outlive
/// its node.
const NODE_TREE: &str = "MOBULA_TEST_NODE_TREE";

/// A node process. It ends with this value, and when the test's process ends.
pub struct Process {
    child: ChildGuard,
    dir: PathBuf,
    pub id: NodeId,
    out: BufReader<ChildStdout>,
}

impl Process {
    /// Starts a node that hosts puppets and joins `seed`; returns when it listens.
    pub async fn start(key: Identity, members: &[Identity], seed: &Node) -> Self {
        Self::with_tree(key, members, seed, "").await
    }

    /// The same with a tree of these children, which have their ids as names; returns when it is up.
    /// They run on other nodes, but for `root`, which runs here as long as it can.
    pub async fn with_tree(
        key: Identity,
        members: &[Identity],
        seed: &Node,
        children: &'static str,
    ) -> Self {
        let seed = seed.addresses()[0].clone();
        let members: Vec<_> = members.iter().map(Identity::peer_key).collect();
        let launched =
            tokio::task::spawn_blocking(move || Self::launch(&key, &members, &seed, children));
        launched.await.unwrap()
    }

    fn launch(
        key: &Identity,
        members: &[mobula::actors::id::PeerKey],
        seed: &str,
        children: &str,
    ) -> Self {
        let dir = std::env::temp_dir().join(format!(
            "mobula-test-{}-{}",
            std::process::id(),
            key.peer_key()
        ));
        std::fs::create_dir_all(&dir).unwrap();
        let file = dir.join("node.key");
        if !file.exists() {
            key.save(&file).unwrap();
        }
        let members: Vec<String> =
            members.iter().map(|key| key.0.iter().map(|b| format!("{b:02x}")).collect()).collect();
        std::fs::write(dir.join("members.hex"), members.join("\n")).unwrap();
        let mut command = test_command("process::a_node_process_ends_when_its_stdin_closes");
        command.env(NODE_DIR, &dir).env(NODE_SEED, seed).env(NODE_TREE, children);
        let mut child = ChildGuard::spawn(command.stdin(Stdio::piped()).stdout(Stdio::piped()));
        let mut out = BufReader::new(child.stdout.take().unwrap());
        let mut line = String::new();
        let boot = loop {
            line.clear();
            assert!(out.read_line(&mut line).unwrap() > 0, "the node process ended");
            if let Some((_, boot)) = line.trim().split_once("node boot ") {
                break boot.parse().unwrap();
            }
        };
        Self { child, dir, id: NodeId { key: key.peer_key(), boot }, out }
    }

    /// Kills it without a word, and returns when it is gone.
    pub fn kill(&mut self) {
        self.child.end();
    }

    /// Keeps it from running: its sockets stay open.
    pub fn freeze(&self) {
        self.child.signal(Signal::STOP);
        // The signal is sent; it has stopped once the system says so.
        let pid = rustix::process::Pid::from_child(&self.child);
        let stopped = rustix::process::WaitOptions::UNTRACED;
        while rustix::process::waitpid(Some(pid), stopped).is_err() {}
    }

    /// Lets it go on.
    pub fn thaw(&self) {
        self.child.signal(Signal::CONT);
    }

    /// Waits until its node has learned that the others declare it dead; what it hosted has ended then.
    pub async fn fenced(mut self) -> Self {
        let told = tokio::task::spawn_blocking(move || {
            let mut line = String::new();
            while line.trim() != FENCED {
                line.clear();
                assert!(self.out.read_line(&mut line).unwrap() > 0, "the node process ended");
            }
            self
        });
        tokio::time::timeout(PATIENCE, told).await.unwrap().unwrap()
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.child.end();
        let _ = std::fs::remove_dir_all(&self.dir);
    }
}

/// In a process that was started to be a node, this is the node. Else it starts such a process and
/// closes its stdin, as a parent that dies does.
#[test]
fn a_node_process_ends_when_its_stdin_closes() {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    if let Ok(dir) = std::env::var(NODE_DIR) {
        let node = runtime.block_on(node_of(dir.into()));
        let children = std::env::var(NODE_TREE).unwrap();
        let tree = (!children.is_empty()).then(|| runtime.block_on(supervise(&node, &children)));
        let outlives = children.starts_with('+');
        let ended = tree.map(|tree| runtime.spawn(async move { tree.wait().await }));
        println!("\nnode boot {}", node.id().unwrap().boot);
        std::io::stdout().flush().unwrap();
        runtime.spawn(async move {
            node.fenced().await;
            if let Some(ended) = ended.filter(|_| outlives) {
                let exit = ended.await.unwrap();
                assert!(matches!(exit, Exit::Fenced(_)), "{exit}");
            }
            println!("\n{FENCED}");
            std::io::stdout().flush().unwrap();
            std::future::pending::<()>().await;
        });
        // Reads until the other end is closed.
        let _ = std::io::stdin().read_to_end(&mut Vec::new());
        std::process::exit(0);
    }
    let (keys, list) = crate::support::members(2);
    runtime.block_on(async {
        let first = member(keys[0].clone(), &list, None).start().await.unwrap();
        let mut process = Process::start(keys[1].clone(), &keys, &first).await;
        drop(process.child.stdin.take());
        let ended = tokio::task::spawn_blocking(move || process.child.wait().unwrap().success());
        assert!(tokio::time::timeout(PATIENCE, ended).await.unwrap().unwrap());
    });
}

async fn supervise(node: &Node, children: &str) -> Tree {
    let mut spec = Supervisor::spec(Strategy::OneForOne).named("tree");
    if children.starts_with('+') {
        spec = spec.on_cluster();
    }
    let children = children.trim_start_matches('+');
    for id in children.split(',') {
        let demand = Demand::cpu(0.01);
        let demand = match id {
            "root" => demand.prefer_label("root"),
            _ => demand.without_label("root"),
        };
        spec = spec.child(id, Puppet::spec(Make::Plain).needs(demand).anywhere());
    }
    let tree = node.supervise(spec).await.unwrap();
    for id in children.split(',') {
        node.register(id, &tree.child::<Msg>(id).unwrap()).await.unwrap();
    }
    tree
}

async fn node_of(dir: PathBuf) -> Node {
    let mut members = Allowlist::new();
    for line in std::fs::read_to_string(dir.join("members.hex")).unwrap().lines() {
        let byte = |i: usize| u8::from_str_radix(&line[2 * i..2 * i + 2], 16).unwrap();
        members.insert(mobula::actors::id::PeerKey(std::array::from_fn(byte))).unwrap();
    }
    let key = Identity::load(dir.join("node.key")).unwrap();
    let seed = std::env::var(NODE_SEED).unwrap();
    let builder = member(key, &members, None).join([seed]).host::<Puppet>();
    let has_tree = std::env::var(NODE_TREE).is_ok_and(|children| !children.is_empty());
    let builder = if has_tree { builder.label("root") } else { builder };
    builder.start().await.unwrap()
}
