//! One connection: opens its lanes, exchanges hellos, joins a link, transfers messages, and closes.
//!
//! The dialing side opens the substreams, which determine the class of the connection. In a cluster
//! with certificates it sends its own first, and the other side sends nothing before it has
//! verified it; then it does the same. Both sides send `HELLO`. On a control connection the node
//! with the smaller key then chooses: `OPEN` makes this connection carry the link, `SPARE` refuses
//! it because another one does. Messages are read and written only afterwards, so a simultaneous
//! dial loses and duplicates nothing.
//!
//! The task that polls this is the only one that touches the substreams.

mod close;
mod credentials;
mod join;
mod protocols;
mod retire;
mod switch;
mod traffic;

use std::{
    collections::VecDeque,
    sync::{Arc, OnceLock, Weak, atomic::Ordering},
    task::{Context, Poll},
};

use futures::task::AtomicWaker;
use libp2p::{
    Stream,
    swarm::{
        ConnectionHandler, ConnectionHandlerEvent, SubstreamProtocol, handler::ConnectionEvent,
    },
};
use mobula_actors::id::PeerKey;
use mobula_platform::give_way::Yielder;

use super::{
    access::{certificate::Certificate, grant::Grant},
    clock::{Beat, Clock},
    frame::Violation,
    hello::{Class, Hello, kind},
    hub::Hub,
    lane::{Io, Reader, Writer},
    limits::{POLL_BYTES_MAX, POLL_MESSAGES_MAX},
    link::{End, Link},
    message::Lane,
};
use close::CloseReason;
use protocols::{LaneProtocols, named};

/// How this side came to the connection.
#[derive(Clone, Debug)]
pub(super) enum Origin {
    Dialed { class: Class, address: String },
    Accepted,
}

/// Dropped before the outcome of a dial is reported, so that the receiver can dial again at once.
pub(super) struct DialInProgress;

/// What the handler reports to the admission control.
#[derive(Debug)]
pub(super) enum HandlerEvent {
    /// The peer showed a certificate that holds.
    Admitted,
    /// The connection is to be closed even while the peer keeps substreams in negotiation.
    Close,
}

pub(super) struct LaneHandler {
    hub: Arc<Hub>,
    peer: PeerKey,
    origin: Origin,
    dial: Option<Arc<DialInProgress>>,
    class: Option<Class>,
    to_open: Vec<Lane>,
    lanes: Lanes,
    phase: Phase,
    /// Set when this becomes the control connection of a link, which admits the peer to a relay.
    pub(super) carried: Arc<OnceLock<Link>>,
    clock: Clock,
    task_waker: Arc<AtomicWaker>,
    /// Bytes read and written since this gave way.
    moved: usize,
    yielder: Yielder,
    /// Bytes read since the last write to the call lane.
    unanswered: usize,
    /// The lanes on which the peer said goodbye.
    byes: usize,
    retirement: retire::Retirement,
    switches: switch::Switches,
    /// A connection of the link has failed, so what has arrived is read for the last time.
    is_failing: bool,
    /// The certificate that the peer showed.
    certificate: Option<Certificate>,
    /// What another member granted it.
    grant: Option<Grant>,
    /// The serials of the certificate and of the grant that it was shown.
    sent_serial: u64,
    sent_grant_serial: u64,
    /// How many it has shown after the first.
    credentials: usize,
    /// At most one of each.
    events: VecDeque<HandlerEvent>,
}

#[derive(Default)]
struct Lanes {
    control: Option<Io<Stream>>,
    call: Option<Io<Stream>>,
    bulk: Option<Io<Stream>>,
}

enum Phase {
    /// No certificate yet.
    AwaitingCertificate,
    /// No hello yet.
    AwaitingHello,
    /// The peer is the one to choose.
    Choosing(Hello),
    /// Admitted; waits for its turn to carry the link.
    Joining {
        hello: Hello,
        chosen: bool,
    },
    /// Refused by the peer, in favour of a connection that this side may not have joined yet.
    Superseded,
    Carrying(Link),
    /// Said goodbye or refused: waits for the peer to close.
    Lingering(Option<Link>),
    Done,
}

impl Lanes {
    fn slot(&mut self, lane: Lane) -> &mut Option<Io<Stream>> {
        match lane {
            Lane::Control => &mut self.control,
            Lane::Call => &mut self.call,
            Lane::Bulk => &mut self.bulk,
        }
    }

    fn each(&mut self) -> impl Iterator<Item = &mut Io<Stream>> {
        [&mut self.control, &mut self.call, &mut self.bulk].into_iter().flatten()
    }
}

impl LaneHandler {
    pub(super) fn new(hub: Arc<Hub>, peer: PeerKey, origin: Origin) -> Self {
        let class = match &origin {
            Origin::Dialed { class, .. } => Some(*class),
            Origin::Accepted => None,
        };
        let to_open = match class {
            Some(Class::Control | Class::Observer) => vec![Lane::Call, Lane::Control],
            Some(Class::Bulk) => vec![Lane::Bulk],
            None => Vec::new(),
        };
        let clock = Clock::new(hub.limits.handshake_timeout);
        let phase = if hub.membership.by_certificate() {
            Phase::AwaitingCertificate
        } else {
            Phase::AwaitingHello
        };
        Self {
            hub,
            peer,
            origin,
            dial: None,
            class,
            to_open,
            lanes: Lanes::default(),
            phase,
            carried: Arc::default(),
            clock,
            task_waker: Arc::default(),
            moved: 0,
            yielder: Yielder::default(),
            unanswered: 0,
            byes: 0,
            retirement: retire::Retirement::default(),
            switches: switch::Switches::default(),
            is_failing: false,
            certificate: None,
            grant: None,
            sent_serial: 0,
            sent_grant_serial: 0,
            credentials: 0,
            events: VecDeque::new(),
        }
    }

    /// Returns a reference that is valid for as long as this connection may still become the link.
    pub(super) fn track_dial(&mut self) -> Weak<DialInProgress> {
        Arc::downgrade(self.dial.insert(Arc::new(DialInProgress)))
    }

    /// A substream is negotiated. The first of each class is the one that greets.
    fn lane_opened(&mut self, lane: Lane, stream: Stream) -> Result<(), CloseReason> {
        let class = if lane == Lane::Bulk { Class::Bulk } else { Class::Control };
        if *self.class.get_or_insert(class) != class || self.lanes.slot(lane).is_some() {
            return Err(Violation::Unexpected.into());
        }
        let reader = Reader::new(lane, self.hub.received_bytes_max(lane), self.hub.buffers.clone());
        *self.lanes.slot(lane) = Some(Io { stream, reader, writer: Writer::new(lane) });
        // A peer that is not admitted learns nothing about this node that it did not know before.
        let waits = matches!(self.origin, Origin::Accepted)
            && matches!(self.phase, Phase::AwaitingCertificate);
        if lane != Lane::Call && !waits {
            self.greet(lane, class);
        }
        Ok(())
    }

    fn step(&mut self, cx: &mut Context<'_>) -> Result<(), CloseReason> {
        if self.switches.has_failed() {
            return Err(self.read_rest(cx));
        }
        self.check_link()?;
        self.check_clock(cx)?;
        self.read(POLL_BYTES_MAX, POLL_MESSAGES_MAX, cx)?;
        if self.join(cx)? {
            // The clock beats otherwise now, and messages may have come with the last frame.
            self.check_clock(cx)?;
            self.read(POLL_BYTES_MAX, POLL_MESSAGES_MAX, cx)?;
        }
        self.open_direct_connections(cx);
        self.write(cx)
    }

    fn check_clock(&mut self, cx: &mut Context<'_>) -> Result<(), CloseReason> {
        // The life of a bulk connection is that of its link: no clock in its way.
        let idle = matches!(&self.phase, Phase::Carrying(link) if link.is_open());
        if idle && self.class == Some(Class::Bulk) {
            return Ok(());
        }
        // A failed dial of the bulk connection is repeated with the next beat. The beats also check the
        // certificate of a peer whose messages come on a direct connection.
        let may_slow_down = self.hub.slow_heartbeats.load(Ordering::Relaxed)
            && !self.switches.has_connection()
            && matches!(&self.phase, Phase::Carrying(link) if link.queue(Lane::Bulk).is_empty());
        match (self.clock.poll(may_slow_down, cx), &self.phase) {
            // Without regular beats, the peer's certificate is checked before anything is read.
            (Beat::None, Phase::Carrying(link)) if self.clock.is_slow() => {
                Ok(self.check_again(&link.clone())?)
            }
            (Beat::None, _) => Ok(()),
            (Beat::Deadline, Phase::Carrying(_) | Phase::Lingering(_)) => Err(CloseReason::Local),
            (Beat::Deadline, _) => Err(CloseReason::Slow),
            (Beat::Silent, _) => Err(CloseReason::Silent),
            (Beat::Ping(nonce), phase) => {
                if let Phase::Carrying(link) = phase {
                    let link = link.clone();
                    link.dial_bulk();
                    self.switches.restart_count();
                    self.check_again(&link)?;
                }
                if let Some(io) = &mut self.lanes.control {
                    io.writer.own(kind::PING, nonce, &[]);
                }
                Ok(())
            }
        }
    }

    fn check_link(&mut self) -> Result<(), CloseReason> {
        let Phase::Carrying(link) = &self.phase else { return Ok(()) };
        match link.end() {
            End::Open => Ok(()),
            End::Cut => Err(CloseReason::Local),
            End::Retire => {
                self.clock.deadline(self.hub.limits.heartbeat_timeout);
                Ok(())
            }
            End::Leave => {
                self.clock.deadline(self.hub.limits.close_timeout);
                Ok(())
            }
        }
    }
}

impl Drop for LaneHandler {
    fn drop(&mut self) {
        self.finish(&CloseReason::Local);
    }
}

impl ConnectionHandler for LaneHandler {
    type FromBehaviour = !;
    type ToBehaviour = HandlerEvent;
    type InboundProtocol = LaneProtocols;
    type OutboundProtocol = LaneProtocols;
    type InboundOpenInfo = ();
    type OutboundOpenInfo = Lane;

    fn listen_protocol(&self) -> SubstreamProtocol<LaneProtocols> {
        let open = matches!(self.origin, Origin::Accepted) && !matches!(self.phase, Phase::Done);
        let offer = LaneProtocols(if open { &Lane::ALL } else { &[] });
        SubstreamProtocol::new(offer, ()).with_timeout(self.hub.limits.handshake_timeout)
    }

    fn connection_keep_alive(&self) -> bool {
        !matches!(self.phase, Phase::Done)
    }

    fn poll(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<ConnectionHandlerEvent<LaneProtocols, Lane, HandlerEvent>> {
        self.task_waker.register(cx.waker());
        if let Some(lane) = self.to_open.pop() {
            let protocol =
                SubstreamProtocol::new(LaneProtocols(std::slice::from_ref(named(lane))), lane)
                    .with_timeout(self.hub.limits.handshake_timeout);
            return Poll::Ready(ConnectionHandlerEvent::OutboundSubstreamRequest { protocol });
        }
        if !matches!(self.phase, Phase::Done) {
            let stepped = self.step(cx);
            self.count_frames();
            self.give_way();
            if let Err(reason) = stepped {
                self.end(&reason, cx);
            }
        }
        match self.events.pop_front() {
            Some(event) => Poll::Ready(ConnectionHandlerEvent::NotifyBehaviour(event)),
            None => Poll::Pending,
        }
    }

    fn poll_close(&mut self, cx: &mut Context<'_>) -> Poll<Option<HandlerEvent>> {
        self.lost(cx);
        Poll::Ready(None)
    }

    fn on_behaviour_event(&mut self, event: !) {
        match event {}
    }

    fn on_connection_event(
        &mut self,
        event: ConnectionEvent<'_, LaneProtocols, LaneProtocols, (), Lane>,
    ) {
        let opened = match event {
            ConnectionEvent::FullyNegotiatedInbound(opened) => {
                let (stream, lane) = opened.protocol;
                self.open_unless_done(lane, stream)
            }
            ConnectionEvent::FullyNegotiatedOutbound(opened) => {
                self.open_unless_done(opened.info, opened.protocol.0)
            }
            ConnectionEvent::DialUpgradeError(failed) => {
                tracing::debug!(target: "mobula::net", peer = %self.peer, lane = ?failed.info, "lane not opened");
                Err(CloseReason::Lost)
            }
            _ => Ok(()),
        };
        if let Err(reason) = opened {
            self.finish(&reason);
        }
    }
}

impl LaneHandler {
    fn open_unless_done(&mut self, lane: Lane, stream: Stream) -> Result<(), CloseReason> {
        if matches!(self.phase, Phase::Done) { Ok(()) } else { self.lane_opened(lane, stream) }
    }
}
