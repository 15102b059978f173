//! A node that answers commands on its standard input, one line each. `check.py` builds it against
//! the checkout and against the previous release, so it uses only what both have.
//!
//! Its arguments are the file of the cluster key, the name of the node, and addresses to join.

use std::error::Error;
use std::io::{Write, stdout};
use std::path::Path;
use std::time::Duration;

use mobula::cluster::ClusterKey;
use mobula::prelude::*;
use tokio::io::{AsyncBufReadExt, BufReader, stdin};

const PATIENCE: Duration = Duration::from_secs(60);

#[derive(Serialize, Deserialize)]
enum CounterMsg {
    /// Answers with its process and the sum, once the supervisor has that.
    Add(usize, Reply<(u32, usize)>),
    /// Answers with its process and its value plus the bytes of the object.
    Read(ObjectRef, Reply<(u32, usize)>),
}
protocol!(CounterMsg = "upgrade.counter/1");

struct Counter(usize);
kind!(Counter = "upgrade.counter");

impl Actor for Counter {
    type Args = String;
    type Msg = CounterMsg;

    async fn start(text: String, ctx: &mut Context<Self>) -> Result<Self, Fault> {
        Ok(Self(ctx.restored()?.unwrap_or(text.len())))
    }

    async fn handle(&mut self, msg: CounterMsg, ctx: &mut Context<Self>) -> Result<(), Fault> {
        match msg {
            CounterMsg::Add(more, reply) => {
                self.0 += more;
                ctx.reply_when_stored(reply, (std::process::id(), self.0));
            }
            CounterMsg::Read(object, reply) => {
                let sum: usize = object.get().await?.iter().copied().map(usize::from).sum();
                reply.send((std::process::id(), self.0 + sum));
            }
        }
        Ok(())
    }

    fn checkpoint(&self) -> Option<Result<bytes::Bytes, Fault>> {
        Some(postcard::to_vec(&self.0).map(Into::into).map_err(Fault::from))
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let node = start().await?;
    let (mut lines, mut trees) = (BufReader::new(stdin()).lines(), Vec::new());
    while let Some(line) = lines.next_line().await? {
        let answer = obey(&node, &mut trees, &line).await;
        writeln!(stdout(), "{}", answer.unwrap_or_else(|why| format!("error: {why:?}")))?;
    }
    Ok(())
}

async fn start() -> Result<Node, Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().collect();
    let [_, cluster, name, seeds @ ..] = &arguments[..] else {
        return Err("run tests/upgrade/check.py".into());
    };
    let (cluster, key) = (Path::new(cluster), Path::new(cluster).with_file_name(name));
    if !cluster.exists() {
        ClusterKey::generate().save(cluster)?;
    }
    if !key.exists() {
        Identity::generate().save(&key)?;
    }
    let peer = Identity::load(&key)?.peer_key();
    let certificate = ClusterKey::load(cluster)?.admit(peer, 60 * PATIENCE);
    let node = Node::builder().key_file(key).members(certificate).label(name).host::<Counter>();
    let node = node.config(mobula::node::NodeConfig::from_env()?);
    // Objects then cross the wire instead of being read in place.
    let node = node.store(StoreConfig::default().private());
    Ok(node.listen("127.0.0.1:0").join(seeds).start().await?)
}

async fn obey(node: &Node, trees: &mut Vec<Tree>, line: &str) -> Result<String, Box<dyn Error>> {
    let on = |name: &str, bytes| {
        Counter::spec("x".repeat(bytes)).needs(Demand::default().label(name)).anywhere()
    };
    Ok(match line.split(' ').collect::<Vec<_>>()[..] {
        ["address"] => node.addresses().remove(0),
        ["members"] => {
            let alive = node.members().into_iter().filter(|it| it.standing == Standing::Alive);
            alive.filter(|it| !it.kinds.is_empty()).count().to_string()
        }
        ["faults"] => (node.counts().violations + node.incompatible()).to_string(),
        ["spawn", name] => {
            let counter = node.spawn(on(name, 100_000)).await?;
            let object = node.put(vec![2; 1_000_000]).await?;
            let read = counter.call(|reply| CounterMsg::Read(object.clone(), reply));
            format!("{:?}", read.timeout(PATIENCE).await?)
        }
        ["supervise", name, count] => {
            let children = (0..count.parse()?).map(|number: u32| number.to_string());
            let empty = Supervisor::spec(Strategy::OneForOne);
            let spec = children.fold(empty, |spec, id| spec.child(id, on(name, 0)));
            trees.push(node.supervise(spec).await?);
            "ok".into()
        }
        // This needs a majority, so it shows whether the dead are retired.
        ["found", name] => {
            let founded = node.supervised(Counter::spec(String::new())).on_cluster(name).await;
            founded.is_ok().to_string()
        }
        ["add", id, more] => {
            let child = trees.last().and_then(|tree| tree.child(id)).ok_or("no such child")?;
            let more = more.parse()?;
            format!("{:?}", child.call(|reply| CounterMsg::Add(more, reply)).await?)
        }
        _ => return Err("unknown command".into()),
    })
}
