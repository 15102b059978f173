//! The place where a result, or the current location of an actor, is published.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

use crate::background::Background;
use crate::error::TaskError;
use crate::protocol::{CancelMode, Referent, Resolved};
use crate::value::Value;

/// A cell and the future that fills it, which is cancelled when this is dropped.
#[derive(Debug)]
pub(crate) struct Source {
    cell: Arc<Cell>,
    producer: Producer,
}

#[derive(Debug)]
enum Producer {
    None,
    Own(Background),
    /// It fills other cells as well, so it learns of a cancellation from its publisher.
    Shared {
        _task: Arc<Background>,
    },
    /// A call to an actor, which goes on without a reader.
    Call {
        _interest: Interest,
    },
}

/// Says that somebody waits for an actor. The receiver learns when the last clone has been dropped.
pub(crate) type Waiter = Arc<oneshot::Sender<()>>;

/// Tells a cell when its source has been dropped.
#[derive(Debug)]
struct Interest(Arc<Cell>);

/// The writing side of a cell. Readers never wait for a publisher that is gone.
#[derive(Debug)]
pub(crate) struct Publisher(Arc<Cell>);

#[derive(Debug, Default)]
struct Cell {
    state: Mutex<State>,
    changed: Notify,
}

#[derive(Debug, Default)]
struct State {
    /// An error is final. A referent is withdrawn when a reader finds it lost.
    current: Option<Result<Referent, TaskError>>,
    version: u32,
    /// Why there will be no further version.
    sealed: Option<&'static str>,
    cancel_mode: CancelMode,
    /// For an actor, the last crash among the other children of its supervisor.
    sibling_crash: Option<Arc<String>>,
    /// For an actor of `mobula.ray` that can restart, the cause of its last crash.
    crash: Option<Arc<String>>,
    /// For a call, kept while it is both unfinished and wanted.
    waiter: Option<Waiter>,
    is_unwanted: bool,
}

impl Source {
    pub(crate) fn new() -> (Arc<Self>, Publisher) {
        let cell = Arc::<Cell>::default();
        (Arc::new(Self { cell: cell.clone(), producer: Producer::None }), Publisher(cell))
    }

    /// The result of a call, which keeps `waiter` until it is published or dropped.
    pub(crate) fn of_call(waiter: Waiter) -> (Arc<Self>, Publisher) {
        let state = State { waiter: Some(waiter), ..State::default() };
        let cell = Arc::new(Cell { state: state.into(), changed: Notify::new() });
        let producer = Producer::Call { _interest: Interest(cell.clone()) };
        (Arc::new(Self { cell: cell.clone(), producer }), Publisher(cell))
    }

    pub(crate) fn spawn<F>(produce: impl FnOnce(Publisher) -> F) -> Arc<Self>
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let cell = Arc::<Cell>::default();
        let producer = Producer::Own(Background::spawn(produce(Publisher(cell.clone()))));
        Arc::new(Self { cell, producer })
    }

    /// Like `spawn` for several cells. The future is cancelled when all of them are dropped.
    pub(crate) fn spawn_several<F>(
        count: usize,
        produce: impl FnOnce(Vec<Publisher>) -> F,
    ) -> Vec<Arc<Self>>
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let cells: Vec<Arc<Cell>> = (0..count).map(|_| Arc::default()).collect();
        let task =
            Arc::new(Background::spawn(produce(cells.iter().cloned().map(Publisher).collect())));
        let source = |cell| Self { cell, producer: Producer::Shared { _task: task.clone() } };
        cells.into_iter().map(source).map(Arc::new).collect()
    }

    pub(crate) fn ready(result: Result<Value, TaskError>) -> Arc<Self> {
        let (source, publisher) = Self::new();
        publisher.publish(result.map(Referent::Value));
        source
    }

    /// Returns a source with the same cell, which does not keep the producer alive.
    pub(crate) fn weak(&self) -> Arc<Self> {
        Arc::new(Self { cell: self.cell.clone(), producer: Producer::None })
    }

    /// Waits for a version after `stale`. Naming the current version reports it as lost.
    pub(crate) async fn resolve(&self, stale: u32) -> Resolved {
        if stale > 0 {
            self.cell.update(|state| {
                let is_lost = state.version == stale && state.sealed.is_none();
                state.current.take_if(|current| is_lost && current.is_ok())
            });
        }
        let newer = |state: &State| match &state.current {
            Some(Err(error)) => Some(Err(error.clone())),
            Some(Ok(referent)) if state.version > stale => {
                Some(Ok((state.version, referent.clone())))
            }
            _ => state.sealed.map(|why| Err(TaskError::Lost(why.to_owned()))),
        };
        self.cell.until(newer).await
    }

    /// Cancels an unfinished task, or ends an actor.
    pub(crate) fn cancel(&self, mode: CancelMode) {
        let is_cancelled = self.cell.update(|state| {
            let is_open = matches!(state.current, None | Some(Ok(Referent::Supervised(_))));
            if is_open {
                state.current = Some(Err(TaskError::Cancelled));
                state.cancel_mode = mode;
            }
            is_open
        });
        if let (Producer::Own(producer), true) = (&self.producer, is_cancelled) {
            producer.abort();
        }
    }

    pub(crate) fn is_cancelled(&self) -> bool {
        matches!(self.cell.state.lock().current, Some(Err(TaskError::Cancelled)))
    }

    pub(crate) fn cancel_mode(&self) -> CancelMode {
        self.cell.state.lock().cancel_mode
    }

    /// Whether its task or its actor has ended.
    pub(crate) fn has_ended(&self) -> bool {
        matches!(self.cell.state.lock().current, Some(Err(_) | Ok(Referent::Value(_))))
    }

    pub(crate) fn sibling_crash(&self) -> Option<Arc<String>> {
        self.cell.state.lock().sibling_crash.clone()
    }

    pub(crate) fn set_sibling_crash(&self, crash: Option<Arc<String>>) {
        self.cell.state.lock().sibling_crash = crash;
    }

    pub(crate) fn note_crash(&self, cause: String) {
        self.cell.update(|state| state.crash = Some(Arc::new(cause)));
    }

    /// Waits until a crash is noted, and returns its cause.
    pub(crate) async fn crashed(&self) -> Arc<String> {
        self.cell.until(|state| state.crash.clone()).await
    }

    /// Waits until the cell holds an error.
    pub(crate) async fn failed(&self) {
        self.cell.failed().await;
    }
}

impl Publisher {
    pub(crate) fn publish(&self, result: Result<Referent, TaskError>) {
        self.update_unless_failed(|state| {
            state.version += 1;
            (state.current.replace(result), state.waiter.take())
        });
    }

    /// Like [`Source::weak`].
    pub(crate) fn reader(&self) -> Source {
        Source { cell: self.0.clone(), producer: Producer::None }
    }

    /// Waits until a reader has reported the current version as lost.
    pub(crate) async fn lost(&self) {
        self.0.until(|state| state.current.is_none().then_some(())).await;
    }

    pub(crate) async fn cancelled(&self) {
        self.0.failed().await;
    }

    /// Waits until the source of a call has been dropped.
    pub(crate) async fn unwanted(&self) {
        self.0.until(|state| state.is_unwanted.then_some(())).await;
    }

    pub(crate) fn is_unwanted(&self) -> bool {
        self.0.state.lock().is_unwanted
    }

    /// Gives the reason why a lost value will not be replaced.
    pub(crate) fn seal(self, why: &'static str) {
        self.0.state.lock().sealed = Some(why);
    }

    fn update_unless_failed<R>(&self, change: impl FnOnce(&mut State) -> R) {
        self.0.update(|state| (!matches!(state.current, Some(Err(_)))).then(|| change(state)));
    }
}

impl Drop for Publisher {
    fn drop(&mut self) {
        self.0.update(|state| {
            if state.version == 0 {
                state.current.get_or_insert(Err(TaskError::Stopped));
            }
            state.sealed.get_or_insert(
                "it was stored with `put` or returned by an actor whose call cannot run again",
            );
            state.waiter.take()
        });
    }
}

impl Drop for Interest {
    fn drop(&mut self) {
        self.0.update(|state| {
            state.is_unwanted = true;
            state.waiter.take()
        });
    }
}

impl Cell {
    /// Returns the result of `change`, so that replaced values are dropped outside the lock.
    fn update<R>(&self, change: impl FnOnce(&mut State) -> R) -> R {
        let result = change(&mut self.state.lock());
        self.changed.notify_waiters();
        result
    }

    async fn until<R>(&self, check: impl Fn(&State) -> Option<R>) -> R {
        loop {
            let changed = self.changed.notified();
            if let Some(found) = check(&self.state.lock()) {
                return found;
            }
            changed.await;
        }
    }

    async fn failed(&self) {
        self.until(|state| matches!(state.current, Some(Err(_))).then_some(())).await;
    }
}
