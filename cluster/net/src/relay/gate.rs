//! Lets the handler of the relay protocols work only while its connection carries a link (RY-1).

use std::{
    sync::{Arc, OnceLock},
    task::{Context, Poll},
};

use futures::future::Either;
use libp2p::{
    Stream,
    swarm::{
        ConnectionHandler, ConnectionHandlerEvent, SubstreamProtocol,
        handler::{ConnectionEvent, InboundUpgradeSend, OutboundUpgradeSend},
    },
};

use crate::{
    hello::feature,
    link::{End, Link},
};

pub(crate) struct Gate<H> {
    handler: H,
    link: Arc<OnceLock<Link>>,
    is_open: bool,
}

#[derive(Debug)]
pub(crate) enum GateEvent<E> {
    Opened,
    Closed,
    Relay(E),
}

impl<H> Gate<H> {
    pub(super) fn new(handler: H, link: Arc<OnceLock<Link>>) -> Self {
        Self { handler, link, is_open: false }
    }
}

impl<H: ConnectionHandler> ConnectionHandler for Gate<H>
where
    <H::InboundProtocol as InboundUpgradeSend>::Output: Substream,
    <H::OutboundProtocol as OutboundUpgradeSend>::Output: Substream,
{
    type FromBehaviour = H::FromBehaviour;
    type ToBehaviour = GateEvent<H::ToBehaviour>;
    type InboundProtocol = H::InboundProtocol;
    type OutboundProtocol = H::OutboundProtocol;
    type InboundOpenInfo = H::InboundOpenInfo;
    type OutboundOpenInfo = H::OutboundOpenInfo;

    fn listen_protocol(&self) -> SubstreamProtocol<H::InboundProtocol, H::InboundOpenInfo> {
        self.handler.listen_protocol()
    }

    fn poll(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<ConnectionHandlerEvent<H::OutboundProtocol, H::OutboundOpenInfo, Self::ToBehaviour>>
    {
        // The lanes are polled just before this, and are woken when the link changes.
        let is_open = self.link.get().is_some_and(|link| {
            link.end() != End::Cut && link.terms().features & feature::RELAY != 0
        });
        if is_open != std::mem::replace(&mut self.is_open, is_open) {
            let event = if is_open { GateEvent::Opened } else { GateEvent::Closed };
            return Poll::Ready(ConnectionHandlerEvent::NotifyBehaviour(event));
        }
        if !is_open {
            return Poll::Pending;
        }
        self.handler.poll(cx).map(|event| event.map_custom(GateEvent::Relay))
    }

    fn on_behaviour_event(&mut self, event: H::FromBehaviour) {
        self.handler.on_behaviour_event(event);
    }

    fn on_connection_event(
        &mut self,
        mut event: ConnectionEvent<
            '_,
            H::InboundProtocol,
            H::OutboundProtocol,
            H::InboundOpenInfo,
            H::OutboundOpenInfo,
        >,
    ) {
        match &mut event {
            // A substream that is dropped is reset unread.
            _ if !self.is_open => return,
            ConnectionEvent::FullyNegotiatedInbound(new) => new.protocol.end_with_lanes(),
            ConnectionEvent::FullyNegotiatedOutbound(new) => new.protocol.end_with_lanes(),
            _ => {}
        }
        self.handler.on_connection_event(event);
    }
}

/// The result of a negotiation, in whatever libp2p has wrapped it.
pub(crate) trait Substream {
    /// Keeps the substream from holding its connection open.
    fn end_with_lanes(&mut self);
}

impl Substream for Stream {
    fn end_with_lanes(&mut self) {
        self.ignore_for_keep_alive();
    }
}

impl Substream for ! {
    fn end_with_lanes(&mut self) {}
}

impl<L: Substream, R: Substream> Substream for Either<L, R> {
    fn end_with_lanes(&mut self) {
        match self {
            Self::Left(stream) => stream.end_with_lanes(),
            Self::Right(stream) => stream.end_with_lanes(),
        }
    }
}
