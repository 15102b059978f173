//! Keyed actors on clusters over loopback.

use std::fmt::Debug;
use std::sync::LazyLock;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use mobula_actors::{Actor, ActorRef, CallError, Context, Fault, Reply, Why, kind, protocol};
use mobula_keyed::limits::STATE_BYTES_MAX;
use mobula_keyed::{KeyedBuilder, KeyedNode, KeyedStatus};
use mobula_node::testing::{Cluster, eventually};
use mobula_node::{Node, NodeBuilder};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tracing::field::Field;
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Metadata, Subscriber};

const PATIENCE: Duration = Duration::from_secs(60);

#[derive(Serialize, Deserialize)]
enum NoteMsg {
    /// Appends the text unless the note ends with it, and answers once that is stored.
    Save(String, Reply<String>),
    Append(String),
    /// Answers with a reference to the note with this key.
    Refer(String, Reply<ActorRef<Self>>),
    Panic,
    Delete,
}
protocol!(NoteMsg = "test.note/1");

struct Note(String);
kind!(Note = "test.note");

impl Actor for Note {
    type Args = String;
    type Msg = NoteMsg;

    async fn start(key: String, ctx: &mut Context<Self>) -> Result<Self, Fault> {
        assert_ne!(key, "broken");
        Ok(Self(ctx.restored()?.unwrap_or_default()))
    }

    async fn handle(&mut self, msg: NoteMsg, ctx: &mut Context<Self>) -> Result<(), Fault> {
        match msg {
            NoteMsg::Save(text, reply) => {
                if !self.0.ends_with(&text) {
                    self.0 += &text;
                }
                ctx.reply_when_stored(reply, self.0.clone());
            }
            NoteMsg::Append(text) => self.0 += &text,
            NoteMsg::Refer(key, reply) => reply.send(Node::of(ctx)?.keyed::<Self>(key)),
            NoteMsg::Panic => panic!("as planned"),
            NoteMsg::Delete => ctx.stop(),
        }
        Ok(())
    }

    fn checkpoint(&self) -> Option<Result<Bytes, Fault>> {
        Some(postcard::to_vec(&self.0).map(Bytes::from).map_err(Fault::from))
    }
}

/// The fields of each error in the log.
static ERRORS: Mutex<Vec<String>> = Mutex::new(Vec::new());

struct ErrorLog;

impl Subscriber for ErrorLog {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_event() && *metadata.level() == Level::ERROR
    }

    fn event(&self, event: &Event<'_>) {
        let mut fields = Vec::new();
        event.record(&mut |_: &Field, value: &dyn Debug| fields.push(format!("{value:?}")));
        ERRORS.lock().push(fields.join(" "));
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }
    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}

fn member() -> NodeBuilder {
    static CLUSTER: LazyLock<Cluster> = LazyLock::new(Cluster::new);
    CLUSTER.member()
}

async fn host(seed: &Node) -> Node {
    member().join(seed.addresses()).host_keyed::<Note>().start().await.unwrap()
}

async fn try_save(node: &Node, key: &str, text: &str) -> Result<String, CallError> {
    node.keyed::<Note>(key).call(|reply| NoteMsg::Save(text.into(), reply)).timeout(PATIENCE).await
}

async fn save(node: &Node, key: impl ToString, text: &str) -> String {
    eventually(async || try_save(node, &key.to_string(), text).await.ok()).await
}

async fn settled(hosts: &[&Node]) -> Vec<KeyedStatus> {
    let is_settled =
        |status: &KeyedStatus| status.hosts == hosts.len() && status.unsettled_shards == 0;
    eventually(async || {
        hosts
            .iter()
            .map(|host| host.keyed_status::<Note>().filter(is_settled))
            .collect::<Option<_>>()
    })
    .await
}

/// KB-1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_acknowledged_change_is_lost_over_joins_a_death_and_a_drain() {
    let client = member().start().await.unwrap();
    let (first, done) = (host(&client).await, std::cell::Cell::new(false));
    let write = async |key| {
        let mut expected = String::new();
        for text in (0..).map(|n| format!(" {n}")).take_while(|_| !done.get()) {
            expected += &text;
            assert_eq!(save(&client, key, &text).await, expected);
        }
        assert_eq!(save(&client, key, "").await, expected);
    };
    let disturb = async {
        let (second, third) = (host(&client).await, host(&client).await);
        settled(&[&first, &second, &third]).await;
        drop(first);
        settled(&[&second, &third]).await;
        second.drain(PATIENCE).await;
        second.stop().await;
        done.set(true);
        third
    };
    tokio::join!(join_all((0..40).map(write)), disturb);
}

/// KB-2.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_spread_over_new_nodes_with_exactly_one_copy_each() {
    let first = member().host_keyed::<Note>().start().await.unwrap();
    let text = "x".repeat(4_000);
    join_all((0..600).map(|key| save(&first, key, &text))).await;
    let (second, third) = (host(&first).await, host(&first).await);
    let shares = settled(&[&first, &second, &third]).await;
    assert!(shares.iter().all(|share| share.keys > 60), "{shares:?}");
    let totals = shares
        .iter()
        .fold((0, 0), |(keys, copies), share| (keys + share.keys, copies + share.copies));
    assert_eq!(totals, (600, 600));
    drop(first);
    assert!(
        join_all((0..600).map(|key| save(&third, key, ""))).await.iter().all(|note| *note == text)
    );
}

/// KO-2.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_loss_of_both_copies_is_logged_but_not_that_of_one() {
    // It is global, because each node logs from a thread of its own.
    tracing::subscriber::set_global_default(ErrorLog).unwrap();
    let first = member().host_keyed::<Note>().start().await.unwrap();
    let (second, third, fourth) = (host(&first).await, host(&first).await, host(&first).await);
    let id = first.id().unwrap().to_string();
    let is_logged =
        || ERRORS.lock().iter().any(|it| it.contains(&id) && it.contains("empty state"));
    settled(&[&first, &second, &third, &fourth]).await;
    drop(fourth);
    settled(&[&first, &second, &third]).await;
    assert!(!is_logged());
    drop((second, third));
    eventually(async || is_logged()).await;
}

#[tokio::test]
async fn a_host_that_began_alone_starts_no_key_without_its_state() {
    let first = member().host_keyed::<Note>().start().await.unwrap();
    let late = member().host_keyed::<Note>().start().await.unwrap();
    join_all((0..40).map(|key| save(&first, key, "kept"))).await;
    settled(&[&late]).await;
    let client =
        member().join([first.addresses(), late.addresses()].concat()).start().await.unwrap();
    let labels = || client.members().iter().map(|member| member.labels.len()).sum::<usize>();
    eventually(async || (labels() == 2).then_some(())).await;
    assert_eq!(join_all((0..40).map(|key| save(&client, key, ""))).await, ["kept"; 40]);
}

#[tokio::test]
async fn a_kind_without_a_label_of_its_own_keeps_its_state_over_a_join_and_a_drain() {
    let client = member().start().await.unwrap();
    let crowded = async || {
        let node = (0..31).fold(member(), |node, n| node.label(n.to_string()));
        let node = mobula_node::keys::offer(node, "keyed:test.other").host_keyed::<Note>();
        node.join(client.addresses()).start().await.unwrap()
    };
    let first = crowded().await;
    assert!(!first.members()[0].labels.contains(&"keyed:test.note".into()));
    join_all((0..40).map(|key| save(&client, key, "kept"))).await;
    let second = crowded().await;
    assert_eq!(join_all((0..40).map(|key| save(&second, key, ""))).await, ["kept"; 40]);
    settled(&[&first, &second]).await;
    first.drain(PATIENCE).await;
    first.stop().await;
    assert_eq!(join_all((0..40).map(|key| save(&client, key, ""))).await, ["kept"; 40]);
}

/// KT-1.
#[tokio::test]
async fn an_idle_actor_sleeps_and_wakes_with_all_messages_in_order() {
    let node =
        member().host_keyed_with_idle::<Note>(Duration::from_millis(20)).start().await.unwrap();
    let words = Vec::from_iter((0..4_321).map(|n| format!("{n} ")));
    for word in &words {
        node.keyed::<Note>("anna")
            .send(NoteMsg::Append(word.clone()))
            .timeout(PATIENCE)
            .await
            .unwrap();
    }
    eventually(async || {
        node.keyed_status::<Note>().filter(|status| (status.keys, status.running) == (1, 0))
    })
    .await;
    assert_eq!(save(&node, "anna", "").await, words.concat());
}

/// KU-1.
#[tokio::test]
async fn a_panic_returns_to_the_checkpoint_and_a_stop_deletes_it() {
    let node = member().host_keyed::<Note>().start().await.unwrap();
    save(&node, "anna", "kept").await;
    let anna = node.keyed::<Note>("anna");
    anna.send(NoteMsg::Append("lost".into())).await.unwrap();
    anna.send(NoteMsg::Panic).await.unwrap();
    assert_eq!(try_save(&node, "anna", "").await.unwrap(), "kept");
    assert!(try_save(&node, "anna", &"x".repeat(STATE_BYTES_MAX)).await.is_err());
    assert_eq!(try_save(&node, "anna", "").await.unwrap(), "kept");
    anna.send(NoteMsg::Delete).await.unwrap();
    assert_eq!(try_save(&node, "anna", "").await.unwrap(), "");
}

#[tokio::test]
async fn messages_that_cannot_be_handled_are_rejected_with_a_reason() {
    let client = member().start().await.unwrap();
    assert_eq!(client.keyed::<Note>("anna").cast(NoteMsg::Panic).unwrap_err().why, Why::NoRoute);
    let _host = host(&client).await;
    for (key, reason) in [("broken", "failed to start"), (&*"k".repeat(256), "the limit is 255")] {
        let error = try_save(&client, key, "").await.unwrap_err();
        assert!(
            matches!(&error, CallError::Rejected(why) if why.to_string().contains(reason)),
            "{error}"
        );
    }
}

#[tokio::test]
async fn a_reference_that_was_sent_to_another_node_outlives_its_sender() {
    let client = member().start().await.unwrap();
    let first = host(&client).await;
    save(&client, "ben", "kept").await;
    let refer = client.keyed::<Note>("anna").call(|reply| NoteMsg::Refer("ben".into(), reply));
    let ben = refer.timeout(PATIENCE).await.unwrap();
    assert_eq!(ben, client.keyed::<Note>("ben"));
    let second = host(&client).await;
    settled(&[&first, &second]).await;
    drop(first);
    let read = async || ben.call(|reply| NoteMsg::Save(String::new(), reply)).await.ok();
    assert_eq!(eventually(read).await, "kept");
}
