//! Subscribers outside of actors, which have a queue in the place of a mailbox.

use std::collections::VecDeque;
use std::fmt;
use std::future::{IntoFuture, poll_fn};
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use futures::Stream;
use mobula_actors::Wire;
use mobula_actors::carrier::BoxFuture;
use mobula_actors::id::ActorId;
use parking_lot::Mutex;
use tokio::task::coop::poll_proceed;

use super::error::{Missed, TopicError};
use super::message::{Item, Load, Message};
use super::relay::Relay;
use super::sinks::{Offer, Sink, Whereabouts};
use super::subscribe::{Past, Slow};

/// An empty queue keeps room for so many items.
const SPARE_ITEMS: usize = 16;

/// A stream that is yet to subscribe. It must be awaited.
#[must_use = "nothing is subscribed until it is awaited"]
pub struct OpenStream<T> {
    relay: Arc<Relay>,
    slow: Slow,
    item: PhantomData<fn() -> T>,
}

/// The messages of a topic. Use it as a [`Stream`], or call [`next`](Self::next) in a loop. It ends with its
/// node, and dropping it ends the subscription.
///
/// It holds up to 1,024 messages or 4 MiB, as an actor does in its mailbox. An error stands for messages that
/// it has [missed](Missed), and further ones follow.
#[must_use = "a stream that is not read makes publishers wait"]
pub struct TopicStream<T> {
    feed: Feed,
    item: PhantomData<fn() -> T>,
}

/// A stream of messages of any type.
pub struct Feed {
    relay: Arc<Relay>,
    queue: Arc<Mutex<Queue>>,
}

#[derive(Default)]
struct Queue {
    items: VecDeque<Item>,
    bytes: usize,
    reader: Option<Waker>,
    has_ended: bool,
}

struct QueueSink {
    queue: Arc<Mutex<Queue>>,
    /// Whether the subscription belongs to an actor, and so outlasts its feed.
    is_of_actor: bool,
}

impl<T> OpenStream<T> {
    /// Chooses what happens if the reader is too slow (default [`Slow::Wait`]).
    pub fn when_slow(mut self, slow: Slow) -> Self {
        self.slow = slow;
        self
    }

    pub(super) fn new(relay: Arc<Relay>) -> Self {
        Self { relay, slow: Slow::default(), item: PhantomData }
    }
}

impl<T: 'static> IntoFuture for OpenStream<T> {
    type Output = Result<TopicStream<T>, TopicError>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        let feed = Feed::open(self.relay, self.slow, None);
        Box::pin(async move { Ok(TopicStream { feed: feed.await?, item: PhantomData }) })
    }
}

impl<T: Wire + Clone + Sync> TopicStream<T> {
    /// Waits for the next message. Returns `None` once the node has ended.
    ///
    /// # Cancel safety
    /// Dropping the future loses nothing.
    pub async fn next(&mut self) -> Option<Result<T, Missed>> {
        poll_fn(|cx| Pin::new(&mut *self).poll_next(cx)).await
    }
}

impl<T: Wire + Clone + Sync> Stream for TopicStream<T> {
    type Item = Result<T, Missed>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let item = ready!(self.feed.poll_next(cx));
        Poll::Ready(item.map(|item| item?.body.read(self.feed.relay.engine())))
    }
}

impl Feed {
    /// Subscribes. With an `actor` of this node, the subscription is that actor's: what one of its runs has not
    /// removed from its feed is in that of the next, on whichever node.
    pub fn open(
        relay: Arc<Relay>,
        slow: Slow,
        actor: Option<ActorId>,
    ) -> BoxFuture<'static, Result<Self, TopicError>> {
        let (engine, queue) = (relay.engine(), Arc::<Mutex<Queue>>::default());
        let id = actor.unwrap_or_else(|| engine.next_id());
        // A Python actor subscribes in its constructor, when its run no longer counts as starting.
        let past = match Past::of(engine, id) {
            Past::Possible => Past::Likely,
            past => past,
        };
        let sink = Box::new(QueueSink { queue: queue.clone(), is_of_actor: actor.is_some() });
        let subscribed = relay.clone().subscribe(id, sink, slow, past);
        let feed = Self { relay, queue };
        Box::pin(async move { subscribed.await.map(|()| feed) })
    }

    /// Waits for items, and returns up to `count` of them without removing them. None means the end.
    pub async fn peek(&self, count: usize) -> Vec<Item> {
        poll_fn(|cx| {
            let mut queue = self.queue.lock();
            ready!(queue.poll_filled(cx));
            Poll::Ready(queue.items.iter().take(count).cloned().collect())
        })
        .await
    }

    /// Removes the first `count` items.
    pub fn advance(&self, count: usize) {
        let mut queue = self.queue.lock();
        std::iter::from_fn(|| queue.pop()).take(count).for_each(drop);
    }

    pub(super) fn poll_next(&self, cx: &mut Context<'_>) -> Poll<Option<Item>> {
        let budget = ready!(poll_proceed(cx));
        let mut queue = self.queue.lock();
        ready!(queue.poll_filled(cx));
        budget.made_progress();
        Poll::Ready(queue.pop())
    }
}

impl Queue {
    fn poll_filled(&mut self, cx: &Context<'_>) -> Poll<()> {
        if self.has_ended || !self.items.is_empty() {
            return Poll::Ready(());
        }
        self.items.shrink_to(SPARE_ITEMS);
        self.reader = Some(cx.waker().clone());
        Poll::Pending
    }

    fn pop(&mut self) -> Option<Item> {
        let item = self.items.pop_front()?;
        self.bytes -= item.as_ref().map_or(0, |message| message.len());
        Some(item)
    }
}

impl Sink for QueueSink {
    fn offer(&self, item: Result<&Arc<Message>, &Missed>, _: ActorId, _: &Relay) -> Offer {
        let mut queue = self.queue.lock();
        if (Load { messages: queue.items.len(), bytes: queue.bytes }).is_full() {
            return Offer::Refused;
        }
        queue.bytes += item.map_or(0, |message| message.len());
        queue.items.push_back(item.cloned().map_err(Missed::clone));
        let reader = queue.reader.take();
        drop(queue);
        reader.into_iter().for_each(Waker::wake);
        Offer::Taken
    }

    fn whereabouts(&self, id: ActorId, relay: &Relay) -> Whereabouts {
        let has_reader = Arc::strong_count(&self.queue) > 1;
        match self.is_of_actor {
            true if relay.engine().inspect(id).is_none() => Whereabouts::of_actor(false, id, relay),
            _ if has_reader => Whereabouts::Here,
            // Its next run has to subscribe again, as if it were on another node.
            true => Whereabouts::Moving,
            false => Whereabouts::Ended,
        }
    }

    fn take_back(&mut self) -> Vec<Item> {
        let mut queue = self.queue.lock();
        std::iter::from_fn(|| queue.pop()).collect()
    }
}

impl Drop for QueueSink {
    fn drop(&mut self) {
        let reader = {
            let mut queue = self.queue.lock();
            queue.has_ended = true;
            queue.reader.take()
        };
        reader.into_iter().for_each(Waker::wake);
    }
}

impl<T> fmt::Debug for OpenStream<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "OpenStream({:?})", self.relay.name())
    }
}

impl<T> fmt::Debug for TopicStream<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TopicStream({:?})", self.feed.relay.name())
    }
}

impl fmt::Debug for Feed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Feed({:?})", self.relay.name())
    }
}
