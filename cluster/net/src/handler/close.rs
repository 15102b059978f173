//! The end of a connection: its reason, the messages that are returned, and the notifications.

use std::task::Context;

use super::{HandlerEvent, LaneHandler, Origin, Phase};
use crate::{
    CertificateError, DialOutcome,
    frame::Violation,
    hello::{Class, Terms, kind},
    limits::LAST_READ_BYTES_MAX,
    link::{End, Link},
};

/// Why a connection ends.
#[derive(Debug)]
pub(super) enum CloseReason {
    Bye,
    /// The socket or a substream ended.
    Lost,
    Silent,
    Slow,
    Spare,
    /// This side closes the link.
    Local,
    Refused(String),
    /// The peer is connected to a later node with the key of this one.
    Replaced,
    /// The peer is not a member, or no longer.
    Denied(CertificateError),
    Violation(Violation),
}

impl From<Violation> for CloseReason {
    fn from(violation: Violation) -> Self {
        Self::Violation(violation)
    }
}

impl From<CertificateError> for CloseReason {
    fn from(error: CertificateError) -> Self {
        Self::Denied(error)
    }
}

impl LaneHandler {
    /// The peer leaves when it said so on each lane: all that it wrote before has been read.
    pub(super) fn bye(&mut self) -> Result<(), CloseReason> {
        self.byes = self.byes.saturating_add(1);
        if self.byes == self.lanes.each().count() { Err(CloseReason::Bye) } else { Ok(()) }
    }

    /// Everything is written: says so on every lane and waits for the peer to close.
    pub(super) fn leave(&mut self, link: Link, cx: &mut Context<'_>) -> Result<(), CloseReason> {
        if self.class == Some(Class::Bulk) {
            return Ok(());
        }
        self.lanes.each().for_each(|io| io.writer.own(kind::BYE, 0, &[]));
        self.linger(Some(link));
        self.write(cx)
    }

    pub(super) fn linger(&mut self, link: Option<Link>) {
        self.clock.deadline(self.hub.limits.close_timeout);
        self.dial = None;
        self.phase = Phase::Lingering(link);
    }

    /// Closes the connection. If this side accepted it and refuses the peer's version, it first
    /// waits until the hello with the reason has had time to arrive.
    pub(super) fn end(&mut self, reason: &CloseReason, cx: &mut Context<'_>) {
        let refused = matches!(reason, CloseReason::Refused(_));
        if refused
            && matches!((&self.origin, &self.phase), (Origin::Accepted, Phase::AwaitingHello))
        {
            self.not_joined(reason);
            self.linger(None);
            cx.waker().wake_by_ref();
        } else {
            self.finish(reason);
        }
    }

    /// Detaches from the link, drops the substreams, and reports the outcome.
    pub(super) fn finish(&mut self, reason: &CloseReason) {
        let phase = std::mem::replace(&mut self.phase, Phase::Done);
        if matches!(phase, Phase::Done) {
            return;
        }
        tracing::debug!(target: "mobula::net", peer = %self.peer, class = ?self.class, ?reason, "connection closed");
        if let CloseReason::Denied(why) = reason {
            self.denied(why);
        }
        let lanes = std::mem::take(&mut self.lanes);
        self.to_open.clear();
        let unwritten = [lanes.control, lanes.call, lanes.bulk]
            .into_iter()
            .flatten()
            .flat_map(|io| io.writer.into_unwritten())
            .collect();
        if let CloseReason::Violation(violation) = reason {
            let terms = match &phase {
                Phase::Carrying(link) => link.terms(),
                _ => Terms::default(),
            };
            self.hub.note_violation(self.peer, violation, terms);
            // Violations of non-members are not tracked: they can use any number of keys.
            if self.certificate.is_some() || !self.hub.membership.by_certificate() {
                self.hub.strike(self.peer);
            }
        }
        if matches!(reason, CloseReason::Violation(_) | CloseReason::Denied(_) | CloseReason::Slow)
        {
            self.events.push_back(HandlerEvent::Close);
        }
        if let Phase::Carrying(link) | Phase::Lingering(Some(link)) = &phase
            && !self.has_retired()
        {
            link.close(End::Cut);
        }
        let switches = std::mem::take(&mut self.switches);
        if self.has_retired() {
            switches.release();
        }
        match phase {
            Phase::Carrying(link) => {
                link.detach(&self.task_waker, unwritten, matches!(reason, CloseReason::Bye));
            }
            Phase::Lingering(Some(link)) => link.detach(&self.task_waker, unwritten, true),
            Phase::Superseded => self.not_joined(&CloseReason::Spare),
            _ => self.not_joined(reason),
        }
    }

    pub(super) fn not_joined(&mut self, reason: &CloseReason) {
        self.dial = None;
        if let CloseReason::Refused(why) = reason {
            tracing::warn!(target: "mobula::net", peer = %self.peer, why, "connection refused");
        }
        let Origin::Dialed { class, .. } = &self.origin else { return };
        let link = self.hub.link(&self.peer).filter(|link| !link.terms().observer);
        match (class, link) {
            (Class::Bulk, Some(link)) => link.bulk_ended(),
            // A link that is over, whose end is just being reported, is none that was dialed for.
            (Class::Control, link) if !link.as_ref().is_some_and(Link::is_open) => {
                self.hub.inbound.dial_outcome(self.peer, outcome(reason));
            }
            _ => {}
        }
    }

    /// The connection failed under the handler: what had arrived is still delivered.
    pub(super) fn lost(&mut self, cx: &mut Context<'_>) {
        let reason = self.read_rest(cx);
        self.count_frames();
        self.finish(&reason);
    }

    /// Delivers all that has arrived, which may reveal a better reason for the end than its loss.
    pub(super) fn read_rest(&mut self, cx: &mut Context<'_>) -> CloseReason {
        self.is_failing = true;
        self.read(LAST_READ_BYTES_MAX, usize::MAX, cx).err().unwrap_or(CloseReason::Lost)
    }
}

fn outcome(reason: &CloseReason) -> DialOutcome {
    match reason {
        CloseReason::Slow | CloseReason::Silent => DialOutcome::TimedOut,
        CloseReason::Lost | CloseReason::Bye | CloseReason::Replaced => DialOutcome::Denied,
        CloseReason::Local => DialOutcome::Other("this node closed the connection".into()),
        CloseReason::Spare => {
            DialOutcome::Other("the peer uses another connection to this node".into())
        }
        CloseReason::Refused(why) => DialOutcome::Other(why.clone()),
        CloseReason::Denied(why) => DialOutcome::Other(format!("the peer is not a member: {why}")),
        CloseReason::Violation(violation) => DialOutcome::Other(violation.to_string()),
    }
}
