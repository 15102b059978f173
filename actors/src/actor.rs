//! The traits of actors.

use std::future::Future;

use bytes::Bytes;

use crate::context::Context;
use crate::context::changes::Storing;
use crate::exit::{Exit, Fault};
use crate::settings::Run;
use crate::spec::Spec;
use crate::wire::arguments::NamedArguments;
use crate::wire::stored::encode_state;
use crate::wire::{Protocol, Wire};

/// The type of the state of an actor that saves none.
#[derive(Debug, serde::Serialize, serde::Deserialize)]
pub struct NoState;

/// A type that owns its state and handles one message at a time.
///
/// A panic or an error ends the run of the actor, but never the node. The state of the actor is
/// dropped first, then its monitors are notified.
///
/// # Examples
/// ```
/// use mobula_actors::{Actor, Context, Engine, Fault, Reply};
///
/// enum CounterMsg {
///     Add(i64),
///     Get(Reply<i64>),
/// }
///
/// struct Counter(i64);
///
/// impl Actor for Counter {
///     type Args = i64;
///     type Msg = CounterMsg;
///
///     async fn start(count: i64, _: &mut Context<Self>) -> Result<Self, Fault> {
///         Ok(Self(count))
///     }
///
///     async fn handle(&mut self, msg: CounterMsg, _: &mut Context<Self>) -> Result<(), Fault> {
///         match msg {
///             CounterMsg::Add(n) => self.0 += n,
///             CounterMsg::Get(reply) => reply.send(self.0),
///         }
///         Ok(())
///     }
/// }
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let engine = Engine::new(1, tokio::runtime::Handle::current());
/// let counter = engine.spawn(Counter::spec(1)).await?;
/// counter.cast(CounterMsg::Add(5))?;
/// assert_eq!(counter.call(CounterMsg::Get).await?, 6);
/// # Ok(())
/// # }
/// ```
pub trait Actor: Sized + Send + 'static {
    /// The arguments of `start`. They must be `Clone` for children that are restarted.
    type Args: Send + 'static;
    /// The messages of the actor, usually a plain enum.
    type Msg: Send + 'static;
    /// The default for where the actor runs; its spec can override it.
    const RUN: Run = Run::Task;
    /// Whether the task is boxed, which saves code and costs one allocation for each actor.
    ///
    /// Internals: no promise of stability.
    #[doc(hidden)]
    const IS_BOXED: bool = false;
    /// Which changes are stored before anybody sees them.
    ///
    /// Internals: no promise of stability.
    #[doc(hidden)]
    const STORING: Storing = Storing::Periodically;

    /// Returns the type under which pages and metrics list the actor, if that is not its Rust type. It is for a
    /// type that stands for others, as one does for all Python classes. A node keeps 1,024 such names.
    fn shown_as(_: &Self::Args) -> Option<&str> {
        None
    }

    /// Creates the actor. Messages wait in the mailbox until this returns.
    ///
    /// # Errors
    /// If this returns a fault, the spawn fails with it.
    fn start(
        args: Self::Args,
        ctx: &mut Context<Self>,
    ) -> impl Future<Output = Result<Self, Fault>> + Send;

    /// Handles one message.
    ///
    /// # Errors
    /// A fault ends the run with [`Exit::Failed`].
    fn handle(
        &mut self,
        msg: Self::Msg,
        ctx: &mut Context<Self>,
    ) -> impl Future<Output = Result<(), Fault>> + Send;

    /// Returns the state from which the next run should start, or `None` (the default) if there is none.
    /// [`Context::restored`] gives it back. Called on supervised and keyed actors every 1,000 messages,
    /// 10 s after a message, after [`Context::checkpoint_now`], and before they move or sleep. So a crash undoes the
    /// latest changes, unless they were answered with [`Context::reply_when_stored`].
    ///
    /// The state is stored with the names of its fields, so the next run may be of a version of the
    /// program that has further fields with `#[serde(default)]`, or fewer. It can contain references.
    ///
    /// # Examples
    /// ```
    /// # use mobula_actors::{Actor, Context, Engine, Fault, Reply, Wire};
    /// # use serde::{Deserialize, Serialize};
    /// #[derive(Default, Serialize, Deserialize)]
    /// struct Total {
    ///     cents: u64,
    /// }
    ///
    /// impl Actor for Total {
    ///     type Args = ();
    /// #   type Msg = Reply<u64>;
    ///
    ///     async fn start(_: (), ctx: &mut Context<Self>) -> Result<Self, Fault> {
    ///         Ok(ctx.restored()?.unwrap_or_default())
    ///     }
    ///
    /// #   async fn handle(&mut self, reply: Reply<u64>, _: &mut Context<Self>) -> Result<(), Fault> {
    /// #       reply.send(self.cents);
    /// #       Ok(())
    /// #   }
    ///     fn saved_state(&self) -> Option<&impl Wire> {
    ///         Some(self)
    ///     }
    /// }
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let engine = Engine::new(1, tokio::runtime::Handle::current());
    /// # assert_eq!(engine.spawn(Total::spec(())).await?.call(|reply| reply).await?, 0);
    /// # Ok(())
    /// # }
    /// ```
    fn saved_state(&self) -> Option<&impl Wire> {
        None::<&NoState>
    }

    /// Returns the [state](Self::saved_state) as bytes. Implement this instead of that method for a format
    /// of your own. [`Context::restored`] then decodes the bytes with postcard, which has no names, so it
    /// cannot tell whether their type has changed.
    ///
    /// A fault is logged as an error, and the actor neither moves nor sleeps until it has a checkpoint.
    fn checkpoint(&self) -> Option<Result<Bytes, Fault>> {
        self.saved_state().map(|state| encode_state(&state))
    }

    /// Called when the run ends in an orderly way. Not called after a panic, a fault or a kill:
    /// clean up in `Drop` instead.
    fn stop(self, exit: &Exit) -> impl Future<Output = ()> + Send {
        let _ = exit;
        async {}
    }

    /// Like [`stop`](Self::stop), which it calls by default, for an actor that needs its context there. The last
    /// checkpoint has been taken, and the timers and pipes that it starts end with the run.
    fn stop_with_context(
        self,
        exit: &Exit,
        ctx: &mut Context<Self>,
    ) -> impl Future<Output = ()> + Send {
        let _ = ctx;
        self.stop(exit)
    }

    /// Whether a message cannot be serialised, so that a run handles it before it moves (DP-4).
    ///
    /// Internals: no promise of stability.
    #[doc(hidden)]
    fn stays_on_its_node(_: &Self::Msg) -> bool {
        false
    }

    /// Describes an actor of this type that starts with `args`.
    fn spec(args: Self::Args) -> Spec<Self> {
        Spec::new(args)
    }
}

/// An actor type that other nodes can start. It has a stable name and serialisable arguments.
///
/// Implement it with [`kind!`](crate::kind):
///
/// ```
/// # use mobula_actors::{Actor, Context, Fault, Reply, kind, protocol};
/// # #[derive(serde::Serialize, serde::Deserialize)]
/// # struct Ping(Reply<()>);
/// # protocol!(Ping = "shop.ping/1");
/// struct Echo;
/// # impl Actor for Echo {
/// #     type Args = ();
/// #     type Msg = Ping;
/// #     async fn start(_: (), _: &mut Context<Self>) -> Result<Self, Fault> { Ok(Echo) }
/// #     async fn handle(&mut self, ping: Ping, _: &mut Context<Self>) -> Result<(), Fault> {
/// #         ping.0.send(());
/// #         Ok(())
/// #     }
/// # }
/// kind!(Echo = "shop.echo");
///
/// let spec = Echo::spec(()).anywhere();
/// ```
///
/// Without a kind, an actor can only start on its own node. The compiler names the missing line:
///
/// ```compile_fail
/// # use mobula_actors::{Actor, Context, Fault, Reply, kind, protocol};
/// # #[derive(serde::Serialize, serde::Deserialize)]
/// # struct Ping(Reply<()>);
/// # protocol!(Ping = "shop.ping/1");
/// struct Echo;
/// # impl Actor for Echo {
/// #     type Args = ();
/// #     type Msg = Ping;
/// #     async fn start(_: (), _: &mut Context<Self>) -> Result<Self, Fault> { Ok(Echo) }
/// #     async fn handle(&mut self, ping: Ping, _: &mut Context<Self>) -> Result<(), Fault> {
/// #         ping.0.send(());
/// #         Ok(())
/// #     }
/// # }
/// let spec = Echo::spec(()).anywhere();
/// ```
#[diagnostic::on_unimplemented(
    message = "`{Self}` has no kind, so it cannot be started on another node",
    note = "derive `Serialize` and `Deserialize` for its arguments and give its attribute a `kind = \"name\"`, or with the trait add `kind!({Self} = \"name\");`"
)]
pub trait Kind: Actor<Args: Wire, Msg: Protocol> {
    /// The name by which other nodes refer to this actor type.
    const NAME: &'static str;

    /// The names of its arguments, if it has several.
    ///
    /// Internals: no promise of stability.
    #[doc(hidden)]
    const NAMED_ARGUMENTS: Option<NamedArguments<Self::Args>> = None;

    /// Whether a run that has a checkpoint ignores its arguments.
    ///
    /// Internals: no promise of stability.
    #[doc(hidden)]
    const IS_RESTORED_WHOLE: bool = false;

    /// Whether the attribute would save its fields, but cannot because they lack `Serialize` or `Deserialize`.
    ///
    /// Internals: no promise of stability.
    #[doc(hidden)]
    #[must_use]
    fn lacks_serde() -> bool {
        false
    }

    /// Returns the kind for these arguments, for an actor type that stands for several kinds.
    fn kind(args: &Self::Args) -> &'static str {
        let _ = args;
        Self::NAME
    }
}

/// Gives an actor type a stable name, by which other nodes can start it:
/// `kind!(Counter = "shop.counter");`
#[macro_export]
macro_rules! kind {
    ($actor:ty = $name:literal) => {
        impl $crate::Kind for $actor {
            const NAME: &'static str = $name;
        }
    };
}
