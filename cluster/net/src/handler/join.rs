//! From the first hello to the link.

use std::task::Context;

use bytes::Bytes;
use mobula_actors::id::NodeId;

use super::{LaneHandler, Origin, Phase, close::CloseReason};
use crate::{
    CertificateError,
    frame::{self, Header, Violation},
    hello::{Class, Hello, HelloError, kind},
    hub::Claim,
    link::Link,
    message::Lane,
};

impl LaneHandler {
    pub(super) fn own(
        &mut self,
        lane: Lane,
        header: &Header,
        body: &Bytes,
    ) -> Result<(), CloseReason> {
        match (header.kind, lane, &mut self.phase) {
            (kind::CERTIFICATE, Lane::Control | Lane::Bulk, Phase::AwaitingCertificate) => {
                self.certificate_received(lane, body)
            }
            // A peer that admits by a list begins with its hello.
            (kind::HELLO, Lane::Control | Lane::Bulk, Phase::AwaitingCertificate) => {
                Err(CertificateError::Missing.into())
            }
            (_, _, Phase::AwaitingCertificate) => Err(Violation::Hello.into()),
            (kind::CERTIFICATE, Lane::Control | Lane::Bulk, Phase::AwaitingHello)
                if self.certificate.is_none() =>
            {
                Err(CertificateError::Listed.into())
            }
            (kind::HELLO, Lane::Control | Lane::Bulk, Phase::AwaitingHello) => self.greeted(body),
            (_, _, Phase::AwaitingHello) => Err(Violation::Hello.into()),
            (kind::REPLACED, Lane::Control, _) => {
                self.hub.inbound.replaced(self.peer, header.target);
                Err(CloseReason::Replaced)
            }
            (kind::OPEN, Lane::Control, Phase::Choosing(hello)) => {
                self.phase = Phase::Joining { hello: hello.clone(), chosen: true };
                Ok(())
            }
            (kind::SPARE, Lane::Control, Phase::Choosing(_)) => {
                self.dial = None;
                self.phase = Phase::Superseded;
                Ok(())
            }
            (kind::PING, Lane::Control, Phase::Carrying(_)) => {
                if let Some(io) = &mut self.lanes.control {
                    io.writer.own(kind::PONG, header.target, &[]);
                }
                Ok(())
            }
            (kind::PONG, Lane::Control, Phase::Carrying(link)) => {
                if let Some(rtt) = self.clock.pong(header.target) {
                    link.set_rtt(rtt);
                }
                Ok(())
            }
            (kind::CERTIFICATE, Lane::Control, Phase::Carrying(link))
                if self.certificate.is_some() =>
            {
                let link = link.clone();
                self.count_credential()?;
                self.certificate = Some(self.hub.membership.verify(&self.peer, body)?);
                self.apply_rights(&link);
                Ok(())
            }
            (kind::GRANT, Lane::Control, Phase::Carrying(link)) if self.certificate.is_some() => {
                let link = link.clone();
                self.count_credential()?;
                self.granted(body, &link);
                Ok(())
            }
            (kind::BYE, Lane::Control | Lane::Call, Phase::Carrying(_)) => self.bye(),
            (kind::RETIRE, _, Phase::Carrying(link)) if !link.terms().observer => {
                let link = link.clone();
                self.retire_received(&link)
            }
            (kind::SWITCH, Lane::Control | Lane::Call, Phase::Carrying(link))
                if link.allows_direct() =>
            {
                let link = link.clone();
                self.switch_received(lane, header.target, &link)
            }
            (other, ..) if frame::may_skip(other) => Ok(()),
            (other, ..) if other > kind::CERTIFICATE => Err(Violation::Kind { kind: other }.into()),
            _ => Err(Violation::Unexpected.into()),
        }
    }

    pub(super) fn greeted(&mut self, body: &Bytes) -> Result<(), CloseReason> {
        let hello = Hello::decode(body, &self.hub.versions);
        let hello = match hello.and_then(|hello| hello.check_release().map(|()| hello)) {
            Ok(hello) => hello,
            Err(HelloError::Violation(violation)) => return Err(violation.into()),
            Err(mismatch) => return Err(CloseReason::Refused(mismatch.to_string())),
        };
        let looks = hello.class == Class::Observer;
        let dialed = matches!(self.origin, Origin::Dialed { .. });
        // Observers are never dialed.
        if Some(hello.class.by_lanes()) != self.class || looks && dialed {
            return Err(Violation::Hello.into());
        }
        self.phase = if hello.class == Class::Bulk || self.hub.chooses(&self.peer) {
            Phase::Joining { hello, chosen: false }
        } else {
            Phase::Choosing(hello)
        };
        Ok(())
    }

    /// Tries to carry the link. `true` when it does from now on.
    pub(super) fn join(&mut self, cx: &mut Context<'_>) -> Result<bool, CloseReason> {
        let Phase::Joining { hello, chosen } = &self.phase else {
            let spared = matches!(self.phase, Phase::Superseded);
            let over = spared && self.hub.is_linked(&self.peer, cx.waker());
            return if over { Err(CloseReason::Spare) } else { Ok(false) };
        };
        let node = hello.node(self.peer);
        let bulk = hello.class == Class::Bulk;
        if !bulk && self.lanes.call.is_none() {
            return Ok(false);
        }
        let address = self.address(hello);
        if self.hub.is_out(&self.peer) {
            return Err(CloseReason::Local);
        }
        let claim = if bulk {
            self.hub.claim_bulk(node, &self.task_waker, cx.waker())
        } else {
            let dial = address.clone();
            self.hub.claim_control(node, dial, hello, *chosen, &self.task_waker, cx.waker())
        };
        match claim {
            Claim::Wait => Ok(false),
            Claim::Stale(newer) => {
                tracing::debug!(target: "mobula::net", peer = %self.peer, "a later incarnation of the peer is connected");
                if let Some(io) = &mut self.lanes.control {
                    io.writer.own(kind::REPLACED, newer, &[]);
                }
                self.linger(None);
                cx.waker().wake_by_ref();
                Ok(false)
            }
            Claim::Spare => {
                if let Some(io) = &mut self.lanes.control {
                    io.writer.own(kind::SPARE, 0, &[]);
                }
                self.linger(None);
                cx.waker().wake_by_ref();
                Ok(false)
            }
            Claim::Carry(link) => {
                self.carry(link, node, address.unwrap_or_default());
                Ok(true)
            }
        }
    }

    pub(super) fn carry(&mut self, link: Link, node: NodeId, address: String) {
        self.dial = None;
        self.phase = Phase::Carrying(link.clone());
        self.lanes.each().for_each(|io| io.reader.admitted = true);
        if self.class == Some(Class::Bulk) {
            return;
        }
        self.carried.get_or_init(|| link.clone());
        self.switches.restart_count();
        self.apply_rights(&link);
        self.clock.beat(self.hub.limits.heartbeat, self.hub.limits.heartbeat_timeout);
        if self.hub.chooses(&self.peer)
            && let Some(io) = &mut self.lanes.control
        {
            io.writer.own(kind::OPEN, 0, &[]);
        }
        self.send_grant();
        self.hub.inbound.connected(node, link, address);
    }

    /// Where the peer can be dialed: the address that just worked, or else the one it names.
    pub(super) fn address(&self, hello: &Hello) -> Option<String> {
        let address = match &self.origin {
            Origin::Dialed { address, .. } => address,
            Origin::Accepted => &hello.address,
        };
        (!address.is_empty()).then(|| address.clone())
    }
}
