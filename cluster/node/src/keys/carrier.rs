//! The carrier of a reference to a key.
//!
//! It puts the key in front of the encoded message and passes it to the carrier of the node.
//! Deadlines, credit and refusals therefore work as for any other actor, and the sending node keeps
//! no state for a key.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mobula_actors::carrier::{Address, Answer, BoxFuture, Carrier, KeyAddress, KeyRoute, Monitor};
use mobula_actors::id::{ActorId, Epoch, NodeId};
use mobula_actors::wire::{CallId, Outgoing, Schema};
use mobula_actors::{CallError, Engine, Exit, Why};

use super::directory::Directory;
use super::view::{Shard, digest};
use super::{KEY_BYTES_MAX, VIEW_INTERVAL, WAITING_MAX};
use crate::{Node, extension};

/// The pause before a refused message is offered again.
const RETRY_PAUSE: Duration = Duration::from_millis(5);
/// Room for the backup, the length of the key and the variant.
const PREFIX_BYTES: usize = 48;

/// Checks that a key can be routed and stored.
///
/// # Errors
/// Returns what is wrong with the key.
pub fn check_key(key: &str) -> Result<(), String> {
    if key.len() > KEY_BYTES_MAX {
        return Err(format!("the key has {} bytes; the limit is {KEY_BYTES_MAX}", key.len()));
    }
    if key.contains('\0') {
        return Err(format!("the key {key:?} contains a NUL character"));
    }
    Ok(())
}

/// Sends messages to the gateway on the owner of one key. Each is preceded by the backup of its shard
/// and by the key.
pub struct KeyCarrier {
    node: Arc<dyn Carrier>,
    directory: Arc<Directory>,
    key: String,
    hash: u64,
    variant: Option<u8>,
    schema: Option<&'static Schema>,
}

impl KeyCarrier {
    /// Returns `None` for a node without a cluster. `schema` is that of the gateway, if it is known.
    #[must_use]
    pub fn new(node: &Node, to: &KeyAddress, schema: Option<&'static Schema>) -> Option<Self> {
        Some(Self {
            node: extension::carrier(node)?,
            directory: Directory::of(node, &to.label),
            key: to.key.clone(),
            hash: digest(&[to.key.as_bytes()]),
            variant: to.variant,
            schema,
        })
    }

    /// Returns the route for a reference.
    #[must_use]
    pub fn into_route(self) -> KeyRoute {
        let (actor, node) =
            (ActorId { origin: self.directory.origin, number: self.hash }, self.node());
        (Arc::new(self), Address { actor, epoch: Epoch(1), node, home: node })
    }

    fn offer(&self, message: &mut Outgoing, deadline: Option<Instant>) -> Result<(), Why> {
        check_key(&self.key).map_err(Why::Incompatible)?;
        let (view, shard) = (self.directory.view(), self.hash as Shard);
        let gateway = self.directory.gateway(view.owner(shard).ok_or(Why::NoRoute)?);
        if gateway.node == self.node() && self.is_congested(gateway.actor) {
            return Err(Why::Full);
        }
        let addressed = self.address(view.backup(shard, gateway.node), &message.head)?;
        let bare = std::mem::replace(&mut message.head, addressed);
        message.schema = self.schema;
        self.node.push(&gateway, message, deadline).inspect_err(|_| message.head = bare)
    }

    fn address(&self, backup: Option<NodeId>, message: &[u8]) -> Result<Vec<u8>, Why> {
        let room = Vec::with_capacity(PREFIX_BYTES + self.key.len() + message.len());
        let mut bytes = postcard::to_extend(&(backup, &self.key), room)
            .map_err(|error| Why::Incompatible(error.to_string()))?;
        bytes.extend(self.variant);
        bytes.extend_from_slice(message);
        Ok(bytes)
    }

    /// Credit slows down senders on other nodes; this does the same for those on this one.
    fn is_congested(&self, gateway: ActorId) -> bool {
        self.engine()
            .exported(gateway)
            .is_some_and(|actor| actor.control().backlog() >= WAITING_MAX)
    }

    /// Offers the message until it is accepted. The owner can change in the meantime.
    ///
    /// # Errors
    /// Returns the message and the last refusal.
    pub async fn deliver(
        &self,
        mut message: Outgoing,
        until: Instant,
        deadline: Option<Instant>,
    ) -> Result<(), (Outgoing, Why)> {
        loop {
            let Err(why) = self.offer(&mut message, deadline) else { return Ok(()) };
            let pause = match why {
                Why::TooLarge { .. } | Why::Incompatible(_) => return Err((message, why)),
                Why::Full | Why::NoCredit => RETRY_PAUSE,
                _ => VIEW_INTERVAL,
            };
            if Instant::now() + pause >= until {
                return Err((message, why));
            }
            tokio::time::sleep(pause).await;
        }
    }
}

impl Carrier for KeyCarrier {
    fn node(&self) -> NodeId {
        self.node.node()
    }

    fn engine(&self) -> Engine {
        self.node.engine()
    }

    fn register(&self, answer: Arc<dyn Answer>) -> Result<CallId, Why> {
        self.node.register(answer)
    }

    fn forget(&self, call: CallId) {
        self.node.forget(call);
    }

    fn cancel(&self, call: CallId) -> bool {
        self.node.cancel(call)
    }

    fn present(&self, to: &Address) -> Address {
        self.node.present(to)
    }

    fn push(
        &self,
        _: &Address,
        message: &mut Outgoing,
        deadline: Option<Instant>,
    ) -> Result<(), Why> {
        self.offer(message, deadline)
    }

    fn send(
        self: Arc<Self>,
        _: Address,
        message: Outgoing,
        deadline: Instant,
        carry_deadline: bool,
    ) -> BoxFuture<'static, Result<(), (Outgoing, Why)>> {
        Box::pin(async move {
            self.deliver(message, deadline, carry_deadline.then_some(deadline)).await
        })
    }

    fn reply(&self, call: CallId, answer: Result<Outgoing, CallError>) {
        self.node.reply(call, answer);
    }

    fn monitor(&self, to: &Address, monitor: Monitor) {
        self.node.monitor(to, monitor);
    }

    fn stop(&self, to: &Address, exit: Exit, kill: bool) {
        self.node.stop(to, exit, kill);
    }
}

impl fmt::Debug for KeyCarrier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "KeyCarrier({:?})", self.key)
    }
}
