//! Messages to all members of a group.

use std::fmt;
use std::future::IntoFuture;
use std::time::Duration;

use tokio::task::JoinSet;

use crate::carrier::BoxFuture;
use crate::error::{CallError, Lost, Why};
use crate::group::{Group, Member};
use crate::id::ActorId;
use crate::messages::call::Call;
use crate::messages::deadline::{DEADLINE_DEFAULT, DEADLINE_MAX};
use crate::messages::reply::Reply;
use crate::reference::ActorRef;

impl<M: Send + 'static> Group<M> {
    /// Casts a message to every member. Returns the members that refused it, with the reasons.
    ///
    /// For a member on another node, up to 1,024 messages wait on this one until that node has room. They
    /// keep their order among the messages to the group, but one that is sent to the member itself can
    /// overtake them. If one cannot be delivered after all, it is a dead letter.
    ///
    /// If the members run on more than 8 other nodes, a message of at most 32 KiB without replies
    /// is created once and distributed along a tree of nodes, one copy per node. Every member gets
    /// it once if members and nodes do not change in the meantime. In this case, refusals on other
    /// nodes are dead letters there, and the message can overtake earlier ones.
    #[must_use = "members that have refused the message do not get it; `send_all` waits for room"]
    pub fn cast_all(&self, mut message: impl FnMut() -> M) -> Vec<(ActorId, Why)> {
        let members = self.0.members();
        let link = self.0.link.as_ref();
        let rest = link.and_then(|link| link.spread(&self.0.name, &members, &mut message));
        let cast = |member: &Member<M>| {
            let why = self.0.overflow.cast(&self.0.engine, &member.actor, message()).err()?;
            Some((member.actor.id(), why))
        };
        rest.as_ref().unwrap_or(&*members).iter().filter_map(cast).collect()
    }

    /// Sends a message to every member, and waits for room in the mailboxes that are full (default timeout
    /// 5 s, see [`SendAll::timeout`]). A full mailbox does not delay the other members.
    ///
    /// # Examples
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/docs/counter.rs"));
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let engine = Engine::new(1, tokio::runtime::Handle::current());
    /// let counters = engine.group("counters")?;
    /// counters.join(&engine.spawn(Counter::spec(0).mailbox(1)).await?)?;
    /// for _ in 0..100 {
    ///     let refused = counters.send_all(|| CounterMsg::Add(1)).await;
    ///     assert_eq!(refused, []);
    /// }
    /// # assert_eq!(counters.call_all(CounterMsg::Get).await[0].1, Ok(100));
    /// # Ok(())
    /// # }
    /// ```
    pub fn send_all(&self, mut message: impl FnMut() -> M) -> SendAll<M> {
        let messages = self.members().into_iter().map(|member| (member, message())).collect();
        SendAll { messages, timeout: DEADLINE_DEFAULT, group: self.clone() }
    }

    /// Calls every member concurrently (default timeout 5 s, see [`CallAll::timeout`]).
    pub fn call_all<T: Send + 'static>(
        &self,
        mut request: impl FnMut(Reply<T>) -> M,
    ) -> CallAll<M, T> {
        let members = self.0.members();
        let call = |member: &Member<M>| (member.actor.id(), member.actor.call(&mut request));
        let calls = members.iter().map(call).collect();
        CallAll { calls, timeout: DEADLINE_DEFAULT, group: self.clone() }
    }
}

/// Messages to all members of a group. It must be awaited, and returns the members that did not get theirs,
/// with the reasons. If it is dropped, the messages that still wait are not sent.
#[must_use = "nothing is sent until it is awaited"]
pub struct SendAll<M: Send + 'static> {
    messages: Vec<(ActorRef<M>, M)>,
    timeout: Duration,
    group: Group<M>,
}

impl<M: Send + 'static> SendAll<M> {
    /// Sets how long each message may wait for room (default 5 s).
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout.min(DEADLINE_MAX);
        self
    }
}

impl<M: Send + 'static> IntoFuture for SendAll<M> {
    type Output = Vec<(ActorId, Why)>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        let Self { messages, timeout, group: Group(group) } = self;
        Box::pin(async move {
            let (mut waiting, mut refused) = (JoinSet::new(), Vec::new());
            for (member, mut message) in messages {
                let casts = group.overflow.emptied(member.id());
                if casts.is_none() {
                    let Err(rejected) = member.cast(message) else { continue };
                    message = rejected.message;
                }
                let send = async move {
                    let sent = match time_left_after(casts, timeout).await {
                        Ok(left) => member.send(message).timeout(left).await.map_err(|it| it.why),
                        Err(why) => Err(why),
                    };
                    sent.err().map(|why| (member.id(), why))
                };
                waiting.spawn_on(send, group.engine.runtime());
            }
            while let Some(done) = waiting.join_next().await {
                refused.extend(done.ok().flatten());
            }
            refused
        })
    }
}

/// Waits until the earlier casts to a member have been sent (GO-1), and returns what is left of `timeout`.
async fn time_left_after(
    casts: Option<impl Future<Output = ()>>,
    timeout: Duration,
) -> Result<Duration, Why> {
    let Some(casts) = casts else { return Ok(timeout) };
    let began = tokio::time::Instant::now();
    tokio::time::timeout(timeout, casts).await.map_err(|_| Why::Full)?;
    Ok(timeout.saturating_sub(began.elapsed()))
}

/// Calls to all members of a group. It must be awaited, and returns the answers in the order in
/// which the members joined. If it is dropped, the answers are discarded.
#[must_use = "nothing is sent until it is awaited"]
pub struct CallAll<M: Send + 'static, T: Send + 'static> {
    calls: Vec<(ActorId, Call<M, T>)>,
    timeout: Duration,
    group: Group<M>,
}

impl<M: Send + 'static, T: Send + 'static> CallAll<M, T> {
    /// Sets the timeout for each of the concurrent calls (default 5 s).
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }
}

impl<M: Send + 'static, T: Send + 'static> IntoFuture for CallAll<M, T> {
    type Output = Vec<(ActorId, Result<T, CallError>)>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let lost = || Err(CallError::Unknown(Lost::Dropped));
            let mut answers: Vec<_> = self.calls.iter().map(|(id, _)| (*id, lost())).collect();
            let mut calls = JoinSet::new();
            for (place, (member, call)) in self.calls.into_iter().enumerate() {
                let (casts, timeout) = (self.group.0.overflow.emptied(member), self.timeout);
                let call = async move {
                    match time_left_after(casts, timeout).await {
                        Ok(left) => (place, call.timeout(left).await),
                        Err(why) => (place, Err(CallError::Rejected(why))),
                    }
                };
                calls.spawn_on(call, self.group.0.engine.runtime());
            }
            while let Some(done) = calls.join_next().await {
                if let Ok((place, answer)) = done {
                    answers[place].1 = answer;
                }
            }
            answers
        })
    }
}

impl<M: Send + 'static, T: Send + 'static> fmt::Debug for CallAll<M, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CallAll").field("calls", &self.calls.len()).finish_non_exhaustive()
    }
}

impl<M: Send + 'static> fmt::Debug for SendAll<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SendAll").field("messages", &self.messages.len()).finish_non_exhaustive()
    }
}
