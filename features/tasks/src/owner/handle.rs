//! References to results and actors of this node or another one.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use mobula_actors::id::NodeId;
use mobula_actors::{CallError, DEADLINE_MAX, Why};
use mobula_node::{Standing, extension};
use mobula_resources::store::{Content, ObjectError, Secret, secret};
use parking_lot::Mutex;

use super::Owner;
use super::cell::Source;
use crate::error::TaskError;
use crate::protocol::{CancelMode, LeaseRef, REJOIN_PAUSE, Referent, Request, Resolved, TaskMsg};
use crate::value::{Token, Value, is_loss};

/// The pause before an owner that is unreachable, but not dead, is asked again.
const RESOLVE_PAUSE: Duration = Duration::from_millis(200);

/// Keeps a result or an actor alive.
#[derive(Clone, Debug)]
pub(crate) enum Handle {
    Local(Arc<Source>),
    Remote(Token),
}

/// An input of a task.
#[derive(Debug)]
pub(crate) struct Input {
    handle: Handle,
    /// The version that was last resolved.
    version: u32,
    /// The newest version that is known to be lost.
    stale: u32,
}

/// The sources of this node for which there are tokens.
#[derive(Debug, Default)]
pub(crate) struct Tokens(Mutex<HashMap<Secret, Arc<Source>>>);

/// The content of a token's object. The store drops it when no node has the token any more.
struct Anchor(Weak<Tokens>, Secret);

impl Owner {
    pub(crate) fn export(&self, handle: &Handle) -> Result<Token, TaskError> {
        let source = match handle {
            Handle::Local(source) => source.clone(),
            Handle::Remote(token) => return Ok(token.clone()),
        };
        let secret = secret().map_err(|why| ObjectError::System(why.to_string()))?;
        self.tokens.0.lock().insert(secret, source);
        let anchor = Bytes::from_owner(Anchor(Arc::downgrade(&self.tokens), secret));
        Ok(Token { anchor: self.store.enter(0, Content::External(anchor)), secret })
    }

    pub(crate) fn import(&self, token: &Token) -> Handle {
        self.tokens.get(&token.secret).map_or_else(|| Handle::Remote(token.clone()), Handle::Local)
    }

    pub(crate) fn cancel(&self, handle: &Handle, mode: CancelMode) {
        match handle {
            Handle::Local(source) => source.cancel(mode),
            Handle::Remote(Token { anchor, secret }) => {
                let request = match mode {
                    CancelMode::USUAL => Request::Cancel { token: *secret },
                    mode => Request::CancelWith { token: *secret, mode },
                };
                self.tell(anchor.id().owner, request);
            }
        }
    }

    pub(crate) async fn resolve(&self, handle: &Handle, stale: u32) -> Resolved {
        match handle {
            Handle::Local(source) => source.resolve(stale).await,
            Handle::Remote(token) => Box::pin(self.resolve_remote(token, stale)).await,
        }
    }

    /// Waits for a run of an actor that is constructed, and fails once the actor has ended.
    pub(crate) async fn join(&self, actor: &Handle) -> Result<Arc<LeaseRef>, TaskError> {
        let mut stale = 0;
        loop {
            let (version, supervised) = match self.resolve(actor, stale).await {
                Ok((version, Referent::Supervised(supervised))) => (version, supervised),
                Ok(_) => return Err(TaskError::Encoding("a value is not an actor".into())),
                Err(TaskError::Cancelled) => return Err(TaskError::killed()),
                Err(TaskError::Lost(why)) => return Err(TaskError::ActorDied(why)),
                Err(error) => return Err(error),
            };
            let code_right = |member| extension::code_right(&self.node.upgrade()?, member);
            if let Some(joined) = supervised.join(code_right).await {
                return joined.map(Arc::new);
            }
            stale = version;
            tokio::time::sleep(REJOIN_PAUSE).await;
        }
    }

    /// Waits until all inputs exist. Cancel safe.
    pub(crate) async fn values(&self, inputs: &mut [Input]) -> Result<Vec<Value>, TaskError> {
        let mut values = Vec::with_capacity(inputs.len());
        for input in inputs {
            let (version, referent) = self.resolve(&input.handle, input.stale).await?;
            input.version = version;
            values.push(value_of(referent)?);
        }
        Ok(values)
    }

    async fn resolve_remote(&self, token: &Token, stale: u32) -> Resolved {
        let owner = token.anchor.id().owner;
        loop {
            let service = self.service_on(owner).ok_or(TaskError::Stopped)?;
            let request = |reply| TaskMsg(Request::Resolve { token: token.secret, stale, reply });
            match service.call(request).timeout(DEADLINE_MAX).await {
                Ok(resolved) => return resolved,
                Err(CallError::Rejected(why @ (Why::Denied(_) | Why::Incompatible(_)))) => {
                    return Err(TaskError::Lost(format!("its owner {owner} refused: {why}")));
                }
                Err(_) if self.is_member(owner) => tokio::time::sleep(RESOLVE_PAUSE).await,
                Err(_) => return Err(TaskError::Lost(format!("its owner {owner} is dead"))),
            }
        }
    }

    fn is_member(&self, node: NodeId) -> bool {
        let members = self.node.upgrade().map_or_default(|here| here.members());
        members.iter().any(|member| member.node == node && member.standing != Standing::Gone)
    }
}

/// Reads a result, and has it computed again if it turns out to be lost.
pub(crate) async fn read<F>(resolve: impl Fn(u32) -> F) -> Result<(Value, Bytes), TaskError>
where
    F: Future<Output = Resolved>,
{
    let mut stale = 0;
    loop {
        let (version, referent) = resolve(stale).await?;
        let value = value_of(referent)?;
        match value.read().await {
            Ok(bytes) => return Ok((value, bytes)),
            Err(why) if is_loss(&why) => stale = version,
            Err(why) => return Err(why.into()),
        }
    }
}

impl Handle {
    /// Returns the crash for which the supervisor of an actor has ended it, if this node knows of one.
    pub(crate) fn sibling_crash(&self) -> Option<Arc<String>> {
        match self {
            Self::Local(source) if !source.is_cancelled() => source.sibling_crash(),
            _ => None,
        }
    }

    /// Whether this node knows that the task was cancelled, or the actor killed.
    pub(crate) fn is_cancelled(&self) -> bool {
        matches!(self, Self::Local(source) if source.is_cancelled())
    }

    /// Waits until this node knows that the task has failed, or the actor has ended.
    pub(crate) async fn failed_here(&self) {
        match self {
            Self::Local(source) => source.failed().await,
            Self::Remote(_) => std::future::pending().await,
        }
    }

    /// Waits until this node has noted a crash of the actor, and returns its cause.
    pub(crate) async fn crashed_here(&self) -> Arc<String> {
        match self {
            Self::Local(source) => source.crashed().await,
            Self::Remote(_) => std::future::pending().await,
        }
    }
}

impl Input {
    pub(crate) fn new(handle: Handle) -> Self {
        Self { handle, version: 0, stale: 0 }
    }

    pub(crate) fn mark_lost(&mut self) {
        self.stale = self.version;
    }
}

impl Tokens {
    pub(crate) fn get(&self, secret: &Secret) -> Option<Arc<Source>> {
        self.0.lock().get(secret).cloned()
    }
}

impl AsRef<[u8]> for Anchor {
    fn as_ref(&self) -> &[u8] {
        &[]
    }
}

impl Drop for Anchor {
    fn drop(&mut self) {
        let Some(tokens) = self.0.upgrade() else { return };
        let source = tokens.0.lock().remove(&self.1);
        // The value may hold further tokens: a long chain must not be dropped recursively.
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(async move { drop(source) });
        }
    }
}

fn value_of(referent: Referent) -> Result<Value, TaskError> {
    match referent {
        Referent::Value(value) => Ok(value),
        _ => Err(TaskError::Encoding("an actor is not a value".into())),
    }
}
