//! A kind of entity, workflow, sink or projection on a node, with its types erased.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::BoxFuture;
#[cfg(feature = "test-util")]
use mobula_actors::wire::detached;
use mobula_actors::{Fault, Protocol, Why};
use mobula_keyed::sharding::{self, Activate, Activations, Inbox};
use mobula_node::{Node, NodeBuilder};

use crate::codec::Name;
use crate::error::catch_panic;
use crate::run::{Halt, Records, Run};
use crate::runtime::{Runtime, label};
use crate::workflow::driver::Workflows;

/// What the actors of a kind do during a run.
pub(crate) trait Behaviour: Send + Sync + 'static {
    type Msg: Protocol;

    /// For a projection, the kind of its entities.
    const PROJECTS: Option<&'static str> = None;

    const IS_ENTITY: bool = false;

    /// Returns the code of a kind of workflow.
    fn workflows(&self) -> Option<&Workflows> {
        None
    }

    fn serve<'a>(
        &'a self,
        run: &'a mut Run,
        inbox: &'a Inbox<Self::Msg>,
    ) -> BoxFuture<'a, Result<(), Halt>>;

    /// Answers the waiting messages of an actor that is stuck.
    fn refuse<'a>(
        &'a self,
        _run: &'a mut Run,
        inbox: &'a Inbox<Self::Msg>,
        _reason: &'a str,
    ) -> BoxFuture<'a, ()> {
        Box::pin(async { inbox.reject(stuck) })
    }

    /// Says why this code could not continue an entity with these stored messages. It changes nothing.
    fn verify<'a>(&'a self, _: Records<'a>, _: Vec<Vec<u8>>) -> BoxFuture<'a, Option<String>> {
        Box::pin(async { None })
    }

    /// Returns the encoded state of an entity.
    #[cfg(feature = "test-util")]
    fn stored_state<'a>(&self, _: Records<'a>) -> BoxFuture<'a, Option<Vec<u8>>> {
        Box::pin(async { None })
    }
}

pub(crate) fn stuck() -> Why {
    Why::Denied("the actor is stuck; `mobula flows` shows the reason".into())
}

pub(crate) trait Host: Send + Sync {
    fn kind(&self) -> &str;
    fn is_workflow(&self) -> bool {
        self.workflows().is_some()
    }
    fn workflows(&self) -> Option<&Workflows>;
    fn is_entity(&self) -> bool;
    fn verify<'a>(
        &'a self,
        records: Records<'a>,
        messages: Vec<Vec<u8>>,
    ) -> BoxFuture<'a, Option<String>>;
    fn projects(&self) -> Option<&'static str>;
    fn register(&self, builder: NodeBuilder) -> NodeBuilder;
    fn start(&self, runtime: &Arc<Runtime>, node: Option<&Node>) -> Result<(), Fault>;
    /// Returns whether the actor had to be activated.
    fn wake(&self, name: &str) -> bool;
    fn active(&self) -> usize;
    fn drained(&self) -> BoxFuture<'_, ()>;
    fn stop(&self) -> BoxFuture<'_, ()>;
    /// Makes all actors leave memory.
    fn reload(&self);
    fn abort(&self);
    /// Queues a [detached] call without a node. Returns `None` if the kind cannot take it.
    #[cfg(feature = "test-util")]
    fn deliver(&self, name: &str, message: &[u8]) -> Option<detached::Answer>;
    #[cfg(feature = "test-util")]
    fn stored_state<'a>(&self, records: Records<'a>) -> BoxFuture<'a, Option<Vec<u8>>>;
}

/// The hosts of a node by their kind.
pub(crate) type HostsByKind = BTreeMap<String, Arc<dyn Host>>;

/// Returns the kinds of the projections among the hosts, by the kind of their entities.
pub(crate) fn projections(hosts: &[Arc<dyn Host>]) -> BTreeMap<&'static str, Vec<String>> {
    let mut projections = BTreeMap::<_, Vec<_>>::new();
    for host in hosts {
        if let Some(entities) = host.projects() {
            projections.entry(entities).or_default().push(host.kind().to_owned());
        }
    }
    projections
}

pub(crate) fn host<B: Behaviour>(kind: &str, behaviour: B) -> Arc<dyn Host> {
    let activations = Activations::new(label(kind));
    Arc::new(Hosted { kind: kind.to_owned(), behaviour: Arc::new(behaviour), activations })
}

struct Hosted<B: Behaviour> {
    kind: String,
    behaviour: Arc<B>,
    activations: Arc<Activations<B::Msg>>,
}

impl<B: Behaviour> Host for Hosted<B> {
    fn kind(&self) -> &str {
        &self.kind
    }

    fn workflows(&self) -> Option<&Workflows> {
        self.behaviour.workflows()
    }

    fn is_entity(&self) -> bool {
        B::IS_ENTITY
    }

    fn verify<'a>(
        &'a self,
        records: Records<'a>,
        messages: Vec<Vec<u8>>,
    ) -> BoxFuture<'a, Option<String>> {
        self.behaviour.verify(records, messages)
    }

    fn projects(&self) -> Option<&'static str> {
        B::PROJECTS
    }

    fn register(&self, builder: NodeBuilder) -> NodeBuilder {
        sharding::host(builder, &self.activations)
    }

    fn start(&self, runtime: &Arc<Runtime>, node: Option<&Node>) -> Result<(), Fault> {
        sharding::check_key(&self.kind).map_err(Fault::new)?;
        let (kind, behaviour) = (self.kind.clone(), self.behaviour.clone());
        self.activations.start(node, Arc::new(Runner { kind, behaviour, runtime: runtime.clone() }))
    }

    fn wake(&self, name: &str) -> bool {
        sharding::check_key(name).is_ok() && self.activations.wake(name)
    }

    fn active(&self) -> usize {
        self.activations.count()
    }

    fn drained(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.activations.drained())
    }

    fn stop(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.activations.stop())
    }

    fn reload(&self) {
        self.activations.evict(|_| true);
    }

    fn abort(&self) {
        self.activations.close();
    }

    #[cfg(feature = "test-util")]
    fn deliver(&self, name: &str, message: &[u8]) -> Option<detached::Answer> {
        let (message, answer) = detached::receive(|| crate::codec::decode(message));
        self.activations.push(name, message.ok()?, None).ok().and(answer)
    }

    #[cfg(feature = "test-util")]
    fn stored_state<'a>(&self, records: Records<'a>) -> BoxFuture<'a, Option<Vec<u8>>> {
        self.behaviour.stored_state(records)
    }
}

struct Runner<B> {
    kind: String,
    behaviour: Arc<B>,
    runtime: Arc<Runtime>,
}

impl<B: Behaviour> Activate<B::Msg> for Runner<B> {
    fn run<'a>(&'a self, key: &'a str, inbox: &'a Inbox<B::Msg>) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let Some(mut run) = Run::begin(&self.runtime, Name::new(&self.kind, key), inbox).await
            else {
                return;
            };
            let served = catch_panic(self.behaviour.serve(&mut run, inbox)).await;
            let result = served.unwrap_or_else(|panic| {
                Err(Halt::Stuck(format!("{panic}\ndeploy corrected code")))
            });
            let result = run.unless_fenced(result).await;
            if let Err(Halt::Stuck(reason)) = &result {
                self.behaviour.refuse(&mut run, inbox, reason).await;
            }
            run.end(result).await;
        })
    }
}
