//! Registers and looks up names. A node claims a name at the nodes that store it, and keeps them up
//! to date afterwards (NR-1 to NR-3 of `registrar`).

use std::sync::Arc;
use std::time::Duration;

use mobula_actors::carrier::{BoxFuture, Monitor};
use mobula_actors::id::NodeId;
use mobula_actors::limits::DEADLINE_DEFAULT;
use mobula_actors::{ActorRef, CallError, NameError, Protocol, Why};
use tokio::task::JoinSet;

use crate::names::directory::{Entry, NAMES_MAX, NameDirectories, Refusal, Stamp};
use crate::names::protocol::NameMsg;
use crate::names::registrar::Batch;
use crate::names::state::Names;
use crate::names::{NameEnd, Registration};
use crate::routing::shapes::NAME_BYTES_MAX;

/// How long to wait for one node before the members are checked again.
const ASK_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause between two attempts.
const ASK_AGAIN: Duration = Duration::from_millis(100);

/// A claim that has not been granted yet. It is released on drop.
struct Claim<'a> {
    names: &'a Names,
    entry: Entry,
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        let Entry { name, stamp, .. } = &self.entry;
        self.names.registrar.drop_claim(name, *stamp);
    }
}

impl Names {
    /// Implements [`crate::Node::register`].
    pub(crate) async fn register<M: Protocol>(
        &self,
        name: &str,
        actor: &ActorRef<M>,
    ) -> Result<Registration, NameError> {
        if name.is_empty() || name.len() > NAME_BYTES_MAX || M::NAME.len() > NAME_BYTES_MAX {
            return Err(NameError::Unfit(name.into(), "names and protocols need 1 to 255 bytes"));
        }
        let unreachable = || NameError::Unreachable(name.into());
        let carrier = self.peers.carrier().ok_or_else(unreachable)?;
        let address = actor.address(&carrier);
        let address =
            address.ok_or_else(|| NameError::Unfit(name.into(), "a group cannot have a name"))?;
        let (entry, ended) = self.registrar.begin(self.peers.id, name, M::NAME, address)?;
        let stamp = entry.stamp;
        let claim = Claim { names: self, entry };
        let claimed = tokio::time::timeout(DEADLINE_DEFAULT, self.claim(&claim.entry)).await;
        let keepers = claimed.map_err(|_| unreachable())??;
        let token = self.registrar.grant(name, stamp, &keepers);
        // A claim that an older registration has displaced in the meantime is no longer held.
        let token = token.ok_or_else(|| NameError::Taken(name.into()))?;
        drop(claim);
        self.watch_named(actor, name, stamp, &token);
        if *ended.borrow() == Some(NameEnd::Ended) {
            return Err(NameError::Ended(name.into()));
        }
        self.registrar.changed.notify_one();
        let (names, mine) = (self.me.clone(), name.to_owned());
        Ok(Registration::new(name, ended, move || {
            if let Some(names) = names.upgrade() {
                names.registrar.end(&mine, stamp, NameEnd::GivenUp);
            }
        }))
    }

    fn watch_named<M: Protocol>(
        &self,
        actor: &ActorRef<M>,
        name: &str,
        stamp: Stamp,
        token: &Arc<()>,
    ) {
        let (names, name) = (self.me.clone(), name.to_owned());
        let on_down = Box::new(move |_| {
            if let Some(names) = names.upgrade() {
                names.registrar.end(&name, stamp, NameEnd::Ended);
            }
        });
        actor.watch(Monitor { on_down, watcher: Some(Arc::downgrade(token)) });
    }

    /// Claims a name at all nodes that store it, and returns these nodes (NR-1). The first node
    /// decides between concurrent claims.
    // Boxed, so that it is compiled only in this crate.
    #[inline(never)]
    fn claim<'a>(&'a self, entry: &'a Entry) -> BoxFuture<'a, Result<Vec<NodeId>, NameError>> {
        Box::pin(async move {
            let name = || entry.name.clone();
            'looking: loop {
                let keepers =
                    NameDirectories::among(&self.peers.membership.residents()).of(&entry.name);
                for &keeper in &keepers {
                    if !self.registrar.asks(&entry.name, entry.stamp, keeper) {
                        return Err(NameError::Taken(name()));
                    }
                    match self.claim_at(keeper, entry).await {
                        Ok(Ok(())) => {}
                        Ok(Err(Refusal::Taken(_))) => return Err(NameError::Taken(name())),
                        Ok(Err(Refusal::TooMany)) => {
                            return Err(NameError::TooMany(name(), NAMES_MAX));
                        }
                        Err(CallError::Rejected(Why::Denied(why))) => {
                            return Err(NameError::Denied(name(), why.into()));
                        }
                        Ok(Err(Refusal::NotMine)) | Err(_) => {
                            tokio::time::sleep(ASK_AGAIN).await;
                            continue 'looking;
                        }
                    }
                }
                return Ok(keepers);
            }
        })
    }

    async fn claim_at(
        &self,
        keeper: NodeId,
        entry: &Entry,
    ) -> Result<Result<(), Refusal>, CallError> {
        let service = self.peers.module(keeper).ok_or(CallError::Rejected(Why::NoRoute))?;
        let entry = entry.clone();
        service.call(|granted| NameMsg::Claim { entry, granted }).timeout(ASK_TIMEOUT).await
    }

    /// Implements [`crate::Node::lookup`].
    pub(crate) async fn lookup<M: Protocol>(&self, name: &str) -> Result<ActorRef<M>, NameError> {
        let found = tokio::time::timeout(DEADLINE_DEFAULT, self.find_entry(name)).await;
        let unreachable = || NameError::Unreachable(name.into());
        let entry = found.map_err(|_| unreachable())??;
        let entry = entry.ok_or_else(|| NameError::Unknown(name.into()))?;
        if entry.protocol != M::NAME {
            return Err(NameError::OtherProtocol(name.into()));
        }
        let carrier = self.peers.carrier().ok_or_else(unreachable)?;
        Ok(ActorRef::at(&self.peers.engine, carrier, entry.address))
    }

    // Boxed, so that it is compiled only in this crate.
    #[inline(never)]
    fn find_entry<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Option<Entry>, NameError>> {
        Box::pin(async move {
            if name.len() > NAME_BYTES_MAX {
                return Ok(None);
            }
            loop {
                if let Some(entry) = self.registrar.granted(name) {
                    return Ok(Some(entry));
                }
                if let Some(found) = self.ask_for(name).await? {
                    return Ok(found);
                }
                tokio::time::sleep(ASK_AGAIN).await;
            }
        })
    }

    /// Asks all nodes that store a name. One positive answer is enough, but a negative result
    /// requires an answer from all of them.
    async fn ask_for(&self, name: &str) -> Result<Option<Option<Entry>>, NameError> {
        let mut asked = JoinSet::new();
        for keeper in NameDirectories::among(&self.peers.membership.residents()).of(name) {
            let Some(service) = self.peers.module(keeper) else { return Ok(None) };
            let name = name.to_owned();
            let call = service.call(|found| NameMsg::Find { name, found }).timeout(ASK_TIMEOUT);
            asked.spawn_on(call.into_future(), self.peers.system.runtime());
        }
        let mut all = true;
        while let Some(answer) = asked.join_next().await {
            match answer {
                Ok(Ok(Ok(Some(entry)))) => return Ok(Some(Some(entry))),
                Ok(Ok(Ok(None))) => {}
                Ok(Err(CallError::Rejected(Why::Denied(why)))) => {
                    return Err(NameError::Denied(name.into(), why.into()));
                }
                _ => all = false,
            }
        }
        Ok(all.then_some(None))
    }

    /// Enters names at the nodes that are to store them, and removes the ones that have ended,
    /// until this node stops (NR-3).
    pub(crate) async fn keep_names(self: Arc<Self>) {
        loop {
            let changed = self.registrar.changed.notified();
            match self.settle_names().await {
                Some(true) => changed.await,
                Some(false) => {}
                None => tokio::time::sleep(ASK_AGAIN).await,
            }
        }
    }

    /// Runs one round. Returns `true` if there was nothing to do, and `None` if something failed.
    async fn settle_names(self: &Arc<Self>) -> Option<bool> {
        if self.registrar.is_empty() {
            return Some(true);
        }
        let work = self.registrar.work(&self.peers.membership.residents());
        if work.is_empty() {
            return Some(true);
        }
        let mut told = JoinSet::new();
        for (node, batch) in work {
            told.spawn_on(self.clone().send_names(node, batch), self.peers.system.runtime());
        }
        let told = told.join_all().await;
        told.into_iter().all(|done| done).then_some(false)
    }

    /// Sends a node the names that it is to store and to remove. Returns `false` if some of them
    /// must be sent again.
    async fn send_names(self: Arc<Self>, node: NodeId, batch: Batch) -> bool {
        let Some(service) = self.peers.module(node) else { return false };
        let mut all = true;
        for batch in batch.parts() {
            let Batch { enter, leave } = batch.clone();
            let call = service.call(|refused| NameMsg::Update { enter, leave, refused });
            let Ok(refused) = call.timeout(ASK_TIMEOUT).await else { return false };
            all &= self.registrar.told(node, batch, &refused);
        }
        all
    }
}
