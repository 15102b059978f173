//! What a node provides to Python actors, and to the other nodes on their behalf.

use std::collections::HashMap;
use std::sync::Arc;

use mobula_actors::id::{ActorId, NodeId};
use mobula_actors::{Fault, Reply, SpawnBoxed, protocol};
use mobula_net::Verb;
use mobula_node::check::Description;
use mobula_node::{Extension, Node, WeakNode};
use mobula_resources::store::{ObjectRef, Secret};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;
use tokio::sync::{OnceCell, SetOnce};

use super::address::Address;
use super::blob_store::{BlobStore, Contents, Digest};
use super::keyed::check;
use super::keyed::switch::{SwitchRequest, Switches};
use super::lasting_files::{self, roles_of};
use crate::error::TaskError;
use crate::host::Host;
use crate::owner::Owner;
use crate::owner::placing::Held;
use crate::python::pool::Pool;

/// Clones refer to the same service.
#[derive(Clone)]
pub(crate) struct ActorService {
    owner: Arc<SetOnce<Arc<Owner>>>,
    pub(super) host: Arc<Host>,
    pub(super) pool: Arc<Pool>,
    pub(super) blob_store: Arc<BlobStore>,
    /// What `lookup` returns for each detached actor that runs here, and its address.
    pub(super) handles: Arc<Mutex<HashMap<ActorId, (ObjectRef, Address)>>>,
    /// The process in which the keyed actors of this node run the calls of each job.
    pub(super) key_processes: Arc<Mutex<HashMap<ActorId, Arc<OnceCell<Held>>>>>,
    pub(super) switches: Arc<Switches>,
    pub(super) hosted_keys: HostedKeys,
}

/// The keys of Python classes of which a node takes a share.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum HostedKeys {
    None,
    InMemory,
    /// The keys in the journal too.
    All,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum ActorServiceMsg {
    /// Answers once this node has its own copy of each file.
    Fill(Contents, Reply<Result<(), TaskError>>),
    /// Returns a file of the actor with this secret.
    Read(Secret, Digest, Reply<Option<ObjectRef>>),
    /// Returns the pickled handle and the address of a detached actor that runs here.
    Handle(ActorId, Reply<Option<(ObjectRef, Address)>>),
    Switch(SwitchRequest),
}
// Because of this prefix, a sender needs the right to send code.
protocol!(ActorServiceMsg = "mobula.code.actors/1", cold);

impl ActorService {
    pub(crate) fn new(
        owner: Arc<SetOnce<Arc<Owner>>>,
        host: Arc<Host>,
        pool: Arc<Pool>,
        hosted_keys: HostedKeys,
    ) -> Self {
        Self {
            owner,
            host,
            pool,
            blob_store: Arc::default(),
            handles: Default::default(),
            key_processes: Default::default(),
            switches: Arc::default(),
            hosted_keys,
        }
    }

    pub(super) fn of(node: &Node) -> Result<Self, TaskError> {
        node.extension::<Self>().map(|service| Self::clone(&service)).ok_or(TaskError::Stopped)
    }

    pub(super) async fn owner(&self) -> Arc<Owner> {
        self.owner.wait().await.clone()
    }
}

impl Extension for ActorService {
    type Msg = ActorServiceMsg;
    type Status = ();

    fn right(_: &ActorServiceMsg) -> Option<Verb> {
        None
    }

    async fn start(&self, node: &WeakNode) -> Result<(), Fault> {
        self.switches.clone().start(&node.upgrade().ok_or(TaskError::Stopped)?);
        Ok(())
    }

    async fn handle(&self, from: NodeId, message: ActorServiceMsg) {
        match message {
            ActorServiceMsg::Fill(contents, reply) => {
                let owner = self.owner().await;
                let blob_store = self.blob_store.clone();
                let fill = async move { reply.send(blob_store.fill(&owner, contents).await) };
                Handle::current().spawn_boxed(fill);
            }
            ActorServiceMsg::Read(secret, digest, reply) => {
                let roles = roles_of(&self.owner().await.node);
                let lasting =
                    roles.ok().and_then(|roles| lasting_files::get(&roles, &secret, &digest));
                reply.send(lasting.or_else(|| self.blob_store.get(&secret, &digest)));
            }
            ActorServiceMsg::Handle(actor, reply) => {
                reply.send(self.handles.lock().get(&actor).cloned());
            }
            ActorServiceMsg::Switch(request) => {
                let Some(node) = self.owner().await.node.upgrade() else { return };
                let switches = self.switches.clone();
                let answer = async move { switches.answer(&node, from, request).await };
                Handle::current().spawn_boxed(answer);
            }
        }
    }

    fn describe(&self, program: &mut Description) {
        if self.hosted_keys != HostedKeys::None {
            let has_journal = self.hosted_keys == HostedKeys::All;
            check::describe(program, has_journal, self.switches.knows_any());
        }
    }

    async fn status(&self) {}
}
