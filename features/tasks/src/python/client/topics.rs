//! The requests of a Python process that concern topics. `python/mobula/_actors/topics.py` is the other end.
//!
//! Messages are MessagePack and never pickles, so Rust can read them, and a publisher needs no right to send
//! code. An answer is a list of values, each of which has a header in MessagePack in front of it.

use std::collections::HashMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use mobula_actors::{DEADLINE_DEFAULT, Engine, Fault, interchange};
use mobula_node::topics::internals::{
    Change, Encoded, Feed, Item, Record, Relay, Roster, Seat, Watcher,
};
use mobula_node::topics::{Missed, Slow};
use parking_lot::Mutex;
use serde::Serialize;
use tokio::sync::watch;

use super::{Client, unknown_id};
use crate::error::TaskError;
use crate::protocol::AttemptId;
use crate::python::frames::{Frame, Notice};
use crate::python::outbox::{Loaded, Outbox};
use crate::value::Value;

/// The messages or changes in one answer.
const BATCH_MAX: usize = 256;

/// The argument of a frame. The data is a text and a value, and the first two inputs are the length of that
/// text and a number. The third is the id of an earlier request, for what that has opened.
#[derive(Clone, Copy)]
enum Operation {
    /// The number is the timeout in milliseconds.
    Publish,
    Flush,
    /// The number is 1 if it skips messages when it is slow.
    Stream,
    /// The same for the actor of the process.
    Subscribe,
    Unsubscribe,
    /// Returns the first messages of a stream without removing them, or changes. None means the end.
    Next,
    /// Removes that number of messages from a stream. It has no answer.
    Advance,
    Presence,
    Join,
    Set,
    List,
    Watch,
    /// Like `Publish`, but the message waits for the next state of the actor. For a key, the third input is its call.
    PublishLater,
}

/// What a process has opened, by the ids of its requests. Dropping the sender ends the waits for it.
#[derive(Clone, Default)]
pub(super) struct OpenTopics(Arc<Mutex<HashMap<u64, (Opened, watch::Sender<()>)>>>);

#[derive(Clone)]
enum Opened {
    Feed(Arc<Feed>),
    Roster(Arc<Roster>),
    Seat(Arc<Seat>),
    Watcher(Arc<Watcher>),
}

struct Request {
    id: u64,
    operation: Operation,
    number: u64,
    text_bytes: usize,
    data: Value,
    opened: Option<Opened>,
    node: mobula_node::Node,
    call: AttemptId,
    outbox: Arc<Outbox>,
    open: OpenTopics,
}

impl Client {
    pub(super) fn use_topic(&mut self, frame: &Frame) -> Result<(), TaskError> {
        let operation = *Operation::ALL.get(frame.argument as usize).ok_or_else(unknown_id)?;
        let &[text_bytes, number, earlier] = frame.inputs.as_slice() else {
            return Err(unknown_id());
        };
        let (opened, closed) = match operation {
            Operation::PublishLater => (None, None),
            _ => self.topics.find(earlier).unzip(),
        };
        // Whatever follows the frame, such as the last state of an actor, must find this done.
        if let Operation::Advance = operation {
            if let Some(Opened::Feed(feed)) = opened {
                feed.advance(number as usize);
            }
            return Ok(());
        }
        let (id, outbox) = (frame.id, self.outbox.clone());
        let request = Request {
            id,
            operation,
            number,
            text_bytes: text_bytes as usize,
            data: frame.data.clone()?.into(),
            opened,
            node: self.node()?,
            call: earlier,
            outbox: outbox.clone(),
            open: self.topics.clone(),
        };
        self.requests.spawn(async move {
            let answer = tokio::select! {
                biased;
                answer = request.serve() => answer,
                Some(()) = async { closed?.changed().await.err().map(drop) } => Ok(Vec::new()),
            };
            match answer {
                Ok(values) => outbox.send(Notice::Value, id, values),
                Err(why) => {
                    outbox.send(Notice::Error, id, [Loaded::new(format!("TopicError {why}"))])
                }
            }
        });
        Ok(())
    }
}

impl OpenTopics {
    pub(super) fn release(&self, id: u64) {
        let released = self.0.lock().remove(&id);
        drop(released);
    }

    fn find(&self, id: u64) -> Option<(Opened, watch::Receiver<()>)> {
        self.0.lock().get(&id).map(|(opened, closed)| (opened.clone(), closed.subscribe()))
    }
}

impl Request {
    async fn serve(self) -> Result<Vec<Loaded>, Fault> {
        let Self { id, operation, number, text_bytes, data, opened, node, call, outbox, open } =
            self;
        let data = data.read().await?;
        let (text, value) = data.split_at_checked(text_bytes).ok_or_else(unknown_id)?;
        let (text, value) = (str::from_utf8(text)?, Encoded::from_message_pack(value));
        let engine = mobula_node::extension::engine(&node).clone();
        // A request that waits must not keep the node alive.
        let relay = Relay::of(&{ node }, text);
        let slow = if number == 1 { Slow::Skip } else { Slow::Wait };
        let actor =
            outbox.actor.get().copied().ok_or_else(|| Fault::new("this process is no actor"));
        let opened = match (operation, opened) {
            (Operation::Publish, _) => {
                relay?.publish(value, Duration::from_millis(number)).await?;
                return Ok(Vec::new());
            }
            (Operation::PublishLater, _) => {
                let publication = relay?.accept(value, Duration::from_millis(number)).await?;
                outbox.hold_publication(call, publication)?;
                return Ok(Vec::new());
            }
            (Operation::Flush, _) => {
                return Ok(relay?.flush(DEADLINE_DEFAULT).await.map(|()| Vec::new())?);
            }
            (Operation::Stream, _) => Opened::Feed(Feed::open(relay?, slow, None).await?.into()),
            (Operation::Subscribe, _) => {
                Opened::Feed(Feed::open(relay?, slow, Some(actor?)).await?.into())
            }
            (Operation::Unsubscribe, _) => {
                relay?.unsubscribe(actor?);
                return Ok(Vec::new());
            }
            (Operation::Presence, _) => Opened::Roster(Roster::open(relay?).await?),
            (Operation::Next, Some(Opened::Feed(feed))) => {
                return Ok(feed
                    .peek(BATCH_MAX)
                    .await
                    .into_iter()
                    .map(|it| item(&engine, it))
                    .collect());
            }
            (Operation::Next, Some(Opened::Watcher(watcher))) => {
                return Ok(changes(&engine, &watcher).await);
            }
            (Operation::Next, None) => return Ok(Vec::new()),
            (Operation::Join, Some(Opened::Roster(roster))) => {
                Opened::Seat(roster.join(text.into(), value)?.into())
            }
            (Operation::Set, Some(Opened::Seat(seat))) => {
                return Ok(seat.set(value).map(|()| Vec::new())?);
            }
            (Operation::List, Some(Opened::Roster(roster))) => {
                return Ok(roster.list().iter().map(|it| entry(&engine, "joined", it)).collect());
            }
            (Operation::Watch, Some(Opened::Roster(roster))) => {
                Opened::Watcher(roster.watch().into())
            }
            _ => return Err(Fault::new("it has been closed")),
        };
        open.0.lock().insert(id, (opened, watch::Sender::new(())));
        Ok(Vec::new())
    }
}

impl Operation {
    const ALL: [Self; 13] = [
        Self::Publish,
        Self::Flush,
        Self::Stream,
        Self::Subscribe,
        Self::Unsubscribe,
        Self::Next,
        Self::Advance,
        Self::Presence,
        Self::Join,
        Self::Set,
        Self::List,
        Self::Watch,
        Self::PublishLater,
    ];
}

async fn changes(engine: &Engine, watcher: &Watcher) -> Vec<Loaded> {
    let mut changes = Vec::new();
    poll_fn(|cx| {
        while changes.len() < BATCH_MAX {
            match watcher.poll_next(cx) {
                Poll::Ready(Some(change)) => changes.push(change),
                Poll::Pending if changes.is_empty() => return Poll::Pending,
                _ => break,
            }
        }
        Poll::Ready(())
    })
    .await;
    let describe = |Change { before, after }| match (before, after) {
        (None, Some(after)) => Some(entry(engine, "joined", &after)),
        (Some(_), Some(after)) => Some(entry(engine, "updated", &after)),
        (before, None) => Some(entry(engine, "left", &*before?)),
    };
    changes.into_iter().filter_map(describe).collect()
}

/// The header of a message is nil.
fn item(engine: &Engine, item: Item) -> Loaded {
    item.and_then(|message| with_header(engine, &(), &message.body)).unwrap_or_else(missed)
}

fn entry(engine: &Engine, kind: &str, record: &Record) -> Loaded {
    let header = (kind, &record.key, record.node.to_string(), record.number);
    with_header(engine, &header, &record.value).unwrap_or_else(missed)
}

/// It has only a header, with the number of messages and the reason.
fn missed(missed: Missed) -> Loaded {
    let count = match missed {
        Missed::TooSlow(count) => Some(count),
        Missed::Unreadable(_) => Some(1),
        _ => None,
    };
    Loaded::new(interchange::write(&(count, missed.to_string()), Vec::new()).unwrap_or_default())
}

/// A value from Rust gets the form that it would have in JSON.
fn with_header(
    engine: &Engine,
    header: &impl Serialize,
    value: &Encoded,
) -> Result<Loaded, Missed> {
    let unreadable = |why: String| Missed::Unreadable(why.into());
    let header = interchange::write(header, Vec::new()).map_err(unreadable)?;
    let bytes = match value.message_pack() {
        Some(packed) => [&header, packed].concat(),
        None => interchange::write(&value.read::<serde_json::Value>(engine)?, header)
            .map_err(unreadable)?,
    };
    Ok(Loaded::new(bytes))
}
