//! Messages to all members of a group.

use std::fmt;
use std::future::IntoFuture;
use std::time::Duration;

use tokio::task::JoinSet;

use crate::carrier::BoxFuture;
use crate::engine::Engine;
use crate::error::{CallError, Lost, Why};
use crate::group::{Group, Member};
use crate::id::ActorId;
use crate::messages::call::Call;
use crate::messages::deadline::DEADLINE_DEFAULT;
use crate::messages::reply::Reply;

impl<M: Send + 'static> Group<M> {
    /// Casts a message to every member. Returns the members that refused it, with the reasons.
    ///
    /// If the members run on more than 8 other nodes, a message of at most 32 KiB without replies
    /// is created once and distributed along a tree of nodes, one copy per node. Every member gets
    /// it once if members and nodes do not change in the meantime. In this case, refusals on other
    /// nodes are not reported, and the message can overtake earlier ones.
    pub fn cast_all(&self, mut message: impl FnMut() -> M) -> Vec<(ActorId, Why)> {
        let members = self.0.members();
        let link = self.0.link.as_ref();
        let rest = link.and_then(|link| link.spread(&self.0.name, &members, &mut message));
        let cast = |member: &Member<M>| {
            let refused = member.actor.cast(message()).err()?;
            Some((member.actor.id(), refused.why))
        };
        rest.as_ref().unwrap_or(&*members).iter().filter_map(cast).collect()
    }

    /// Calls every member concurrently (default timeout 5 s, see [`CallAll::timeout`]).
    pub fn call_all<T: Send + 'static>(
        &self,
        mut request: impl FnMut(Reply<T>) -> M,
    ) -> CallAll<M, T> {
        let members = self.0.members();
        let call = |member: &Member<M>| (member.actor.id(), member.actor.call(&mut request));
        let calls = members.iter().map(call).collect();
        CallAll { calls, timeout: DEADLINE_DEFAULT, engine: self.0.engine.clone() }
    }
}

/// Calls to all members of a group. It must be awaited, and returns the answers in the order in
/// which the members joined. If it is dropped, the answers are discarded.
#[must_use = "nothing is sent until it is awaited"]
pub struct CallAll<M: Send + 'static, T: Send + 'static> {
    calls: Vec<(ActorId, Call<M, T>)>,
    timeout: Duration,
    engine: Engine,
}

impl<M: Send + 'static, T: Send + 'static> CallAll<M, T> {
    /// Sets the timeout for each of the concurrent calls (default 5 s).
    #[doc(alias = "within")]
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    #[doc(hidden)]
    pub fn within(self, timeout: Duration) -> Self {
        self.timeout(timeout)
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
            for (place, (_, call)) in self.calls.into_iter().enumerate() {
                let call = call.timeout(self.timeout);
                calls.spawn_on(async move { (place, call.await) }, self.engine.runtime());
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
