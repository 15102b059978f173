//! What `mobula check` finds about keyed actors, with the tests here as the new programs.

use std::collections::HashMap;
use std::time::Duration;

use mobula::cluster::{Identity, NodeBuilder};
use mobula::prelude::*;
use mobula::testing::{Cluster, Program, eventually};

use super::PATIENCE;

/// Names the version that a test is when `mobula check` runs it.
const VERSION: &str = "TEST_VERSION";

/// A text that must be a date.
#[derive(Clone, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct Day(String);

impl TryFrom<String> for Day {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        (text.len() == 10 && text.contains('-')).then_some(Self(text)).ok_or("it is no date")
    }
}

macro_rules! cart {
    ($version:ident, $kind:literal, $(#[$mark:meta])* $field:ident, $(#[$alias:meta])* $argument:ident) => {
        mod $version {
            use super::*;

            #[derive(Serialize, Deserialize)]
            pub struct Cart {
                $(#[$mark])*
                $field: Vec<String>,
                opened: Day,
                prices: HashMap<String, (u8, f64)>,
                photo: (Vec<u8>, Payload),
                me: ActorRef<CartMsg>,
            }

            #[mobula::actor(kind = $kind)]
            impl Cart {
                fn new(_customer: String, ctx: &mut Context<Self>) -> Self {
                    Self {
                        $field: Vec::new(),
                        opened: Day("2024-05-06".into()),
                        prices: HashMap::from([("secret".into(), (1, 2.5)), ("milk".into(), (2, 0.5))]),
                        photo: (b"secret".to_vec(), Payload(b"secret".to_vec().into())),
                        me: ctx.me().clone(),
                    }
                }

                #[stored]
                pub fn add(&mut self, ctx: &mut Context<Self>, item: String) {
                    self.$field.push(item.clone());
                    ctx.remind("nudge", Duration::from_hours(1), CartMsg::Nudge { $argument: item }).unwrap();
                }

                #[one_way]
                pub fn nudge(&mut self, $(#[$alias])* $argument: String) {
                    drop($argument);
                }
            }

            pub fn host(node: NodeBuilder) -> NodeBuilder {
                node.host_keyed_with_idle::<Cart>(Duration::from_millis(100))
            }
        }
    };
}

cart!(first, "test.checked_cart", items, item);
cart!(
    with_aliases,
    "test.checked_cart",
    #[serde(alias = "items")]
    lines,
    #[serde(alias = "item")]
    line
);
cart!(without_aliases, "test.checked_cart", lines, line);
cart!(renamed, "test.checked_basket", items, item);

macro_rules! plan {
    ($version:ident, $first:ident, $second:ident) => {
        mod $version {
            use super::*;

            #[derive(Serialize, Deserialize)]
            pub struct Plan(u64);

            #[mobula::actor(kind = "test.checked_plan")]
            impl Plan {
                fn new(_customer: String) -> Self {
                    Self(0)
                }

                #[subscriber]
                fn charge(&mut self, $first: u64, $second: u64) {
                    self.0 += $first * $second;
                }
            }

            pub fn host(node: NodeBuilder) -> NodeBuilder {
                node.host_keyed::<Plan>()
            }
        }
    };
}

plan!(plan, cents, seats);
plan!(reordered_plan, seats, cents);

/// Returns whether `mobula check` has run this test, which is then over.
async fn is_the_new_program() -> bool {
    let Ok(version) = std::env::var(VERSION) else { return false };
    let host = match &*version {
        "first" => first::host,
        "with aliases" => with_aliases::host,
        "without aliases" => without_aliases::host,
        "renamed" => renamed::host,
        "plan" => plan::host,
        _ => reordered_plan::host,
    };
    host(Node::builder()).start().await.is_ok()
}

/// Returns the exit code and the output of the check of a version.
async fn check(cluster: &Cluster, node: &Node, version: &str) -> (i32, String) {
    let (folder, identity) = (tempfile::tempdir().unwrap(), Identity::generate());
    let (key, certificate) = (folder.path().join("key"), folder.path().join("certificate"));
    identity.save(&key).unwrap();
    std::fs::write(&certificate, cluster.key().admit(identity.peer_key(), PATIENCE).to_text())
        .unwrap();
    let test = test_support::this_test();
    let mut command = tokio::process::Command::new(env!("CARGO_BIN_EXE_mobula"));
    command.args(["check", "--address", &node.addresses()[0]]).env(VERSION, version);
    command.arg("--key").arg(key).arg("--certificate").arg(certificate);
    let output =
        command.arg("--").arg(test.get_program()).args(test.get_args()).output().await.unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    // The check says this of the cart's type, whatever its keys have stored.
    let lines = text.split_inclusive('\n').filter(|line| !line.contains("a part of its type"));
    (output.status.code().unwrap(), lines.collect())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn it_reads_what_an_earlier_version_has_stored_for_a_sleeping_key() {
    if is_the_new_program().await {
        return;
    }
    let cluster = Cluster::new();
    let node = cluster.add(&Program::new(first::host)).await;
    first::CartMethods::add(&node.keyed::<first::Cart>("anna"), "secret".into()).await.unwrap();
    eventually(async || node.keyed_status::<first::Cart>().is_some_and(|it| it.running == 0)).await;
    assert_eq!(check(&cluster, &node, "first").await, (0, String::new()));

    let node = cluster.replace(&node, &Program::new(with_aliases::host)).await;
    assert_eq!(check(&cluster, &node, "with aliases").await, (0, String::new()));
    let (code, text) = check(&cluster, &node, "without aliases").await;
    let lines = Vec::from_iter(text.lines());
    assert!(code == 1 && lines.len() == 2, "{text}");
    assert!(
        lines[0].starts_with("refused: older checkpoints of keyed test.checked_cart"),
        "{text}"
    );
    assert!(lines[1].starts_with("refused: older reminders of keyed test.checked_cart"), "{text}");

    let observer = cluster.member().join(node.addresses()).observe(PATIENCE).await.unwrap();
    let outlines = observer.outlines(PATIENCE).await.unwrap();
    let sent = postcard::to_vec(&outlines).unwrap();
    let sent = String::from_utf8_lossy(&sent);
    assert!(sent.contains("items") && !sent.contains("secret") && !sent.contains("2024"));

    // The key now stores both in their present forms.
    with_aliases::CartMethods::add(&node.keyed::<with_aliases::Cart>("anna"), "tea".into())
        .await
        .unwrap();
    eventually(async || {
        node.keyed_status::<with_aliases::Cart>().is_some_and(|it| it.running == 0)
    })
    .await;
    assert_eq!(check(&cluster, &node, "without aliases").await, (0, String::new()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn it_fails_for_a_renamed_kind_and_not_for_a_first_deploy_or_another_program() {
    if is_the_new_program().await {
        return;
    }
    let cluster = Cluster::new();
    let node = cluster.add(&Program::new(|node| node)).await;
    assert_eq!(check(&cluster, &node, "first").await, (0, String::new()));

    cluster.add(&Program::new(first::host)).await;
    let (code, text) = check(&cluster, &node, "renamed").await;
    let lost =
        "lost: state of keyed test.checked_cart: the new program has keyed test.checked_basket";
    assert!(code == 1 && text.starts_with(lost), "{text}");
    let (code, text) = check(&cluster, &node, "plan").await;
    assert!(code == 0 && text.starts_with("unchecked: state of keyed test.checked_cart"), "{text}");

    cluster.add(&Program::new(renamed::host)).await;
    assert_eq!(check(&cluster, &node, "renamed").await, (0, String::new()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn it_names_a_subscriber_whose_arguments_are_reordered() {
    if is_the_new_program().await {
        return;
    }
    let cluster = Cluster::new();
    let node = cluster.add(&Program::new(plan::host)).await;
    assert_eq!(check(&cluster, &node, "plan").await, (0, String::new()));
    let (code, text) = check(&cluster, &node, "reordered").await;
    assert!(
        code == 0
            && text.contains(
                "Charge of keyed test.checked_plan: (cents, seats) become (seats, cents)"
            ),
        "{text}"
    );
}
