//! Sends, compares and confirms the shapes of protocols (SP-1 to SP-3 of `shapes`).

use bytes::Bytes;
use mobula_actors::Why;
use mobula_actors::carrier::ExportedActor;
use mobula_actors::id::NodeId;
use mobula_actors::wire::{Reading, Schema};
use mobula_net::{self, Lane, Link, Message};

use crate::routing::Routing;
use crate::routing::credit::SendWindow;
use crate::routing::frames::{self, FITS, FitsHead, NAMED, SHAPE, ShapeHead};
use crate::routing::shapes::{Own, SHAPES, Verdict};

/// How the messages of a protocol are sent over one connection.
#[derive(Default)]
pub(crate) struct Introduced {
    /// The number in the targets of their frames.
    pub(crate) number: u64,
    /// The receiver has confirmed that it reads them by position.
    pub(crate) is_proved: bool,
}

impl Routing {
    /// Returns how a message of `schema` is sent over `link`, and sends the shape first if the peer does
    /// not have it yet. `window` caches a proof.
    pub(crate) fn introduce(
        &self,
        link: &Link,
        lane: Lane,
        schema: Option<&Schema>,
        window: Option<&SendWindow>,
    ) -> Result<Introduced, Why> {
        // An observer sends nothing but its queries, which never change their form.
        if link.terms().features & SHAPES == 0 {
            return Ok(Introduced { number: 0, is_proved: true });
        }
        let Some(schema) = schema else { return Ok(Introduced::default()) };
        let own = self.shapes.own(schema, &self.peers.system);
        // Only a shape on the same lane as the message is certain to arrive before it.
        let say = || match link.push(lane, shape_frame(&own)) {
            Ok(()) => Ok(()),
            Err(refused) if refused.why == mobula_net::Why::Full => Err(Why::Full),
            Err(_) => Err(Why::Unreachable),
        };
        let is_proved = self.shapes.introduce(link.node(), &own, lane == Lane::Bulk, say)?;
        if let Some(window) = window.filter(|_| is_proved) {
            window.prove(schema, own.number.into());
        }
        Ok(Introduced { number: own.number.into(), is_proved })
    }

    /// Returns whether `node` has confirmed that it reads one of this node's protocols by position.
    pub(crate) fn fits(&self, node: NodeId, schema: &Schema) -> bool {
        self.shapes.fits(node, &self.shapes.own(schema, &self.peers.system))
    }

    /// Returns how `inbound` reads what the peer sends with this target, or why it must not (SP-1).
    pub(crate) fn understands(
        &self,
        link: &Link,
        target: u64,
        inbound: &dyn ExportedActor,
    ) -> Verdict {
        let (from, number, is_named) = (link.node(), target as u32, target & NAMED != 0);
        if number == 0 {
            return Ok(if is_named { Reading::Named } else { Reading::Positional });
        }
        let own = self.shapes.own(inbound.schema(), &self.peers.system);
        let judged = self.shapes.judge(from, number, &own, is_named);
        if judged.is_news {
            let misfit = match &judged.verdict {
                Ok(Reading::Named) => Some("it needs names".to_owned()),
                verdict => verdict.as_ref().err().cloned(),
            };
            self.push_control(from, frames::bare(FITS, &FitsHead { number, misfit }));
        }
        judged.verdict.inspect_err(|why| self.note_incompatible(from, why))
    }

    /// Runs `deliver`, whose message is not simply read by position.
    #[cold]
    pub(crate) fn reading(
        &self,
        from: NodeId,
        reading: Reading,
        deliver: impl FnOnce() -> Result<(), Why>,
    ) -> Result<(), Why> {
        let delivered = reading.apply(deliver);
        if let Err(Why::Incompatible(why)) = &delivered {
            self.note_incompatible(from, why);
        }
        delivered
    }

    /// The first refusals are logged, and then ever fewer.
    fn note_incompatible(&self, from: NodeId, why: &str) {
        let count = self.shapes.refused();
        if count <= 8 || count.is_power_of_two() {
            tracing::warn!(
                target: "mobula::node", %from, why, count,
                "refused an incompatible message: run compatible versions of its protocol on both nodes"
            );
        }
    }

    /// Handles the shape of a protocol that another node uses.
    pub(crate) fn said(&self, link: &Link, message: &Message) -> Option<()> {
        let (ShapeHead { number, name }, behind) = frames::split(&message.head)?;
        if !behind.is_empty() {
            return None;
        }
        self.shapes.said(link.node(), number, name, &message.payload)
    }

    /// Handles the result of another node's comparison.
    pub(crate) fn compared(&self, link: &Link, message: &Message) -> Option<()> {
        let FitsHead { number, misfit } = frames::whole(message)?;
        // Otherwise the messages keep their names.
        if misfit.is_none() {
            self.shapes.confirm(link.node(), number);
        }
        Some(())
    }
}

/// The receiver only needs to know whether it has the same type.
fn shape_frame(own: &Own) -> Message {
    let head = ShapeHead { number: own.number, name: own.name.to_owned() };
    let payload = own.analysis.fingerprint.map(|it| Bytes::copy_from_slice(&it.to_le_bytes()));
    let payload = payload.unwrap_or_default();
    Message { payload, ..frames::bare(SHAPE, &head) }
}
