//! What the code that `#[mobula::actor]` writes needs. Internal: no promise of stability.
//!
//! A macro sees names and not types. So where it has to tell types apart, it calls a method that several
//! implementations offer, and the compiler takes the first that applies: an inherent method comes before one of
//! a trait, and a method of `T` before one of `&T`.

use std::fmt::Debug;
use std::future::{Future, poll_fn};
use std::marker::PhantomData;
use std::pin::pin;
use std::task::Poll;

use futures_core::Stream;
pub use serde;

use crate::actor::Actor;
pub use crate::actor::NoState;
use crate::context::Context;
pub use crate::context::changes::{Storing, begin_change, store_earlier_changes};
use crate::exit::Fault;
use crate::messages::deadline::DEADLINE_MAX;
use crate::messages::reply::Reply;
use crate::messages::stream::StreamSender;
use crate::wire::Wire;
pub use crate::wire::arguments::NamedArguments;

/// Saves and restores a `T` if serde can, and otherwise does nothing.
#[derive(Debug)]
pub struct StateOf<T>(pub PhantomData<T>);

impl<T: Wire> StateOf<T> {
    pub const IS_SAVED: bool = true;

    pub fn saved(state: &T) -> Option<&T> {
        Some(state)
    }

    pub fn restored<A: Actor>(ctx: &mut Context<A>) -> Result<Option<T>, Fault> {
        ctx.restored()
    }
}

pub trait Unsaved<T> {
    const IS_SAVED: bool = false;

    fn saved(_: &T) -> Option<&NoState> {
        None
    }

    fn restored<A: Actor>(_: &mut Context<A>) -> Result<Option<T>, Fault> {
        Ok(None)
    }
}

impl<T> Unsaved<T> for StateOf<T> {}

/// With the next two traits, this finds a state that is not saved, and warns if it has one half of serde. It is
/// called on a `&&&StateOf`.
pub trait WithBothHalves {
    fn lacks_serde(&self) -> bool {
        false
    }
}

impl<T: Wire> WithBothHalves for &&StateOf<T> {}

pub trait WithOneHalf {
    #[deprecated(
        note = "this actor derives `Serialize` without `Deserialize`, so it loses its state when it restarts or \
                moves: derive both, or add the option `no_checkpoints`"
    )]
    fn lacks_serde(&self) -> bool {
        true
    }
}

impl<T: serde::Serialize> WithOneHalf for &StateOf<T> {}

pub trait WithoutSerde {
    fn lacks_serde(&self) -> bool;
}

impl<T> WithoutSerde for StateOf<T> {
    /// A type without fields has nothing to lose.
    fn lacks_serde(&self) -> bool {
        size_of::<T>() > 0
    }
}

/// A state that a method with `#[stored]` can store.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be stored",
    label = "this needs a checkpoint",
    note = "derive `Serialize` and `Deserialize` for it, or name the field to save with the option `state = field`"
)]
pub trait Storable {}

#[diagnostic::do_not_recommend]
impl<T: Wire> Storable for T {}

pub fn assert_storable<T: Storable>() {}

/// The arguments of an actor that starts from a value of its own type. Unlike `Args = A`, this bound has an error of
/// its own.
#[diagnostic::on_unimplemented(
    message = "`{A}` is made by its `fn new`, so it cannot start from a value",
    label = "pass `{A}::spec(..)` with the arguments of `new`"
)]
pub trait FirstState<A> {
    fn of(actor: A) -> Self;
}

#[diagnostic::do_not_recommend]
impl<A> FirstState<A> for A {
    fn of(actor: A) -> Self {
        actor
    }
}

/// Returns the future or the stream of a method. If it borrows, the error then says that `self` escapes.
#[inline(always)]
pub fn assert_owned<F: 'static>(work: F) -> F {
    work
}

/// Returns the future of a method. If it is not `Send`, the error is then at that method.
#[inline(always)]
pub fn assert_send<F: Future + Send>(future: F) -> F {
    future
}

/// What a method returns if nobody waits for its value.
#[diagnostic::on_unimplemented(
    message = "nobody would get this `{Self}`",
    label = "return nothing or a `Result<(), Fault>`"
)]
pub trait Finished {
    fn finished(self) -> Result<(), Fault>;
}

impl Finished for () {
    #[inline(always)]
    fn finished(self) -> Result<(), Fault> {
        Ok(())
    }
}

impl<E: Into<Fault>> Finished for Result<(), E> {
    #[inline(always)]
    fn finished(self) -> Result<(), Fault> {
        self.map_err(Into::into)
    }
}

/// Decides whether the error of a `#[one_way]` method or a `#[subscriber]` that returns a `T` ends the run.
#[derive(Debug)]
pub struct Unanswered<T>(PhantomData<T>);

impl Unanswered<Result<(), Fault>> {
    #[inline(always)]
    pub fn judge<A: Actor>(fault: Fault, _: &str, _: &Context<A>) -> Result<(), Fault> {
        Err(fault)
    }
}

pub trait JudgeOwnError {
    /// Only a crash repeats a reminder, and only a new process replaces a lost device.
    fn judge<A: Actor>(error: Fault, method: &str, ctx: &Context<A>) -> Result<(), Fault> {
        if ctx.checkpoint.follows_reminder || error.has_lost_device() {
            return Err(error);
        }
        report_unheard(method, &error);
        Ok(())
    }
}

impl<T> JudgeOwnError for Unanswered<T> {}

/// Says whether a method that returns a `T` can end the run with its answer.
#[derive(Debug)]
pub struct Returning<T>(PhantomData<T>);

impl<T> Returning<Result<T, Fault>> {
    pub const CAN_CRASH: bool = true;
}

pub trait Harmless {
    const CAN_CRASH: bool = false;
}

impl<T> Harmless for Returning<T> {}

/// Answers with a fault. That ends the run, so no checkpoint follows for which the answer could wait.
#[cold]
pub fn send_fault<T: Send + 'static>(reply: Reply<T>, fault: T) {
    reply.send_at_once(fault);
}

/// The answer of a method. `check` returns its fault, and logs any other error that no caller gets.
#[derive(Debug)]
pub struct Answer<'a, T> {
    pub value: &'a T,
    pub reply: &'a Reply<T>,
    pub method: &'static str,
}

impl<T> Answer<'_, Result<T, Fault>> {
    #[inline(always)]
    pub fn check(self) -> Result<(), Fault> {
        self.value.as_ref().map(drop).map_err(Fault::clone)
    }
}

pub trait CheckResult {
    fn check(self) -> Result<(), Fault>;
}

impl<T: Send + 'static, E: Debug + Send + 'static> CheckResult for Answer<'_, Result<T, E>> {
    #[inline(always)]
    fn check(self) -> Result<(), Fault> {
        if let (Err(error), true) = (self.value, self.reply.is_unwanted()) {
            report_unheard(self.method, error);
        }
        Ok(())
    }
}

pub trait CheckValue: Sized {
    #[inline(always)]
    fn check(self) -> Result<(), Fault> {
        Ok(())
    }
}

impl<T> CheckValue for &Answer<'_, T> {}

/// Runs `work` as a [pipe](Context::pipe) without a result. A fault ends the run.
pub fn run_beside<A: Actor>(
    ctx: &mut Context<A>,
    work: impl Future<Output = Result<(), Fault>> + Send + 'static,
) {
    ctx.run_beside(Box::pin(work));
}

/// Sends all items, for as long as the caller is there.
pub async fn forward<T: Send + 'static>(
    items: impl Stream<Item = T>,
    mut sender: StreamSender<T>,
) -> Result<(), Fault> {
    let mut items = pin!(items);
    loop {
        let next = {
            let mut abandoned = pin!(sender.abandoned());
            let next = poll_fn(|cx| match abandoned.as_mut().poll(cx) {
                Poll::Ready(()) => Poll::Ready(None),
                Poll::Pending => items.as_mut().poll_next(cx),
            });
            next.await
        };
        let Some(item) = next else { break };
        if sender.send(item).timeout(DEADLINE_MAX).await.is_err() {
            return Ok(());
        }
    }
    sender.finish();
    Ok(())
}

#[cold]
fn report_unheard(method: &str, error: &dyn Debug) {
    tracing::warn!(target: "mobula::actors", method, ?error, "a method that was cast has failed");
}
