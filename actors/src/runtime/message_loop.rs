//! Passes messages and signals to an actor that has started.
//!
//! Invariants:
//! - **ML-1** An actor yields after [`MESSAGES_PER_TURN`] messages.
//! - **ML-2** Expired calls are dropped and not handled.
//! - **ML-3** A kill takes effect at the next await point of the handler, which is dropped and never
//!   continues.

use std::future::{Future, poll_fn};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::{Pin, pin};
use std::task::{Context as TaskContext, Poll};

use tracing::{Span, debug};

use crate::actor::Actor;
use crate::cell::{Cell, Envelope, Metadata, Signal};
use crate::context::Context;
use crate::context::checkpoint::{after_message, checkpoint_if_due};
use crate::error::Why;
use crate::exit::{Exit, Fault};
use crate::mailbox::{Consumer, Rest};

/// The number of messages that an actor handles before it yields.
pub const MESSAGES_PER_TURN: u32 = 128;

/// The state of a run. A panic in the actor's destructor, even during another panic, neither ends the
/// node nor hides why the run ended.
pub(super) struct Running<A: Actor> {
    /// `None` once it was passed to `stop`.
    pub(super) actor: Option<A>,
    pub(super) ctx: Context<A>,
}

impl<A: Actor> Drop for Running<A> {
    fn drop(&mut self) {
        let actor = self.actor.take();
        if catch_unwind(AssertUnwindSafe(|| drop(actor))).is_err() {
            debug!(actor = std::any::type_name::<A>(), "the state panicked while it was dropped");
        }
    }
}

/// Handles messages until the run ends.
#[expect(clippy::manual_async_fn, reason = "its arguments must not be kept twice, see `run_actor`")]
pub(super) fn message_loop<A: Actor>(
    run: &mut Running<A>,
    cell: &Cell<A::Msg>,
) -> impl Future<Output = Box<Exit>> + Send {
    async move {
        // This fails only while another run uses the queue, which is impossible.
        let mut claim = cell.queue().consumer();
        let mut turn = 0;
        while let Some(consumer) = &mut claim {
            let message =
                if let Some(message) = next_message(&mut run.ctx, cell, consumer, &mut turn) {
                    message
                } else {
                    match poll_fn(|cx| poll_idle(run, cell, consumer, &mut turn, cx)).await {
                        Ok(Some(notice)) => notice,
                        Ok(None) => continue,
                        Err(exit) => return exit,
                    }
                };
            cell.count_handled(1);
            let Running { actor: Some(actor), ctx } = run else { break };
            let span = ctx.take_origin().map(|origin| origin.handling(cell));
            let exit = handle(cell, &mut claim, span, pin!(actor.handle(message, ctx))).await;
            if let Some(exit) = exit {
                return exit;
            }
            if claim.is_none() {
                claim = cell.queue().consumer();
            }
            if let (true, Some(actor)) = (run.ctx.checkpoint.kept, &run.actor) {
                after_message(actor, &mut run.ctx);
            }
        }
        Box::new(Exit::Killed)
    }
}

/// Returns the next message if no other work is pending.
#[inline(always)]
fn next_message<A: Actor>(
    ctx: &mut Context<A>,
    cell: &Cell<A::Msg>,
    consumer: &mut Consumer<'_, Envelope<A::Msg>>,
    turn: &mut u32,
) -> Option<A::Msg> {
    if *turn >= MESSAGES_PER_TURN || ctx.stop.is_some() {
        return None;
    }
    let envelope = cell.next_message(consumer)?;
    *turn += 1;
    admit(ctx, envelope)
}

/// Handles everything except messages, and waits for a message. Returns `Ok(None)` to check for
/// messages again, `Ok(Some)` if a signal resulted in a message, and `Err` when the run ends.
#[inline(never)]
fn poll_idle<A: Actor>(
    Running { actor, ctx }: &mut Running<A>,
    cell: &Cell<A::Msg>,
    consumer: &mut Consumer<'_, Envelope<A::Msg>>,
    turn: &mut u32,
    cx: &TaskContext<'_>,
) -> Poll<Result<Option<A::Msg>, Box<Exit>>> {
    cell.register_waker(cx);
    loop {
        if let Some(exit) = ctx.stop.take() {
            return Poll::Ready(Err(exit));
        }
        if let (1.., Some(actor)) = (ctx.checkpoint.due_ms, &*actor) {
            checkpoint_if_due(actor, ctx);
        }
        if *turn >= MESSAGES_PER_TURN {
            *turn = 0;
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        if cell.is_killed() {
            return Poll::Ready(Err(cell.kill_exit()));
        }
        if let Some(signal) = cell.take_signal() {
            *turn += 1;
            match signal {
                Signal::Stop(exit) => return Poll::Ready(Err(Box::new(exit))),
                signal => match handle_signal(ctx, signal) {
                    Some(message) => return Poll::Ready(Ok(Some(message))),
                    None => continue,
                },
            }
        }
        match consumer.rest() {
            Rest::Awake => return Poll::Ready(Ok(None)),
            Rest::Asleep => return Poll::Pending,
            Rest::Busy => {
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
        }
    }
}

/// Handles a signal, which can result in a message.
#[cold]
fn handle_signal<A: Actor>(ctx: &mut Context<A>, signal: Signal<A::Msg>) -> Option<A::Msg> {
    match signal {
        Signal::Notice(notice) => Some(notice()),
        Signal::Stored(sequence) => {
            let message = ctx.cold().on_stored.as_mut().map(|notice| notice(sequence));
            // This message must not cause another checkpoint, or there would be no end.
            ctx.checkpoint.skipped |= message.is_some();
            message
        }
        // A stop is handled by the caller, and a start never arrives during a run.
        Signal::Stop(_) | Signal::Start(_) => None,
    }
}

/// Returns the credit of a message, and drops the message if it has expired (ML-2) or was for
/// another run (K-5).
#[inline(always)]
pub(crate) fn admit<A: Actor>(ctx: &mut Context<A>, envelope: Envelope<A::Msg>) -> Option<A::Msg> {
    let (message, metadata) = envelope.split();
    if !metadata.is_plain()
        && let Some(why) = refusal(ctx, metadata)
    {
        ctx.cell.discard(Envelope::new(message, 0), why);
        return None;
    }
    Some(message)
}

fn refusal<A: Actor>(ctx: &mut Context<A>, mut metadata: Metadata) -> Option<fn() -> Why> {
    let engine = ctx.cell.engine();
    let origin = metadata.origin(engine);
    metadata.return_credit(engine);
    let why = metadata.refusal(ctx.epoch(), engine);
    ctx.deadline_ms = metadata.expiry_ms();
    if let (None, Some(origin)) = (why, origin) {
        ctx.keep_origin(origin);
    }
    why
}

/// Polls a handler until it completes or is killed (ML-3), and returns the exit if the run ends. When
/// it waits, the run releases its queue, so that senders see free capacity and the handler can take
/// more messages (`Context::fill`).
fn handle<M: Send + 'static>(
    cell: &Cell<M>,
    claim: &mut Option<Consumer<'_, Envelope<M>>>,
    span: Option<Box<Span>>,
    mut handler: Pin<&mut impl Future<Output = Result<(), Fault>>>,
) -> impl Future<Output = Option<Box<Exit>>> {
    poll_fn(move |cx| {
        if cell.is_killed() {
            return Poll::Ready(Some(cell.kill_exit()));
        }
        let _inside = span.as_deref().map(Span::enter);
        match handler.as_mut().poll(cx) {
            Poll::Ready(Ok(())) => Poll::Ready(None),
            Poll::Ready(Err(fault)) => Poll::Ready(Some(Box::new(fault.exit()))),
            Poll::Pending => {
                *claim = None;
                Poll::Pending
            }
        }
    })
}
