//! A node process: a node under load, which begins a new incarnation when the others declare it dead.
//!
//! It gets its key and the members in a variable, and says where it can be joined; then it gets one
//! word a line: `mark`, or a number, which it answers with that number and its counts in JSON. It ends
//! when its standard input closes.

use std::error::Error;
use std::io::Write;
use std::time::Duration;

use mobula::net::{Allowlist, Identity};
use mobula::node::{Node, NodeBuilder, OnFenced, Singleton};
use mobula::prelude::*;
use mobula_net::parse_key;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::task::JoinSet;

use crate::echo::{Echo, Nursery};
use crate::load::{Loads, Start};

/// Before a start that failed is tried again: the port of the life before may not be free yet.
const AGAIN: Duration = Duration::from_millis(100);

/// The variable with the papers of a process.
pub const PAPERS: &str = "FAULTS_PAPERS";
/// What a process says in place of its address when it has restarted itself.
pub const REJOINED: &str = "rejoined";

/// What a process is told at its start.
#[derive(Serialize, Deserialize)]
pub struct Papers {
    pub secret: String,
    pub members: Vec<String>,
    pub listen: String,
    pub seeds: Vec<String>,
    pub nodes: usize,
}

pub async fn serve() -> Result<(), Box<dyn Error>> {
    let mut lines = BufReader::new(tokio::io::stdin()).lines();
    let mut papers = papers()?;
    let loads = Loads::new();
    let mut life = Life::begin(&papers, &loads).await?;
    say(&life.node.addresses().first().cloned().unwrap_or_default())?;
    loop {
        tokio::select! {
            () = life.node.fenced() => {
                papers.seeds = others(&life.node);
                life.end().await;
                loads.new_life();
                life = Life::begin(&papers, &loads).await?;
            }
            line = lines.next_line() => life.obey(line?.as_deref(), &loads)?,
        }
    }
}

/// Like [`serve`], but leaves it to the node to rejoin.
pub async fn serve_rejoining() -> Result<(), Box<dyn Error>> {
    let mut lines = BufReader::new(tokio::io::stdin()).lines();
    let (papers, loads) = (papers()?, Loads::new());
    let node = node(&papers, |builder| builder.host::<Echo>().on_fenced(OnFenced::Rejoin)).await?;
    let address = node.addresses().first().cloned().unwrap_or_default();
    say(if node.rejoins() == 0 { &address } else { REJOINED })?;
    let nursery = node.spawn(Nursery::spec(())).await?;
    let name = Nursery::name(node.id().ok_or("the node has no cluster")?);
    let mut life = Life::of(node.clone(), &papers, &loads, Start::ByNursery)?;
    life.loads.spawn(async move { drop(Singleton::new(name).claim(&node, &nursery).await) });
    loop {
        life.obey(lines.next_line().await?.as_deref(), &loads)?;
    }
}

pub fn papers() -> Result<Papers, Box<dyn Error>> {
    let text = "this is for the processes that the program starts itself";
    serde_json::from_str(&std::env::var(PAPERS).unwrap_or_default()).map_err(|_| text.into())
}

/// Where the next life of a node can join.
pub fn others(node: &Node) -> Vec<String> {
    let known = node.members().into_iter().map(|member| member.address);
    known.skip(1).filter(|address| !address.is_empty()).collect()
}

/// Starts a node as its papers say, with the kinds that `host` gives it.
pub async fn node(
    papers: &Papers,
    host: impl Fn(NodeBuilder) -> NodeBuilder,
) -> Result<Node, Box<dyn Error>> {
    let identity = Identity::from_secret(&papers.secret)?;
    let members = Allowlist::parse(&papers.members.join("\n"))?;
    loop {
        let builder = Node::builder()
            .key(identity.clone())
            .members(members.clone())
            .listen(papers.listen.clone())
            .join(papers.seeds.clone())
            .nodes_on_host(u32::try_from(papers.nodes)?);
        match host(builder).start().await {
            Ok(node) => return Ok(node),
            Err(failed) => eprintln!("{}: {failed}", papers.listen),
        }
        tokio::time::sleep(AGAIN).await;
    }
}

pub fn say(line: &str) -> std::io::Result<()> {
    let mut out = std::io::stdout();
    writeln!(out, "{line}")?;
    out.flush()
}

struct Life {
    node: Node,
    loads: JoinSet<()>,
}

impl Life {
    async fn begin(papers: &Papers, loads: &Loads) -> Result<Self, Box<dyn Error>> {
        let node = node(papers, |builder| builder.host::<Echo>()).await?;
        Self::of(node, papers, loads, Start::ByPlacement)
    }

    fn of(
        node: Node,
        papers: &Papers,
        loads: &Loads,
        start: Start,
    ) -> Result<Self, Box<dyn Error>> {
        let own = Identity::from_secret(&papers.secret)?.peer_key();
        let mut set = JoinSet::new();
        let members = papers.members.iter().filter_map(|digits| parse_key(digits));
        for other in members.filter(|key| *key != own) {
            set.spawn(loads.clone().keep(node.clone(), other, start));
        }
        Ok(Self { node, loads: set })
    }

    fn obey(&self, order: Option<&str>, loads: &Loads) -> std::io::Result<()> {
        match order {
            Some("mark") => loads.mark(),
            Some(number) => {
                say(&format!("{number} {}", serde_json::to_string(&loads.counts(&self.node))?))?;
            }
            None => std::process::exit(0),
        }
        Ok(())
    }

    async fn end(mut self) {
        self.loads.shutdown().await;
        self.node.stop().await;
    }
}
