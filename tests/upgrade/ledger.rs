//! A node of a ledger with supervised and keyed accounts, which answers commands on its standard input.
//! `check.py` builds it against the checkout and against the previous release.
//!
//! Its arguments are the file of the cluster key, its role (`old`, `new` or `client`), and addresses to join.

use std::error::Error;
use std::io::{Write, stdout};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use mobula::cluster::{ClusterKey, NodeBuilder};
use mobula::keyed::call_once;
use mobula::prelude::*;
use mobula::supervision::SuperviseError;
use tokio::io::{AsyncBufReadExt, BufReader, stdin};

use self::old::{Account, Entry, LedgerMsg};

const FAILURES_SHOWN: u32 = 30;
const PATIENCE: Duration = Duration::from_secs(60);
const CHILDREN: [&str; 3] = ["cash", "loans", "fees"];
const KEYS: usize = 12;

/// The new version has other types of messages.
macro_rules! version {
    ($version:ident: $number:ty, fields { $($field:tt)* }, variants { $($variant:tt)* }) => {
        mod $version {
            use super::*;

            #[derive(Serialize, Deserialize)]
            pub(super) struct Entry { $($field)* pub(super) number: $number }

            #[derive(Serialize, Deserialize)]
            pub(super) enum LedgerMsg { $($variant)* Store(Entry, Reply<()>), Read(Reply<Vec<u64>>) }
            protocol!(LedgerMsg = "upgrade.ledger/1");

            pub(super) struct Account(Vec<u64>);
            kind!(Account = "upgrade.account");

            impl Actor for Account {
                type Args = String;
                type Msg = LedgerMsg;

                async fn start(_: String, ctx: &mut Context<Self>) -> Result<Self, Fault> {
                    Ok(Self(ctx.restored()?.unwrap_or_default()))
                }

                async fn handle(&mut self, msg: LedgerMsg, ctx: &mut Context<Self>) -> Result<(), Fault> {
                    if let LedgerMsg::Store(entry, reply) = msg {
                        tokio::time::sleep(Duration::from_millis(20)).await;
                        self.0.push(u64::from(entry.number));
                        ctx.reply_when_stored(reply, ());
                    } else if let LedgerMsg::Read(reply) = msg {
                        reply.send(self.0.clone());
                    }
                    Ok(())
                }

                fn checkpoint(&self) -> Option<Result<bytes::Bytes, Fault>> {
                    Some(postcard::to_vec(&self.0).map(Into::into).map_err(Fault::from))
                }
            }

            pub(super) fn host(node: NodeBuilder) -> (NodeBuilder, Option<SupervisorSpec>) {
                let tree = Supervisor::spec(Strategy::OneForOne).named("ledger").on_cluster();
                let child = || Account::spec(stringify!($version).into()).anywhere();
                let tree = CHILDREN.iter().fold(tree, |tree, id| tree.child(*id, child()));
                (node.host::<Account>().host_keyed::<Account>(), Some(tree))
            }
        }
    };
}

version!(old: u32, fields {}, variants {});
version!(new: u64, fields { #[serde(default)] note: String, }, variants { Audit, });

/// The calls of the client, one after the other for each account.
#[derive(Default)]
struct Load {
    is_over: AtomicBool,
    failures: AtomicU32,
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let (node, tree) = start().await?;
    let (mut lines, load, mut writers) =
        (BufReader::new(stdin()).lines(), Arc::<Load>::default(), Vec::new());
    while let Some(line) = lines.next_line().await? {
        let answer = match (line.as_str(), &tree) {
            ("address", _) => node.addresses().remove(0),
            ("declare", Some(tree)) => match node.supervise(tree.clone()).await {
                Ok(_) | Err(SuperviseError::Exists { .. }) => "ok".into(),
                Err(error) => error.to_string(),
            },
            ("settled", _) => {
                let share =
                    node.keyed_status::<Account>().or_else(|| node.keyed_status::<new::Account>());
                format!("{:?}", share.filter(|it| it.unsettled_shards == 0).map(|it| it.hosts))
            }
            ("stored", _) => {
                let status = node.cluster_tree("ledger").status().await;
                status.map_or_else(|error| error.to_string(), |it| (it.replicas >= 3).to_string())
            }
            ("write", _) => {
                let mut accounts =
                    Vec::from_iter((0..KEYS).map(|key| node.keyed::<Account>(key.to_string())));
                for id in CHILDREN {
                    accounts.extend(node.cluster_tree("ledger").child(id).await?);
                }
                writers
                    .extend(accounts.into_iter().map(|it| tokio::spawn(write(it, load.clone()))));
                writers.len().to_string()
            }
            ("failures", _) => load.failures.swap(0, Ordering::SeqCst).to_string(),
            ("compare", _) => {
                load.is_over.store(true, Ordering::SeqCst);
                let mut wrong = Vec::new();
                for writer in writers.drain(..) {
                    wrong.extend(writer.await?.err());
                }
                format!("{wrong:?}")
            }
            ("leave", _) => {
                node.drain(PATIENCE).await;
                node.stop().await;
                "ok".into()
            }
            _ => match line.strip_prefix("once ") {
                Some(last) => repeat_entries(&node, last.parse()?).await?,
                None => "unknown command".into(),
            },
        };
        writeln!(stdout(), "{answer}")?;
    }
    Ok(())
}

async fn start() -> Result<(Node, Option<SupervisorSpec>), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().collect();
    let [_, cluster, role, seeds @ ..] = &arguments[..] else {
        return Err("run tests/upgrade/check.py".into());
    };
    if !std::fs::exists(cluster)? {
        ClusterKey::generate().save(cluster)?;
    }
    let key = Identity::generate();
    let certificate = ClusterKey::load(cluster)?.admit(key.peer_key(), 60 * PATIENCE);
    let node = Node::builder().key(key).members(certificate).listen("127.0.0.1:0").join(seeds);
    let (node, tree) = match role.as_str() {
        "old" => old::host(node),
        "new" => new::host(node),
        _ => (node, None),
    };
    Ok((node.start().await?, tree))
}

/// Sends the entries up to `last` with `call_once`. Those that were sent before must have no effect.
async fn repeat_entries(node: &Node, last: u32) -> Result<String, Box<dyn Error>> {
    for key in 0..KEYS {
        let account = node.keyed::<Account>(format!("once-{key}"));
        for number in 0..=last {
            let entry = move |reply| LedgerMsg::Store(Entry { number }, reply);
            call_once(&account, number.to_string(), entry).await?;
        }
        let books = account.call(LedgerMsg::Read).timeout(PATIENCE).await?;
        if !books.iter().copied().eq(0..=u64::from(last)) {
            return Ok(format!("{books:?}"));
        }
    }
    Ok("ok".into())
}

/// Writes until the load is over. The account must then have each answered entry once, in order.
async fn write(account: ActorRef<LedgerMsg>, load: Arc<Load>) -> Result<(), String> {
    let mut answered = Vec::new();
    for number in (0..).take_while(|_| !load.is_over.load(Ordering::SeqCst)) {
        match account
            .call(|reply| LedgerMsg::Store(Entry { number }, reply))
            .timeout(PATIENCE)
            .await
        {
            Ok(()) => answered.push(u64::from(number)),
            Err(error) => {
                if load.failures.fetch_add(1, Ordering::SeqCst) < FAILURES_SHOWN {
                    eprintln!("a call to {account:?} has failed: {error}");
                }
            }
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let books =
        account.call(LedgerMsg::Read).timeout(PATIENCE).await.map_err(|it| it.to_string())?;
    let is_right = !answered.is_empty()
        && books.is_sorted_by(|one, next| one < next)
        && answered.iter().all(|it| books.contains(it));
    if is_right { Ok(()) } else { Err(format!("{books:?} for {answered:?}")) }
}
