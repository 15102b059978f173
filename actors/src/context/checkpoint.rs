//! When an actor takes a checkpoint, and how it reaches the supervisor.

use std::any::Any;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::de::DeserializeOwned;

use crate::actor::Actor;
use crate::cell::Signal;
use crate::context::Context;
use crate::context::changes::Storing;
use crate::context::receipts::{CheckpointError, Receipts};
use crate::engine::Engine;
use crate::exit::{Exit, Fault};
use crate::id::ActorId;
use crate::messages::reply::Reply;
use crate::runtime::alarm::wake_by;
use crate::runtime::clock::{LAG_MAX, Moment};
use crate::spawner::{Notice, Watch};
use crate::wire::{Analysis, Place, Slot, sampler_of_state, stored};

/// The number of messages between two checkpoints.
pub const CHECKPOINT_MESSAGES: u32 = 1_000;
/// The time from the first message after a checkpoint until the next checkpoint is due.
pub const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(10);
/// The maximum size of a checkpoint. Larger states belong into objects.
pub const CHECKPOINT_BYTES_MAX: usize = 16 << 20;

impl<A: Actor> Context<A> {
    /// Returns the latest checkpoint of an earlier run, if there is one. It returns it once.
    ///
    /// The state is what [`Actor::saved_state`] has returned, or what [`Actor::checkpoint`] has encoded
    /// with postcard. In the first case, `S` may be another version of its type.
    ///
    /// # Errors
    /// Returns a fault with the type and the field if the checkpoint is not a valid `S`. Return it from
    /// `start` to let the start fail; the checkpoint is kept. In a cluster, the actor then waits for a
    /// node whose program can read it.
    pub fn restored<S: DeserializeOwned>(&mut self) -> Result<Option<S>, Fault> {
        let Some(bytes) = self.take_restored() else { return Ok(None) };
        let mut state = None;
        let place = Place { slot: Slot::cold(&mut state), sampler: sampler_of_state::<A, S>() };
        let read = stored::decode_state(self.engine(), place, &bytes);
        read.map(|()| state).map_err(|why| Fault::unreadable_checkpoint(&why))
    }

    /// Like [`restored`](Self::restored), for bytes of [`Actor::checkpoint`] in a format of your own.
    /// `decode` can deserialise the references in them.
    ///
    /// # Errors
    /// Returns the error of `decode`.
    pub fn restored_with<S, E>(
        &mut self,
        decode: impl FnOnce(&[u8]) -> Result<S, E>,
    ) -> Result<Option<S>, E> {
        let bytes = self.take_restored();
        bytes.map(|bytes| stored::restoring(self.engine(), || decode(&bytes))).transpose()
    }

    /// Takes a checkpoint after the current message, and returns its sequence number. In an actor that stores every
    /// change, answers wait for it.
    pub fn checkpoint_now(&mut self) -> u64 {
        self.checkpoint.wanted = true;
        if matches!(A::STORING, Storing::EveryChange | Storing::WithoutState) {
            self.begin_change();
        }
        self.cold().checkpoints + 1
    }

    /// Delivers `notice(sequence)` each time the supervisor has stored a checkpoint of this run,
    /// which then survives the loss of this node, unless this node has the only copy.
    pub fn on_checkpoint_stored(
        &mut self,
        mut notice: impl FnMut(u64) -> A::Msg + Send + Sync + 'static,
    ) {
        self.cold().on_stored =
            Some(Box::new(move |sequence, slot| fill(slot, || notice(sequence))));
    }

    /// Delivers `notice(error)` each time a checkpoint of this run is refused or lost. A checkpoint that is
    /// superseded by a newer one before it is stored is not reported.
    pub fn on_checkpoint_failed(
        &mut self,
        notice: impl Fn(CheckpointError) -> A::Msg + Send + Sync + 'static,
    ) {
        let (cell, epoch) = (Arc::downgrade(&self.cell), self.epoch());
        let notice = Arc::new(notice);
        self.receipts().report_to(Arc::new(move |error| {
            let Some(cell) = cell.upgrade() else { return };
            let notice = notice.clone();
            let make = move |slot: &mut dyn Any| fill(slot, || notice(error));
            cell.signal_run(epoch, Signal::NotStored(Box::new(make)));
        }));
    }

    /// Takes a checkpoint after the current message, and answers `reply` with `value` once it is stored. The
    /// actor handles further messages in the meantime.
    ///
    /// The checkpoint is stored on the node of the supervisor, and on several nodes if the tree is on the
    /// cluster and has replicas.
    ///
    /// If it is [refused or lost](Self::on_checkpoint_failed), the call fails with
    /// [`CallError::Unknown`](crate::CallError::Unknown): the change may be in memory, but may not survive.
    ///
    /// # Examples
    /// ```
    /// # use mobula_actors::{Actor, Context, Fault, Reply};
    /// # struct Tickets(u64);
    /// # impl Actor for Tickets {
    /// #     type Args = ();
    /// #     type Msg = Reply<u64>;
    /// #     async fn start((): (), _: &mut Context<Self>) -> Result<Self, Fault> { Ok(Self(0)) }
    /// async fn handle(&mut self, reply: Reply<u64>, ctx: &mut Context<Self>) -> Result<(), Fault> {
    ///     self.0 += 1;
    ///     ctx.reply_when_stored(reply, self.0); // a restart cannot issue this number again
    ///     Ok(())
    /// }
    /// # }
    /// ```
    pub fn reply_when_stored<T: Send + 'static>(&mut self, reply: Reply<T>, value: T) {
        let sequence = self.checkpoint_now();
        self.begin_change();
        // The answer of `call_once` is part of that checkpoint, and its keeper holds it back.
        if self.checkpoint.follows_reminder && reply.is_detached() {
            return reply.send(value);
        }
        self.receipts().defer(sequence, reply.into_output(value));
        if !self.checkpoint.kept {
            self.checkpoint_failed(CheckpointError::Unsupervised);
        }
    }

    pub(super) fn receipts(&mut self) -> &Arc<Receipts> {
        let cell = &self.cell;
        self.cold.get_or_insert_default().receipts.get_or_insert_with(|| {
            let runtime = cell.engine().runtime().clone();
            let epoch = cell.epoch();
            let cell = Arc::downgrade(cell);
            let retry = move || {
                cell.upgrade().inspect(|cell| cell.signal_run(epoch, Signal::Checkpoint));
            };
            Arc::new(Receipts::new(runtime, Box::new(retry)))
        })
    }

    fn tracks_checkpoints(&self) -> bool {
        self.cold.as_ref().is_some_and(|cold| cold.receipts.is_some())
    }

    fn checkpoint_failed(&mut self, error: CheckpointError) {
        report_not_stored(self.id(), std::any::type_name::<A>(), &error);
        if let Some(receipts) = &self.cold().receipts {
            receipts.fail(error);
        }
    }
}

/// Puts a message into `slot`, which is an `Option` of its type.
fn fill<M: 'static>(slot: &mut dyn Any, message: impl FnOnce() -> M) {
    if let Some(slot) = slot.downcast_mut::<Option<M>>() {
        *slot = Some(message());
    }
}

/// The schedule of the next checkpoint.
#[derive(Default)]
pub(crate) struct Checkpointing {
    messages: u16,
    pub(crate) wanted: bool,
    /// Answers and publications wait for the changes of this run.
    pub(super) has_gate: bool,
    /// They wait for a change that no checkpoint has yet.
    pub(crate) is_changed: bool,
    /// The current message is a reminder or comes from `call_once`, and the next checkpoint records that.
    pub(crate) follows_reminder: bool,
    /// The current message does not count towards the next checkpoint.
    pub(crate) skipped: bool,
    /// Whether a supervisor stores the checkpoints.
    pub(crate) kept: bool,
    /// When the next checkpoint is due, on the clock of the engine; 0 if there was no message since
    /// the last.
    pub(crate) due_ms: u32,
}

impl Checkpointing {
    pub(crate) fn new(kept: bool) -> Self {
        Self { kept, ..Self::default() }
    }

    /// Counts additional messages besides the current one.
    pub(crate) fn count(&mut self, messages: u32) {
        self.messages = self.messages.saturating_add(messages.try_into().unwrap_or(u16::MAX));
    }
}

/// Counts the current message, and takes a checkpoint if one is due.
pub(crate) fn after_message<A: Actor>(actor: &A, ctx: &mut Context<A>) {
    let skipped = std::mem::take(&mut ctx.checkpoint.skipped);
    if !skipped {
        ctx.checkpoint.count(1);
    }
    if ctx.checkpoint.wanted
        || u32::from(ctx.checkpoint.messages) >= CHECKPOINT_MESSAGES
        || (ctx.checkpoint.is_changed && ctx.has_gathered_enough())
    {
        take_checkpoint(actor, ctx);
    } else if ctx.checkpoint.due_ms == 0 && !skipped {
        let due = Moment::now() + CHECKPOINT_INTERVAL + LAG_MAX;
        ctx.checkpoint.due_ms = ctx.cell.engine().expiry_ms(due);
        wake_by(due);
    }
}

/// Takes a checkpoint if its time has come; otherwise sets the alarm again.
pub(crate) fn checkpoint_if_due<A: Actor>(actor: &A, ctx: &mut Context<A>) {
    let rest = ctx.cell.engine().until(ctx.checkpoint.due_ms);
    if !rest.is_zero() {
        // The alarm may have fired for another reason.
        return wake_by(Moment::now() + rest);
    }
    ctx.checkpoint.due_ms = 0;
    checkpoint_if_changed(actor, ctx);
}

/// Takes a checkpoint if there has been a message since the last one.
pub(crate) fn checkpoint_if_changed<A: Actor>(actor: &A, ctx: &mut Context<A>) {
    if ctx.checkpoint.messages > 0 {
        take_checkpoint(actor, ctx);
    }
}

/// Sends the state to the supervisor.
pub(crate) fn take_checkpoint<A: Actor>(actor: &A, ctx: &mut Context<A>) {
    try_checkpoint(actor, ctx, false);
}

/// Takes the checkpoint of a run that moves. Returns `false` if that has failed, and the run stays (DP-2).
pub(crate) fn take_last_checkpoint<A: Actor>(actor: &A, ctx: &mut Context<A>) -> bool {
    let cell = ctx.cell.clone();
    if !try_checkpoint(actor, ctx, true) && ctx.cold().stay(&cell) {
        report_stay(cell.id());
        return false;
    }
    report_dropped_pipes(cell.id(), ctx.cold().running_pipes());
    true
}

/// Returns what a checkpoint would have now. An actor without a supervisor keeps its state to itself.
#[cold]
pub(crate) fn present_state<A: Actor>(
    actor: Option<&A>,
    ctx: &Context<A>,
) -> Result<Bytes, CheckpointError> {
    let actor = actor.filter(|_| ctx.checkpoint.kept).ok_or(CheckpointError::Unsupervised)?;
    state_of(ctx.engine(), &|| actor.checkpoint(), CHECKPOINT_BYTES_MAX)
}

/// Takes the checkpoint that a start has asked for, or else notes the first state of a new key.
pub(crate) fn after_start<A: Actor>(actor: &A, ctx: &mut Context<A>) {
    if ctx.checkpoint.wanted {
        take_checkpoint(actor, ctx);
    } else if ctx.supervisor_watch().is_some_and(|watch| watch.is_blank())
        && let Ok(state) = present_state(Some(actor), ctx)
    {
        ctx.cold().first_state = Some(state);
    }
}

/// Returns `false` if the actor has a state that could not be sent.
fn try_checkpoint<A: Actor>(actor: &A, ctx: &mut Context<A>, is_last: bool) -> bool {
    let is_awaited = std::mem::take(&mut ctx.checkpoint.is_changed);
    let is_wanted = std::mem::take(&mut ctx.checkpoint.wanted) || is_awaited;
    ctx.checkpoint.messages = 0;
    ctx.checkpoint.follows_reminder = false;
    let Some(watch) = ctx.cell.supervision().map(|it| it.watch) else { return true };
    if ctx.is_deleting() {
        watch.delete(next_checkpoint(ctx).1);
        return true;
    }
    let max =
        if is_last || is_awaited { watch.checkpoint_bytes_max() } else { CHECKPOINT_BYTES_MAX };
    let state = state_of(ctx.engine(), &|| actor.checkpoint(), max)
        .and_then(|state| readable(ctx.engine(), Analysis::of_state::<A>, state));
    match state {
        Ok(state) => {
            // A key that has only been read leaves nothing behind.
            let is_first_state = ctx.cold().first_state.as_ref() == Some(&state);
            if is_wanted || !is_first_state || !watch.is_blank() {
                send_checkpoint(ctx, &*watch, state);
            }
        }
        Err(CheckpointError::NoState) if ctx.has_gate() => {
            let is_pending = ctx.receipts().pending(None).is_some();
            watch.has_no_state(is_pending.then(|| next_checkpoint(ctx).1));
        }
        Err(CheckpointError::NoState) => {
            watch.has_no_state(None);
            // Most actors take no checkpoints.
            if ctx.tracks_checkpoints() {
                ctx.checkpoint_failed(CheckpointError::NoState);
            }
        }
        Err(error) => {
            if is_awaited {
                let fault = Fault::new(format!("a change could not be stored: {error}"));
                ctx.stop_with(Exit::Failed(fault));
            }
            ctx.checkpoint_failed(error);
            return false;
        }
    }
    true
}

fn send_checkpoint<A: Actor>(ctx: &mut Context<A>, watch: &dyn Watch, state: Bytes) {
    ctx.cold().first_state = None;
    let (sequence, stored) = next_checkpoint(ctx);
    let notice =
        Notice::Checkpoint { actor: ctx.id(), epoch: ctx.epoch(), sequence, state, stored };
    match &ctx.cold().receipts {
        Some(receipts) => receipts.sending(|| watch.notice(notice)),
        None => watch.notice(notice),
    }
}

/// Returns the sequence number of a checkpoint that is about to be sent, and the function that confirms it.
fn next_checkpoint<A: Actor>(ctx: &mut Context<A>) -> (u64, Box<dyn FnOnce() + Send>) {
    let sequence = ctx.cold().checkpoints + 1;
    ctx.cold().checkpoints = sequence;
    let receipt = ctx.cold().receipts.clone().map(|receipts| receipts.issue(sequence));
    let listener = ctx.cold().on_stored.is_some().then(|| Arc::downgrade(&ctx.cell));
    let epoch = ctx.epoch();
    let stored = move || {
        if let Some(receipt) = receipt {
            receipt.confirm();
        }
        if let Some(cell) = listener.and_then(|cell| cell.upgrade()) {
            cell.signal_run(epoch, Signal::Stored(sequence));
        }
    };
    (sequence, Box::new(stored))
}

/// Refuses a state that the next run could not read, while the previous checkpoint is still there.
fn readable(
    engine: &Engine,
    analysis: fn(&Engine) -> Option<Arc<Analysis>>,
    state: Bytes,
) -> Result<Bytes, CheckpointError> {
    let unreadable =
        stored::names(&state).and_then(|named| analysis(engine)?.why_unreadable(engine, named));
    match unreadable {
        Some(why) => {
            Err(CheckpointError::Failed(Fault::new(format!("it could not be read again: {why}"))))
        }
        None => Ok(state),
    }
}

fn report_not_stored(actor: ActorId, kind: &str, error: &CheckpointError) {
    tracing::error!(target: "mobula::actors", %actor, kind, "a checkpoint was not stored: {error}");
}

fn report_stay(actor: ActorId) {
    tracing::error!(target: "mobula::actors", %actor, "an actor stays where it is, because it would lose its state");
}

fn report_dropped_pipes(actor: ActorId, pipes: usize) {
    if pipes > 0 {
        tracing::warn!(target: "mobula::actors", %actor, pipes, "an actor had to move before its pipes had ended");
    }
}

fn state_of(
    engine: &Engine,
    checkpoint: &dyn Fn() -> Option<Result<Bytes, Fault>>,
    max: usize,
) -> Result<Bytes, CheckpointError> {
    let state = stored::storing(engine, checkpoint).ok_or(CheckpointError::NoState)?;
    let state = state.map_err(CheckpointError::Failed)?;
    if state.len() > max {
        return Err(CheckpointError::TooLarge { bytes: state.len(), max });
    }
    Ok(state)
}
