//! How an actor subscribes, and how its node becomes a member of the topic's group.

use std::fmt;
use std::future::IntoFuture;
use std::sync::Arc;

use futures::future::join_all;
use mobula_actors::carrier::BoxFuture;
use mobula_actors::id::{ActorId, NodeId};
use mobula_actors::{Actor, CallError, Context, Engine, GroupError, RunState, Why, Wire};

use super::error::{Missed, TopicError};
use super::protocol::{ANSWER_TIMEOUT, TopicMsg};
use super::relay::Relay;
use super::sinks::{ActorSink, Conversion, Sink, SubscribedKey, Subscriber};
use super::table::Subscription;

/// What happens when a subscriber has a full mailbox, and a further 1,024 messages or 4 MiB wait for it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Slow {
    /// All publishers of the topic wait for it, so it misses nothing.
    #[default]
    Wait,
    /// It skips those messages, and gets [`Missed::TooSlow`] with their number. They are dead letters.
    Skip,
}

/// The subscription of an actor. It must be awaited.
#[must_use = "nothing is subscribed until it is awaited"]
pub struct Subscribe<T, M> {
    relay: Arc<Relay>,
    subscriber: Subscriber<M>,
    key: Option<SubscribedKey>,
    conversion: Conversion<T, M>,
    slow: Slow,
}

/// Whether a subscriber may have had this subscription on another node.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Past {
    None,
    Possible,
    /// If no node has it, messages are taken to be lost.
    Likely,
    /// Like `Likely`, and an earlier run has crashed, which undoes what it has handled since its last checkpoint.
    /// With the lowest byte of this run's epoch.
    Crashed(u8),
}

impl<T, M: Send + 'static> Subscribe<T, M> {
    /// Chooses what happens if the actor is too slow (default [`Slow::Wait`]).
    pub fn when_slow(mut self, slow: Slow) -> Self {
        self.slow = slow;
        self
    }

    /// Delivers `notice(missed)` in the place of messages that the actor does not get. With or without this,
    /// they are logged and counted. `notice` can be the constructor of a variant.
    pub fn on_missed(mut self, notice: fn(Missed) -> M) -> Self {
        self.conversion.missed = Some(notice);
        self
    }

    pub(super) fn new<A: Actor<Msg = M>>(
        relay: Arc<Relay>,
        ctx: &Context<A>,
        message: Box<dyn Fn(T) -> M + Send>,
    ) -> Self {
        let conversion = Conversion { message, missed: None };
        let subscriber = Subscriber { actor: ctx.me(), stays_on_its_node: A::stays_on_its_node };
        Self { relay, subscriber, key: key_of(ctx), conversion, slow: Slow::default() }
    }
}

impl<T: Wire + Clone + Sync, M: Send + 'static> IntoFuture for Subscribe<T, M> {
    type Output = Result<(), TopicError>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        let Self { relay, subscriber, key, conversion, slow } = self;
        let (id, past, sink): (_, _, Box<dyn Sink>) = match key {
            Some(key) => {
                let was_known = key.host.remember(&key.key, relay.name());
                let past = if was_known { Past::Likely } else { Past::None };
                (key.host.id(&key.key), past, Box::new(ActorSink(conversion, key)))
            }
            None => {
                let id = subscriber.actor.id();
                (id, Past::of(relay.engine(), id), Box::new(ActorSink(conversion, subscriber)))
            }
        };
        relay.subscribe(id, sink, slow, past)
    }
}

pub(super) fn key_of<A: Actor>(ctx: &Context<A>) -> Option<SubscribedKey> {
    ctx.subscriber()?.downcast().ok().map(|key| *key)
}

impl Past {
    /// What a later run asks for at its start, the previous one has probably had too.
    pub(super) fn of(engine: &Engine, actor: ActorId) -> Self {
        match engine.inspect(actor).filter(|actor| actor.epoch.0 > 1) {
            Some(actor) if actor.last_exit.is_some() => Self::Crashed(actor.epoch.0 as u8),
            Some(actor) if actor.state == RunState::Starting => Self::Likely,
            Some(_) => Self::Possible,
            None => Self::None,
        }
    }

    pub(super) fn is_likely(self) -> bool {
        matches!(self, Self::Likely | Self::Crashed(_))
    }

    fn run(self) -> Option<u8> {
        if let Self::Crashed(run) = self { Some(run) } else { None }
    }
}

impl Relay {
    /// Adds a subscription, or continues the subscription that this subscriber has here or on another node.
    pub(super) fn subscribe(
        self: Arc<Self>,
        id: ActorId,
        sink: Box<dyn Sink>,
        slow: Slow,
        past: Past,
    ) -> BoxFuture<'static, Result<(), TopicError>> {
        Box::pin(async move {
            let mut is_member = self.is_member.lock().await;
            if !*is_member {
                self.join().await?;
                *is_member = true;
            }
            let must_fetch = self.insert(id, sink, slow, past)?;
            drop(is_member);
            if must_fetch {
                self.fetch(id, past).await;
            }
            Ok(())
        })
    }

    /// Has the next run of a keyed subscriber told that it may lack messages.
    pub fn note_crash(&self, subscriber: ActorId) {
        if let Some(subscription) = self.table.lock().subscriptions.get_mut(&subscriber) {
            subscription.has_crashed = true;
        }
    }

    /// Waits until this node knows the members, the first time that it is called.
    pub(super) async fn hear_members(&self) {
        let Some(groups) = self.topics.groups.as_ref().filter(|_| !self.has_heard.initialized())
        else {
            return;
        };
        let hear = async || {
            for node in groups.hear_users(&self.group_name).await {
                tracing::warn!(
                    target: "mobula::node", topic = self.name(), %node,
                    "a node has not told its subscribers, which get nothing until it does: \
                     check the network to it, and that this node has the right `find`"
                );
            }
        };
        Box::pin(self.has_heard.get_or_init(hear)).await;
    }

    /// Leaves the group if there is no subscriber, and none is being added.
    pub(super) fn leave_if_unused(&self) {
        let Ok(mut is_member) = self.is_member.try_lock() else { return };
        if !self.table.lock().subscriptions.is_empty() {
            return;
        }
        *is_member = false;
        let was_wanted = std::mem::take(&mut self.intake.lock().is_wanted);
        if let (true, Some(group), Some(me)) =
            (was_wanted, &self.group, self.topics.on(self.topics.me))
        {
            group.leave(&me);
        }
    }

    /// Returns whether the subscription is new, and held until its past has been fetched.
    fn insert(
        &self,
        id: ActorId,
        sink: Box<dyn Sink>,
        slow: Slow,
        past: Past,
    ) -> Result<bool, TopicError> {
        let mut table = self.table.lock();
        self.topics.check_open()?;
        if let Some(present) = table.subscriptions.get_mut(&id) {
            let mut previous = std::mem::replace(&mut present.sink, sink);
            present.prepend(previous.take_back());
            present.slow = slow;
            let is_new_run =
                past.run().is_some_and(|run| std::mem::replace(&mut present.run, run) != run);
            if std::mem::take(&mut present.has_crashed) || is_new_run {
                self.report_missed(id, &Missed::Interrupted);
                present.prepend(vec![Err(Missed::Interrupted)]);
            }
            if present.first.is_some() {
                table.behind.push(id);
                self.work.notify_one();
            }
            return Ok(false);
        }
        table.append(std::mem::take(&mut self.intake.lock().messages));
        let (is_held, run) = (past != Past::None && self.group.is_some(), past.run().unwrap_or(1));
        let subscription = Subscription {
            sink,
            slow,
            is_held,
            run,
            has_crashed: false,
            cursor: table.end(),
            first: None,
        };
        table.subscriptions.insert(id, subscription);
        self.counts
            .subscribers
            .store(table.subscriptions.len(), std::sync::atomic::Ordering::Relaxed);
        Ok(is_held)
    }

    /// Joins the group, and waits until the other nodes know of that.
    async fn join(&self) -> Result<(), TopicError> {
        self.intake.lock().is_wanted = true;
        let Some((groups, group)) = self.topics.groups.as_ref().zip(self.group.as_ref()) else {
            return Ok(());
        };
        group.join(&self.topics.on(self.topics.me).ok_or(TopicError::NoNode)?).map_err(
            |error| {
                if error == GroupError::Ended {
                    TopicError::NoNode
                } else {
                    TopicError::TooManyTopics
                }
            },
        )?;
        let users = groups.users(&self.group_name).await;
        let greetings = join_all(users.into_iter().map(|node| self.greet(node)));
        let (greeted, ()) = tokio::join!(greetings, self.hear_members());
        greeted.into_iter().collect()
    }

    async fn greet(&self, node: NodeId) -> Result<(), TopicError> {
        let receiver = self.topics.on(node).ok_or(TopicError::NoNode)?;
        let call =
            receiver.call(|reply| TopicMsg::Joined { topic: self.group_name.clone(), reply });
        match call.timeout(ANSWER_TIMEOUT).await {
            Ok(start) => self.intake.lock().begin_at(node, start),
            Err(CallError::Rejected(why @ Why::Denied(_))) => {
                return Err(TopicError::Refused(node, why));
            }
            // One node that hangs must not keep actors from starting.
            Err(error) if !self.topics.is_gone(node) => tracing::warn!(
                target: "mobula::node", topic = self.name(), %node, %error,
                "a node has not confirmed a subscription, which misses what is published there \
                 until that node answers: check the network to it"
            ),
            Err(_) => {}
        }
        Ok(())
    }
}

impl<T, M> fmt::Debug for Subscribe<T, M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Subscribe({:?})", self.relay.name())
    }
}
