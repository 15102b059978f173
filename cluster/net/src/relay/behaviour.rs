//! Runs libp2p's relay beside admission, and keeps the reservations of a relayed node.
//!
//! libp2p would use any connection with a peer, including bulk connections and those that are not
//! admitted. So it learns of a connection only when its gate opens.

use std::{
    collections::HashMap,
    task::{Context, Poll, ready},
};

use either::Either;
use libp2p::{
    Multiaddr, PeerId,
    core::{
        ConnectedPoint, Endpoint,
        transport::{ListenerId, PortUse},
    },
    multiaddr::Protocol,
    swarm::{
        ConnectionDenied, ConnectionHandler, ConnectionHandlerSelect, ConnectionId, DialError,
        FromSwarm, ListenOpts, NetworkBehaviour, THandler, THandlerInEvent, THandlerOutEvent,
        ToSwarm,
        behaviour::{ConnectionClosed, ConnectionEstablished, DialFailure},
    },
};
use tokio::time::{Instant, Interval, MissedTickBehavior, interval};

use super::{
    Role,
    gate::{Gate, GateEvent},
};
use crate::{
    NetConfig,
    admission::Admission,
    handler::LaneHandler,
    limits::{NO_RELAY_WARNING_AFTER, RESERVE_AGAIN},
};

pub(crate) struct Relaying {
    admission: Admission,
    role: Role,
    /// The connections that are not circuits themselves.
    direct: HashMap<ConnectionId, Direct>,
    /// On a relayed node, the timer for reservations that have failed.
    retry: Option<Interval>,
    /// When to warn that there is no reservation.
    warn_at: Option<Instant>,
}

struct Direct {
    peer: PeerId,
    endpoint: ConnectedPoint,
    is_open: bool,
    reservation: Reservation,
}

#[derive(Clone, Copy, PartialEq)]
enum Reservation {
    Due,
    Requested(ListenerId),
    Failed,
}

impl Relaying {
    pub(super) fn new(admission: Admission, role: Role, config: &NetConfig) -> Self {
        let mut retry = interval(RESERVE_AGAIN);
        retry.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let warn_at = Instant::now().checked_add(NO_RELAY_WARNING_AFTER);
        let retry = config.relayed.then_some(retry);
        Self { admission, role, direct: HashMap::new(), retry, warn_at }
    }

    fn opened(&mut self, connection_id: ConnectionId) {
        let Some(direct) = self.direct.get_mut(&connection_id) else { return };
        direct.is_open = true;
        self.role.on_swarm_event(FromSwarm::ConnectionEstablished(ConnectionEstablished {
            peer_id: direct.peer,
            connection_id,
            endpoint: &direct.endpoint,
            failed_addresses: &[],
            other_established: 0,
        }));
        self.list_relays();
    }

    fn closed(&mut self, connection_id: ConnectionId) {
        let Some(direct) = self.direct.remove(&connection_id).filter(|it| it.is_open) else {
            return;
        };
        self.role.on_swarm_event(FromSwarm::ConnectionClosed(ConnectionClosed {
            peer_id: direct.peer,
            connection_id,
            endpoint: &direct.endpoint,
            cause: None,
            remaining_established: 0,
        }));
        self.list_relays();
    }

    fn list_relays(&mut self) {
        if self.role.is_right() {
            let relays = self.direct.values().filter(|direct| direct.is_open);
            self.admission.relays = relays.map(Direct::circuit).collect();
        }
    }

    fn next_reservation(&mut self, cx: &mut Context<'_>) -> Option<ListenOpts> {
        while self.retry.as_mut()?.poll_tick(cx).is_ready() {
            self.warn_unless_reserved();
            self.replace_reservations(Reservation::Failed, Reservation::Due);
        }
        let mut relays = self.direct.values_mut().filter(|direct| direct.is_open);
        let relay = relays.find(|relay| relay.reservation == Reservation::Due)?;
        let opts = ListenOpts::new(relay.circuit());
        relay.reservation = Reservation::Requested(opts.listener_id());
        Some(opts)
    }

    fn replace_reservations(&mut self, old: Reservation, new: Reservation) {
        for relay in self.direct.values_mut().filter(|relay| relay.reservation == old) {
            relay.reservation = new;
        }
    }

    fn warn_unless_reserved(&mut self) {
        let now = Instant::now();
        if self.direct.values().any(|it| matches!(it.reservation, Reservation::Requested(_))) {
            self.warn_at = now.checked_add(NO_RELAY_WARNING_AFTER);
        } else if self.warn_at.take_if(|at| *at <= now).is_some() {
            tracing::warn!(
                target: "mobula::net",
                "no member relays for this node, so other relayed nodes cannot reach it: start a \
                 member that listens with the option `relay`"
            );
        }
    }
}

impl Direct {
    /// The address of circuits through this peer.
    fn circuit(&self) -> Multiaddr {
        let socket = self.endpoint.get_remote_address().iter().take(2);
        socket.chain([Protocol::P2p(self.peer), Protocol::P2pCircuit]).collect()
    }
}

fn combine(lanes: LaneHandler, relay: THandler<Role>) -> THandler<Relaying> {
    let gate = Gate::new(relay, lanes.carried.clone());
    lanes.select(gate)
}

impl NetworkBehaviour for Relaying {
    type ConnectionHandler = ConnectionHandlerSelect<LaneHandler, Gate<THandler<Role>>>;
    type ToSwarm = !;

    fn handle_pending_inbound_connection(
        &mut self,
        id: ConnectionId,
        local: &Multiaddr,
        from: &Multiaddr,
    ) -> Result<(), ConnectionDenied> {
        self.admission.handle_pending_inbound_connection(id, local, from)
    }

    fn handle_established_inbound_connection(
        &mut self,
        id: ConnectionId,
        peer: PeerId,
        local: &Multiaddr,
        from: &Multiaddr,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        Ok(combine(
            self.admission.handle_established_inbound_connection(id, peer, local, from)?,
            self.role.handle_established_inbound_connection(id, peer, local, from)?,
        ))
    }

    fn handle_established_outbound_connection(
        &mut self,
        id: ConnectionId,
        peer: PeerId,
        to: &Multiaddr,
        end: Endpoint,
        port: PortUse,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        Ok(combine(
            self.admission.handle_established_outbound_connection(id, peer, to, end, port)?,
            self.role.handle_established_outbound_connection(id, peer, to, end, port)?,
        ))
    }

    fn on_swarm_event(&mut self, event: FromSwarm<'_>) {
        self.admission.on_swarm_event(event);
        match event {
            FromSwarm::ConnectionEstablished(new) if !new.endpoint.is_relayed() => {
                let direct = Direct {
                    peer: new.peer_id,
                    endpoint: new.endpoint.clone(),
                    is_open: false,
                    reservation: Reservation::Due,
                };
                self.direct.insert(new.connection_id, direct);
            }
            FromSwarm::ConnectionClosed(closed) => self.closed(closed.connection_id),
            FromSwarm::ListenerClosed(closed) => {
                self.role.on_swarm_event(event);
                let ended = Reservation::Requested(closed.listener_id);
                self.replace_reservations(ended, Reservation::Failed);
            }
            _ => {}
        }
    }

    fn on_connection_handler_event(
        &mut self,
        peer: PeerId,
        id: ConnectionId,
        event: THandlerOutEvent<Self>,
    ) {
        match event {
            Either::Left(event) => self.admission.on_connection_handler_event(peer, id, event),
            Either::Right(GateEvent::Opened) => self.opened(id),
            Either::Right(GateEvent::Closed) => self.closed(id),
            Either::Right(GateEvent::Relay(event)) => {
                self.role.on_connection_handler_event(peer, id, event);
            }
        }
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<ToSwarm<!, THandlerInEvent<Self>>> {
        if let Poll::Ready(action) = self.admission.poll(cx) {
            return Poll::Ready(action.map_in(Either::Left));
        }
        if let Some(opts) = self.next_reservation(cx) {
            return Poll::Ready(ToSwarm::ListenOn { opts });
        }
        loop {
            match ready!(self.role.poll(cx)) {
                ToSwarm::NotifyHandler { peer_id, handler, event } => {
                    let event = Either::Right(event);
                    return Poll::Ready(ToSwarm::NotifyHandler { peer_id, handler, event });
                }
                // The link with the relay has just ended, and it is for the node to dial again.
                ToSwarm::Dial { opts } => {
                    self.role.on_swarm_event(FromSwarm::DialFailure(DialFailure {
                        peer_id: opts.get_peer_id(),
                        error: &DialError::Aborted,
                        connection_id: opts.connection_id(),
                    }));
                }
                ToSwarm::GenerateEvent(event) => {
                    tracing::debug!(target: "mobula::net", ?event, "relay");
                }
                _ => {}
            }
        }
    }
}
