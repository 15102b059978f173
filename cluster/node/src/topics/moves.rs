//! How a subscription follows its actor to another node.
//!
//! The mailbox of the actor follows it as usual, and its cursor stays behind and holds the log there. When
//! the next run subscribes, its node notes where its own log ends, and asks the other members. The member with
//! the cursor waits until it has received as much, and answers with all that lies behind the cursor. The new
//! node in turn waits until it has received those messages too, and leaves them out of its own log. The
//! subscriber thus gets the mailbox, the answer and the rest of the log, without a gap or a repetition (TP-1).

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use mobula_actors::id::{ActorId, NodeId};
use mobula_actors::{Payload, SpawnBoxed, StreamSender};
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use super::error::Missed;
use super::intake::Positions;
use super::message::{Encoded, Item, Message};
use super::protocol::{ANSWER_TIMEOUT, TopicMsg};
use super::relay::Relay;
use super::sinks::Whereabouts;
use super::subscribe::Past;

/// The subscriptions that one request asks for.
const ACTORS_PER_REQUEST: usize = 512;
/// How long a node waits for messages that another one already has.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);
/// No correct node sends a larger answer.
const HANDOVER_BYTES_MAX: usize = 256 << 20;

/// The subscriptions that have yet to be fetched.
#[derive(Default)]
pub(super) struct Arrivals {
    /// The sender is dropped when that is done.
    waiting: Vec<(ActorId, Past, oneshot::Sender<()>)>,
    is_fetching: bool,
}

/// Subscriptions that a node has given up.
#[derive(Default, Serialize, Deserialize)]
struct Handover {
    positions: Positions,
    /// Each message is here once, however many subscribers lack it.
    messages: Vec<(NodeId, u64, Vec<u8>)>,
    /// What each subscriber lacks, by the places in `messages`.
    subscribers: Vec<(ActorId, Vec<Result<u32, Missed>>)>,
}

/// A subscription as its previous node had it.
struct Fetched {
    items: Vec<Item>,
    /// It has, or is about to get, all messages up to these positions.
    positions: Arc<Positions>,
    /// Whether both nodes have had all that the other had.
    is_seamless: bool,
}

impl Relay {
    /// Completes a held subscription with what it lacks from its previous node. That goes on if the future is
    /// dropped.
    pub(super) async fn fetch(self: &Arc<Self>, actor: ActorId, past: Past) {
        let (sender, done) = oneshot::channel();
        {
            let mut arrivals = self.arrivals.lock();
            arrivals.waiting.push((actor, past, sender));
            if !std::mem::replace(&mut arrivals.is_fetching, true) {
                self.engine().runtime().spawn_boxed(self.clone().fetch_all());
            }
        }
        // The error is the signal.
        let _ = done.await;
    }

    /// Gives up the subscriptions of the `actors` that are no longer here.
    pub(super) async fn give_up_subscriptions(
        self: Arc<Self>,
        mut actors: Vec<ActorId>,
        theirs: Positions,
        mut parts: StreamSender<Payload>,
    ) {
        actors.truncate(ACTORS_PER_REQUEST);
        {
            let table = self.table.lock();
            actors.retain(|id| {
                let sink = table.subscriptions.get(id).map(|it| &it.sink);
                sink.is_some_and(|sink| sink.whereabouts(*id, &self) != Whereabouts::Here)
            });
        }
        if actors.is_empty() {
            return parts.finish();
        }
        // The other node sees from the positions in the answer if this has failed.
        self.catch_up(&theirs).await;
        let Ok(bytes) = postcard::to_vec(&self.give_up(actors)) else { return };
        for part in bytes.chunks(self.topics.message_bytes_max.max(1)) {
            // The other node then reports the subscriptions as interrupted.
            if parts.send(Payload(part.to_vec().into())).await.is_err() {
                return;
            }
        }
        parts.finish();
    }

    async fn fetch_all(self: Arc<Self>) {
        loop {
            let batch = {
                let mut arrivals = self.arrivals.lock();
                let count = arrivals.waiting.len().min(ACTORS_PER_REQUEST);
                arrivals.is_fetching = count > 0;
                Vec::from_iter(arrivals.waiting.drain(..count))
            };
            if batch.is_empty() {
                return;
            }
            let actors = Vec::from_iter(batch.iter().map(|(actor, ..)| *actor));
            let ours = self.intake.lock().positions.clone();
            let asks = self.members().into_iter().map(|node| self.ask(node, &actors, &ours));
            let mut fetched =
                HashMap::<_, _>::from_iter(join_all(asks).await.into_iter().flatten().flatten());
            let resume = |(id, past, _): &(_, _, _)| self.resume(*id, *past, fetched.remove(id));
            let interrupted = batch.iter().map(resume).filter(|is_whole| !is_whole).count();
            if interrupted > 0 {
                tracing::warn!(
                    target: "mobula::node", topic = self.name(), actors = interrupted,
                    "actors may have missed messages: their previous node is gone or did not answer"
                );
            }
            self.work.notify_one();
        }
    }

    /// Returns `None` if the node has none of the subscriptions, or does not answer.
    async fn ask(
        &self,
        node: NodeId,
        actors: &[ActorId],
        ours: &Positions,
    ) -> Option<Vec<(ActorId, Fetched)>> {
        let (topic, actors, positions) = (self.group_name.clone(), actors.to_vec(), ours.clone());
        let request = |parts| TopicMsg::HandOver { topic, actors, positions, parts };
        let mut parts = self.topics.on(node)?.stream(request).item_timeout(ANSWER_TIMEOUT);
        let mut bytes = Vec::new();
        while let Some(part) = parts.next().await {
            bytes.extend_from_slice(&part.ok().filter(|_| bytes.len() < HANDOVER_BYTES_MAX)?.0);
        }
        let Handover { positions, messages, subscribers } = postcard::from_bytes(&bytes).ok()?;
        let is_seamless = self.catch_up(&positions).await
            && self.covers(&positions, ours)
            // The other node has yet to tell its subscribers of such a death, and this node may have done so.
            && !positions.iter().any(|(origin, it)| it.last > 0 && self.topics.has_died(*origin));
        let message = |(origin, number, bytes): (_, _, Vec<u8>)| {
            Arc::new(Message { origin, number, body: Encoded::new(bytes.into()) })
        };
        let (messages, positions) =
            (Vec::from_iter(messages.into_iter().map(message)), Arc::new(positions));
        let item = |place: Result<u32, Missed>| {
            messages.get(place? as usize).cloned().ok_or(Missed::Interrupted)
        };
        let fetched = |(actor, places): (ActorId, Vec<_>)| {
            let items = places.into_iter().map(item).collect();
            (actor, Fetched { items, positions: positions.clone(), is_seamless })
        };
        Some(subscribers.into_iter().map(fetched).collect())
    }

    /// Lets a held subscription go on. Returns `false` if it may have missed something.
    fn resume(&self, actor: ActorId, past: Past, fetched: Option<Fetched>) -> bool {
        let mut table = self.table.lock();
        table.append(std::mem::take(&mut self.intake.lock().messages));
        let Some(cursor) = table.subscriptions.get(&actor).map(|it| it.cursor) else { return true };
        let is_whole = fetched.as_ref().map_or_else(|| !past.is_likely(), |it| it.is_seamless);
        let (mut items, positions) = fetched.map_or_default(|it| (it.items, it.positions));
        if !is_whole {
            self.report_missed(actor, &Missed::Interrupted);
            items.push(Err(Missed::Interrupted));
        }
        let is_new = |message: &Arc<Message>| {
            positions.get(&message.origin).is_none_or(|it| message.number > it.through)
        };
        items.extend(table.since(cursor).into_iter().filter(is_new).map(Ok));
        let end = table.end();
        if let Some(subscription) = table.subscriptions.get_mut(&actor) {
            (subscription.cursor, subscription.is_held) = (end, false);
            subscription.prepend(items);
        }
        table.behind.push(actor);
        is_whole
    }

    fn give_up(&self, actors: Vec<ActorId>) -> Handover {
        let mut table = self.table.lock();
        let mut handover =
            Handover { positions: self.absorb(&mut table).positions, ..Handover::default() };
        let mut places = HashMap::new();
        for actor in actors {
            let Some(items) = table.remove(actor) else { continue };
            let mut place = |message: Arc<Message>| {
                let Message { origin, number, body } = &*message;
                *places.entry((*origin, *number)).or_insert_with(|| {
                    handover.messages.push((*origin, *number, body.bytes.to_vec()));
                    handover.messages.len() as u32 - 1
                })
            };
            let items = items.into_iter().map(|item| item.map(&mut place)).collect();
            handover.subscribers.push((actor, items));
        }
        table.last_handover = Some(Instant::now());
        self.work.notify_one();
        handover
    }

    /// Waits a short time until this node has received all that another one has. Returns whether it has.
    async fn catch_up(&self, theirs: &Positions) -> bool {
        let has_all = || self.covers(&self.intake.lock().positions, theirs);
        timeout(CATCH_UP_TIMEOUT, self.until(has_all)).await.is_ok() || has_all()
    }

    /// Whether a node at `positions` expects none of the messages that a node at `others` has. The messages of
    /// a dead node may never reach all.
    fn covers(&self, positions: &Positions, others: &Positions) -> bool {
        others.iter().all(|(origin, other)| {
            positions.get(origin).map_or(0, |it| it.through) >= other.last
                || self.topics.is_gone(*origin)
        })
    }
}
