//! Drives connectors by hand, and streams with and without a journal.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};

use mobula_actors::{Fault, Wire};
use mobula_connectors::{Input, Item, LinesInput, Output, Position, Reader, Rest};
use mobula_durable::{Durable, DurableBuilder, Journal};
use mobula_node::Node;
use mobula_node::testing::{eventually, in_time};
use mobula_streams::{Stream, StreamError, StreamStatus, Streams, StreamsBuilder};

pub(crate) const NAME: &str = "test";

pub(crate) struct Folder(tempfile::TempDir);

impl Folder {
    pub(crate) fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    pub(crate) fn path(&self) -> &Path {
        self.0.path()
    }

    pub(crate) fn join(&self, name: &str) -> PathBuf {
        self.path().join(name)
    }

    pub(crate) fn append(&self, name: &str, content: impl AsRef<[u8]>) -> PathBuf {
        let mut file = File::options().create(true).append(true).open(self.join(name)).unwrap();
        file.write_all(content.as_ref()).unwrap();
        self.join(name)
    }

    pub(crate) fn names(&self) -> Vec<String> {
        let entries = fs::read_dir(self.path()).unwrap();
        let mut names: Vec<_> =
            entries.map(|it| it.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }

    /// Returns the content of all published files.
    pub(crate) fn text(&self) -> String {
        let names = self.names().into_iter().filter(|name| !name.starts_with('.'));
        names.map(|name| fs::read_to_string(self.join(&name)).unwrap()).collect()
    }

    /// Starts a node with its journal in this folder.
    pub(crate) async fn start<T>(&self, stream: Stream<T>) -> Node {
        let durable = Durable::new(Journal::open(self.join("journal.db")).await.unwrap());
        let streams = Streams::new().stream(NAME, stream);
        Node::builder().durable(durable).streams(streams).start().await.unwrap()
    }
}

pub(crate) fn following(path: &Path) -> LinesInput {
    let mut input = LinesInput::new(path);
    input.set("follow", "true").unwrap();
    input
}

pub(crate) async fn open(input: &dyn Input, from: Option<&str>) -> Result<Box<dyn Reader>, Fault> {
    input.open(NAME, &[(0, from.map(Into::into))]).await
}

/// The text of some records, and the position after each.
pub(crate) type Taken = (Vec<String>, Vec<Position>);

pub(crate) async fn drain(reader: &mut Box<dyn Reader>) -> Result<Taken, Fault> {
    let mut taken = Taken::default();
    loop {
        let mut fetched = reader.fetch(0, 1).await?;
        if let Some(record) = fetched.records.pop() {
            let text = record.value.map(|it| String::from_utf8(it.into()).unwrap());
            taken.0.push(text.unwrap_or_else(|reason| format!("bad: {reason}")));
            taken.1.push(fetched.position);
        }
        if fetched.rest != Rest::More {
            return Ok(taken);
        }
    }
}

pub(crate) async fn read(input: &dyn Input, from: Option<&str>) -> Result<Taken, Fault> {
    drain(&mut open(input, from).await?).await
}

/// Waits for records or a fault.
pub(crate) async fn news(reader: &mut Box<dyn Reader>) -> Result<Taken, Fault> {
    eventually(async || match drain(reader).await {
        Ok(taken) if taken.0.is_empty() => None,
        other => Some(other),
    })
    .await
}

pub(crate) fn items(values: &[&str]) -> Vec<Item> {
    values
        .iter()
        .map(|it| Item { time: 0, key: None, value: it.as_bytes().to_vec().into() })
        .collect()
}

/// Delivers the next round with a new writer.
pub(crate) async fn deliver(output: &dyn Output, values: &[&str]) -> Result<(), Fault> {
    let mut writer = output.open(NAME).await?;
    let round = writer.delivered().unwrap_or(0) + 1;
    writer.write(round, &items(values)).await?;
    writer.publish(round).await
}

pub(crate) async fn run<T: Wire>(stream: Stream<T>) -> Result<StreamStatus, StreamError> {
    in_time(stream.run(&Node::local())).await
}

#[track_caller]
pub(crate) fn assert_refused<T>(result: Result<T, Fault>, part: &str) {
    let Err(fault) = result else { panic!("there is no fault with {part:?}") };
    assert!(fault.is_permanent() && fault.to_string().contains(part), "{fault}");
}

pub(crate) async fn assert_fails<T: Wire>(stream: impl Into<Stream<T>>, part: &str) {
    let error = run(stream.into()).await.unwrap_err().to_string();
    assert!(error.contains(part), "{error}");
}
