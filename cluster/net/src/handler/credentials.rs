//! Certificates and grants of a connection: sending, verifying, and verifying again later.

use bytes::Bytes;

use super::{HandlerEvent, LaneHandler, Origin, Phase, close::CloseReason};
use crate::{
    CertificateError,
    access::grant::Grant,
    frame::Violation,
    hello::{Class, kind},
    hub::count,
    limits::CREDENTIALS_MAX,
    link::Link,
    message::Lane,
};

impl LaneHandler {
    /// Shows this node's certificate, if it has one, and says hello.
    pub(super) fn greet(&mut self, lane: Lane, class: Class) {
        self.send_certificate(lane);
        let hello = self.hub.hello(class).encode();
        if let Some(io) = self.lanes.slot(lane) {
            io.writer.own(kind::HELLO, 0, &hello);
        }
        // The peer may open the link and send as soon as it has this hello. Giving up would then lose messages,
        // so it gets as much time as on a link.
        if class == Class::Control && !self.hub.chooses(&self.peer) {
            self.clock.extend(self.hub.limits.heartbeat_timeout);
        }
    }

    /// The peer shows its certificate, before anything else.
    pub(super) fn certificate_received(
        &mut self,
        lane: Lane,
        signed: &Bytes,
    ) -> Result<(), CloseReason> {
        self.certificate = Some(self.hub.membership.verify(&self.peer, signed)?);
        self.events.push_back(HandlerEvent::Admitted);
        self.phase = Phase::AwaitingHello;
        if let (Origin::Accepted, Some(class)) = (&self.origin, self.class) {
            self.greet(lane, class);
        }
        Ok(())
    }

    /// The certificate that admitted the peer may have expired or been revoked since, and this
    /// node's own renewed (WM-1).
    pub(super) fn check_again(&mut self, link: &Link) -> Result<(), CertificateError> {
        let Some(certificate) = &self.certificate else { return Ok(()) };
        self.hub.membership.check(&self.peer, certificate)?;
        if self.grant.as_ref().is_some_and(|grant| self.is_void(grant)) {
            self.grant = None;
            self.apply_rights(link);
        }
        self.send_certificate(Lane::Control);
        self.send_grant();
        Ok(())
    }

    /// Verifying costs time, so the number of certificates and grants per connection is limited.
    pub(super) fn count_credential(&mut self) -> Result<(), Violation> {
        self.credentials = self.credentials.saturating_add(1);
        if self.credentials > CREDENTIALS_MAX { Err(Violation::Unexpected) } else { Ok(()) }
    }

    /// A member presents a grant. An invalid grant is ignored.
    pub(super) fn granted(&mut self, bytes: &[u8], link: &Link) {
        match self.hub.membership.verify_grant(&self.peer, bytes) {
            Ok(grant) => self.grant = Some(grant),
            Err(why) => {
                tracing::warn!(target: "mobula::net", peer = %self.peer, %why, "ignoring an invalid grant")
            }
        }
        self.apply_rights(link);
    }

    /// Sets the rights of the peer on its link.
    pub(super) fn apply_rights(&self, link: &Link) {
        let Some(certificate) = &self.certificate else { return };
        let granted = self.grant.as_ref().and_then(Grant::rights);
        let rights = std::iter::once(certificate.rights()).chain(granted).cloned();
        link.apply_rights(rights.collect());
    }

    /// Shows the grant that this node holds, unless it did before.
    pub(super) fn send_grant(&mut self) {
        let Some((serial, bytes)) = self.hub.membership.own_grant() else { return };
        if serial <= self.sent_grant_serial {
            return;
        }
        if let Some(io) = self.lanes.slot(Lane::Control) {
            self.sent_grant_serial = serial;
            io.writer.own(kind::GRANT, 0, &bytes);
        }
    }

    fn is_void(&self, grant: &Grant) -> bool {
        self.hub.membership.check_grant(&self.peer, grant).is_err()
    }

    /// Shows this node's certificate, unless it did before.
    fn send_certificate(&mut self, lane: Lane) {
        let Some((serial, signed)) = self.hub.membership.own() else { return };
        if serial <= self.sent_serial {
            return;
        }
        self.sent_serial = serial;
        if let Some(io) = self.lanes.slot(lane) {
            io.writer.own(kind::CERTIFICATE, 0, &signed);
        }
    }

    pub(super) fn denied(&mut self, why: &CertificateError) {
        // Frames of a refused peer do not count as decoded.
        self.lanes.each().for_each(|io| io.reader.frames = 0);
        count(&self.hub.counters.denied, 1);
        tracing::warn!(target: "mobula::net", peer = %self.peer, %why, "the peer is not a member: connection closed");
    }
}
