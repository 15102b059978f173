//! Whether a node is ready, and the one order in which it shuts down.
//!
//! 1. It reports that it is not ready.
//! 2. Its [entrances](Entrance) close, and finish their open requests.
//! 3. It is drained.
//! 4. The actors that remain handle their waiting messages.
//! 5. It stops.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{fmt, io};

use futures::future::join_all;
use mobula_actors::carrier::BoxFuture;
use parking_lot::Mutex;
use thiserror::Error;
use tokio::sync::{OnceCell, watch};

use crate::rejoin::Rejoin;
use crate::{Node, WeakNode};

/// How long actors and tasks get to leave a node that shuts down, unless it is told otherwise.
pub const DRAIN_TIMEOUT_DEFAULT: Duration = Duration::from_secs(30);

/// A way for clients outside the cluster to reach a node, such as an HTTP listener.
pub trait Entrance: Send + Sync + 'static {
    /// Whether it can answer requests. This must not block.
    fn is_ready(&self) -> bool;

    /// Whether it has closed, and has no open requests. The node then forgets it.
    fn is_closed(&self) -> bool;

    /// Accepts no more requests, and returns when the open requests have ended. It may be called again.
    fn close(&self) -> BoxFuture<'_, ()>;

    /// What it waits for while it is not ready.
    ///
    /// Internals: no promise of stability.
    #[doc(hidden)]
    fn obstacle(&self) -> Option<Obstacle> {
        None
    }
}

/// Something that has to start before a node is ready.
///
/// Internals: no promise of stability.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Obstacle {
    /// For example "the service chat".
    pub subject: String,
    /// Why its last attempt has failed.
    pub cause: Option<String>,
    /// How many attempts in a row have failed.
    pub failures: u32,
}

impl Obstacle {
    #[must_use]
    pub fn new(subject: String) -> Self {
        Self { subject, cause: None, failures: 0 }
    }

    /// Notes the failure of an attempt, or with `None` its success.
    pub fn note(&mut self, cause: Option<String>) {
        self.failures = if cause.is_some() { self.failures.saturating_add(1) } else { 0 };
        self.cause = cause;
    }
}

/// Why [`Node::shut_down_on_signal`] has returned without a shutdown.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum ShutdownError {
    /// See [`Node::fenced`].
    #[error("the cluster has declared this node dead: restart it")]
    Fenced,
    /// The handlers for SIGTERM and SIGINT could not be installed.
    #[error("cannot wait for signals: {0}")]
    Signal(#[from] io::Error),
}

/// Keeps a node from being ready until this is dropped; see [`Node::not_ready`].
#[must_use = "dropping it makes the node ready"]
pub struct NotReady(WeakNode);

#[derive(Default)]
pub(crate) struct Lifecycle {
    entrances: Mutex<Vec<Arc<dyn Entrance>>>,
    /// What extensions require for readiness.
    pub(crate) conditions: Mutex<Vec<fn(&Node) -> bool>>,
    /// The number of [`NotReady`] values.
    holds: watch::Sender<usize>,
    is_stopping: AtomicBool,
    /// Whether a shutdown was requested. It has a receiver for each caller that waits for that.
    requested: watch::Sender<bool>,
    /// Whether such a caller has begun the shutdown.
    is_handled: AtomicBool,
    stopped: OnceCell<()>,
    pub(crate) rejoin: Rejoin,
}

impl Node {
    /// Shuts the node down without losing a request: it stops being [ready](Self::is_ready), its
    /// entrances finish their open requests, it is [drained](Self::drain), the actors that remain
    /// handle their waiting messages and run their `stop` hooks, and it [stops](Self::stop). What is not
    /// done after `drain_timeout` is cut short and logged. Several callers share one shutdown.
    ///
    /// # Cancel safety
    /// The node stays in the step that it has reached. Call [`stop`](Self::stop) to skip the rest.
    pub async fn shut_down(&self, drain_timeout: Duration) {
        self.0.lifecycle.is_stopping.store(true, Ordering::SeqCst);
        self.0.lifecycle.stopped.get_or_init(|| self.shut_down_in_order(drain_timeout)).await;
    }

    /// Waits for SIGTERM, Ctrl-C or [`request_shutdown`](Self::request_shutdown), and then
    /// [shuts down](Self::shut_down). A second signal skips to the stop.
    ///
    /// # Errors
    /// Returns [`ShutdownError`] if the cluster declares the node dead and it does not rejoin, or if
    /// signals cannot be received. The node has not been stopped then.
    ///
    /// # Cancel safety
    /// Dropping the future before the signal loses nothing, but signals no longer end the process.
    ///
    /// # Examples
    /// ```no_run
    /// use mobula_node::{Node, limits::DRAIN_TIMEOUT_DEFAULT};
    ///
    /// # async fn run() -> Result<(), Box<dyn std::error::Error>> {
    /// let node = Node::builder().start().await?;
    /// node.shut_down_on_signal(DRAIN_TIMEOUT_DEFAULT).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn shut_down_on_signal(&self, drain_timeout: Duration) -> Result<(), ShutdownError> {
        crate::builder::rehearsal::end();
        let lifecycle = &self.0.lifecycle;
        let (mut signals, mut requested) = (Signals::new()?, lifecycle.requested.subscribe());
        tokio::select! {
            biased;
            () = signals.next() => {}
            _ = requested.wait_for(|is_requested| *is_requested) => {}
            _ = lifecycle.rejoin.stays_out.wait() => return Err(ShutdownError::Fenced),
        }
        lifecycle.is_handled.store(true, Ordering::SeqCst);
        // The request that a signal has caused can arrive before the signal itself, which must not
        // count as a second one. A new listener sees only later signals.
        let mut signals = Signals::new()?;
        tokio::select! {
            () = self.shut_down(drain_timeout) => {}
            () = signals.next() => self.stop().await,
        }
        Ok(())
    }

    /// Makes [`shut_down_on_signal`](Self::shut_down_on_signal) act as on a signal. Returns whether
    /// the program has a call of it that does the shutdown.
    pub fn request_shutdown(&self) -> bool {
        let lifecycle = &self.0.lifecycle;
        lifecycle.requested.send_replace(true);
        lifecycle.requested.receiver_count() > 0 || lifecycle.is_handled.load(Ordering::SeqCst)
    }

    /// Makes an entrance count towards readiness, and closes it before a shutdown drains the node.
    pub fn add_entrance(&self, entrance: Arc<dyn Entrance>) {
        let mut entrances = self.0.lifecycle.entrances.lock();
        entrances.retain(|entrance| !entrance.is_closed());
        entrances.push(entrance);
    }

    /// Whether the node should get requests: it is not shutting down, draining or declared dead, its
    /// keys with `OnPartition::Wait` have a majority, and its entrances are ready. Before it has an entrance,
    /// [`not_ready`](Self::not_ready) decides.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        let lifecycle = &self.0.lifecycle;
        let conditions = lifecycle.conditions.lock().clone();
        if self.is_leaving() || self.is_fenced() || !conditions.iter().all(|holds| holds(self)) {
            return false;
        }
        let mut entrances = lifecycle.entrances.lock().clone();
        entrances.retain(|entrance| !entrance.is_closed());
        if entrances.is_empty() {
            return *lifecycle.holds.borrow() == 0;
        }
        entrances.iter().all(|entrance| entrance.is_ready())
    }

    /// Returns the obstacle that has failed most often, among the obstacles of the entrances that are not
    /// ready.
    ///
    /// Internals: no promise of stability.
    #[doc(hidden)]
    #[must_use]
    pub fn obstacle(&self) -> Option<Obstacle> {
        let entrances = self.0.lifecycle.entrances.lock().clone();
        let waiting = entrances.iter().filter(|it| !it.is_closed() && !it.is_ready());
        waiting.filter_map(|entrance| entrance.obstacle()).max_by_key(|it| it.failures)
    }

    /// Keeps the node from being ready while it prepares for requests, for example loads a model. This
    /// has no effect on a node that has an entrance, since requests already arrive there.
    pub fn not_ready(&self) -> NotReady {
        self.0.lifecycle.holds.send_modify(|holds| *holds += 1);
        NotReady(self.downgrade())
    }

    /// Waits until no value of [`not_ready`](Self::not_ready) is left.
    ///
    /// Internals: no promise of stability.
    #[doc(hidden)]
    pub async fn prepared(&self) {
        // The node itself has the sender.
        let _ = self.0.lifecycle.holds.subscribe().wait_for(|holds| *holds == 0).await;
    }

    /// Whether the other nodes have declared this node dead; see [`fenced`](Self::fenced).
    #[must_use]
    pub fn is_fenced(&self) -> bool {
        self.cluster().is_some_and(|cluster| cluster.peers.membership.is_fenced())
    }

    pub(crate) fn is_leaving(&self) -> bool {
        self.0.lifecycle.is_stopping.load(Ordering::SeqCst)
            || self.0.engine.is_stopping()
            || self.cluster().is_some_and(|cluster| cluster.hosting.is_draining())
    }

    pub(crate) fn is_asked_to_shut_down(&self) -> bool {
        *self.0.lifecycle.requested.borrow()
    }

    /// Boxed, so that it is not compiled again in each crate that awaits it.
    #[inline(never)]
    fn shut_down_in_order(&self, drain_timeout: Duration) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let entrances = self.0.lifecycle.entrances.lock().clone();
            join_all(entrances.iter().map(|entrance| entrance.close())).await;
            let deadline =
                tokio::time::Instant::now() + drain_timeout.min(mobula_actors::DEADLINE_MAX);
            if self.cluster().is_some() {
                let drained = self.drain(drain_timeout).await;
                tracing::info!(
                                    target: "mobula::node", moved = drained.moved, remaining = drained.left,
                                    "drained the node"
                );
            }
            self.stop_in_order(Some(deadline)).await;
        })
    }
}

impl Drop for NotReady {
    fn drop(&mut self) {
        if let Some(node) = self.0.upgrade() {
            node.0.lifecycle.holds.send_modify(|holds| *holds -= 1);
        }
    }
}

impl fmt::Debug for NotReady {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("NotReady")
    }
}

#[cfg(unix)]
struct Signals([tokio::signal::unix::Signal; 2]);

#[cfg(unix)]
impl Signals {
    fn new() -> io::Result<Self> {
        use tokio::signal::unix::{SignalKind, signal};
        Ok(Self([signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?]))
    }

    async fn next(&mut self) {
        let [terminate, interrupt] = &mut self.0;
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    }
}

#[cfg(windows)]
struct Signals(tokio::signal::windows::CtrlC);

#[cfg(windows)]
impl Signals {
    fn new() -> io::Result<Self> {
        tokio::signal::windows::ctrl_c().map(Self)
    }

    async fn next(&mut self) {
        self.0.recv().await;
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::SetOnce;

    use super::*;

    /// Has one open request until the test ends it.
    #[derive(Default)]
    struct Door {
        is_ready: AtomicBool,
        closing: SetOnce<()>,
        answered: SetOnce<()>,
    }

    impl Entrance for Door {
        fn is_ready(&self) -> bool {
            self.is_ready.load(Ordering::SeqCst)
        }

        fn is_closed(&self) -> bool {
            self.answered.initialized()
        }

        fn close(&self) -> BoxFuture<'_, ()> {
            self.closing.set(()).unwrap();
            Box::pin(async { *self.answered.wait().await })
        }
    }

    #[tokio::test]
    async fn a_node_is_ready_when_it_has_prepared_and_its_entrances_are() {
        let (node, door) = (Node::local(), Arc::new(Door::default()));
        let loading = node.not_ready();
        assert!(!node.is_ready());
        drop(loading);
        assert!(node.is_ready());
        node.add_entrance(door.clone());
        assert!(!node.is_ready());
        door.is_ready.store(true, Ordering::SeqCst);
        let _loading_another = node.not_ready();
        assert!(node.is_ready());
    }

    #[tokio::test]
    async fn requests_end_before_the_node_is_drained_and_callers_share_the_shutdown() {
        let node = Node::builder().start().await.unwrap();
        let door = Arc::new(Door { is_ready: true.into(), ..Door::default() });
        node.add_entrance(door.clone());
        let request = async {
            door.closing.wait().await;
            assert!(!node.is_ready() && !node.members()[0].draining);
            door.answered.set(()).unwrap();
        };
        tokio::join!(node.shut_down(Duration::ZERO), node.shut_down(Duration::ZERO), request);
        assert!(node.members()[0].draining);
    }
}
