//! The handle through which a program uses a topic.

use std::fmt;
use std::future::IntoFuture;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use mobula_actors::carrier::BoxFuture;
use mobula_actors::wire::Analysis;
use mobula_actors::{Actor, Context, DEADLINE_DEFAULT, PendingChange, Wire};

use super::error::{PublishError, TopicError};
use super::message::Encoded;
use super::outbox::Publication;
use super::presence::Presence;
use super::relay::Relay;
use super::roster::Roster;
use super::stream::OpenStream;
use super::subscribe::{Subscribe, key_of};
use crate::Node;

/// A name under which messages of type `T` reach all subscribers in the cluster. Cheap to clone.
///
/// Each subscriber gets each message once, and the messages of one publisher in their order. Messages are not
/// stored: a subscriber gets the messages that are published after it has subscribed. They are sent with the
/// names of their fields, so nodes may have different versions of `T`.
///
/// # Examples
/// ```
/// use mobula_node::Node;
///
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let node = Node::local();
/// let news = node.topic::<String>("news")?;
/// let mut lines = news.stream().await?;
/// news.publish("hello".into()).await?;
/// assert_eq!(lines.next().await, Some(Ok("hello".into())));
/// # Ok(())
/// # }
/// ```
pub struct Topic<T> {
    relay: Arc<Relay>,
    message: PhantomData<fn(T) -> T>,
}

/// A message that is yet to be published. It must be awaited.
#[must_use = "nothing is published until it is awaited"]
pub struct Publish<T> {
    relay: Arc<Relay>,
    message: T,
    timeout: Duration,
    is_at_once: bool,
}

impl Node {
    /// Returns the topic with this name. Topics need not be created, and take no memory while nobody uses them.
    ///
    /// # Errors
    /// Returns [`TopicError::Name`] if the name is empty or has more than 240 bytes, and
    /// [`TopicError::NoNode`] if the node has stopped.
    pub fn topic<T: Wire + Clone + Sync>(&self, name: &str) -> Result<Topic<T>, TopicError> {
        let relay = Relay::of(self, name)?;
        relay.note_type(Analysis::of::<T>);
        Ok(Topic { relay, message: PhantomData })
    }
}

impl<T: Wire + Clone + Sync> Topic<T> {
    /// Like [`Node::topic`], inside an actor. Unlike its node, an actor may store a topic.
    ///
    /// # Errors
    /// As for [`Node::topic`].
    pub fn of<A: Actor>(ctx: &Context<A>, name: &str) -> Result<Self, TopicError> {
        Node::of(ctx).map_err(|_| TopicError::NoNode)?.topic(name)
    }

    /// Returns the name of the topic.
    #[must_use]
    pub fn name(&self) -> &str {
        self.relay.name()
    }

    /// Publishes a message, and waits if subscribers or their nodes are too far behind (default timeout 5 s,
    /// see [`Publish::timeout`]). When this returns, the message is queued for all of them. In an actor that stores its
    /// changes, it is queued once the pending change is stored, and never if that is undone (see [`Publish::at_once`]).
    ///
    /// # Errors
    /// Returns the message with [`TopicError::Full`] or [`TopicError::Unconfirmed`] if the time is up, and with
    /// [`TopicError::TooLarge`] or [`TopicError::Unencodable`] if it cannot be sent. Nobody gets it then.
    ///
    /// # Cancel safety
    /// If the future is dropped while it waits, the message has not been published.
    pub fn publish(&self, message: T) -> Publish<T> {
        Publish { relay: self.relay.clone(), message, timeout: DEADLINE_DEFAULT, is_at_once: false }
    }

    /// Waits up to 5 s until all nodes with subscribers have the messages that this node has published so far.
    /// From then on, the death of this node cannot lose them.
    ///
    /// # Errors
    /// Returns [`TopicError::Unconfirmed`] if the time is up, and [`TopicError::Refused`] if a node has refused
    /// messages since the last flush on this node.
    pub async fn flush(&self) -> Result<(), TopicError> {
        self.relay.flush(DEADLINE_DEFAULT).await
    }

    /// Subscribes an actor whose messages can be made from the messages of the topic. When this returns, the
    /// actor gets whatever any node publishes.
    ///
    /// The subscription lasts until the actor unsubscribes or ends for good, and it wakes a keyed actor that
    /// sleeps. Call this in `start`: a later run then continues where the previous one stopped, also on
    /// another node. A second call only replaces the conversion and the options.
    ///
    /// # Errors
    /// Returns [`TopicError::TooManyTopics`], or [`TopicError::Refused`] if this node lacks a right.
    ///
    /// # Examples
    /// ```
    /// # use mobula_actors::{Actor, Context, Fault};
    /// # use mobula_node::topics::Topic;
    /// struct Printer;
    ///
    /// impl Actor for Printer {
    ///     type Args = ();
    ///     type Msg = String;
    ///
    ///     async fn start((): (), ctx: &mut Context<Self>) -> Result<Self, Fault> {
    ///         Topic::<String>::of(ctx, "news")?.subscribe(ctx).await?;
    ///         Ok(Self)
    ///     }
    ///
    ///     async fn handle(&mut self, line: String, _: &mut Context<Self>) -> Result<(), Fault> {
    ///         println!("{line}");
    ///         Ok(())
    ///     }
    /// }
    /// ```
    pub fn subscribe<A: Actor<Msg: From<T>>>(&self, ctx: &Context<A>) -> Subscribe<T, A::Msg> {
        self.subscribe_with(ctx, A::Msg::from)
    }

    /// Like [`subscribe`](Self::subscribe), with a conversion such as the constructor of a variant. It must be
    /// quick, and can be called again for a message that the mailbox had no room for.
    pub fn subscribe_with<A: Actor>(
        &self,
        ctx: &Context<A>,
        convert: impl Fn(T) -> A::Msg + Send + 'static,
    ) -> Subscribe<T, A::Msg> {
        Subscribe::new(self.relay.clone(), ctx, Box::new(convert))
    }

    /// Ends the subscription of an actor, if it has one. Messages that are in its mailbox stay there.
    pub fn unsubscribe<A: Actor>(&self, ctx: &Context<A>) {
        let Some(key) = key_of(ctx) else { return self.relay.unsubscribe(ctx.id()) };
        key.host.forget(&key.key, self.name());
        self.relay.unsubscribe(key.host.id(&key.key));
    }

    /// Subscribes from outside an actor. When this returns, the stream gets whatever any node publishes.
    ///
    /// # Errors
    /// As for [`subscribe`](Self::subscribe).
    pub fn stream(&self) -> OpenStream<T> {
        OpenStream::new(self.relay.clone())
    }

    /// Returns who is present in the topic, with a value of type `V` for each. It waits up to 3 s for the
    /// entries of the other nodes.
    ///
    /// # Errors
    /// As for [`subscribe`](Self::subscribe).
    pub async fn presence<V: Wire + Clone + Sync>(&self) -> Result<Presence<V>, TopicError> {
        Ok(Presence::new(Roster::open(self.relay.clone()).await?))
    }
}

impl<T> Publish<T> {
    /// Sets how long the message may wait for room (default 5 s).
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Does not wait for the pending change of the calling actor, as suits the progress of a long method. A crash can
    /// then undo what the message announces.
    ///
    /// # Examples
    /// ```
    /// # async fn report(progress: mobula_node::topics::Topic<u8>) -> Result<(), mobula_actors::Fault> {
    /// progress.publish(50).at_once().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn at_once(mut self) -> Self {
        self.is_at_once = true;
        self
    }
}

impl<T: Wire> IntoFuture for Publish<T> {
    type Output = Result<(), PublishError<T>>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        let Self { relay, message, timeout, is_at_once } = self;
        let body = Encoded::of(relay.engine(), &message);
        Box::pin(async move {
            let published = async {
                match PendingChange::current().filter(|_| !is_at_once) {
                    Some(change) if change.is_full() => Err(TopicError::Full(None)),
                    Some(_) => relay.accept(body?, timeout).await.map(Publication::send),
                    None => relay.publish(body?, timeout).await,
                }
            };
            published.await.map_err(|why| PublishError { message, why })
        })
    }
}

impl<T> Clone for Topic<T> {
    fn clone(&self) -> Self {
        Self { relay: self.relay.clone(), message: PhantomData }
    }
}

impl<T> fmt::Debug for Topic<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Topic({:?})", self.relay.name())
    }
}

impl<T> fmt::Debug for Publish<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Publish({:?})", self.relay.name())
    }
}
