//! A node process with trees on the cluster: plants them, watches their children, and begins a new incarnation
//! when the others declare it dead.
//!
//! Besides its papers it gets one order a line, and answers each with one: see [`Order`].

use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use mobula::actors::OnPartition;
use mobula::node::{Node, Standing};
use mobula::prelude::*;
use mobula::supervision::SuperviseError;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::task::JoinSet;

use crate::life::{self, Papers, say};
use crate::twin::{Twin, TwinMsg, runs};

/// Children of each tree that wait where there is no majority, and as many that do not.
pub const CHILDREN_EACH: usize = 6;
/// How often each node asks each child which run it is.
const ASK_EVERY: Duration = Duration::from_millis(250);
const ANSWER_WITHIN: Duration = Duration::from_secs(1);

/// What a process is told, as JSON on a line.
#[derive(Debug, Serialize, Deserialize)]
pub enum Order {
    /// How many living nodes does it see?
    Alive,
    /// It is to be the root of this tree. Answers when all children live.
    Plant(String),
    /// It is to ask the children of this tree from now on which runs they are.
    Watch(String),
    /// Whom does it hold for the root of this tree? The key of a node, or why it knows none.
    Root(String),
    /// The runs of children that it has had.
    Runs,
    /// How often was it answered by an earlier run than before?
    Falls,
}

/// The names of a tree's children. Those that wait begin with `wait`.
pub fn children(tree: &str) -> impl Iterator<Item = String> {
    let sorts = ["wait", "go"].into_iter();
    sorts.flat_map(move |sort| (0..CHILDREN_EACH).map(move |at| format!("{sort}-{tree}-{at}")))
}

fn spec(tree: &str) -> SupervisorSpec {
    let spec = Supervisor::spec(Strategy::OneForOne).named(tree).on_cluster();
    children(tree).fold(spec, |spec, name| {
        let waits = name.starts_with("wait");
        let on_partition = if waits { OnPartition::Wait } else { OnPartition::Restart };
        let twin = Twin::spec(name.clone()).needs(Demand::cpu(0.001).spread("twin")).anywhere();
        spec.child(name, twin.on_partition(on_partition))
    })
}

pub async fn serve() -> Result<(), Box<dyn Error>> {
    let mut lines = BufReader::new(tokio::io::stdin()).lines();
    let mut papers = life::papers()?;
    let mut grove = Grove::begin(&papers, Arc::default()).await?;
    say(&grove.node.addresses().first().cloned().unwrap_or_default())?;
    loop {
        tokio::select! {
            () = grove.node.fenced() => {
                papers.seeds = life::others(&grove.node);
                let falls = grove.end().await;
                grove = Grove::begin(&papers, falls).await?;
            }
            line = lines.next_line() => match line? {
                Some(line) => say(&grove.obey(serde_json::from_str(&line)?).await?)?,
                None => std::process::exit(0),
            },
        }
    }
}

struct Grove {
    node: Node,
    watching: JoinSet<()>,
    falls: Arc<AtomicU64>,
}

impl Grove {
    async fn begin(papers: &Papers, falls: Arc<AtomicU64>) -> Result<Self, Box<dyn Error>> {
        let node = life::node(papers, |builder| builder.host::<Twin>()).await?;
        Ok(Self { node, watching: JoinSet::new(), falls })
    }

    async fn end(mut self) -> Arc<AtomicU64> {
        self.watching.shutdown().await;
        self.node.stop().await;
        self.falls
    }

    async fn obey(&mut self, order: Order) -> Result<String, Box<dyn Error>> {
        Ok(match order {
            Order::Alive => {
                let members = self.node.members();
                members.iter().filter(|m| m.standing == Standing::Alive).count().to_string()
            }
            Order::Plant(tree) => {
                let planted = self.node.supervise(spec(&tree)).await?;
                for name in children(&tree) {
                    let child = planted.child::<TwinMsg>(&name).ok_or("a child has not started")?;
                    self.node.register(&name, &child).await?;
                }
                tree
            }
            Order::Watch(tree) => {
                for name in children(&tree) {
                    let child = self.node.lookup::<TwinMsg>(&name).await?;
                    self.watching.spawn(watch(child, self.falls.clone()));
                }
                tree
            }
            // One that is there already is not started, and the refusal says where its root is.
            Order::Root(tree) => match self.node.supervise(spec(&tree)).await {
                Err(SuperviseError::Exists { node, .. }) => format!("{:#}", node.key),
                Err(why) => why.to_string(),
                Ok(_) => format!("{tree} was nowhere, and is here now"),
            },
            Order::Runs => serde_json::to_string(&*runs())?,
            Order::Falls => self.falls.load(Ordering::Relaxed).to_string(),
        })
    }
}

/// Counts the answers of runs that are earlier than one that has answered.
async fn watch(child: ActorRef<TwinMsg>, falls: Arc<AtomicU64>) {
    let mut latest = Epoch::default();
    let mut interval = tokio::time::interval(ASK_EVERY);
    loop {
        interval.tick().await;
        if let Ok(epoch) = child.call(TwinMsg::Ask).timeout(ANSWER_WITHIN).await {
            falls.fetch_add(u64::from(epoch < latest), Ordering::Relaxed);
            latest = latest.max(epoch);
        }
    }
}
