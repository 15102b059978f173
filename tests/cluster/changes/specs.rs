//! A tree on the cluster follows the spec that its nodes declare.

use mobula::node::TreeLine;
use mobula::prelude::*;
use mobula::testing::{Cluster, Program, eventually};

use super::PATIENCE;

#[derive(Serialize, Deserialize)]
pub enum TillMsg {
    Add(u64),
    AddSlowly(u64),
    /// Answers once its state is stored.
    Save(Reply<()>),
    /// Answers with its limit, its sum, and the number of times that it has had other arguments.
    Read(Reply<(u64, u64, u64)>),
}
protocol!(TillMsg = "test.till/2");

macro_rules! version {
    ($version:ident, $kind:literal, $($field:tt)*) => {
        mod $version {
            use super::*;

            #[derive(Clone, Default, Serialize, Deserialize)]
            pub struct Args { $($field)* pub limit: u64 }

            #[derive(Default, Serialize, Deserialize)]
            pub struct Till { limit: u64, sum: u64, changes: u64 }
            kind!(Till = $kind);

            impl Actor for Till {
                type Args = Args;
                type Msg = TillMsg;

                async fn start(Args { limit, .. }: Args, ctx: &mut Context<Self>) -> Result<Self, Fault> {
                    let before = ctx.restored()?.unwrap_or(Self { limit, ..Self::default() });
                    let changes = before.changes + u64::from(before.limit != limit);
                    if limit == 0 { Err(Fault::new("as planned")) } else { Ok(Self { limit, changes, ..before }) }
                }

                async fn handle(&mut self, msg: TillMsg, ctx: &mut Context<Self>) -> Result<(), Fault> {
                    match msg {
                        TillMsg::Add(more) => self.sum += more,
                        TillMsg::AddSlowly(more) => {
                            tokio::time::sleep(std::time::Duration::from_millis(200)).await;
                            self.sum += more;
                        }
                        TillMsg::Save(reply) => ctx.reply_when_stored(reply, ()),
                        TillMsg::Read(reply) => reply.send((self.limit, self.sum, self.changes)),
                    }
                    Ok(())
                }

                fn saved_state(&self) -> Option<&impl Wire> {
                    Some(self)
                }
            }

            pub fn tree(strategy: Strategy, children: &[(&str, u64)]) -> SupervisorSpec {
                #[allow(clippy::needless_update, reason = "only one version has further fields")]
                let till = |limit| Till::spec(Args { limit, ..Args::default() }).anywhere();
                let tree = Supervisor::spec(strategy).named("shop").on_cluster();
                children.iter().fold(tree, |tree, (id, limit)| tree.child(*id, till(*limit)))
            }

            pub fn program(strategy: Strategy, children: &[(&str, u64)]) -> Program {
                Program::new(|node| node.host::<Till>()).with_tree(tree(strategy, children))
            }
        }
    };
}

version!(old, "test.till",);
version!(new, "test.till", #[serde(default)] pub is_verbose: bool,);
version!(other, "test.register",);

async fn start(program: &Program) -> Cluster {
    let cluster = Cluster::new();
    for _ in 0..3 {
        cluster.add(program).await;
    }
    cluster
}

async fn replace_oldest(cluster: &Cluster, count: usize, program: &Program) {
    for node in &cluster.nodes()[..count] {
        cluster.replace(node, program).await;
    }
}

async fn child(cluster: &Cluster, id: &str) -> ActorRef<TillMsg> {
    cluster.nodes()[0].cluster_tree("shop").child(id).await.unwrap().unwrap()
}

async fn read(cluster: &Cluster, id: &str) -> (u64, u64, u64) {
    child(cluster, id).await.call(TillMsg::Read).timeout(PATIENCE).await.unwrap()
}

/// Waits until the tree has these children, and says this of a spec that it does not apply.
async fn has(
    cluster: &Cluster,
    children: &[&str],
    differs: Option<&str>,
) -> mobula::node::TreeStatus {
    eventually(async || {
        let status =
            cluster.nodes()[0].cluster_tree("shop").status().await.map_err(|it| it.to_string())?;
        let says = match (differs, &status.spec_differs) {
            (Some(part), Some(text)) => text.contains(part),
            (part, text) => part.is_none() && text.is_none(),
        };
        let has = status.lines[1..].iter().map(|line| &line.name).eq(children);
        if says && has { Ok(status) } else { Err(format!("{status:?}")) }
    })
    .await
}

/// TD-1, UP-1, RZ-1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deploy_changes_the_tree_at_its_end_and_a_rollback_changes_it_back() {
    let old = old::program(Strategy::OneForOne, &[("orders", 5), ("stock", 1), ("fax", 1)]);
    let new = new::program(Strategy::RestForOne, &[("orders", 7), ("refunds", 1), ("stock", 1)]);
    let cluster = start(&old).await;
    child(&cluster, "orders").await.send(TillMsg::Add(40)).await.unwrap();

    replace_oldest(&cluster, 2, &new).await;
    // No checkpoint has this when the child is removed.
    child(&cluster, "fax").await.send(TillMsg::Add(3)).await.unwrap();
    assert_eq!(read(&cluster, "fax").await, (1, 3, 0));
    has(&cluster, &["orders", "stock", "fax"], Some("2 of 3 nodes declare")).await;
    assert_eq!(read(&cluster, "orders").await, (5, 40, 0));
    replace_oldest(&cluster, 1, &new).await;
    let status = has(&cluster, &["orders", "refunds", "stock"], None).await;
    assert!(status.lines[0].below.as_ref().unwrap().starts_with("rest for one"), "{status:?}");
    assert_eq!(read(&cluster, "orders").await, (7, 40, 1));

    let straggler = cluster.add(&old).await;
    has(&cluster, &["orders", "refunds", "stock"], Some("1 of 4 nodes declare")).await;
    cluster.drain(&straggler).await;
    replace_oldest(&cluster, 3, &old).await;
    has(&cluster, &["orders", "stock", "fax"], None).await;
    assert_eq!(read(&cluster, "orders").await, (5, 40, 2));
    assert_eq!(read(&cluster, "fax").await, (1, 3, 0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unchanged_children_keep_running_and_one_that_does_not_start_keeps_its_spec() {
    let cluster = start(&old::program(Strategy::OneForOne, &[("orders", 5), ("stock", 1)])).await;
    let before = has(&cluster, &["orders", "stock"], None).await;
    let orders = child(&cluster, "orders").await;
    orders.send(TillMsg::Add(40)).await.unwrap();
    let declare = async |children: &[(&str, u64)]| {
        for node in cluster.nodes() {
            node.supervise(old::tree(Strategy::OneForOne, children)).await.unwrap_err();
        }
    };

    declare(&[("orders", 0), ("stock", 1)]).await;
    has(&cluster, &["orders", "stock"], Some("could not be applied")).await;
    assert_eq!(orders.call(TillMsg::Read).timeout(PATIENCE).await, Ok((5, 40, 0)));
    declare(&[("orders", 6), ("stock", 1), ("refunds", 1)]).await;
    let after = has(&cluster, &["orders", "stock", "refunds"], None).await;
    assert_eq!(orders.call(TillMsg::Read).timeout(PATIENCE).await, Ok((6, 40, 1)));
    assert_eq!(after.lines[2], before.lines[2]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tree_survives_a_deploy_that_no_longer_has_one_of_its_kinds() {
    let register = other::Till::spec(other::Args { limit: 1 }).anywhere();
    let both = old::tree(Strategy::OneForOne, &[("orders", 5)]).child("register", register);
    let cluster =
        start(&Program::new(|node| node.host::<old::Till>().host::<other::Till>()).with_tree(both))
            .await;
    for (id, sum) in [("orders", 40), ("register", 9)] {
        let till = child(&cluster, id).await;
        till.send(TillMsg::Add(sum)).await.unwrap();
        till.call(TillMsg::Save).timeout(PATIENCE).await.unwrap();
    }
    replace_oldest(&cluster, 3, &old::program(Strategy::OneForOne, &[("orders", 5)])).await;
    has(&cluster, &["orders"], None).await;
    assert_eq!(read(&cluster, "orders").await, (5, 40, 0));

    replace_oldest(&cluster, 3, &other::program(Strategy::OneForOne, &[("register", 2)])).await;
    has(&cluster, &["register"], None).await;
    assert_eq!(read(&cluster, "register").await, (2, 9, 1));

    replace_oldest(&cluster, 3, &old::program(Strategy::OneForOne, &[("orders", 5)])).await;
    has(&cluster, &["orders"], None).await;
    assert_eq!(read(&cluster, "orders").await, (5, 40, 0));
}

/// RZ-1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_kind_of_a_child_finds_its_own_state_again() {
    let cluster = Cluster::new();
    let program = Program::new(|node| node.host::<old::Till>().host::<other::Till>());
    let node = cluster.add(&program.with_tree(old::tree(Strategy::OneForOne, &[("a", 1)]))).await;
    let becomes = async |kind: &str, spec| {
        node.supervise(spec).await.unwrap_err();
        let has_kind = |line: &TreeLine| line.kind == kind && line.state == "running";
        let shop = node.cluster_tree("shop");
        eventually(async || shop.status().await.unwrap().lines.iter().any(has_kind)).await;
    };
    child(&cluster, "a").await.send(TillMsg::Add(40)).await.unwrap();

    becomes("test.register", other::tree(Strategy::OneForOne, &[("a", 1)])).await;
    child(&cluster, "a").await.send(TillMsg::Add(2)).await.unwrap();
    assert_eq!(read(&cluster, "a").await, (1, 2, 0));
    becomes("test.till", old::tree(Strategy::OneForOne, &[("a", 1)])).await;
    assert_eq!(read(&cluster, "a").await, (1, 40, 0));
    becomes("test.register", other::tree(Strategy::OneForOne, &[("a", 1)])).await;
    assert_eq!(read(&cluster, "a").await, (1, 2, 0));
}

/// A till whose sum has become a text, so that it cannot read the checkpoints of the others.
#[derive(Default, Serialize, Deserialize)]
struct Illiterate {
    sum: String,
}
kind!(Illiterate = "test.till");

impl Actor for Illiterate {
    type Args = old::Args;
    type Msg = TillMsg;

    async fn start(_: old::Args, ctx: &mut Context<Self>) -> Result<Self, Fault> {
        Ok(ctx.restored()?.unwrap_or_default())
    }

    async fn handle(&mut self, _: TillMsg, _: &mut Context<Self>) -> Result<(), Fault> {
        Err(Fault::new(format!("it has started without its state: {:?}", self.sum)))
    }
}

/// S-9, L-6.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn children_whose_checkpoints_no_node_can_read_wait_with_their_messages_for_a_rollback() {
    let children = [("orders", 5), ("stock", 1)];
    let good = old::program(Strategy::OneForOne, &children);
    let bad = Program::new(|node| node.host::<Illiterate>())
        .with_tree(old::tree(Strategy::OneForOne, &children));
    let cluster = start(&good).await;
    child(&cluster, "stock").await.send(TillMsg::Add(7)).await.unwrap();

    replace_oldest(&cluster, 2, &bad).await;
    let orders: ActorRef<TillMsg> =
        cluster.nodes()[2].cluster_tree("shop").child("orders").await.unwrap().unwrap();
    // The answer shows that it has reached the one node that can read its state.
    orders.call(TillMsg::Read).timeout(PATIENCE).await.unwrap();
    // The till is still busy with these when its last good node is drained.
    for _ in 0..20 {
        orders.send(TillMsg::AddSlowly(2)).await.unwrap();
    }
    replace_oldest(&cluster, 1, &bad).await;
    eventually(async || {
        let status = cluster.nodes()[0].cluster_tree("shop").status().await.ok()?;
        let waits = |exit: &String| exit.contains("whose program can read its state");
        status.lines[1..]
            .iter()
            .all(|line| line.last_exit.as_ref().is_some_and(waits))
            .then_some(())
    })
    .await;

    replace_oldest(&cluster, 3, &good).await;
    assert_eq!(read(&cluster, "orders").await, (5, 40, 0));
    assert_eq!(read(&cluster, "stock").await, (1, 7, 0));
}
