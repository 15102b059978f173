//! The answers that a key has given to `call_once`. What is public here is for an actor that stands for others, as that
//! of Python does, and carries no promise of stability.
//!
//! Invariants:
//! - **KA-1** The id of a call is stored with the first checkpoint that has its effect. An answer is sent only once a
//!   checkpoint with that answer is stored.
//! - **KA-2** An answer is kept until it expires, also after its key has been deleted.

use std::task::{Context as TaskContext, Poll};
use std::time::Duration;

use mobula_actors::wire::detached;
use mobula_actors::{CallError, Context, Engine, Exit, Kind, Lost, Why, wire};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

pub use super::idempotency::{RequestId, text_of};
pub use super::repeat::{Repeat, call_within};
use super::{CallOnceError, Outcome};
use crate::keeper::KeyCheckpoints;
use crate::limits::{ANSWER_BYTES_MAX, ANSWERS_BYTES_MAX};
use crate::protocol::{Entry, Millis, millis, now};
use crate::reminders::with_keeper;
use crate::replica::Acknowledge;

/// The answer to one call. In a journal, the names of its fields are part of the format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Answer {
    /// The idempotency key.
    pub id: String,
    fingerprint: String,
    /// `None` if the call has taken effect without an answer that could be kept.
    value: Option<ByteBuf>,
    /// In Unix milliseconds.
    pub expires_at: Millis,
}

/// The answers of a key that is in use.
#[derive(Default)]
pub(crate) struct Answers {
    /// The answers of the latest checkpoint. In a journal, they are dropped once they are committed.
    checkpointed: Vec<Answer>,
    /// The answers for the next checkpoint.
    new: Vec<Answer>,
    /// The replies that wait for the next checkpoint.
    unsent: Vec<Acknowledge>,
    /// The call that is being handled.
    current: Option<Call>,
    /// The calls whose handlers have ended without an answer so far.
    late: Vec<Call>,
}

/// A call that the actor has got.
pub(crate) struct Call {
    pub(super) id: RequestId,
    pub(super) keep_for: Duration,
    pub(super) engine: Engine,
    pub(super) answer: detached::Answer,
    /// The reply to the request, and the replies to its repeats.
    pub(super) replies: Vec<Outcome>,
}

/// Returns the stored answer to a request, or `None` if it is new. Send it with `reply_when_stored`.
///
/// # Errors
/// Fails if the id was used for another request, or if the key has no room for a further answer.
pub fn find<A: Kind>(
    ctx: &Context<A>,
    id: &RequestId,
) -> impl Future<Output = Result<Option<ByteBuf>, CallOnceError>> + Send + 'static + use<A> {
    let (watch, id) = (ctx.supervisor_watch(), id.clone());
    async move {
        let keeper = watch.as_ref().and_then(|it| it.as_any()?.downcast_ref::<KeyCheckpoints>());
        keeper.ok_or_else(not_keyed)?.find_answer(&id).await
    }
}

/// Stores an answer with the checkpoint of the present message. Send it with `reply_when_stored`.
///
/// # Errors
/// Fails, and keeps nothing, if it is too large.
pub fn keep<A: Kind>(
    ctx: &mut Context<A>,
    id: RequestId,
    answer: ByteBuf,
    keep_for: Duration,
) -> Result<(), CallOnceError> {
    if answer.len() > ANSWER_BYTES_MAX {
        let why = format!("its answer has {} bytes; the limit is {ANSWER_BYTES_MAX}", answer.len());
        return Err(CallOnceError::Failed(why));
    }
    let answer = Answer::new(&id, Some(answer), keep_for);
    with_keeper(ctx, |keeper| keeper.with_answers(|it| it.new.push(answer)))
        .ok_or_else(not_keyed)?;
    ctx.checkpoint_now();
    Ok(())
}

/// Returns the answers of a key without a journal, each with the time that it has left.
pub fn export<A: Kind>(ctx: &Context<A>) -> Vec<(RequestId, ByteBuf, Duration)> {
    let exported = |Answer { id: key, fingerprint, value, expires_at }| {
        let id = RequestId { key, fingerprint, identity: None, earlier: Vec::new() };
        Some((id, value?, Duration::from_millis(expires_at.checked_sub(now())?)))
    };
    let answers = with_keeper(ctx, KeyCheckpoints::checkpointed_answers);
    answers.into_iter().flatten().filter_map(exported).collect()
}

fn not_keyed() -> CallOnceError {
    CallOnceError::Invalid("only a keyed actor stores answers".into())
}

impl Answer {
    fn new(id: &RequestId, value: Option<ByteBuf>, keep_for: Duration) -> Self {
        let expires_at = now().saturating_add(millis(keep_for));
        Self { id: id.key.clone(), fingerprint: id.fingerprint.clone(), value, expires_at }
    }

    /// Returns an upper bound for the encoded size.
    pub(crate) fn bytes(&self) -> usize {
        96 + self.id.len() + self.value.as_ref().map_or(0, |value| value.len())
    }
}

impl Answers {
    fn bytes(&self) -> usize {
        let (all, now) = (self.checkpointed.iter().chain(&self.new), now());
        all.filter(|answer| answer.expires_at > now).map(Answer::bytes).sum()
    }

    /// Notes for the next checkpoint that a call has taken effect, with its answer if that is there.
    fn settle(&mut self, mut call: Call, keeper: &KeyCheckpoints) {
        if !call.answer.is_ready() {
            self.new.push(Answer::new(&call.id, None, call.keep_for));
            return self.late.push(call);
        }
        let outcome = match call.answer.take_stored(&call.engine) {
            Some(encoded) => encoded.map(ByteBuf::from).map_err(Lost::Undecodable),
            None => Err(Lost::Dropped),
        };
        // The table may have filled up while the answer was late.
        let has_room = keeper.held.is_some() || self.bytes() <= ANSWERS_BYTES_MAX + 1024;
        let value = outcome.clone().ok().filter(|it| has_room && it.len() <= ANSWER_BYTES_MAX);
        if let (Ok(answer), None) = (&outcome, &value) {
            tracing::warn!(
                target: "mobula::keyed", key = keeper.key, bytes = answer.len(), limit = ANSWER_BYTES_MAX,
                "an answer of `call_once` is too large to be kept, so a repeat gets an error: return less"
            );
        }
        self.new.push(Answer::new(&call.id, value, call.keep_for));
        let outcome = outcome.map_err(|lost| CallError::Unknown(lost).into());
        let send = move || call.replies.into_iter().for_each(|reply| reply.send(outcome.clone()));
        self.unsent.push(Box::new(send));
    }

    fn settle_late(&mut self, keeper: &KeyCheckpoints) {
        let ready = Vec::from_iter(self.late.extract_if(.., |call| call.answer.is_ready()));
        ready.into_iter().for_each(|call| self.settle(call, keeper));
    }
}

impl KeyCheckpoints {
    /// Begins with the answers of a stored entry.
    pub(crate) fn load_answers(&self, entry: &Entry) {
        let loaded = || Answers { checkpointed: entry.answers.clone(), ..Answers::default() };
        *self.answers.lock() = (!entry.answers.is_empty()).then(loaded).map(Box::new);
    }

    pub(crate) fn checkpointed_answers(&self) -> Vec<Answer> {
        self.answers.lock().as_ref().map_or_default(|it| it.checkpointed.clone())
    }

    /// Drops the answers that the journal has.
    pub(crate) fn forget_answers(&self, committed: &[Answer]) {
        if !committed.is_empty() {
            self.with_answers(|it| it.checkpointed.retain(|answer| !committed.contains(answer)));
        }
    }

    /// Whether the next checkpoint is needed even if the actor has no state.
    pub(crate) fn has_new_answers(&self) -> bool {
        let is_new = |it: &Answers| {
            it.current.is_some() || it.new.len() + it.unsent.len() + it.late.len() > 0
        };
        self.answers.lock().as_deref().is_some_and(is_new)
    }

    /// Notes that the handler of the current call has ended.
    pub(crate) fn finish_call(&self) {
        if let Some(answers) = self.answers.lock().as_mut()
            && let Some(call) = answers.current.take()
        {
            answers.settle(call, self);
        }
    }

    /// Notes the late answers that have arrived.
    pub(crate) fn finish_late_calls(&self) {
        self.answers.lock().iter_mut().for_each(|answers| answers.settle_late(self));
    }

    /// Adds the new answers to the checkpoint that is being written, and their replies to its acknowledgement (KA-1).
    pub(crate) fn checkpoint_answers(&self, stored: Acknowledge) -> Acknowledge {
        let mut answers = self.answers.lock();
        let Some(Answers { checkpointed, new, unsent, .. }) = answers.as_deref_mut() else {
            return stored;
        };
        let now = now();
        for answer in new.drain(..) {
            checkpointed.retain(|other| other.id != answer.id && other.expires_at > now);
            checkpointed.push(answer);
        }
        let unsent = std::mem::take(unsent);
        Box::new(move || unsent.into_iter().chain([stored]).for_each(|send| send()))
    }

    /// Forgets what no checkpoint has, since the run has ended. The callers repeat their calls, unless the current
    /// one has crashed the actor.
    pub(crate) fn end_calls(&self, exit: &Exit) {
        let ended = self.answers.lock().as_deref_mut().map(|answers| {
            let checkpointed = std::mem::take(&mut answers.checkpointed);
            std::mem::replace(answers, Answers { checkpointed, ..Answers::default() })
        });
        if let Some(call) = ended.and_then(|it| it.current).filter(|_| *exit != Exit::Killed) {
            let why =
                if let Exit::Failed(fault) = exit { fault.to_string() } else { exit.to_string() };
            call.replies
                .into_iter()
                .for_each(|it| it.send(Err(CallOnceError::Failed(why.clone()))));
        }
    }

    /// Has the caller repeat the current call, which the actor has stashed. Returns whether there is one.
    pub(crate) fn put_call_off(&self) -> bool {
        let call = self.answers.lock().as_mut().and_then(|answers| answers.current.take());
        let why = Why::denied_for_now("the actor is not ready for this message");
        call.map(|call| wire::discarding_for(&why, || drop(call))).is_some()
    }

    /// See [`find`].
    pub(super) async fn find_answer(
        &self,
        id: &RequestId,
    ) -> Result<Option<ByteBuf>, CallOnceError> {
        let (mut found, bytes) = self.with_answers(|it| {
            let found = it.checkpointed.iter().chain(&it.new).rfind(|answer| answer.id == id.key);
            (found.cloned(), it.bytes())
        });
        if let (None, Some(held)) = (&found, &self.held) {
            let read = held.store.answer(&held.kind, &self.key, &id.key).await;
            found = read.map_err(|why| CallError::Unknown(Lost::Undecodable(why)))?;
        }
        match found.filter(|answer| answer.expires_at > now()) {
            Some(answer) if answer.fingerprint != id.fingerprint => Err(CallOnceError::KeyReused),
            Some(answer) => Ok(Some(answer.value.ok_or(CallError::Unknown(Lost::Dropped))?)),
            None if self.held.is_none() && bytes >= ANSWERS_BYTES_MAX => {
                let why = format!(
                    "the key has {ANSWERS_BYTES_MAX} bytes of answers to `call_once`, which is the limit: \
                     give its kind or class the option `journal`, or in Rust shorten `keep_answers`"
                );
                Err(CallError::Rejected(Why::Denied(why.into())).into())
            }
            None => Ok(None),
        }
    }

    pub(super) fn begin_call(&self, call: Call) {
        self.with_answers(|answers| answers.current = Some(call));
    }

    /// Lets a repeat wait for the late answer to its call. Returns its reply if there is no such call.
    pub(super) fn join_late_call(&self, id: &RequestId, reply: Outcome) -> Option<Outcome> {
        self.with_answers(|answers| {
            let is_it = |it: &&mut Call| it.id.key == id.key && it.id.fingerprint == id.fingerprint;
            let Some(call) = answers.late.iter_mut().find(is_it) else { return Some(reply) };
            call.replies.retain(|earlier| !earlier.is_abandoned());
            call.replies.push(reply);
            None
        })
    }

    /// Sends an answer once the next checkpoint is stored.
    pub(super) fn send_when_stored(&self, reply: Outcome, answer: ByteBuf) {
        self.with_answers(|answers| answers.unsent.push(Box::new(move || reply.send(Ok(answer)))));
    }

    /// Waits for a late answer, and notes it for the next checkpoint.
    pub(super) fn poll_late_answers(&self, cx: &mut TaskContext<'_>) -> Poll<()> {
        let mut answers = self.answers.lock();
        let Some(answers) = answers.as_mut() else { return Poll::Pending };
        if !answers.late.iter_mut().any(|call| call.answer.poll_ready(cx).is_ready()) {
            return Poll::Pending;
        }
        answers.settle_late(self);
        Poll::Ready(())
    }

    fn with_answers<R>(&self, change: impl FnOnce(&mut Answers) -> R) -> R {
        change(self.answers.lock().get_or_insert_default())
    }
}
