//! The messages between the node that owns a task and the node that runs it.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mobula_actors::carrier::{BoxFuture, Monitor};
use mobula_actors::id::{ActorId, Epoch, NodeId};
use mobula_actors::{ActorRef, CallError, DEADLINE_MAX, Exit, Fault, Reply, Why, protocol, wire};
use mobula_environments::{DriverRequest, Environment};
use mobula_node::topics::internals::Publication;
use mobula_resources::store::{ObjectError, Secret};
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use crate::error::TaskError;
use crate::owner::directory::{Fingerprint, Listed};
use crate::value::{Token, Value, is_loss};

/// The time that a supervisor gets to notice the end of a run, before its actor is asked again.
pub(crate) const REJOIN_PAUSE: Duration = Duration::from_millis(20);

/// How the cause ends if the process of an actor was ended from outside.
pub(crate) const WAS_KILLED: &str = "was killed";
/// How the error of a call ends unless its actor is known to have ended. `mobula.ray` compares this text.
pub(crate) const MAY_COME_BACK: &str = "; the actor may come back";
/// The cause that a weak handle gets once its actor is no longer needed. Other nodes compare this text.
pub(crate) const LAST_HANDLE: &str = "it has ended with its last handle";

/// The messages of a lease, and of a Python actor.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum LeaseMsg {
    Locate(Reply<NodeId>),
    Run(Secret, Assignment),
    Cancel(Secret, AttemptId),
    /// Asks an actor for its present run, once that is constructed.
    Join(Secret, Reply<Answered<Joined>>),
    /// Ends the present run of an actor.
    End(Secret, Ending),
    CancelWith(Secret, AttemptId, CancelMode),
}
protocol!(LeaseMsg = "mobula.tasks.lease/1");

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Joined {
    /// The node of the run, and the secret with which it is used as a lease.
    Run(NodeId, Secret),
    /// The first constructor has failed.
    Failed(TaskError),
    /// The secret belongs to another actor.
    Stranger,
}

/// An answer, and the other node that it came from. Only the answer itself is encoded.
#[derive(Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct Answered<T> {
    answer: T,
    #[serde(skip, default = "wire::sender")]
    by: Option<NodeId>,
}

impl<T> From<T> for Answered<T> {
    fn from(answer: T) -> Self {
        Self { answer, by: None }
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Ending {
    Crash,
    /// This run ends as in a drain.
    Move(Epoch),
}

/// A Python actor over all its runs, and the permission to use it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Supervised {
    pub(crate) actor: ActorRef<LeaseMsg>,
    pub(crate) secret: Secret,
}

/// A lease, and the permission to use it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct LeaseRef {
    pub(crate) actor: ActorRef<LeaseMsg>,
    pub(crate) node: NodeId,
    /// The ids of actors can be guessed, so a reference alone must not permit running code.
    pub(crate) secret: Secret,
}

/// Each node counts from a random number, because the callers of an actor share its lease.
pub(crate) type AttemptId = u64;

/// Bits that tell a Python worker how to cancel its task; see `CancelMode` in `frames.py`.
///
/// The usual mode is sent in the messages without one, which earlier releases know too.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CancelMode(pub(crate) u8);

/// One attempt to run a task.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Assignment {
    pub(crate) id: AttemptId,
    pub(crate) inputs: Vec<Value>,
    pub(crate) reply: Reply<Report>,
}

/// How an attempt ended.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Report {
    Finished(Finished),
    /// The task was not started.
    Returned,
    /// The task was not started, because the input with this index is gone.
    InputLost(usize),
    /// The process of the task ended.
    Crashed(String),
    /// The process of the task exceeded its memory and was killed.
    OutOfMemory(String),
    /// The call of a keyed actor has finished. This does not leave its node.
    Changed(Box<Change>, Finished),
}

/// The state of a key after a call.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Change {
    pub(crate) state: Value,
    /// Whether the answer waits until the state is stored.
    pub(crate) is_stored: bool,
    /// The time without a further call after which the key is deleted.
    #[serde(skip)]
    pub(crate) expiry: Option<Duration>,
    /// What the call has published.
    #[serde(skip)]
    pub(crate) publications: Vec<Publication>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Finished {
    pub(crate) result: Result<Value, TaskError>,
    pub(crate) took: Duration,
    /// The blake3 digest of a result that stays on another node than its owner.
    pub(crate) digest: Option<[u8; 32]>,
    /// The other node that it came from, as in [`Answered`].
    #[serde(skip, default = "wire::sender")]
    pub(crate) by: Option<NodeId>,
}

/// What a promise or an actor handle stands for.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Referent {
    Value(Value),
    /// No node sends this. It keeps the number that the next variant has on the wire.
    Actor(Arc<LeaseRef>),
    Supervised(Arc<Supervised>),
}

/// A referent with its version, which starts at 1 and grows each time it is replaced.
pub(crate) type Resolved = Result<(u32, Referent), TaskError>;

/// The messages between the task services of two nodes.
#[derive(Debug, Serialize, Deserialize)]
pub struct TaskMsg(pub(crate) Request);
protocol!(TaskMsg = "mobula.tasks/1");

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    /// Waits for a version of a token's referent that is newer than `stale`.
    Resolve { token: Secret, stale: u32, reply: Reply<Resolved> },
    /// Cancels the task, or kills the actor, behind a token.
    Cancel { token: Secret },
    /// Cancels an attempt, which may have outlived its lease.
    CancelAttempt { lease: Secret, attempt: AttemptId },
    /// Whether the owner still waits for a report from this lease.
    AwaitsReport { lease: ActorId, reply: Reply<bool> },
    /// Returns the handle of a named actor, if the sender may send code.
    Lookup { name: String, reply: Reply<Result<Option<Value>, String>> },
    /// Like `Lookup`, for a Rust program: returns a named Python actor, or a child of a named supervisor.
    Find { name: String, child: Option<String>, reply: Reply<Result<Option<Token>, String>> },
    /// Like `Cancel`, with a mode.
    CancelWith { token: Secret, mode: CancelMode },
    /// Like `CancelAttempt`, with a mode.
    CancelAttemptWith { lease: Secret, attempt: AttemptId, mode: CancelMode },
    /// Returns what the node has in its directory for a Python actor, if the sender may send code.
    Actor { actor: Fingerprint, reply: Reply<Option<Token>> },
    /// Returns the Python actors that the node has created or runs, if the sender may send code.
    Actors { reply: Reply<Vec<Listed>> },
}

/// The messages to a job: the actor that stands for a Python driver, or for its tasks in another
/// environment. Its workers end with it.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum JobMsg {
    /// Returns what a worker needs before its first task.
    Setup(Reply<Value>),
    /// Shows output of a worker.
    Output(Bytes, Reply<()>),
    /// Returns the environment of its workers.
    Environment(Reply<Environment>),
    /// Passes a question of a worker to the driver, such as the prompt of a debugger.
    Ask(Bytes, Reply<Result<Value, TaskError>>),
}
// Questions and answers are pickles, so the node counts this among the protocols that need the right `code`.
protocol!(JobMsg = "mobula.tasks.job/1", cold);

/// The functions that answer the requests of drivers to other features, by name.
pub(crate) type Handlers = HashMap<&'static str, Handler>;
pub(crate) type Handler =
    Arc<dyn Fn(DriverRequest) -> BoxFuture<'static, Result<String, Fault>> + Send + Sync>;

impl CancelMode {
    pub(crate) const USUAL: Self = Self(0);
}

impl Finished {
    pub(crate) fn new(result: Result<Value, TaskError>, took: Duration) -> Self {
        Self { result, took, digest: None, by: None }
    }
}

impl Report {
    pub(crate) fn failed(error: TaskError) -> Self {
        Self::Finished(Finished::new(Err(error), Duration::ZERO))
    }

    /// Makes the report of another node, whose right to code has been checked, one of this node.
    pub(crate) fn relayed(mut self) -> Self {
        if let Self::Finished(finished) | Self::Changed(_, finished) = &mut self {
            finished.by = None;
        }
        self
    }

    pub(crate) fn unreadable(index: usize, error: ObjectError) -> Self {
        if is_loss(&error) { Self::InputLost(index) } else { Self::failed(error.into()) }
    }
}

impl Supervised {
    /// Waits until a run is constructed. The future never ends if the actor does.
    pub(crate) async fn constructed(&self) -> Result<(), TaskError> {
        loop {
            // Only the node of its supervisor waits here, and that has placed the actor itself.
            if let Some(joined) = self.join(|_| Some(true)).await {
                return joined.map(drop);
            }
            tokio::time::sleep(REJOIN_PAUSE).await;
        }
    }

    /// Returns the present run as a lease, or `None` if the actor does not answer.
    ///
    /// Any member can claim to be the new place of an actor, and answers contain pickles. So they count
    /// only if `code_right` confirms their node.
    pub(crate) async fn join(
        &self,
        code_right: impl FnOnce(NodeId) -> Option<bool>,
    ) -> Option<Result<LeaseRef, TaskError>> {
        let joined = self.actor.call(|reply| LeaseMsg::Join(self.secret, reply));
        let joined = joined.timeout(DEADLINE_MAX).await;
        if let Ok(Answered { by: Some(node), .. }) = joined
            && !code_right(node)?
        {
            let why = format!("node {node} has answered for it, but may not send code");
            return Some(Err(TaskError::ActorDied(why)));
        }
        Some(match joined.map(|joined| joined.answer) {
            Ok(Joined::Run(node, secret)) => {
                Ok(LeaseRef { actor: self.actor.clone(), node, secret })
            }
            Ok(Joined::Failed(error)) => Err(error),
            Ok(Joined::Stranger) => {
                Err(TaskError::ActorDied("it has ended, and another actor has its name".into()))
            }
            Err(CallError::Rejected(why)) if is_permanent(&why) => {
                Err(TaskError::rejected("of an actor", why))
            }
            Err(_) => return None,
        })
    }

    /// Whether the reference leads to another actor than that of the secret.
    pub(crate) async fn is_replaced(&self) -> bool {
        let joined = self.actor.call(|reply| LeaseMsg::Join(self.secret, reply)).await;
        matches!(joined, Ok(Answered { answer: Joined::Stranger, .. }))
    }
}

/// Whether every other lease would refuse the message, too.
pub(crate) fn is_permanent(why: &Why) -> bool {
    matches!(why, Why::TooLarge { .. } | Why::Incompatible(_) | Why::Denied(_))
}

/// Waits until the current run of an actor has ended.
pub(crate) async fn exit_of<M: Send + 'static>(actor: &ActorRef<M>) -> Exit {
    let (sender, receiver) = oneshot::channel();
    let watcher = Arc::new(());
    let monitor = Monitor::new(move |down| drop(sender.send(down.exit)));
    actor.watch(Monitor { watcher: Some(Arc::downgrade(&watcher)), ..monitor });
    receiver.await.unwrap_or(Exit::NoProc)
}
