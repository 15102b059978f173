//! The keys of one kind that are in use on this node, each with a task.
//!
//! The first message for a key creates its inbox and its task. The task runs the key if it belongs
//! to this node, and forwards its messages if not. It ends when the inbox is empty.
//!
//! Invariants:
//! - **KT-1** Messages are added to an active inbox, and an idle key is removed, under the lock of
//!   the table. Unless the node stops, a message therefore finds a task that will see it, or starts
//!   one.

use std::collections::HashMap;
use std::fmt;
use std::panic::AssertUnwindSafe;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use futures::FutureExt;
use mobula_actors::carrier::BoxFuture;
use mobula_actors::id::NodeId;
use mobula_actors::{Engine, Fault, Protocol, SpawnBoxed, Why};
use mobula_node::Node;
use parking_lot::RwLock;
use tokio::runtime::Handle;
use tokio::sync::SetOnce;
use tokio::task::AbortHandle;
use tokio::time::sleep;

use super::inbox::{HostedKind, Inbox, OVERFLOW_MAX, Queued};
use super::mentions::Mentions;
use super::reference::forward;
use super::{Directory, Shard, may_host, shard_of};
use crate::limits::{VIEW_INTERVAL, WAITING_MAX};

/// The number of keys up to which the table is not worth shrinking.
const SPARE_KEYS: usize = 128;
/// One in so many casts for a full key makes its node hold back, so that all senders are told soon.
const CASTS_PER_REPORT: usize = 32;

/// Runs the keys of one kind.
pub trait Activate<M>: Send + Sync + 'static {
    /// Serves a key until it is idle or evicted. If work is left, this is called again.
    fn run<'a>(&'a self, key: &'a str, inbox: &'a Inbox<M>) -> BoxFuture<'a, ()>;

    /// Whether this node still serves a shard that the view assigns to another one.
    fn retains(&self, _shard: Shard) -> bool {
        false
    }

    /// Offers the messages of a key that is not served here to its owner, and leaves those that were not
    /// taken in the inbox. Returns `false` to have them sent like new messages, which is the default.
    fn pass_on<'a>(&'a self, _inbox: &'a Inbox<M>) -> BoxFuture<'a, bool> {
        Box::pin(std::future::ready(false))
    }
}

/// The active keys of a kind. A key has at most one activation on a node at a time.
pub struct Activations<M> {
    kind: Arc<HostedKind>,
    pub(super) table: RwLock<ActivationTable<M>>,
    started: SetOnce<Started<M>>,
    stopping: AtomicBool,
    pub(crate) mentions: Mentions,
}

pub(super) struct ActivationTable<M> {
    pub(super) active: HashMap<String, Activation<M>>,
    /// The number of entries of `active` in each shard.
    pub(super) in_shard: Vec<usize>,
    /// The keys whose shards have been handed over, by their hashes.
    pub(super) leaving: HashMap<u64, Vec<Activation<M>>>,
}

/// The inbox of a key, and the task that serves it.
pub(super) type Activation<M> = (Arc<Inbox<M>>, AbortHandle);

/// What `start` provides.
struct Started<M> {
    activate: Arc<dyn Activate<M>>,
    /// `None` without a node: all keys are local.
    directory: Option<Arc<Directory>>,
    runtime: Handle,
}

impl<M: Protocol> Activations<M> {
    /// Creates the table for the kind whose hosts have `label`.
    #[must_use]
    pub fn new(label: String) -> Arc<Self> {
        let kind = Arc::new(HostedKind { label, engine: OnceLock::new() });
        Arc::new(Self {
            kind,
            table: RwLock::default(),
            started: SetOnce::new(),
            stopping: AtomicBool::new(false),
            mentions: Mentions::default(),
        })
    }

    /// Begins to serve keys on the current runtime. Messages wait until then.
    ///
    /// # Errors
    /// Fails if the node could not publish its label, or if this was called before.
    pub fn start(
        self: &Arc<Self>,
        node: Option<&Node>,
        activate: Arc<dyn Activate<M>>,
    ) -> Result<(), Fault> {
        // A node lists itself first.
        let is_published =
            |node: &Node| node.members().first().is_none_or(|me| may_host(node, me, self.label()));
        if !node.is_none_or(is_published) {
            return Err(Fault::new(format!(
                "cannot publish that the node hosts {:?}: a node has at most 32 labels of 256 bytes \
                 each, and its kinds need one of them; give it fewer or shorter labels",
                self.label()
            )));
        }
        let directory = node.map(|node| Directory::of(node, self.label()));
        if let Some(directory) = &directory {
            let this = Arc::downgrade(self);
            let waiting = move |key: &str| this.upgrade().map_or(0, |this| this.waiting(key));
            directory.waiting.get_or_init(|| Box::new(waiting));
            Handle::current().spawn_boxed(self.clone().follow(directory.clone()));
        }
        let started = Started { activate, directory, runtime: Handle::current() };
        self.started.set(started).map_err(|_| Fault::new("the kind is already hosted"))
    }

    /// Returns the label of the hosts.
    pub fn label(&self) -> &str {
        &self.kind.label
    }

    /// Returns the number of active keys.
    pub fn count(&self) -> usize {
        let table = self.table.read();
        table.active.len() + table.leaving.len()
    }

    /// Activates a key if it belongs to this node, and makes it look for stored work. Returns
    /// whether a new activation was started.
    pub fn wake(self: &Arc<Self>, key: &str) -> bool {
        let is_new = !self.table.read().active.contains_key(key);
        self.is_local(shard_of(key)) && self.with_inbox(key, Inbox::wake).is_some() && is_new
    }

    /// Waits until all keys have moved away, or no other host is left to take them.
    pub async fn drained(&self) {
        let Some(directory) = self.started.get().and_then(|started| started.directory.as_ref())
        else {
            return;
        };
        while self.count() > 0 && !directory.view().staying.is_empty() {
            sleep(VIEW_INTERVAL).await;
        }
    }

    /// Refuses further messages and waits until all activations have finished their current work.
    pub async fn stop(&self) {
        self.stopping.store(true, Ordering::SeqCst);
        self.evict(|_| true);
        // Before `start`, the tasks of the keys only wait, and would never finish.
        while self.count() > 0 && self.started.initialized() {
            sleep(VIEW_INTERVAL).await;
        }
    }

    /// Aborts all activations.
    pub fn close(&self) {
        self.stopping.store(true, Ordering::SeqCst);
        let ActivationTable { active, leaving, .. } = std::mem::take(&mut *self.table.write());
        active
            .into_values()
            .chain(leaving.into_values().flatten())
            .for_each(|(_, task)| task.abort());
    }

    /// Asks the activations of some shards to return.
    pub fn evict(&self, is_leaving: impl Fn(Shard) -> bool) {
        // The function is called once for each shard, and before the table is locked.
        let leaving: Vec<bool> = (0..=Shard::MAX).map(is_leaving).collect();
        for (inbox, _) in self.table.read().active.values() {
            if leaving[usize::from(inbox.shard)] {
                inbox.set_evicted(true);
            }
        }
    }

    /// Queues a message.
    ///
    /// # Errors
    /// Returns it if the inbox of the key is full.
    pub fn push(
        self: &Arc<Self>,
        key: &str,
        message: M,
        deadline: Option<Instant>,
    ) -> Result<(), M> {
        self.push_within(WAITING_MAX, key, message, deadline).map(drop)
    }

    /// Queues a message of the node `sender`. A cast is taken even if its key is full, and slows that node down.
    pub(super) fn push_from(
        self: &Arc<Self>,
        sender: NodeId,
        key: &str,
        message: M,
        deadline: Option<Instant>,
    ) {
        match self.push_within(OVERFLOW_MAX, key, message, deadline) {
            Ok(waiting) if deadline.is_none() && waiting >= WAITING_MAX => {
                let directory = self.started.get().and_then(|it| it.directory.as_ref());
                if let Some(directory) = directory.filter(|_| waiting % CASTS_PER_REPORT == 0) {
                    directory.report_full(key, sender);
                }
            }
            Ok(_) => {}
            Err(refused) => {
                self.kind.report_lost(key, || Why::Full, usize::from(deadline.is_none()));
                mobula_actors::wire::discarding(|| Why::Full, || drop(refused));
            }
        }
    }

    fn waiting(&self, key: &str) -> usize {
        self.table.read().active.get(key).map_or(0, |(inbox, _)| inbox.len())
    }

    fn push_within(
        self: &Arc<Self>,
        casts_max: usize,
        key: &str,
        message: M,
        deadline: Option<Instant>,
    ) -> Result<usize, M> {
        // On a node that stops, `with_inbox` drops the closure with the message in it. `discarding`
        // gives the replies in that message their reason.
        let push = || self.with_inbox(key, |inbox| inbox.push(message, deadline, casts_max));
        mobula_actors::wire::discarding(|| Why::Unreachable, push).unwrap_or_else(|| {
            self.kind.report_lost(key, || Why::Stopped, 1);
            Ok(0)
        })
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::SeqCst)
    }

    pub(super) fn report_to(&self, engine: &Engine) {
        self.kind.engine.get_or_init(|| engine.clone());
    }

    /// Calls `change` with the inbox of a key (KT-1). Returns `None` if the node is stopping.
    pub(super) fn with_inbox<R>(
        self: &Arc<Self>,
        key: &str,
        change: impl FnOnce(&Inbox<M>) -> R,
    ) -> Option<R> {
        // Messages for different keys arrive on many threads, which must not wait for each other.
        if let Some((inbox, _)) = self.table.read().active.get(key) {
            return (!self.is_stopping()).then(|| change(inbox));
        }
        let mut table = self.table.write();
        (!self.is_stopping()).then(|| self.with_inbox_of(&mut table, key, change))
    }

    /// Like `with_inbox`, for a caller that has locked the table. Activates the key if necessary.
    pub(super) fn with_inbox_of<R>(
        self: &Arc<Self>,
        table: &mut ActivationTable<M>,
        key: &str,
        change: impl FnOnce(&Inbox<M>) -> R,
    ) -> R {
        if let Some((inbox, _)) = table.active.get(key) {
            return change(inbox);
        }
        let inbox = Arc::new(Inbox::new(self.kind.clone(), key));
        let result = change(&inbox);
        let runtime = self.started.get().map(|started| &started.runtime);
        let runtime = runtime.or_else(|| self.kind.engine.get().map(Engine::runtime));
        let runtime = runtime.map_or_else(Handle::current, Handle::clone);
        let task = runtime.spawn_boxed(self.clone().serve(inbox.clone()));
        table.in_shard[usize::from(inbox.shard)] += 1;
        table.active.insert(key.to_owned(), (inbox, task.abort_handle()));
        result
    }

    fn is_local(&self, shard: Shard) -> bool {
        self.started.get().is_some_and(|Started { activate, directory, .. }| {
            directory.as_ref().is_none_or(|directory| directory.owns(shard))
                || activate.retains(shard)
        })
    }

    /// The task of one key.
    async fn serve(self: Arc<Self>, inbox: Arc<Inbox<M>>) {
        let Started { activate, directory, .. } = self.started.wait().await;
        let key = &*inbox.key;
        while self.renew(&inbox) {
            if let Some(directory) = directory.as_ref().filter(|_| !self.runs_here(&inbox)) {
                Box::pin(self.forward_waiting(&**activate, directory, &inbox)).await;
            } else if AssertUnwindSafe(activate.run(key, &inbox)).catch_unwind().await.is_err() {
                tracing::error!(target: "mobula::keyed", kind = self.label(), key, "an activation panicked");
                inbox.reject(|| Why::Restarted);
            }
        }
    }

    fn runs_here(&self, inbox: &Inbox<M>) -> bool {
        !inbox.is_leaving() && self.is_local(inbox.shard)
    }

    /// Prepares the inbox for another activation, or removes the key if there is nothing to do (KT-1).
    /// Returns whether the task goes on.
    fn renew(&self, inbox: &Arc<Inbox<M>>) -> bool {
        let mut table = self.table.write();
        // A leaving key stays listed until its messages have been passed on, because the next owner
        // waits for as long as it is listed.
        if inbox.is_leaving() {
            // The next owner looks for stored work itself.
            inbox.take_wake();
            let has_work = inbox.has_work();
            if !has_work {
                table.forget_leaver(inbox);
            }
            return has_work;
        }
        if self.is_stopping() || !inbox.has_work() {
            if table.active.remove(&*inbox.key).is_some() {
                table.in_shard[usize::from(inbox.shard)] -= 1;
            }
            // After a burst of keys, the table must not keep memory for those that sleep.
            if table.active.capacity() > 8 * table.active.len().max(SPARE_KEYS) {
                table.active.shrink_to_fit();
            }
            return false;
        }
        // Both flags were meant for the previous activation.
        inbox.take_wake();
        inbox.set_evicted(false);
        true
    }

    /// Sends the messages of a key that is not served here to its owner.
    async fn forward_waiting(
        &self,
        activate: &dyn Activate<M>,
        directory: &Directory,
        inbox: &Inbox<M>,
    ) {
        // Without a pause, two nodes with different views would pass messages back and forth.
        sleep(VIEW_INTERVAL).await;
        // A host sees no owners until it has joined. A message that it sent on could return behind later messages.
        let is_joining = directory.view().hosts.is_empty() && directory.node().is_some();
        if is_joining || self.runs_here(inbox) {
            return;
        }
        inbox.reject_calls_once(&Why::Moving, |_| true);
        if activate.pass_on(inbox).await {
            return;
        }
        // The messages go one by one, and the groups cannot go with them. The key may return to
        // this node during any of the waits.
        inbox.take_groups();
        for _ in 0..inbox.len() {
            if !self.runs_here(inbox)
                && let Some(Queued { message, deadline, .. }) = inbox.pop()
                && let Err(why) = forward(directory, &inbox.key, message, deadline).await
            {
                inbox.report_lost(|| why, 1);
            }
        }
    }

    /// Evicts the keys that a change of the view has moved, until the node ends.
    async fn follow(self: Arc<Self>, directory: Arc<Directory>) {
        let (mut changes, mut seen) = (directory.changes(), Arc::default());
        while changes.changed().await.is_ok() {
            let has_changed = !Arc::ptr_eq(&std::mem::replace(&mut seen, directory.view()), &seen);
            if has_changed && self.count() > 0 {
                self.evict(|shard| !self.is_local(shard));
            }
        }
        self.close();
    }
}

impl<M> Default for ActivationTable<M> {
    fn default() -> Self {
        Self {
            active: HashMap::new(),
            in_shard: vec![0; usize::from(Shard::MAX) + 1],
            leaving: HashMap::new(),
        }
    }
}

impl<M> fmt::Debug for Activations<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Activations({})", self.kind.label)
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::time::Duration;

    use mobula_actors::protocol;
    use mobula_net::{ClusterKey, Identity};
    use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

    use super::*;

    #[derive(serde::Serialize, serde::Deserialize)]
    struct Number(u32);
    protocol!(Number = "test.number/1");

    impl Activate<Number> for UnboundedSender<u32> {
        fn run<'a>(&'a self, _: &'a str, inbox: &'a Inbox<Number>) -> BoxFuture<'a, ()> {
            std::iter::from_fn(|| inbox.try_next()).for_each(|it| self.send(it.0).unwrap());
            Box::pin(async {})
        }
    }

    #[tokio::test]
    async fn messages_that_reach_a_host_before_it_has_joined_keep_their_order() {
        let (key, silent_seed) = (Identity::generate(), TcpListener::bind("127.0.0.1:0").unwrap());
        let builder = Node::builder()
            .members(ClusterKey::generate().admit(key.peer_key(), Duration::from_hours(1)))
            .key(key)
            .listen("127.0.0.1:0")
            .join([silent_seed.local_addr().unwrap().to_string()])
            .join_timeout(Duration::from_secs(1));
        let (activations, (sender, mut handled)) =
            (Activations::new("numbers".into()), unbounded_channel());
        let node = crate::sharding::host(builder, &activations).start().await.unwrap();
        activations.start(Some(&node), Arc::new(sender)).unwrap();
        for number in 0..3 {
            assert!(activations.push("anna", Number(number), None).is_ok());
        }
        for number in 0..3 {
            let next = tokio::time::timeout(Duration::from_secs(60), handled.recv());
            assert_eq!(next.await, Ok(Some(number)));
        }
    }
}
