//! `ActorRef<M>`, the address of an actor on any node.
//!
//! Invariants:
//! - **R-1** A reference stays valid when the actor is restarted or moved, and always reaches its
//!   current run.
//! - **R-2** `cast` never waits; a refused message is returned.
//! - **R-3** References neither keep an actor alive nor end it when they are dropped.

mod encoded;
pub(crate) mod exported;
pub(crate) mod keyed;

use std::borrow::Cow;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use crate::carrier::{Address, Carrier};
use crate::cell::{Cell, Control};
use crate::demand::{Near, Neighbour};
use crate::error::{Rejected, Why};
use crate::exit::Exit;
use crate::id::ActorId;
use crate::messages::call::Call;
use crate::messages::reply::{CallState, Reply};
use crate::messages::send::SendMessage;
use crate::monitor::{Monitor, OnDown};
use crate::reference::exported::ExportedCell;
use crate::wire::{Mode, NotPushed, Outgoing, Protocol, encode_message, is_built_in, push_message};

/// The address of an actor that takes messages of type `M`. It is cheap to clone, and has the same
/// type wherever the actor runs.
pub struct ActorRef<M>(pub(crate) Route<M>);

pub(crate) enum Route<M> {
    Local(Arc<Cell<M>>),
    Remote(Arc<RemoteActor<M>>),
    /// One of several actors, selected for each message. The box keeps a reference at two words.
    Routed(Arc<Box<dyn Router<M>>>),
}

/// Selects the target of each message.
pub(crate) trait Router<M>: Send + Sync + 'static {
    fn id(&self) -> ActorId;
    /// The target is never another router.
    fn choose(&self, message: &M) -> ActorRef<M>;
    /// Returns a cell that has ended, for operations without a message.
    fn nowhere(&self) -> Arc<Cell<M>>;
    /// Returns the key, if the router stands for one.
    fn key(&self) -> Option<&keyed::KeyAddress> {
        None
    }
    /// Ends the actor, if the router stands for a single one.
    fn end(&self, _exit: Exit, _kill: bool) {}
}

/// The route to an actor that may be on another node.
pub(crate) struct RemoteActor<M> {
    pub(crate) address: Address,
    pub(crate) carrier: Arc<dyn Carrier>,
    engine: crate::engine::Engine,
    /// The value of `Engine::exports_changes` when the actor was last found to be absent from this
    /// node.
    absent_at: AtomicU64,
    /// The receiver of the last message needed names.
    needs_names: AtomicBool,
    /// No `send` has succeeded yet, so the address may be of any age.
    is_untried: AtomicBool,
    pub(crate) encode: fn(&Arc<dyn Carrier>, &M, Mode) -> Result<Outgoing, Why>,
    push: Push<M>,
}

type Push<M> =
    fn(&Arc<dyn Carrier>, &Address, &M, Option<Instant>, &AtomicBool) -> Result<(), Box<NotPushed>>;

impl<M: Send + 'static> ActorRef<M> {
    /// Returns the id of the actor.
    #[must_use]
    pub fn id(&self) -> ActorId {
        match &self.0 {
            Route::Local(cell) => cell.id(),
            Route::Remote(remote) => remote.address.actor,
            Route::Routed(router) => router.id(),
        }
    }

    /// Sends a message without waiting. When this returns, the message is in the mailbox, or queued
    /// for the node of the actor.
    ///
    /// # Errors
    /// Returns the message and the reason; it was not handled.
    ///
    /// # Examples
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/docs/counter.rs"));
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let engine = Engine::new(1, tokio::runtime::Handle::current());
    /// let counter = engine.spawn(Counter::spec(0)).await?;
    /// if let Err(refused) = counter.cast(CounterMsg::Add(1)) {
    ///     println!("not counted: {}", refused.why);
    /// }
    /// # assert_eq!(counter.call(CounterMsg::Get).await?, 1);
    /// # Ok(())
    /// # }
    /// ```
    pub fn cast(&self, message: M) -> Result<(), Rejected<M>> {
        if let Route::Routed(router) = &self.0 {
            return router.choose(&message).cast(message);
        }
        match self.locate() {
            Ok(cell) => cell.cast(message),
            Err(remote) => {
                // The encoded form is dropped first, which takes back the replies in the message.
                let pushed = remote.push(&message, None).map_err(|refusal| refusal.why);
                pushed.map_err(|why| Rejected { message, why })
            }
        }
    }

    /// Sends a message, and waits for capacity if the mailbox is full. The message is sent
    /// immediately if possible, otherwise when the future is awaited (default timeout 5 s, see
    /// [`SendMessage::timeout`]). Sending to another node occasionally yields to other tasks.
    /// Waiting requires a tokio runtime with timers.
    ///
    /// # Errors
    /// Returns the message and the reason; it was not handled.
    ///
    /// # Cancel safety
    /// If the future is dropped while it waits, the message has not been sent.
    ///
    /// # Examples
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/docs/counter.rs"));
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let engine = Engine::new(1, tokio::runtime::Handle::current());
    /// let counter = engine.spawn(Counter::spec(0).mailbox(1)).await?;
    /// for n in 1..=100 {
    ///     counter.send(CounterMsg::Add(n)).await?; // waits while the mailbox is full
    /// }
    /// assert_eq!(counter.call(CounterMsg::Get).await?, 5_050);
    /// # Ok(())
    /// # }
    /// ```
    #[inline(always)]
    pub fn send(&self, message: M) -> SendMessage<M> {
        SendMessage::new(self, message)
    }

    /// Sends a request and waits for the answer (default timeout 5 s, see [`Call::timeout`]).
    /// `request` creates the message from a [`Reply`]; it can be the constructor of a variant or a
    /// closure.
    ///
    /// The message is sent when the call is first awaited. This requires a tokio runtime with
    /// timers.
    ///
    /// # Errors
    /// Returns `Rejected` if the message was not handled, and `Unknown` if it may have been.
    ///
    /// # Cancel safety
    /// If the future is dropped, the answer is discarded; the message may still be handled.
    ///
    /// # Examples
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/docs/counter.rs"));
    /// use std::time::Duration;
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let engine = Engine::new(1, tokio::runtime::Handle::current());
    /// let counter = engine.spawn(Counter::spec(7)).await?;
    /// let count = counter.call(CounterMsg::Get).timeout(Duration::from_secs(1)).await?;
    /// assert_eq!(count, 7);
    /// # Ok(())
    /// # }
    /// ```
    #[inline(always)]
    pub fn call<T: Send + 'static>(&self, request: impl FnOnce(Reply<T>) -> M) -> Call<M, T> {
        let mut target = self.clone();
        let (reply, slot) = Reply::pair(self.id());
        let mut message = request(reply);
        if let Route::Routed(_) = self.0 {
            (target, message) = resolve_call((target, message), slot.call_state());
        }
        Call::new(target, message, slot)
    }

    /// Delivers `message` ahead of waiting messages and beyond the capacity of the mailbox. Does
    /// nothing if the run has ended or the actor is on another node. The sender must limit the
    /// number of such messages.
    pub fn notify(&self, message: M) {
        if let Ok(cell) = self.locate() {
            cell.signal(cell.notice(move || message));
        }
    }

    /// Asks the actor to end after its current message. Waiting messages become dead letters, even
    /// those that were sent before; use [`drain`](Self::drain) to have them handled.
    ///
    /// # Examples
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/docs/counter.rs"));
    /// use mobula_actors::{CallError, Why};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let engine = Engine::new(1, tokio::runtime::Handle::current());
    /// let counter = engine.spawn(Counter::spec(0)).await?;
    /// counter.stop();
    /// let answer = counter.call(CounterMsg::Get).await;
    /// assert_eq!(answer, Err(CallError::Rejected(Why::Stopped)));
    /// # Ok(())
    /// # }
    /// ```
    pub fn stop(&self) {
        self.end(Exit::Shutdown, false);
    }

    /// Asks the actor to accept no more messages, to handle the waiting ones and its pipes, and to end.
    /// The future completes when its `stop` hook has run, and returns how the run has ended:
    /// [`Exit::Shutdown`] if all went well, and [`Exit::NoProc`] if there was no run. It has no time
    /// limit, and dropping it does not call the drain off.
    ///
    /// A permanent child is restarted by its supervisor, so later messages wait for its next run.
    ///
    /// # Examples
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/docs/counter.rs"));
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let engine = Engine::new(1, tokio::runtime::Handle::current());
    /// let counter = engine.spawn(Counter::spec(0)).await?;
    /// counter.cast(CounterMsg::Add(1))?;
    /// assert_eq!(counter.drain().await, mobula_actors::Exit::Shutdown);
    /// assert_eq!(counter.inspect().map(|it| it.handled), Some(1));
    /// # Ok(())
    /// # }
    /// ```
    pub fn drain(&self) -> impl Future<Output = Exit> + Send + use<M> {
        let (sender, ended) = tokio::sync::oneshot::channel();
        self.on_down(Box::new(move |down| drop(sender.send(down.exit))));
        match self.locate() {
            Ok(cell) => cell.depart(crate::Departure::Drain),
            Err(remote) => remote.carrier.drain(&remote.address),
        }
        async move { ended.await.unwrap_or(Exit::NoProc) }
    }

    /// Ends the actor at the next point where its handler waits. A keyed actor returns to its last checkpoint, and
    /// keeps its waiting messages.
    pub fn kill(&self) {
        self.end(Exit::Killed, true);
    }

    /// Kills the actor because a newer run has replaced it.
    pub fn fence(&self, newer: crate::id::Epoch) {
        self.end(Exit::Fenced(newer), true);
    }

    pub(crate) fn end(&self, exit: Exit, kill: bool) {
        match &self.0 {
            Route::Local(cell) if kill => cell.kill(exit),
            Route::Local(cell) => cell.stop(exit),
            Route::Remote(remote) => remote.carrier.stop(&remote.address, exit, kill),
            Route::Routed(router) => router.end(exit, kill),
        }
    }

    /// Calls `on_down` once when the current run ends, or immediately if there is none.
    pub fn on_down(&self, on_down: OnDown) {
        self.watch(Monitor { on_down, watcher: None });
    }

    /// Like [`ActorRef::on_down`], for a watcher that can be dropped earlier.
    pub fn watch(&self, monitor: Monitor) {
        match &self.0 {
            Route::Local(cell) => cell.watch(monitor),
            Route::Remote(remote) => remote.carrier.monitor(&remote.address, monitor),
            Route::Routed(router) => router.nowhere().watch(monitor),
        }
    }

    /// Returns the cell if the actor is on this node, otherwise the route to it.
    pub(crate) fn locate(&self) -> Result<Cow<'_, Arc<Cell<M>>>, &RemoteActor<M>> {
        match &self.0 {
            Route::Local(cell) => Ok(Cow::Borrowed(cell)),
            Route::Remote(remote) => remote.local_cell().map(Cow::Owned).ok_or(remote),
            Route::Routed(router) => Ok(Cow::Owned(router.nowhere())),
        }
    }

    /// Returns the cell of a single actor on this node.
    pub(crate) fn cell(&self) -> Option<Arc<Cell<M>>> {
        match &self.0 {
            Route::Local(cell) => Some(cell.clone()),
            Route::Remote(remote) => remote.local_cell(),
            Route::Routed(_) => None,
        }
    }

    /// Like [`ActorRef::locate`], for an owned reference.
    pub(crate) fn into_local(self) -> Result<Arc<Cell<M>>, Self> {
        match self.0 {
            Route::Local(cell) => Ok(cell),
            Route::Remote(ref remote) => remote.local_cell().ok_or(self),
            Route::Routed(ref router) => Ok(router.nowhere()),
        }
    }

    /// Returns the address that gets `message`: this one, or a member of the group it stands for.
    pub(crate) fn resolve(&self, message: &M) -> Self {
        match &self.0 {
            Route::Routed(router) => router.choose(message),
            _ => self.clone(),
        }
    }
}

/// Replaces a router with the actor that it chooses. The message is moved in and out: if it were
/// borrowed, every call would copy it through the stack.
#[cold]
#[inline(never)]
fn resolve_call<M: Send + 'static>(
    (router, message): (ActorRef<M>, M),
    call: &CallState,
) -> (ActorRef<M>, M) {
    let target = router.resolve(&message);
    call.set_target(target.id());
    (target, message)
}

impl<M: Protocol> ActorRef<M> {
    /// Creates a reference to an actor that can move between nodes. Used by supervisors and
    /// directories.
    #[inline(never)]
    #[must_use]
    pub fn at(engine: &crate::engine::Engine, carrier: Arc<dyn Carrier>, address: Address) -> Self {
        let engine = engine.clone();
        Self(Route::Remote(Arc::new(RemoteActor {
            address,
            carrier,
            engine,
            absent_at: AtomicU64::new(u64::MAX),
            needs_names: AtomicBool::new(false),
            // The parts of Mobula expect to lose a message.
            is_untried: AtomicBool::new(!is_built_in(M::NAME)),
            encode: encode_message::<M>,
            push: push_message::<M>,
        })))
    }

    /// Returns the location of the actor, and makes it reachable from other nodes. `None` for the
    /// address of a group, which cannot leave its node.
    #[must_use]
    pub fn address(&self, carrier: &Arc<dyn Carrier>) -> Option<Address> {
        let node = carrier.node();
        match &self.0 {
            Route::Local(cell) => {
                cell.engine().export(cell);
                let address = Address { actor: cell.id(), epoch: cell.epoch(), node, home: node };
                Some(carrier.present(&address))
            }
            Route::Remote(remote) => Some(carrier.present(&remote.address)),
            Route::Routed(_) => None,
        }
    }
}

impl<M: Send + 'static> RemoteActor<M> {
    /// Saves the first look into the export table, for an id that is never in there.
    fn note_absence(&self) {
        self.absent_at.store(self.engine.exports_changes(), Ordering::Relaxed);
    }

    /// Whether a `send` must go through [`Carrier::send`], which can check the address first.
    pub(crate) fn is_untried(&self) -> bool {
        self.is_untried.load(Ordering::Relaxed)
    }

    pub(crate) fn trust_address(&self) {
        self.is_untried.store(false, Ordering::Relaxed);
    }

    fn local_cell(&self) -> Option<Arc<Cell<M>>> {
        let at = self.engine.exports_changes();
        if self.absent_at.load(Ordering::Relaxed) == at {
            return None;
        }
        self.look_for_cell(at)
    }

    #[inline(never)]
    fn look_for_cell(&self, at: u64) -> Option<Arc<Cell<M>>> {
        let Some(inbound) = self.engine.exported(self.address.actor) else {
            self.absent_at.store(at, Ordering::Relaxed);
            return None;
        };
        inbound.as_any().downcast_ref::<ExportedCell<M>>().map(|exported| exported.0.clone())
    }

    /// Encodes a message and passes it to the carrier without waiting.
    pub(crate) fn push(
        &self,
        message: &M,
        deadline: Option<Instant>,
    ) -> Result<(), Box<NotPushed>> {
        (self.push)(&self.carrier, &self.address, message, deadline, &self.needs_names)
    }
}

impl<M: Send + 'static> Near for ActorRef<M> {
    fn neighbour(&self) -> Neighbour {
        let node = match &self.0 {
            Route::Remote(remote) => Some(remote.address.node),
            Route::Local(_) | Route::Routed(_) => None,
        };
        Neighbour { actor: Some(self.id()), node }
    }
}

impl<M> Clone for ActorRef<M> {
    fn clone(&self) -> Self {
        Self(match &self.0 {
            Route::Local(cell) => Route::Local(cell.clone()),
            Route::Remote(remote) => Route::Remote(remote.clone()),
            Route::Routed(router) => Route::Routed(router.clone()),
        })
    }
}

impl<M: Send + 'static> PartialEq for ActorRef<M> {
    fn eq(&self, other: &Self) -> bool {
        self.id() == other.id()
    }
}

impl<M: Send + 'static> Eq for ActorRef<M> {}

impl<M: Send + 'static> Hash for ActorRef<M> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.id().hash(state);
    }
}

impl<M: Send + 'static> fmt::Debug for ActorRef<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ActorRef({})", self.id())
    }
}
