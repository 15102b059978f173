//! Switches a class from the keys in memory to those in the journal, while the cluster runs.
//!
//! The first use of a class with the option *announces* it: the switch is written to the *register*, which is a key
//! in the journal, and every host is told. One host then moves all keys, as [`super::transfer`] describes, and notes
//! that in the register. Each step can be repeated, so after a crash the next host begins again.
//!
//! Invariants:
//! - **PJ-1** The register has a switch before any host acts on it. A host that starts reads the register and asks
//!   the other hosts before it serves a key in memory. It does without a database that was away when it started.
//! - **PJ-2** A host that knows of a switch runs no call of that class in memory, and no call reaches the journal
//!   until all hosts know.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{join_all, try_join_all};
use futures::{StreamExt, stream};
use mobula_actors::id::NodeId;
use mobula_actors::{ActorRef, CallError, DEADLINE_DEFAULT, Fault, Kind, Reply, SpawnBoxed};
use mobula_keyed::KeyedNode;
use mobula_keyed::journal::{Journals, KIND_PREFIX};
use mobula_keyed::limits::{RETRY_PAUSE, VIEW_INTERVAL};
use mobula_node::keys::{Directory, shard_of};
use mobula_node::{NoNode, Node, extension};
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;
use tokio::sync::{SetOnce, watch};
use tokio::time::{sleep, timeout};

use super::{InJournal, InMemory, KeyMsg};
use crate::actors::python::service::{ActorService, ActorServiceMsg, HostedKeys};
use crate::limits::{
    KEY_MOVE_TIMEOUT, KEY_MOVES_MAX, REGISTER_TIMEOUT, REPLACEMENT_GRACE, SWITCH_WAIT,
};
use crate::protocol::{REJOIN_PAUSE, is_permanent};

/// The key of the register. The keys of classes have a slash.
const REGISTER: &str = "classes";

pub(super) const NO_JOURNAL: &str = "its keys belong in a journal, but no lasting node has one: start the \
    nodes with `mobula node --journal`, or a private one with `mobula.init(journal=...)`";

/// The classes that have switched, and whether all their keys have moved. The register stores this as JSON.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Classes(BTreeMap<String, bool>);

/// What a host of keys knows about the switches.
#[derive(Default)]
pub(crate) struct Switches {
    pub(super) classes: watch::Sender<Classes>,
    has_read_register: SetOnce<()>,
    has_asked_others: SetOnce<()>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum SwitchRequest {
    /// Announces a class, and waits a moment for its keys to move.
    Begin(String, Reply<Result<(), String>>),
    /// Tells another host what this host knows, and returns what the other host knows.
    Exchange(Classes, Reply<Classes>),
    List(Reply<Classes>),
}

impl Classes {
    /// Returns the class of a key if it has switched, and whether all its keys have moved.
    pub(super) fn of(&self, key: &str) -> Option<(&str, bool)> {
        // The name of a class can contain slashes too.
        let names = key.match_indices('/').filter_map(|(end, _)| self.0.get_key_value(&key[..end]));
        names.map(|(name, has_moved)| (&**name, *has_moved)).max_by_key(|(_, has_moved)| *has_moved)
    }

    pub(super) fn has_moved(&self, key: &str) -> bool {
        self.of(key).is_some_and(|(_, has_moved)| has_moved)
    }

    pub(super) fn read(state: &[u8]) -> Result<Self, serde_json::Error> {
        if state.is_empty() { Ok(Self::default()) } else { serde_json::from_slice(state) }
    }

    pub(super) fn merge(&mut self, other: Self) {
        for (name, has_moved) in other.0 {
            *self.0.entry(name).or_default() |= has_moved;
        }
    }
}

/// Returns once the calls of a class may go to the journal (PJ-2).
pub(super) async fn begin(node: &Node, class: &str) -> Result<(), String> {
    let is_private = node.addresses().is_empty() && node.members().len() == 1;
    if is_private && ActorService::of(node).is_ok_and(|it| it.hosted_keys == HostedKeys::InMemory) {
        return Err(NO_JOURNAL.into());
    }
    let hosts = hosts::<InJournal>(node);
    let host = || service_on(node, hosts.view().owner(shard_of(REGISTER))?);
    let request = |reply| ActorServiceMsg::Switch(SwitchRequest::Begin(class.to_owned(), reply));
    while holds_soon(&hosts, || host().is_some()).await {
        if let Some(answer) = ask(host, request).await.map_err(|why| why.to_string())? {
            return answer;
        }
    }
    Err(NO_JOURNAL.into())
}

/// Returns the classes that have switched, without a database.
pub(super) async fn list(node: &Node) -> Result<Classes, Fault> {
    let hosts = hosts::<InMemory>(node);
    let host = || service_on(node, *hosts.view().hosts.first()?);
    let request = |reply| ActorServiceMsg::Switch(SwitchRequest::List(reply));
    while holds_soon(&hosts, || host().is_some()).await {
        if let Some(classes) = ask(host, request).await? {
            return Ok(classes);
        }
    }
    Err(Fault::new("no lasting node runs Python actors: start one with `mobula node`"))
}

/// Waits for a condition on a view, which is empty just after a node has joined, and while its only host is replaced.
async fn holds_soon(hosts: &Directory, holds: impl Fn() -> bool) -> bool {
    timeout(REPLACEMENT_GRACE, hosts.until(|_| holds())).await.is_ok() && holds()
}

/// Returns the class of a key if this host must no longer serve it in memory (PJ-2).
pub(super) async fn class_of(node: &Node, key: &str) -> Result<Option<String>, Fault> {
    let switches = ActorService::of(node)?.switches;
    if !switches.has_asked_others.initialized() {
        Box::pin(switches.informed(node)).await;
    }
    Ok(switches.classes.borrow().of(key).map(|(class, _)| class.to_owned()))
}

pub(super) fn hosts<A: Kind>(node: &Node) -> Arc<Directory> {
    Directory::of(node, &[KIND_PREFIX, A::NAME].concat())
}

/// Repeats a request until it is answered or refused for good. Returns `None` once it has no receiver.
pub(super) async fn ask<M: Send + 'static, T: Send + 'static>(
    receiver: impl Fn() -> Option<ActorRef<M>>,
    request: impl Fn(Reply<T>) -> M,
) -> Result<Option<T>, CallError> {
    while let Some(receiver) = receiver() {
        match receiver.call(&request).timeout(KEY_MOVE_TIMEOUT).await {
            Err(CallError::Rejected(why)) if is_permanent(&why) => {
                return Err(CallError::Rejected(why));
            }
            Err(_) => sleep(REJOIN_PAUSE).await,
            Ok(answer) => return Ok(Some(answer)),
        }
    }
    Ok(None)
}

impl Switches {
    /// Follows the switches for as long as the node runs, if it hosts keys.
    pub(crate) fn start(self: Arc<Self>, node: &Node) {
        let (started, journals) = (extension::started(node), Journals::of(extension::engine(node)));
        let (in_memory, in_journal) = (hosts::<InMemory>(node), hosts::<InJournal>(node));
        Handle::current().spawn_boxed(async move {
            let follow = async {
                started.await;
                // Only the directory of a host leads to actors.
                let [is_host, has_journal] =
                    [&in_memory, &in_journal].map(|it| it.actors.get().is_some());
                if is_host {
                    let read = self.read_register(&journals, in_journal.label(), has_journal);
                    tokio::join!(read, self.meet_hosts(&in_memory), self.move_classes(&in_journal));
                }
            };
            tokio::select! { biased; () = in_memory.node_ended() => {} () = follow => {} }
        });
    }

    /// Waits until this host may serve keys in memory (PJ-1).
    async fn informed(&self, node: &Node) {
        self.has_read_register.wait().await;
        let hosts = hosts::<InMemory>(node);
        let is_alone = hosts.until(|view| view.hosts.len() == 1);
        tokio::select! { _ = self.has_asked_others.wait() => {} () = is_alone => {} }
    }

    pub(crate) async fn answer(&self, node: &Node, from: NodeId, request: SwitchRequest) {
        match request {
            SwitchRequest::Begin(class, reply) => {
                let announced = self.announce(node, &class).await;
                if announced.is_ok() {
                    // A small class is then safe with its first answer. The calls of a large one need not wait.
                    let mut classes = self.classes.subscribe();
                    drop(timeout(SWITCH_WAIT, classes.wait_for(|it| it.0[&class])).await);
                }
                // A node that has ended sees no hosts, and so has told none. The caller then asks another.
                if hosts::<InMemory>(node).node().is_some() {
                    reply.send(announced.map_err(|why| why.to_string()));
                }
            }
            SwitchRequest::Exchange(theirs, reply) => {
                self.learn(theirs);
                self.has_read_register.wait().await;
                // The other host relies on being told about later switches. Without an answer, it asks again.
                let hosts = hosts::<InMemory>(node);
                let is_known = hosts.until(|view| view.hosts.contains(&from));
                if timeout(DEADLINE_DEFAULT, is_known).await.is_ok() {
                    reply.send(self.known());
                }
            }
            SwitchRequest::List(reply) => {
                self.informed(node).await;
                reply.send(self.known());
            }
        }
    }

    /// Keys in memory wait for this only if the database was there a moment ago (PJ-1).
    async fn read_register(&self, journals: &Journals, kind: &str, has_journal: bool) {
        let mut read = pin!(async {
            let store = loop {
                match journals.store() {
                    Some(store) => break store,
                    None if has_journal => sleep(VIEW_INTERVAL).await,
                    None => return Ok(()),
                }
            };
            let state =
                store.read(kind, REGISTER).await.map_err(Fault::new)?.and_then(|it| it.state);
            let is_news = self.learn(Classes::read(&state.unwrap_or_default())?);
            if is_news && self.has_read_register.initialized() {
                tracing::warn!(
                    target: "mobula::tasks",
                    "the journal has the keys of Python classes, and was away when this node started: callers without \
                     `journal=True` may have got empty keys meanwhile"
                );
            }
            Ok::<_, Fault>(())
        });
        let patience = if journals.has_kind(kind) { REGISTER_TIMEOUT } else { Duration::ZERO };
        let early = timeout(patience, &mut read).await;
        // Nothing else sets this.
        let _ = self.has_read_register.set(());
        let outcome = if let Ok(outcome) = early { outcome } else { read.await };
        if let Err(why) = outcome {
            tracing::error!(target: "mobula::tasks", %why, "cannot read which Python classes have their keys in the journal");
        }
    }

    async fn meet_hosts(&self, hosts: &Directory) {
        self.has_read_register.wait().await;
        let mut classes = self.classes.subscribe();
        while let Some(node) = hosts.node() {
            let (view, has_classes) = (hosts.view(), !classes.borrow_and_update().0.is_empty());
            if has_classes || !self.has_asked_others.initialized() {
                let exchanges = view.hosts.iter().map(|host| self.exchange(&node, *host));
                join_all(exchanges).await;
            }
            drop(node);
            if view.hosts.len() > 1 {
                // This fails from the second time on.
                let _ = self.has_asked_others.set(());
            }
            let has_changed = hosts.until(|it| !Arc::ptr_eq(it, &view));
            tokio::select! { () = has_changed => {} _ = classes.changed() => {} }
        }
    }

    /// The host of the register moves the keys of each class that has switched.
    async fn move_classes(&self, hosts: &Directory) {
        let mut classes = self.classes.subscribe();
        while classes.wait_for(|it| it.0.values().any(|has_moved| !has_moved)).await.is_ok() {
            for (class, _) in self.known().0.into_iter().filter(|(_, has_moved)| !has_moved) {
                if hosts.owns(shard_of(REGISTER))
                    && let Err(why) = self.move_keys(hosts, &class).await
                {
                    tracing::warn!(target: "mobula::tasks", class, %why, "some keys have yet to move into the journal");
                }
            }
            drop(timeout(RETRY_PAUSE, classes.changed()).await);
        }
    }

    async fn move_keys(&self, hosts: &Directory, class: &str) -> Result<(), Fault> {
        let node = &hosts.node().ok_or(NoNode)?;
        // After this, the class gets no new key in memory, so one listing finds them all.
        self.announce(node, class).await?;
        let (mut keys, prefix) = (mobula_keyed::list::<InMemory>(node).await?, format!("{class}/"));
        keys.retain(|key| key.starts_with(&prefix));
        let move_key = |key: String| async move {
            node.keyed::<InJournal>(&key).call(KeyMsg::Adopt).timeout(KEY_MOVE_TIMEOUT).await?;
            node.keyed::<InMemory>(&key).call(KeyMsg::Forget).timeout(KEY_MOVE_TIMEOUT).await
        };
        // A key that is stuck does not keep the others in memory.
        let moves = stream::iter(keys).map(move_key).buffer_unordered(KEY_MOVES_MAX);
        moves.fold(Ok(()), |all, moved| std::future::ready(all.and(moved))).await?;
        self.record(node, class, true).await?;
        tracing::info!(target: "mobula::tasks", class, "all keys of a class are in the journal");
        Ok(())
    }

    async fn announce(&self, node: &Node, class: &str) -> Result<(), Fault> {
        let tell_all = async || {
            // A node sees no hosts before it has joined and after it has ended.
            let hosts = hosts::<InMemory>(node);
            hosts.until(|view| !view.hosts.is_empty()).await;
            try_join_all(hosts.view().hosts.iter().map(|host| self.exchange(node, *host))).await?;
            hosts.node().map(drop).ok_or_else(|| Fault::from(NoNode))
        };
        let has_moved = self.known().0.get(class).copied();
        if has_moved.is_none() {
            // This finds a host that refuses while nothing has changed.
            tell_all().await?;
            self.record(node, class, false).await?;
        }
        if has_moved != Some(true) {
            tell_all().await?;
        }
        Ok(())
    }

    async fn record(&self, node: &Node, class: &str, has_moved: bool) -> Result<(), Fault> {
        let register = || Some(node.keyed::<InJournal>(REGISTER));
        let change = |reply| KeyMsg::Record(Classes([(class.to_owned(), has_moved)].into()), reply);
        self.learn(ask(register, change).await?.unwrap_or_default());
        Ok(())
    }

    /// Returns once the host has answered or has gone.
    async fn exchange(&self, node: &Node, host: NodeId) -> Result<(), Fault> {
        let is_host = || hosts::<InMemory>(node).view().hosts.contains(&host);
        let receiver = || service_on(node, host).filter(|_| is_host());
        let request = |reply| ActorServiceMsg::Switch(SwitchRequest::Exchange(self.known(), reply));
        self.learn(ask(receiver, request).await?.unwrap_or_default());
        Ok(())
    }

    pub(crate) fn knows_any(&self) -> bool {
        !self.classes.borrow().0.is_empty()
    }

    fn known(&self) -> Classes {
        self.classes.borrow().clone()
    }

    /// Returns whether anything was new.
    fn learn(&self, news: Classes) -> bool {
        self.classes.send_if_modified(|classes| {
            let before = classes.0.clone();
            classes.merge(news);
            classes.0 != before
        })
    }
}

fn service_on(node: &Node, host: NodeId) -> Option<ActorRef<ActorServiceMsg>> {
    node.extension_on::<ActorService>(host)
}
