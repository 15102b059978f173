//! Sends messages to other nodes: finds the destination, waits for credit and capacity, and queues the
//! message.
//!
//! The destination is the node on which `children` or `routes` locate the actor. A message spends `credit`
//! and is queued on a lane of the connection to that node.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use mobula_actors::carrier::{
    Address, Answer, BoxFuture, CancelWatcher, Carrier, InboundMessage, Monitor,
};
use mobula_actors::id::{ActorId, Epoch, NodeId};
use mobula_actors::wire::{CallId, Outgoing, Request};
use mobula_actors::{CallError, Down, Engine, Exit, Why};

use crate::access::code::{is_code_protocol, receiver_denied};
use crate::access::rights;
use crate::hosting::protocol::HostingMsg;
use crate::routing::Routing;
use crate::routing::end;
use crate::routing::frames::{self, EncodedHead, HANDED, HandedHead, MESSAGE, Parts, TRACED};
use crate::routing::route_cache::ResolvedRoute;
use crate::routing::routes::Route;
use mobula_net::{Lane, Message, Order};

/// How often a waiting send tries again, whatever it waits for.
const LOOK_AGAIN: Duration = Duration::from_millis(100);
/// How long a send waits for a full mailbox on this node, if the actor was on another node when the message
/// was encoded.
const FULL_HERE: Duration = Duration::from_millis(2);
/// An upper limit for the bytes that are added in front of a message.
const HEAD_BYTES: usize = 8 << 10;
/// Messages to the modules of a node that are larger than this use another lane, so that they do not delay
/// calls.
const BULK_BYTES_MIN: usize = 64 << 10;

impl Carrier for Routing {
    fn node(&self) -> NodeId {
        self.peers.id
    }

    fn engine(&self) -> Engine {
        self.peers.engine.clone()
    }

    fn register(&self, answer: Arc<dyn Answer>) -> Result<CallId, Why> {
        Ok(CallId { origin: self.peers.id, number: self.calls.register(answer)? })
    }

    fn forget(&self, call: CallId) {
        if call.origin == self.peers.id {
            self.calls.take(call.number);
        }
    }

    fn cancel(&self, call: CallId) -> bool {
        if let Some(node) = self.calls.cancel(call.number) {
            self.send_cancel(node, call.number);
        }
        true
    }

    fn is_cancelled(&self, call: CallId) -> bool {
        self.cancellations.contains(call) || self.is_caller_dead(call)
    }

    fn watch_cancel(&self, call: CallId, watcher: Weak<dyn CancelWatcher>) {
        self.cancellations.watch(call, watcher);
        if self.is_cancelled(call) {
            self.cancellations.insert(call);
        }
    }

    fn push(
        &self,
        to: &Address,
        message: &mut Outgoing,
        deadline: Option<Instant>,
    ) -> Result<(), Why> {
        match self.push_on(lane_of(to.actor, message), to, message, deadline) {
            Err(Why::NoRoute) if self.may_be_found(to) => {
                // The next message will find the new route.
                self.locate(*to);
                Err(Why::Moving)
            }
            Err(why) => Err(why),
            Ok(()) => Ok(()),
        }
    }

    fn send(
        self: Arc<Self>,
        to: Address,
        message: Outgoing,
        deadline: Instant,
        carry_deadline: bool,
    ) -> BoxFuture<'static, Result<(), (Outgoing, Why)>> {
        let lane = lane_of(to.actor, &message);
        Box::pin(self.send_on(lane, to, message, deadline, carry_deadline))
    }

    fn reply(&self, call: CallId, mut answer: Result<Outgoing, CallError>) {
        if call.origin == self.peers.id {
            match &mut answer {
                Ok(outgoing) => {
                    let payloads = std::mem::take(&mut outgoing.payloads);
                    self.answer_here(
                        (self.peers.id, call.number),
                        outgoing.is_named,
                        &outgoing.head,
                        payloads,
                    );
                    outgoing.sent();
                }
                Err(error) => self.calls.fail(call.number, error.clone()),
            }
            return;
        }
        match answer {
            Ok(outgoing) if self.is_oversized(&outgoing) => self.reply_oversized(call, outgoing),
            Ok(mut outgoing) => {
                self.reply_there(call.origin, call.number, &mut outgoing);
                outgoing.sent();
            }
            Err(error) => self.reply_with_error(call, error),
        }
    }

    fn admit(
        &self,
        from: NodeId,
        protocol: &'static str,
        request: &Request<'_>,
    ) -> Result<(), fn() -> Why> {
        if from == self.peers.id {
            return Ok(());
        }
        rights::check(protocol, request, |verb| self.peers.grants(from, verb))
    }

    fn takes_names(&self) -> bool {
        true
    }

    fn present(&self, to: &Address) -> Address {
        if let Some((epoch, home)) = self.hosted(to.actor) {
            // The reference must lead to the actor's next run, too, which only its home knows.
            return Address { actor: to.actor, epoch, node: self.peers.id, home };
        }
        match self.find(to) {
            Ok((node, epoch)) => Address { node, epoch, ..*to },
            Err(_) => *to,
        }
    }

    fn monitor(&self, to: &Address, monitor: Monitor) {
        match self.peers.engine.exported(to.actor) {
            Some(inbound) => inbound.control().monitor(monitor),
            None => match self.monitors.get().and_then(Weak::upgrade) {
                Some(monitors) => monitors.watch(*to, monitor),
                // The node has stopped. From here, the actor appears to have ended with it.
                None => monitor.tell(Down {
                    actor: to.actor,
                    epoch: to.epoch,
                    exit: Exit::NodeDead(to.node),
                    restarting: false,
                }),
            },
        }
    }

    fn stop(&self, to: &Address, exit: Exit, kill: bool) {
        if let Some(inbound) = self.peers.engine.exported(to.actor) {
            return end(&*inbound.control(), exit, kill);
        }
        if let Ok((node, _)) = self.find(to) {
            self.peers.tell(node, HostingMsg::End { actor: to.actor, epoch: None, exit, kill });
        }
    }

    fn drain(&self, to: &Address) {
        if let Ok((node, _)) = self.find(to) {
            self.peers.tell(node, HostingMsg::Drain { actor: to.actor, epoch: None });
        }
    }
}

impl Routing {
    /// Returns the node and the run to which a message for `to` must be sent.
    pub(crate) fn find(&self, to: &Address) -> Result<(NodeId, Epoch), Why> {
        // The modules of a node never move, so nothing that is cached about them applies.
        if to.actor.number == 0 {
            return Ok((to.node, to.epoch));
        }
        if let Some(found) = self.children.find(to.actor) {
            return found;
        }
        if self.is_only_home(to.home) {
            // This node is the home and has the latest information: if it has no such child, the actor has
            // ended.
            return if to.node == self.peers.id {
                Ok((to.node, to.epoch))
            } else {
                Err(Why::Stopped)
            };
        }
        match self.route(to.actor) {
            Some(Route::At(node, epoch)) => Ok((node, epoch)),
            Some(Route::Ended(_)) => Err(Why::Stopped),
            Some(Route::Unknown) => Err(Why::NoRoute),
            None => Ok((to.node, to.epoch)),
        }
    }

    /// Returns the node of the actor, unless that node is dead.
    pub(crate) fn whereabouts(&self, to: &Address) -> Result<NodeId, Why> {
        let (node, _) = self.find(to)?;
        if self.peers.membership.is_living(node) { Ok(node) } else { Err(self.unlinked(node)) }
    }

    /// Returns the reason why a message cannot be sent to a node without a connection. If the node is not a
    /// member, or no longer one, it never can be, and the actor's home must be asked.
    fn unlinked(&self, node: NodeId) -> Why {
        if self.peers.membership.is_living(node) { Why::Unreachable } else { Why::NoRoute }
    }

    /// Queues a message on its connection, or requests that connection. In the meantime a cast is
    /// held, whereas a call waits with its caller, so that it can still be sent elsewhere.
    #[inline]
    fn push_on(
        &self,
        lane: Lane,
        to: &Address,
        outgoing: &mut Outgoing,
        deadline: Option<Instant>,
    ) -> Result<(), Why> {
        // Results are rebuilt and not passed on, here and in `push`: copying an `Ok` stalls the processor.
        match self.push_linked(lane, to, outgoing, deadline) {
            Ok(()) => Ok(()),
            Err(Why::Unreachable) => self
                .push_unlinked(lane, to, outgoing, deadline)
                .inspect_err(|_| self.record_unsent(&outgoing.calls)),
            Err(why) => {
                self.record_unsent(&outgoing.calls);
                Err(why)
            }
        }
    }

    #[cold]
    fn push_unlinked(
        &self,
        lane: Lane,
        to: &Address,
        outgoing: &mut Outgoing,
        deadline: Option<Instant>,
    ) -> Result<(), Why> {
        let (node, epoch) = self.find(to)?;
        // Only the connection tells whether the node may be given code.
        let is_code = outgoing.schema.is_some_and(|schema| is_code_protocol(schema.name()));
        if !self.peers.request_link(node) || deadline.is_some() || is_code {
            return Err(Why::Unreachable);
        }
        if outgoing.schema.is_some() && !outgoing.is_named {
            return Err(outgoing.ask_for_names());
        }
        if self.hold_cast((node, epoch), to.actor, lane, outgoing)? {
            return Ok(());
        }
        self.push_linked(lane, to, outgoing, deadline)
    }

    fn push_linked(
        &self,
        lane: Lane,
        to: &Address,
        outgoing: &mut Outgoing,
        deadline: Option<Instant>,
    ) -> Result<(), Why> {
        let resolved = self.route_cache.get(to, ResolvedRoute::is_open, || self.resolved(to));
        let is_too_large = lane == Lane::Call
            && self.is_oversized(outgoing)
            && (outgoing.calls.is_empty() || !self.exemptions.allow(to.actor, outgoing.len()));
        let resolved = match resolved {
            Err(NoRoute::Here) => return self.push_here(to.actor, outgoing, deadline),
            // A message that is too large could not use any route.
            _ if is_too_large => {
                let (bytes, max) = (outgoing.len() as u64, self.message_bytes_max as u64);
                return Err(Why::TooLarge { bytes, max });
            }
            Err(NoRoute::Not(why)) => return Err(why),
            Ok(resolved) => resolved,
        };
        let window = resolved.window.as_deref();
        if window.is_some_and(|window| !window.spend()) {
            return Err(Why::NoCredit);
        }
        if let Err(why) = self.push_along(&resolved, lane, to.actor, outgoing, deadline) {
            if let Some(window) = window {
                window.add(1);
            }
            return Err(why);
        }
        Ok(())
    }

    /// Sends a message that has its credit along a resolved route.
    fn push_along(
        &self,
        resolved: &ResolvedRoute,
        lane: Lane,
        actor: ActorId,
        outgoing: &mut Outgoing,
        deadline: Option<Instant>,
    ) -> Result<(), Why> {
        let ResolvedRoute { node, to, link, window } = resolved;
        if !link.may_send_code() && outgoing.schema.is_some_and(|it| is_code_protocol(it.name())) {
            return Err(Why::Denied(receiver_denied(*node).into()));
        }
        let proved =
            window.as_deref().zip(outgoing.schema).and_then(|(it, schema)| it.proved(schema));
        let target = match proved {
            Some(target) if !outgoing.is_named => target,
            _ => self.prepare(link, lane, outgoing, window.as_deref())?,
        };
        // A call is recorded as sent before it is sent, so that its answer finds it.
        self.record_sent(&outgoing.calls, *node);
        let rest_us = deadline.map(|deadline| {
            let rest = deadline.saturating_duration_since(Instant::now()).as_micros();
            u64::try_from(rest).unwrap_or(u64::MAX)
        });
        let (mut kind, mut head) = (MESSAGE, EncodedHead::default());
        // Messages between the modules of nodes are not part of any trace.
        if let Some(parent) = self.peers.engine.traceparent().filter(|_| actor.number != 0) {
            (kind, head) = (TRACED, EncodedHead::traced(&parent));
        }
        head.message(to, rest_us, outgoing, &self.peers.id);
        // A message to a module may concern any actor, as a request to end does.
        let order = if actor.number == 0 { Order::Strict } else { Order::PerActor(actor) };
        if lane == Lane::Call && self.is_oversized(outgoing) {
            let frame = Message { target, ..frames::frame(kind, &head, outgoing) };
            self.push_oversized(resolved, frame, outgoing.calls.to_vec());
        } else if let Err(why) = frames::push(link, (order, lane), (kind, target), &head, outgoing)
        {
            return Err(why_of(why));
        }
        outgoing.sent();
        self.handed_on(&outgoing.calls, *node);
        Ok(())
    }

    #[inline]
    fn is_oversized(&self, outgoing: &Outgoing) -> bool {
        Parts::bytes_of(outgoing) > self.message_bytes_max
    }

    /// Notifies callers on other nodes that `to` will answer them. From now on, their calls fail if `to`
    /// dies, and no longer if this node does.
    pub(crate) fn handed_on(&self, calls: &[CallId], to: NodeId) {
        for call in calls.iter().filter(|call| call.origin != self.peers.id) {
            let head = HandedHead { number: call.number, to };
            self.push_surely(call.origin, Lane::Call, frames::bare(HANDED, &head));
        }
    }

    /// Resolves the route that [`RouteCache`](crate::routing::route_cache::RouteCache) stores.
    fn resolved(&self, to: &Address) -> Result<ResolvedRoute, NoRoute> {
        let (node, epoch) = self.find(to).map_err(NoRoute::Not)?;
        if node == self.peers.id {
            return Err(NoRoute::Here);
        }
        let link = self.peers.link(node).ok_or_else(|| NoRoute::Not(self.unlinked(node)))?;
        // The modules of a node answer at once and receive few requests, so they need no credit.
        let window = match to.actor.number {
            0 => None,
            _ => Some(
                self.send_credit.send_window(node, to.actor).ok_or(NoRoute::Not(Why::NoCredit))?,
            ),
        };
        Ok(ResolvedRoute { node, to: EncodedHead::to(to.actor, epoch), link, window })
    }

    /// Delivers an encoded message on this node: one for a key, or one whose actor has moved here meanwhile.
    pub(crate) fn push_here(
        &self,
        actor: ActorId,
        outgoing: &mut Outgoing,
        deadline: Option<Instant>,
    ) -> Result<(), Why> {
        let (Some(inbound), Some(carrier)) =
            (self.peers.engine.exported(actor), self.peers.carrier())
        else {
            return Err(Why::Stopped);
        };
        // A mailbox that refuses the message answers its calls, so it could not be sent again.
        let mailbox = inbound.control();
        if mailbox.backlog() >= mailbox.capacity() && !mailbox.has_ended() {
            return Err(Why::Full);
        }
        let reading = self.reading_here(outgoing, &*inbound)?;
        let payloads = outgoing.payloads.clone();
        let inbox = InboundMessage {
            from: self.peers.id,
            head: &outgoing.head,
            payloads,
            deadline,
            credit: 0,
        };
        self.record_sent(&outgoing.calls, self.peers.id);
        // Other senders may have taken the room since the check.
        reading.apply(|| inbound.deliver(&carrier, inbox, usize::MAX))?;
        outgoing.sent();
        Ok(())
    }

    /// Sends a message like [`Carrier::send`], on the given lane.
    #[expect(clippy::result_large_err, reason = "a refused message comes back by value")]
    pub(crate) async fn send_on(
        self: Arc<Self>,
        lane: Lane,
        to: Address,
        mut outgoing: Outgoing,
        deadline: Instant,
        carry_deadline: bool,
    ) -> Result<(), (Outgoing, Why)> {
        if !carry_deadline {
            self.verify_first_use(to, deadline).await;
        }
        loop {
            let changed = self.peers.changed.notified();
            let expires = carry_deadline.then_some(deadline);
            let Err(why) = self.push_on(lane, &to, &mut outgoing, expires) else { return Ok(()) };
            let hopeless = why == Why::NoRoute && !self.may_be_found(&to);
            if is_final(&why) || hopeless || Instant::now() >= deadline {
                return Err((outgoing, why));
            }
            if why == Why::NoRoute {
                self.locate(to);
            }
            let look_again = (Instant::now() + LOOK_AGAIN).min(deadline);
            // The loop tries again in any case, so a wait that ends early costs only one attempt.
            let _ = tokio::time::timeout_at(look_again.into(), async {
                tokio::select! {
                    () = changed => {}
                    () = self.wait_for(lane, &to, &why, outgoing.len() + HEAD_BYTES) => {}
                }
            })
            .await;
        }
    }

    async fn wait_for(&self, lane: Lane, to: &Address, why: &Why, bytes: usize) {
        // If there is nothing to wait for, the next attempt follows after a pause, never at once.
        let Ok((node, _)) = self.find(to) else { return std::future::pending().await };
        match why {
            Why::NoCredit => match self.send_credit.send_window(node, to.actor) {
                Some(window) => window.available().await,
                None => std::future::pending().await,
            },
            Why::Full if node == self.peers.id => tokio::time::sleep(FULL_HERE).await,
            Why::Full => match self.peers.link(node) {
                Some(link) => link.room(lane, bytes).await,
                None => std::future::pending().await,
            },
            _ => std::future::pending().await,
        }
    }
}

/// The reason why there is no route to another node.
enum NoRoute {
    /// The actor is on this node.
    Here,
    Not(Why),
}

/// Large messages between modules name the position of their data, so their order does not matter.
fn lane_of(actor: ActorId, message: &Outgoing) -> Lane {
    if actor.number == 0 && message.len() >= BULK_BYTES_MIN { Lane::Bulk } else { Lane::Call }
}

fn is_final(why: &Why) -> bool {
    matches!(why, Why::TooLarge { .. } | Why::Incompatible(_) | Why::Denied(_) | Why::Stopped)
}

fn why_of(why: mobula_net::Why) -> Why {
    match why {
        mobula_net::Why::Full => Why::Full,
        mobula_net::Why::TooLarge { bytes, max } => {
            Why::TooLarge { bytes: bytes as u64, max: max as u64 }
        }
        _ => Why::Unreachable,
    }
}
