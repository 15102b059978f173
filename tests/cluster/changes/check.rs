//! `mobula check`, with this test as the new program.

use mobula::check::{Description, Effect, Finding};
use mobula::cluster::{Identity, NodeBuilder};
use mobula::extension::Extension;
use mobula::net::Verb;
use mobula::prelude::*;
use mobula::testing::{Cluster, Program};

use super::PATIENCE;

/// Names the version that this test is when `mobula check` runs it.
const VERSION: &str = "TEST_VERSION";

macro_rules! version {
    ($version:ident { $($variant:tt)* } $answer:ty, args { $($arg:tt)* } state { $($field:tt)* }) => {
        mod $version {
            use super::*;

            #[derive(Serialize, Deserialize)]
            pub enum Msg { Save(Reply<$answer>), $($variant)* }
            protocol!(Msg = "test.shop/1");

            #[derive(Clone, Default, Serialize, Deserialize)]
            pub struct Args { $($arg)* }

            #[derive(Default, Serialize, Deserialize)]
            pub struct Shop { $($field)* }
            kind!(Shop = "test.shop");

            impl Actor for Shop {
                type Args = Args;
                type Msg = Msg;

                async fn start(_: Args, _: &mut Context<Self>) -> Result<Self, Fault> {
                    assert!(std::env::var_os(VERSION).is_none(), "RH-1");
                    Ok(Self::default())
                }

                async fn handle(&mut self, msg: Msg, ctx: &mut Context<Self>) -> Result<(), Fault> {
                    if let Msg::Save(reply) = msg {
                        ctx.reply_when_stored(reply, Default::default());
                    }
                    Ok(())
                }

                fn saved_state(&self) -> Option<&impl Wire> {
                    Some(self)
                }
            }

            #[derive(Clone, Serialize, Deserialize)]
            pub struct Sale(pub $answer);

            pub fn program(node: NodeBuilder, children: &[&str]) -> (NodeBuilder, SupervisorSpec) {
                let tree = Supervisor::spec(Strategy::OneForOne).named("shop").on_cluster();
                let tree = children.iter().fold(tree, |tree, id| tree.child(*id, Shop::spec(Args::default()).anywhere()));
                (node.host::<Shop>(), tree)
            }
        }
    };
}

version!(running { Pay { cents: u64 }, } u32, args { limit: u8 } state { sum: u64, names: Vec<String> });
version!(harmless { #[serde(skip)] #[expect(dead_code)] Tick, Pay { #[serde(default)] tip: bool, cents: u64 }, }
    u32, args { limit: u8 } state { names: Vec<String>, #[serde(default)] is_open: bool, sum: u64 });
version!(harmful { Refund, Pay { cents: i64 }, } String, args { limit: u8, city: String } state { sum: u64 });

#[derive(Serialize, Deserialize)]
struct Nothing;
protocol!(Nothing = "test.prices/1");

struct Prices(&'static str);

impl Extension for Prices {
    type Msg = Nothing;
    type Status = ();

    fn right(_: &Nothing) -> Option<Verb> {
        None
    }

    async fn handle(&self, _: NodeId, _: Nothing) {}

    async fn status(&self) {}

    fn describe(&self, program: &mut Description) {
        program.state("currency", self.0);
    }

    async fn findings(&self, running: &Description) -> Vec<Finding> {
        let other = running.fact("currency").filter(|currency| *currency != self.0);
        Vec::from_iter(other.map(|currency| {
            Finding::new(Effect::Lost, "prices", format!("they are in {currency}"))
        }))
    }
}

mod old_till {
    pub struct Till;

    #[mobula::actor(kind = "test.checked_till")]
    impl Till {
        fn new(_rate: u32, _name: String) -> Self {
            Self
        }

        pub fn open(&self) {}
    }
}

/// It has a further method, and the arguments of `new` in another order.
mod new_till {
    pub struct Till;

    #[mobula::actor(kind = "test.checked_till")]
    impl Till {
        fn new(_name: String, _rate: u32) -> Self {
            Self
        }

        pub fn close(&self) {}

        pub fn open(&self) {}
    }
}

async fn be_the_new_program(version: &str) {
    let (node, tree) = match version {
        "harmless" => harmless::program(Node::builder().with(Prices("EUR")), &["orders"]),
        "renamed" => {
            let (node, tree) = harmless::program(Node::builder(), &["orders"]);
            (node, tree.named("store"))
        }
        "early end" => return drop(Node::builder().host::<harmless::Shop>().start().await),
        "larger" => harmless::program(Node::builder(), &["orders", "refunds"]),
        _ => harmful::program(Node::builder().with(Prices("CHF")), &["refunds"]),
    };
    let node = node.host::<new_till::Till>().start().await.unwrap();
    match version {
        "renamed" => {}
        "harmless" | "larger" => drop(node.topic::<harmless::Sale>("sales")),
        _ => drop(node.topic::<harmful::Sale>("sales")),
    }
    node.supervise(tree).await.unwrap_err();
    node.shut_down_on_signal(PATIENCE).await.unwrap();
}

/// RH-1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn it_names_what_a_deploy_would_refuse_lose_or_change_and_is_silent_otherwise() {
    if let Ok(version) = std::env::var(VERSION) {
        return be_the_new_program(&version).await;
    }
    let (cluster, folder) = (Cluster::new(), tempfile::tempdir().unwrap());
    let program = |node: NodeBuilder| {
        running::program(node.host::<old_till::Till>().with(Prices("EUR")), &["orders"])
    };
    let node = cluster
        .add(&Program::new(move |node| program(node).0).with_tree(program(Node::builder()).1))
        .await;
    let _sales = node.topic::<running::Sale>("sales").unwrap();
    let orders = node.cluster_tree("shop").child("orders").await.unwrap().unwrap();
    orders.call(running::Msg::Save).timeout(PATIENCE).await.unwrap();

    let check = async |version: &str, flags: &[&str]| {
        let (key, certificate) = (folder.path().join(version), folder.path().join("certificate"));
        let identity = Identity::generate();
        identity.save(&key).unwrap();
        std::fs::write(&certificate, cluster.key().admit(identity.peer_key(), PATIENCE).to_text())
            .unwrap();
        let test = test_support::this_test();
        let mut command = tokio::process::Command::new(env!("CARGO_BIN_EXE_mobula"));
        command
            .args(["check", "--address", &node.addresses()[0]])
            .args(flags)
            .env(VERSION, version);
        command.arg("--key").arg(key).arg("--certificate").arg(certificate);
        let output =
            command.arg("--").arg(test.get_program()).args(test.get_args()).output().await.unwrap();
        (
            output.status.code().unwrap(),
            String::from_utf8([output.stdout, output.stderr].concat()).unwrap(),
        )
    };
    assert_eq!(check("harmless", &[]).await, (0, String::new()));
    let (code, json) = check("larger", &["--json"]).await;
    let added = serde_json::json!({ "effect": "changed", "subject": "tree shop", "text": "the child \"refunds\" is added" });
    assert_eq!(
        (code, json.parse().ok()),
        (0, Some(serde_json::json!({ "is_safe": true, "findings": [added] })))
    );

    let (code, text) = check("early end", &[]).await;
    assert!(code == 0 && text.contains("unchecked: tree shop: it is running"), "{text}");

    let (code, text) = check("renamed", &[]).await;
    assert!(
        code == 1 && text.contains("lost: tree shop: the new program does not declare it"),
        "{text}"
    );
    assert!(
        text.contains(r#"unchecked: topics: the new program has not opened ["sales"]"#),
        "{text}"
    );

    let (code, text) = check("harmful", &[]).await;
    assert_eq!(code, 1, "{text}");
    for parts in [
        ["lost: checkpoints of test.shop", "Shop.names"],
        ["lost: prices", "in EUR"],
        ["refused: messages of topic sales: the new program", "u32"],
        ["refused: messages of topic sales: the running program", "text"],
        ["lost: tree shop", "\"orders\" is removed"],
        ["refused: arguments of test.shop: the new program", "`city`"],
        ["refused: checkpoints of test.shop: the running program", "`names`"],
        ["refused: messages of test.shop: the new program", "Pay.cents"],
        ["refused: messages of test.shop: the running program", "Pay.cents"],
        ["refused: messages of test.shop: the running program", "`Refund`"],
        ["the running program would refuse an answer", "text"],
    ] {
        assert!(
            text.lines().any(|line| parts.iter().all(|part| line.contains(part))),
            "{parts:?} is not in:\n{text}"
        );
    }
    let (code, text) = check("harmful-too", &["--accept=test.shop", "--accept=in EUR"]).await;
    assert_eq!(code, 1, "the removal of a child is not accepted: {text}");
    let all = [
        "--accept=test.shop",
        "--accept=topic sales",
        "--accept=in EUR",
        "--accept=\"orders\" is removed",
    ];
    assert_eq!(check("harmful-but-meant", &all).await.0, 0);
    assert_eq!(node.cluster_tree("shop").status().await.unwrap().spec_differs, None);
}
