use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, UNIX_EPOCH};

use async_nats::ConnectOptions;
use async_nats::jetstream::stream::{Config, RetentionPolicy};
use async_nats::jetstream::{self, Context};
use mobula_connectors::{Input, JetStreamInput};
use mobula_durable::{Durable, DurableBuilder, Journal};
use mobula_node::Node;
use mobula_node::testing::eventually;
use mobula_streams::{Sink, Source, StreamState, Streams, StreamsBuilder, StreamsNode};
use tempfile::TempDir;
use test_support::{ChildGuard, needs, skip};

use crate::{begin, fault_with, open, read, texts};

/// A `nats-server` with the stream `SHOP`.
struct Server {
    process: ChildGuard,
    url: String,
    context: Context,
    folder: TempDir,
}

/// Returns `None` if the program is not installed.
fn start_process(folder: &Path, port: &str) -> Option<ChildGuard> {
    // Debian installs it outside of most users' path.
    let is_there = |program: &&str| Command::new(program).arg("--version").output().is_ok();
    let mut command =
        Command::new(["nats-server", "/usr/sbin/nats-server"].into_iter().find(is_there)?);
    command.args(["-js", "-a", "127.0.0.1", "-p", port, "--user", "me", "--pass", "secret"]);
    command.arg("-sd").arg(folder).arg("--ports_file_dir").arg(folder);
    Some(ChildGuard::spawn(command.stderr(Stdio::null())))
}

impl Server {
    async fn start() -> Option<Self> {
        let folder = tempfile::tempdir().unwrap();
        let Some(process) = start_process(folder.path(), "-1") else {
            skip(needs::NATS);
            return None;
        };
        let file = folder.path().join(format!("nats-server_{}.ports", process.id()));
        let ports: serde_json::Value =
            eventually(async || serde_json::from_slice(&fs::read(&file).ok()?).ok()).await;
        let url = ports["nats"][0].as_str().unwrap().to_owned();
        let options = ConnectOptions::with_user_and_password("me".into(), "secret".into());
        let context = jetstream::new(Box::pin(options.connect(&url)).await.unwrap());
        let config =
            Config { name: "SHOP".into(), subjects: vec!["shop.>".into()], ..Config::default() };
        context.create_stream(config).await.unwrap();
        Some(Self { process, url, context, folder })
    }

    fn input(&self, stream: &str, options: &[(&str, &str)]) -> JetStreamInput {
        let mut input = JetStreamInput::new(&self.url, stream);
        for (option, value) in [("user", "me"), ("password", "secret")].iter().chain(options) {
            input.set(option, value).unwrap();
        }
        input
    }

    async fn send(&self, subject: &'static str, values: impl IntoIterator<Item = impl ToString>) {
        let mut acks = Vec::new();
        for value in values {
            acks.push(self.context.publish(subject, value.to_string().into()).await.unwrap());
        }
        for ack in acks {
            ack.await.unwrap();
        }
    }

    async fn restart(&mut self) {
        self.process.end();
        let port = self.url.rsplit(':').next().unwrap();
        self.process = start_process(self.folder.path(), port).unwrap();
        let options = ConnectOptions::with_user_and_password("me".into(), "secret".into());
        let client = eventually(async || Box::pin(options.clone().connect(&self.url)).await).await;
        self.context = jetstream::new(client);
        self.config().await;
    }

    /// Before August 2026, the server reports another time of creation after these steps.
    async fn edit_between_restarts(&mut self) {
        self.restart().await;
        let edited = Config { description: Some("edited".into()), ..self.config().await };
        self.context.update_stream(edited).await.unwrap();
        self.restart().await;
    }

    async fn create_anew(&self) {
        let config = self.config().await;
        self.context.delete_stream("SHOP").await.unwrap();
        self.context.create_stream(config).await.unwrap();
    }

    async fn config(&self) -> Config {
        eventually(async || self.context.get_stream("SHOP").await)
            .await
            .cached_info()
            .config
            .clone()
    }

    async fn purge_before(&self, sequence: u64) {
        self.context.get_stream("SHOP").await.unwrap().purge().sequence(sequence).await.unwrap();
    }
}

#[tokio::test]
async fn messages_are_read_in_order_from_a_position() {
    let Some(server) = Server::start().await else { return };
    let values: Vec<_> = (0..1_500).map(|n| n.to_string()).collect();
    server.send("shop.paid", &values).await;
    let input = server.input("SHOP", &[]);
    let mut reader = open(&input, None).await;
    let first =
        eventually(async || reader.fetch(0, 1).await.ok().filter(|it| it.records.len() == 1)).await;
    assert_eq!((texts(&first.records), first.lag), (vec!["0"], 1_499));
    assert!(first.records[0].time > Some(1_700_000_000_000));
    let mut reader = open(&input, Some(&first.position)).await;
    assert_eq!(texts(&read(&mut *reader, 0, 0).await), values[1..]);
}

#[tokio::test]
async fn a_subject_selects_messages_and_only_other_gaps_have_a_warning() {
    let Some(server) = Server::start().await else { return };
    let mut reader = open(&server.input("SHOP", &[("subject", "shop.*.eu")]), None).await;
    assert_eq!(read(&mut *reader, 0, 0).await, []);
    for subject in ["shop.paid.eu", "shop.paid.us", "shop.sent.eu", "shop.sent.us"] {
        server.send(subject, [subject]).await;
    }
    assert_eq!(texts(&read(&mut *reader, 0, 2).await), ["shop.paid.eu", "shop.sent.eu"]);
    assert_eq!(reader.take_warnings(), [""; 0]);

    // Without a subject, a gap is a loss unless it was there when the stream began.
    server.context.get_stream("SHOP").await.unwrap().delete_message(3).await.unwrap();
    for (position, warnings) in [(None, 0), (Some("2"), 1)] {
        let mut reader = open(&server.input("SHOP", &[]), position).await;
        read(&mut *reader, 0, 2).await;
        assert_eq!(reader.take_warnings().len(), warnings);
    }
}

#[tokio::test]
async fn a_source_with_a_subject_warns_once_the_server_overwrites_messages() {
    let Some(server) = Server::start().await else { return };
    let limited = Config { max_messages_per_subject: 1, ..server.config().await };
    server.context.update_stream(limited).await.unwrap();
    server.send("shop.sent", ["a"]).await;
    server.send("shop.paid", ["b"]).await;
    let mut reader = open(&server.input("SHOP", &[("subject", "shop.paid")]), None).await;
    assert_eq!(texts(&read(&mut *reader, 0, 1).await), ["b"]);
    assert_eq!(reader.take_warnings(), [""; 0]);

    server.send("shop.paid", ["c", "d"]).await;
    eventually(async || {
        reader.fetch(0, 10).await.unwrap();
        reader.take_warnings().concat().contains("has dropped messages")
    })
    .await;
}

#[tokio::test]
async fn expired_messages_and_a_replaced_stream_are_passed_only_on_request() {
    let Some(server) = Server::start().await else { return };
    server.send("shop.paid", ["a", "b", "c", "d"]).await;
    assert_eq!(server.input("SHOP", &[]).complete_from(5).await.unwrap(), 5);
    server.purge_before(4).await;
    assert!(server.input("SHOP", &[]).complete_from(5).await.unwrap() > 1_735_689_600_000);
    for (position, cause) in [("2", "messages 2 to 3 have expired"), ("9", "replaced")] {
        let mut reader = open(&server.input("SHOP", &[]), Some(position)).await;
        let (fault, repeats) = (fault_with(&mut *reader, cause).await, position == "9");
        assert!(fault.is_permanent());
        assert_eq!(fault.to_string().contains("count twice"), repeats);
        let input = server.input("SHOP", &[("auto.offset.reset", "earliest")]);
        let mut reader = open(&input, Some(position)).await;
        assert_eq!(texts(&read(&mut *reader, 0, 0).await), ["d"]);
        assert_eq!(reader.take_warnings().concat().contains("count twice"), repeats);
    }
}

#[tokio::test]
async fn a_stream_that_was_created_anew_is_told_from_the_old_one() {
    let Some(server) = Server::start().await else { return };
    let input = server.input("SHOP", &[]);
    server.send("shop.paid", ["a"]).await;
    let (identity, mut reader) = (input.identify(None).await.unwrap(), open(&input, None).await);
    assert_eq!(texts(&read(&mut *reader, 0, 1).await), ["a"]);
    assert_eq!(input.identify(identity.as_deref()).await.unwrap(), identity);

    server.create_anew().await;
    server.send("shop.paid", ["b", "c"]).await;
    assert!(input.identify(identity.as_deref()).await.unwrap_err().to_string().contains("anew"));
    assert!(fault_with(&mut *reader, "created anew").await.is_permanent());
}

#[tokio::test]
async fn a_stream_that_was_restarted_and_edited_is_the_same() {
    let Some(mut server) = Server::start().await else { return };
    let input = server.input("SHOP", &[]);
    let identify = async |earlier: Option<&str>| input.identify(earlier).await.unwrap().unwrap();
    let empty = identify(None).await;
    server.send("shop.paid", ["a", "b"]).await;
    let (filled, mut reader) = (identify(Some(&empty)).await, open(&input, None).await);
    assert_eq!(texts(&read(&mut *reader, 0, 2).await), ["a", "b"]);
    server.edit_between_restarts().await;
    server.send("shop.paid", ["c"]).await;
    assert_eq!(texts(&read(&mut *reader, 0, 1).await), ["c"]);
    // Version 0.5.0 has stored only the time of creation.
    for earlier in [&empty, &filled, filled.split('\t').next().unwrap()] {
        identify(Some(earlier)).await;
    }
    // No message is left from before the restarts.
    server.purge_before(3).await;
    identify(Some(&filled)).await;
}

#[tokio::test]
async fn a_new_stream_is_noticed_while_it_is_empty_and_after_it_was_edited() {
    let Some(mut server) = Server::start().await else { return };
    let input = server.input("SHOP", &[]);
    let is_new = async |earlier: &str| {
        input.identify(Some(earlier)).await.is_err_and(|it| it.to_string().contains("anew"))
    };
    let empty = input.identify(None).await.unwrap().unwrap();
    server.send("shop.paid", ["a", "b"]).await;
    let filled = input.identify(None).await.unwrap().unwrap();
    server.create_anew().await;
    assert!(is_new(&filled).await);
    server.send("shop.paid", ["c", "d", "e"]).await;
    for earlier in [&empty, &filled, filled.split('\t').next().unwrap()] {
        assert!(is_new(earlier).await, "{earlier}");
    }
    server.edit_between_restarts().await;
    assert!(is_new(&filled).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_journal_knows_its_stream_after_an_edit_and_the_expiry_of_all_that_was_read() {
    let Some(mut server) = Server::start().await else { return };
    let folder = tempfile::tempdir().unwrap();
    for sent in 1..=2 {
        let source = Source::<u64>::jetstream(&server.url, "SHOP");
        let source = source.option("user", "me").option("password", "secret");
        let streams = Streams::new()
            .stream("sales", source.write(Sink::json_lines(folder.path().join("out"))));
        let durable = Durable::new(Journal::open(folder.path().join("journal.db")).await.unwrap());
        let node = Node::builder().durable(durable).streams(streams).start().await.unwrap();
        server.send("shop.paid", [sent]).await;
        let status = eventually(async || {
            let status = node.stream("sales").status().await.ok();
            status.filter(|it| it.records == sent || it.state == StreamState::Stuck)
        })
        .await;
        assert_eq!(status.records, sent, "{:?}", status.reason);
        node.stop().await;
        server.edit_between_restarts().await;
        server.purge_before(sent + 1).await;
    }
}

#[tokio::test]
async fn the_position_of_a_quiet_subject_passes_the_messages_of_others() {
    let Some(server) = Server::start().await else { return };
    let input = server.input("SHOP", &[("subject", "shop.refund")]);
    server.send("shop.refund", ["a"]).await;
    let mut reader = open(&input, None).await;
    assert_eq!(texts(&read(&mut *reader, 0, 1).await), ["a"]);
    server.send("shop.view", 1..=5).await;
    let position = eventually(async || {
        reader.fetch(0, 1).await.unwrap();
        reader.past_gap(0).filter(|position| position == "7")
    })
    .await;
    server.purge_before(6).await;
    server.send("shop.refund", ["b"]).await;
    assert_eq!(texts(&read(&mut *open(&input, Some(&position)).await, 0, 1).await), ["b"]);
}

#[tokio::test]
async fn messages_that_expire_ahead_of_a_slow_reader_are_noticed() {
    let Some(server) = Server::start().await else { return };
    server.send("shop.paid", 1..=4_000).await;
    let mut reader = open(&server.input("SHOP", &[]), Some("1")).await;
    eventually(async || reader.fetch(0, 1).await.is_ok_and(|it| it.records.len() == 1)).await;
    server.purge_before(4_000).await;
    let fault =
        eventually(async || reader.fetch(0, 1_000).await.err().filter(|it| it.is_permanent()))
            .await;
    assert!(fault.to_string().contains("to 3999 have expired"), "{fault}");
}

#[tokio::test]
async fn a_new_stream_passes_the_part_of_its_backlog_that_expires() {
    let Some(server) = Server::start().await else { return };
    server.send("shop.paid", ["a", "b", "c", "d"]).await;
    let input = server.input("SHOP", &[]);
    let mut reader = open(&input, None).await;
    let first =
        eventually(async || reader.fetch(0, 1).await.ok().filter(|it| it.records.len() == 1)).await;
    server.purge_before(4).await;
    let mut reader = open(&input, Some(&first.position)).await;
    assert_eq!(texts(&read(&mut *reader, 0, 1).await), ["d"]);
    assert!(matches!(&reader.take_warnings()[..], [it] if it.contains("2 to 3 have expired")));
}

#[tokio::test]
async fn a_stream_begins_at_the_end_or_at_a_time_and_knows_its_lag() {
    let Some(server) = Server::start().await else { return };
    server.send("shop.paid", ["old"]).await;
    let time = UNIX_EPOCH.elapsed().unwrap().as_millis() as u64 + 1;
    eventually(async || UNIX_EPOCH.elapsed().unwrap() > Duration::from_millis(time)).await;
    server.send("shop.sent", ["recent"]).await;
    let mut readers = Vec::new();
    for start in ["2001-01-01", &time.to_string(), "2999-01-01", "end"] {
        readers.push(begin(&server.input("SHOP", &[("start", start)])).await);
    }
    server.send("shop.paid", ["new"]).await;
    for (mut reader, skipped) in readers.into_iter().zip([0, 1, 2, 2]) {
        let records = read(&mut *reader, 0, 3 - skipped).await;
        assert_eq!(texts(&records), ["old", "recent", "new"][skipped..]);
    }
    let (all, paid) =
        (server.input("SHOP", &[]), server.input("SHOP", &[("subject", "shop.paid")]));
    assert_eq!(all.lags(&[(0, None)]).await.unwrap(), [(0, 3)]);
    assert_eq!(all.lags(&[(0, Some("2".into()))]).await.unwrap(), [(0, 2)]);
    assert_eq!(paid.lags(&[(0, Some("2".into()))]).await.unwrap(), [(0, 1)]);
    assert!(server.input("SHOP", &[]).set("start", "group:billing").is_err());
}

#[tokio::test]
async fn a_server_that_is_down_is_reported_until_it_is_back() {
    let Some(mut server) = Server::start().await else { return };
    server.send("shop.paid", ["before"]).await;
    let mut reader = open(&server.input("SHOP", &[]), None).await;
    read(&mut *reader, 0, 1).await;
    server.process.end();
    assert!(!fault_with(&mut *reader, "cannot connect").await.is_permanent());
    let port = server.url.rsplit(':').next().unwrap();
    server.process = start_process(server.folder.path(), port).unwrap();
    eventually(async || server.context.get_stream("SHOP").await).await;
    server.send("shop.paid", ["after"]).await;
    assert_eq!(texts(&read(&mut *reader, 0, 1).await), ["after"]);
}

#[tokio::test]
async fn mistakes_are_named_without_the_password() {
    let Some(server) = Server::start().await else { return };
    let queue =
        Config { name: "JOBS".into(), retention: RetentionPolicy::WorkQueue, ..Config::default() };
    server.context.create_stream(queue).await.unwrap();
    for (input, cause, is_permanent) in [
        (server.input("NONE", &[]), "does not exist", false),
        (server.input("shop.paid", &[]), "the name of a stream", true),
        (server.input("JOBS", &[]), "retention `limits`", true),
        (server.input("SHOP", &[("password", "secret2")]), "authorization", false),
        (
            JetStreamInput::new(&server.url.replace("//", "//me:secret@"), "SHOP"),
            "as options",
            true,
        ),
    ] {
        let fault = fault_with(&mut *open(&input, None).await, cause).await;
        assert_eq!(fault.is_permanent(), is_permanent, "{fault}");
        assert!(!format!("{fault} {input:?}").contains("secret"));
    }
    assert!(server.input("SHOP", &[]).set("filter", "shop.>").is_err());
}
