//! Passes messages and signals to an actor that has started.
//!
//! Invariants:
//! - **ML-1** An actor yields after [`MESSAGES_PER_TURN`] messages.
//! - **ML-2** Expired calls are dropped and not handled.

use std::any::Any;
use std::future::{Future, poll_fn};
use std::mem::ManuallyDrop;
use std::pin::Pin;
use std::task::{Context as TaskContext, Poll};

use pin_project_lite::pin_project;
use tracing::{Instrument, Span};

use crate::actor::Actor;
use crate::carrier::BoxFuture;
use crate::cell::{Cell, Control, Envelope, Held, Metadata, Signal};
use crate::context::checkpoint::{
    after_message, checkpoint_if_changed, checkpoint_if_due, present_state, take_checkpoint,
    take_last_checkpoint,
};
use crate::context::gate::Gated;
use crate::context::{ColdState, Context};
use crate::error::Why;
use crate::exit::{Exit, Fault};
use crate::mailbox::{Consumer, Pop, Rest};
use crate::runtime::departure::{Departure, Step, Waiting};
use crate::runtime::run::{Running, stop_run};

/// The number of messages that an actor handles before it yields.
pub const MESSAGES_PER_TURN: u32 = 128;

/// A message to handle, a reason to look for one, or the end of the run.
type Next<M> = Result<Option<M>, Box<Exit>>;

/// Handles messages until the run ends, and then stops the actor.
#[expect(clippy::manual_async_fn, reason = "an `async fn` would store its argument twice")]
pub(super) fn message_loop<A: Actor>(
    mut run: Running<A>,
) -> impl Future<Output = Box<Exit>> + Send {
    // Inlined into the function that catches panics: unwinding each stack frame takes a microsecond.
    #[inline(always)]
    async move {
        let cell = run.ctx.cell.clone();
        let (mut claim, mut turn) = (None, 0);
        let exit = loop {
            claim = claim.or_else(|| cell.queue().consumer());
            // This fails only while another run uses the queue, which is impossible.
            let Some(consumer) = &mut claim else { break Box::new(Exit::Killed) };
            let message =
                if let Some(message) = next_message(&mut run.ctx, &cell, consumer, &mut turn) {
                    message
                } else {
                    match poll_fn(|cx| poll_idle(&mut run, &cell, consumer, &mut turn, cx)).await {
                        Ok(Some(notice)) => notice,
                        Ok(None) => continue,
                        Err(exit) => break exit,
                    }
                };
            // This keeps the message from being copied through the stack, which takes a fifth of the
            // time of a cast. Every branch below must `take` it, or it is leaked.
            let (message, take) = (ManuallyDrop::new(message), ManuallyDrop::into_inner);
            cell.count_handled(1);
            let Running { actor: Some(actor), ctx } = &mut run else {
                drop(take(message));
                break Box::new(Exit::Killed);
            };
            let claim = &mut claim;
            let exit = if ctx.has_origin() || ctx.has_gate() {
                Handling { handler: handle_boxed(actor, (take(message),), ctx), claim }.await
            } else {
                Handling { handler: actor.handle(take(message), ctx), claim }.await
            };
            if let Some(exit) = exit {
                break exit;
            }
            if let (true, Some(actor)) = (run.ctx.checkpoint.kept, &run.actor) {
                after_message(actor, &mut run.ctx);
            }
        };
        drop(claim.take());
        stop_run(&mut run, exit).await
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
    if *turn >= MESSAGES_PER_TURN || ctx.is_stopping() {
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
) -> Poll<Next<A::Msg>> {
    loop {
        // The turn ends here, or something else than a message follows (CH-1).
        if let (true, Some(actor)) = (ctx.checkpoint.is_changed, &*actor) {
            take_checkpoint(actor, ctx);
        }
        if let Some(exit) = ctx.take_stop() {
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
            match (&signal, &*actor) {
                // A reminder that fails must not undo the messages before it.
                (Signal::Reminder(_), Some(actor)) => checkpoint_if_changed(actor, ctx),
                (Signal::Checkpoint, Some(actor)) => take_checkpoint(actor, ctx),
                _ => {}
            }
            match signal {
                // A run that moves keeps its state for the next run, even if it is stopped meanwhile.
                Signal::Stop(exit)
                    if !exit.is_abnormal() && ctx.cold_ref().is_some_and(ColdState::is_moving) =>
                {
                    ctx.cold().depart(Departure::MoveNow, 0);
                    continue;
                }
                Signal::Stop(exit) => return Poll::Ready(Err(Box::new(exit))),
                Signal::ShowState(report) => {
                    report(present_state(actor.as_ref(), ctx));
                    continue;
                }
                signal => match handle_signal(ctx, signal) {
                    Some(message) => return Poll::Ready(Ok(Some(message))),
                    None => continue,
                },
            }
        }
        if cell.is_leaving_or_holding() || ctx.cold_ref().is_some_and(ColdState::is_departing) {
            *turn += 1;
            match depart(actor.as_ref(), ctx, consumer) {
                Some(Poll::Ready(Ok(None))) => continue,
                Some(next) => return next,
                None => {}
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

/// Takes the next step of a departure, or a message that an earlier step has held. The result is as
/// for `poll_idle`, or `None` to wait for a message as usual.
#[cold]
fn depart<A: Actor>(
    actor: Option<&A>,
    ctx: &mut Context<A>,
    consumer: &mut Consumer<'_, Envelope<A::Msg>>,
) -> Option<Poll<Next<A::Msg>>> {
    let cell = ctx.cell.clone();
    let mut mailbox = Mailbox { cell: &cell, consumer, stays_on_its_node: A::stays_on_its_node };
    Some(Poll::Ready(match ctx.cold().next_step(&cell, &mut mailbox) {
        Step::Handle(held) => Ok(held.typed().and_then(|envelope| admit(ctx, envelope))),
        Step::Again => Ok(None),
        Step::Wait => return Some(Poll::Pending),
        Step::Serve => return None,
        Step::End(Exit::Drained) if actor.is_some_and(|it| !take_last_checkpoint(it, ctx)) => {
            Ok(None)
        }
        Step::End(exit) => {
            if let Some(actor) = actor {
                checkpoint_if_changed(actor, ctx);
            }
            Err(Box::new(exit))
        }
    }))
}

struct Mailbox<'a, 'q, M> {
    cell: &'a Cell<M>,
    consumer: &'a mut Consumer<'q, Envelope<M>>,
    stays_on_its_node: fn(&M) -> bool,
}

impl<M: Send + 'static> Waiting for Mailbox<'_, '_, M> {
    fn len(&self) -> usize {
        self.cell.queue().len()
    }

    fn stays_on_its_node(&self, held: &Held) -> bool {
        held.message.downcast_ref().is_some_and(self.stays_on_its_node)
    }

    fn pop(&mut self) -> Option<Held> {
        loop {
            match self.consumer.pop() {
                Pop::Value(envelope) => return Some(Held::of(envelope)),
                Pop::Busy => std::thread::yield_now(),
                Pop::Empty => return None,
            }
        }
    }
}

/// Handles a signal, which can result in a message.
#[cold]
fn handle_signal<A: Actor>(ctx: &mut Context<A>, signal: Signal) -> Option<A::Msg> {
    let mut message = None::<A::Msg>;
    ctx.deadline_ms = 0;
    let is_receipt = matches!(signal, Signal::Stored(_) | Signal::NotStored(_));
    match signal {
        Signal::Reminder(make) => {
            make(&mut message);
            ctx.checkpoint.wanted |= message.is_some();
            ctx.checkpoint.follows_reminder = message.is_some();
        }
        Signal::Depart(how) => {
            let waiting = ctx.cell.backlog();
            ctx.cold().depart(how, waiting);
        }
        Signal::Probe(report) => report(ColdState::activity(ctx.cold_ref(), &ctx.cell)),
        signal => make_message(signal, ctx.cold_mut(), &mut message),
    }
    // This message must not cause another checkpoint, or there would be no end.
    ctx.checkpoint.skipped |= is_receipt && message.is_some();
    message
}

/// Stores the message that follows from a signal in `message`, which is an `Option` of its type.
fn make_message(signal: Signal, cold: Option<&mut ColdState>, message: &mut dyn Any) {
    match signal {
        Signal::Notice(make) | Signal::NotStored(make) => make(message),
        Signal::Stored(sequence) => {
            if let Some(notice) = cold.and_then(|cold| cold.on_stored.as_mut()) {
                notice(sequence, message);
            }
        }
        // A start never arrives during a run, and the callers handle the others.
        _ => {}
    }
}

/// Returns the credit of a message, and drops the message if it has expired (ML-2) or was for
/// another run (K-5).
#[inline(always)]
pub(crate) fn admit<A: Actor>(ctx: &mut Context<A>, envelope: Envelope<A::Msg>) -> Option<A::Msg> {
    let (message, metadata) = envelope.split();
    ctx.deadline_ms = 0;
    if !metadata.is_plain()
        && let Some(why) = refusal(ctx, metadata)
    {
        ctx.cell.discard(Envelope::new(message, 0), why);
        return None;
    }
    Some(message)
}

fn refusal<A: Actor>(ctx: &mut Context<A>, mut metadata: Metadata) -> Option<fn() -> Why> {
    let is_tick = metadata.is_tick();
    let why = if metadata.has_span() {
        ctx.refusal_traced(metadata)
    } else {
        let engine = ctx.cell.engine();
        metadata.return_credit(engine);
        ctx.deadline_ms = metadata.expiry_ms();
        metadata.refusal(ctx.epoch(), engine)
    };
    match why {
        None if is_tick => ctx.cold().ticks += 1,
        Some(why) if !is_tick => ctx.cell.report_dead_letters(why(), 1),
        _ => {}
    }
    why
}

/// Handles a message inside the gate of the run, and in a span that continues the trace of its sender. The tuple makes
/// the caller copy the message only in this case.
#[cold]
fn handle_boxed<'a, A: Actor>(
    actor: &'a mut A,
    (message,): (A::Msg,),
    ctx: &'a mut Context<A>,
) -> BoxFuture<'a, Result<(), Fault>> {
    let span = ctx.take_origin().map(|origin| origin.handling(&ctx.cell));
    let gate = ctx.gate_of_handler();
    instrumented(Box::pin(Gated { future: actor.handle(message, ctx), gate }), span)
}

fn instrumented(
    handler: BoxFuture<'_, Result<(), Fault>>,
    span: Option<Span>,
) -> BoxFuture<'_, Result<(), Fault>> {
    match span {
        Some(span) => Box::pin(handler.instrument(span)),
        None => handler,
    }
}

pin_project! {
    /// Polls a handler, and returns the exit if it fails. While it waits, the run releases its queue,
    /// so that senders see free capacity and the handler can take more messages (`Context::fill`).
    struct Handling<'a, C, H> {
        #[pin]
        handler: H,
        claim: &'a mut Option<C>,
    }
}

impl<C, H: Future<Output = Result<(), Fault>>> Future for Handling<'_, C, H> {
    type Output = Option<Box<Exit>>;

    #[inline(always)]
    fn poll(self: Pin<&mut Self>, cx: &mut TaskContext<'_>) -> Poll<Self::Output> {
        let this = self.project();
        let polled = this.handler.poll(cx);
        if polled.is_pending() {
            **this.claim = None;
        }
        polled.map(|result| result.err().map(|fault| Box::new(fault.exit())))
    }
}
