//! The object store in a child process. The node keeps the objects, and the process refers to them
//! by number.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mobula_actors::id::{NodeId, PeerKey};
use mobula_actors::interchange::Kept;
use mobula_actors::{
    Actor, ActorRef, CallError, Context, Fault, Lost, Payload, Reply, SpawnBoxed, Spec, protocol,
};
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

use super::object::Address;
use super::{
    Content, OBJECT_TIMEOUT_DEFAULT, ObjectError, ObjectId, ObjectRef, Store, WriteBuffer,
};

/// Objects that one process transfers at a time; further requests wait.
const IN_FLIGHT_MAX: usize = 64;
/// Extra time for the node to report that a request timed out.
const ANSWER_TIME: Duration = Duration::from_secs(1);

/// Requests of a child process to the store of its node.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum StoreMsg {
    Put {
        bytes: Payload,
        replicas: usize,
        within: Duration,
        reply: Reply<Result<ObjectRef, ObjectError>>,
    },
    Get {
        object: ObjectRef,
        within: Duration,
        reply: Reply<Result<Payload, ObjectError>>,
    },
}
protocol!(StoreMsg = "mobula.store/1", cold);

/// Serves the store of a node to one of its child processes.
pub(crate) struct StoreActor {
    store: Store,
    slots: Arc<Semaphore>,
}

impl Actor for StoreActor {
    type Args = Store;
    type Msg = StoreMsg;
    const IS_BOXED: bool = true;

    async fn start(store: Store, _: &mut Context<Self>) -> Result<Self, Fault> {
        Ok(Self { store, slots: Arc::new(Semaphore::new(IN_FLIGHT_MAX)) })
    }

    async fn handle(&mut self, msg: StoreMsg, ctx: &mut Context<Self>) -> Result<(), Fault> {
        let slots = self.slots.clone().acquire_owned().await?;
        let store = self.store.clone();
        ctx.engine().runtime().spawn_boxed(async move {
            match msg {
                StoreMsg::Put { bytes, replicas, within, reply } => {
                    reply.send(store.put(bytes.0).copies(replicas).timeout(within).await);
                }
                StoreMsg::Get { object, within, reply } => {
                    reply.send(object.get().timeout(within).await.map(Payload));
                }
            }
            drop(slots);
        });
        Ok(())
    }
}

/// An object reference as it is sent between a node and a child process.
#[derive(Serialize, Deserialize)]
pub(super) struct WireRef {
    id: ObjectId,
    bytes: u64,
    object: Kept,
}

impl WireRef {
    pub(super) fn new(object: &ObjectRef) -> Self {
        let kept = object.kept().cloned().unwrap_or_else(|| Kept::Here(Arc::new(object.clone())));
        Self { id: object.id(), bytes: object.bytes(), object: kept }
    }

    /// Converts it to a reference on this side, whose store is `store`. For objects kept on this
    /// side, the data sent by the other side is ignored.
    pub(super) fn received(self, store: Option<Store>) -> Result<ObjectRef, &'static str> {
        let Self { id, bytes, object } = self;
        if let Kept::Here(object) = &object {
            return object.downcast_ref().cloned().ok_or("the value is not an object");
        }
        match store {
            Some(store) if store.parent().is_some() => {
                let address = Address { id, bytes, copies: Vec::new(), digest: None };
                Ok(ObjectRef::kept_elsewhere(store, address, object))
            }
            // Only its end matters, of which the process is notified.
            Some(store) if bytes == 0 => {
                Ok(store.enter(0, Content::External(Bytes::from_owner(Placeholder(object)))))
            }
            _ => Err("the object is not in the store of the node"),
        }
    }
}

/// Stands for the content of an object that a child process keeps.
struct Placeholder(#[expect(dead_code, reason = "dropping it releases the object")] Kept);

impl AsRef<[u8]> for Placeholder {
    fn as_ref(&self) -> &[u8] {
        &[]
    }
}

impl Store {
    /// Creates the store of a child process, which forwards to the store of its `node`.
    pub(crate) fn of_process(node: ActorRef<StoreMsg>, runtime: Handle) -> Self {
        let store = Self::in_memory(NodeId { key: PeerKey([0; 32]), boot: 1 }, runtime);
        // It is not set yet.
        let _ = store.0.parent.set(node);
        store
    }

    /// Stores an object where every node can read it; a child process stores it on its node.
    #[cfg_attr(not(feature = "device"), expect(dead_code, reason = "what is read of devices"))]
    pub(crate) async fn publish(&self, buffer: WriteBuffer) -> Result<ObjectRef, ObjectError> {
        let (bytes, content) = (buffer.bytes() as u64, buffer.finish());
        match self.parent() {
            Some(node) => put(node, content.view(), 0, OBJECT_TIMEOUT_DEFAULT).await,
            None => Ok(self.enter(bytes, content)),
        }
    }

    /// The actor that serves this store to a child process, for [`of_process`](Self::of_process).
    pub(crate) fn store_actor(self) -> Spec<StoreActor> {
        StoreActor::spec(self).mailbox(IN_FLIGHT_MAX)
    }

    /// The store of the node, if this is a child process.
    pub(super) fn parent(&self) -> Option<&ActorRef<StoreMsg>> {
        self.0.parent.get()
    }
}

/// Stores an object on the node.
pub(super) async fn put(
    node: &ActorRef<StoreMsg>,
    bytes: Bytes,
    replicas: usize,
    within: Duration,
) -> Result<ObjectRef, ObjectError> {
    let bytes = Payload(bytes);
    let put = |reply| StoreMsg::Put { bytes, replicas, within, reply };
    node.call(put).timeout(within.saturating_add(ANSWER_TIME)).await?
}

/// Reads an object that the node keeps.
pub(super) async fn get(
    node: &ActorRef<StoreMsg>,
    object: &ObjectRef,
    within: Duration,
) -> Result<Bytes, ObjectError> {
    let get = |reply| StoreMsg::Get { object: object.clone(), within, reply };
    match node.call(get).timeout(within.saturating_add(ANSWER_TIME)).await {
        Ok(got) => got.map(|bytes| bytes.0),
        Err(CallError::Unknown(Lost::Deadline)) => Err(ObjectError::Late(object.id())),
        Err(why) => Err(why.into()),
    }
}
