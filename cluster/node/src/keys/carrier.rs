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
use mobula_actors::wire::{CallId, Outgoing, Schema, named};
use mobula_actors::{CallError, Engine, Exit, Why};
use serde::Serialize;

use super::directory::{Directory, call_once_gateway};
use super::routes::Route;
use super::view::{Shard, View, hash_of};
use super::{KEY_BYTES_MAX, VIEW_INTERVAL};
use crate::Node;
use crate::routing::Routing;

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
#[derive(Clone)]
pub struct KeyCarrier {
    node: Arc<Routing>,
    directory: Arc<Directory>,
    key: String,
    hash: u64,
    variant: Option<u8>,
    schema: Option<&'static Schema>,
    is_for_call_once: bool,
}

/// What precedes a message. The gateway reads both as one struct.
#[derive(Serialize)]
struct Prefix<'a> {
    backup: Option<NodeId>,
    key: &'a str,
}

impl KeyCarrier {
    /// Returns `None` for a node without a cluster. `schema` is that of the gateway, if it is known.
    #[must_use]
    pub fn new(node: &Node, to: &KeyAddress, schema: Option<&'static Schema>) -> Option<Self> {
        Some(Self {
            node: node.cluster()?.routing.clone(),
            directory: Directory::of(node, &to.label),
            key: to.key.clone(),
            hash: hash_of(&to.key),
            variant: to.variant,
            schema,
            is_for_call_once: false,
        })
    }

    /// Sends to the gateway for `call_once` instead, which only the hosts of keyed actors have.
    #[doc(hidden)]
    #[must_use]
    pub fn for_call_once(self) -> Self {
        Self { is_for_call_once: true, ..self }
    }

    /// Returns the route for a reference.
    #[must_use]
    pub fn into_route(self) -> KeyRoute {
        let (actor, node) =
            (ActorId { origin: self.directory.origin, number: self.hash }, self.node());
        (Arc::new(self), Address { actor, epoch: Epoch(1), node, home: node })
    }

    /// Reports a cast to this key that was accepted and cannot be delivered.
    pub(super) fn report_lost(&self, why: Why) {
        self.engine().report_dead_letter(super::dead_letter(
            self.directory.label(),
            &self.key,
            why,
            1,
        ));
    }

    /// Offers a message to the owner of the key, behind the earlier messages of this node (KR-1).
    fn offer(&self, message: &mut Outgoing, deadline: Option<Instant>) -> Result<(), Why> {
        check_key(&self.key).map_err(Why::Incompatible)?;
        if self.directory.is_full(self.hash) {
            return Err(Why::Full);
        }
        let shard = self.hash as Shard;
        let mut route = self.directory.route(shard);
        let view = self.directory.view();
        let owner = view.owner(shard).ok_or(Why::NoRoute)?;
        match *route {
            Route::To(last) if last != owner && view.hosts.contains(&last) => {
                *route = self.directory.change_route(shard, last);
                route.hold(self, message)
            }
            Route::Changing(_) => route.hold(self, message),
            _ => {
                *route = Route::To(owner);
                self.offer_to(owner, &view, message, deadline)
            }
        }
    }

    fn offer_to(
        &self,
        host: NodeId,
        view: &View,
        message: &mut Outgoing,
        deadline: Option<Instant>,
    ) -> Result<(), Why> {
        // The type that the hosts receive is not known for a reference that came in a message.
        if self.schema.is_none() && !message.is_named {
            return Err(message.ask_for_names());
        }
        let mut gateway = self.directory.gateway(host);
        if self.is_for_call_once {
            gateway.actor = call_once_gateway(gateway.actor);
        }
        let addressed = self
            .address(view.backup(self.hash as Shard, host), message)
            .map_err(Why::Incompatible)?;
        let bare = std::mem::replace(&mut message.head, addressed);
        message.schema = self.schema;
        // A gateway never moves, so there is no route to look up for the gateway on this node.
        let pushed = match host == self.node() {
            true => self.node.push_here(gateway.actor, message, deadline),
            false => self.node.push(&gateway, message, deadline),
        };
        let pushed = pushed.inspect_err(|_| message.head = bare);
        message.needs_names |= self.schema.is_none();
        pushed
    }

    fn address(&self, backup: Option<NodeId>, message: &Outgoing) -> Result<Vec<u8>, String> {
        let prefix = Prefix { backup, key: &self.key };
        let mut bytes = if message.is_named {
            named::struct_before(&prefix, "message", self.variant)?
        } else {
            let mut bytes = Vec::with_capacity(PREFIX_BYTES + self.key.len() + message.head.len());
            postcard::to_extend(&prefix, &mut bytes).map_err(|error| error.to_string())?;
            bytes.extend(self.variant);
            bytes
        };
        bytes.extend_from_slice(&message.head);
        Ok(bytes)
    }

    /// Offers a message until it is accepted, without regard to the other messages of this node. It goes
    /// to `host` as long as that lives, and otherwise to the owner.
    ///
    /// # Errors
    /// Returns the message and the last refusal.
    #[expect(clippy::result_large_err, reason = "a refused message comes back by value")]
    pub async fn deliver_past_route(
        &self,
        host: Option<NodeId>,
        message: Outgoing,
        until: Instant,
        deadline: Option<Instant>,
    ) -> Result<(), (Outgoing, Why)> {
        let offer = |message: &mut Outgoing| {
            let view = self.directory.view();
            let host = host
                .filter(|host| view.hosts.contains(host))
                .or_else(|| view.owner(self.hash as Shard));
            self.offer_to(host.ok_or(Why::NoRoute)?, &view, message, deadline)
        };
        Self::keep_offering(message, until, &offer).await
    }

    /// Offers the message until it is accepted. The owner can change in the meantime.
    ///
    /// # Errors
    /// Returns the message and the last refusal.
    #[expect(clippy::result_large_err, reason = "a refused message comes back by value")]
    pub async fn deliver(
        &self,
        message: Outgoing,
        until: Instant,
        deadline: Option<Instant>,
    ) -> Result<(), (Outgoing, Why)> {
        Self::keep_offering(message, until, &|message| self.offer(message, deadline)).await
    }

    #[expect(clippy::result_large_err, reason = "a refused message comes back by value")]
    async fn keep_offering(
        mut message: Outgoing,
        until: Instant,
        offer: &(dyn Fn(&mut Outgoing) -> Result<(), Why> + Sync),
    ) -> Result<(), (Outgoing, Why)> {
        loop {
            let Err(why) = offer(&mut message) else { return Ok(()) };
            let pause = match why {
                Why::TooLarge { .. } | Why::Incompatible(_) => return Err((message, why)),
                Why::Full | Why::NoCredit | Why::Moving => RETRY_PAUSE,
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

    fn takes_names(&self) -> bool {
        true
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

    fn stop(&self, _: &Address, exit: Exit, _: bool) {
        if exit == Exit::Killed {
            self.directory.kill(&self.key);
        }
    }
}

impl fmt::Debug for KeyCarrier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "KeyCarrier({:?})", self.key)
    }
}
