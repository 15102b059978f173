//! Sends, compares and confirms the shapes of protocols (SP-1 to SP-3 of `shapes`).

use std::sync::Arc;

use mobula_actors::Why;
use mobula_actors::carrier::ExportedActor;
use mobula_actors::id::NodeId;
use mobula_actors::wire::{Schema, Translation};

use crate::routing::Routing;
use crate::routing::credit::SendWindow;
use crate::routing::frames::{self, FITS, FitsHead, SHAPE, ShapeHead};
use crate::routing::shapes::{Own, SHAPES, Standing, Verdict};
use mobula_net::{self, Lane, Link, Message};

impl Routing {
    /// Returns the number under which a message of `schema` is sent over `link`, and sends the shape first
    /// if the peer does not have it yet. `window` caches that the shape fits.
    #[inline]
    pub(crate) fn introduce(
        &self,
        link: &Link,
        lane: Lane,
        schema: Option<&Schema>,
        window: Option<&SendWindow>,
    ) -> Result<u64, Why> {
        let Some(schema) = schema else { return Ok(0) };
        if window.is_some_and(SendWindow::is_understood) || link.terms().features & SHAPES == 0 {
            return Ok(0);
        }
        self.send_shape(link, lane, schema, window)
    }

    fn send_shape(
        &self,
        link: &Link,
        lane: Lane,
        schema: &Schema,
        window: Option<&SendWindow>,
    ) -> Result<u64, Why> {
        let own = self.shapes.own(schema, &self.peers.system);
        // Only a shape on the same lane as the message is certain to arrive before it.
        let say = || link.push(lane, shape_frame(&own)).map_err(|refused| refused.why);
        let again = lane == Lane::Bulk;
        match self.shapes.introduce(link.node(), &own, again, say) {
            Ok(Standing::Said) => Ok(own.number.into()),
            Ok(Standing::Fits) => {
                if let Some(window) = window {
                    window.understood();
                }
                Ok(0)
            }
            Ok(Standing::Misfits(why)) => Err(Why::Incompatible(why)),
            Err(mobula_net::Why::Full) => Err(Why::Full),
            Err(_) => Err(Why::Unreachable),
        }
    }

    /// Returns whether `node` has confirmed that the shape of one of this node's protocols fits.
    pub(crate) fn fits(&self, node: NodeId, schema: &Schema) -> bool {
        self.shapes.fits(node, &self.shapes.own(schema, &self.peers.system))
    }

    /// Returns an error if `inbound` must not decode what `from` sends under `number` (SP-1).
    #[inline]
    pub(crate) fn understands(
        &self,
        from: NodeId,
        number: u64,
        inbound: &dyn ExportedActor,
    ) -> Verdict {
        if number == 0 { Ok(None) } else { self.judge(from, number, inbound) }
    }

    fn judge(&self, from: NodeId, number: u64, inbound: &dyn ExportedActor) -> Verdict {
        let number = u32::try_from(number).unwrap_or(0);
        let own = self.shapes.own(inbound.schema(), &self.peers.system);
        let judged = self.shapes.judge(from, number, &own);
        match &judged.verdict {
            _ if !judged.is_news => {}
            Ok(Some(_)) => tracing::info!(
                target: "mobula::node", %from, protocol = own.name,
                "the other node has more or fewer fields in its messages, so they are translated"
            ),
            verdict => {
                let misfit = verdict.as_ref().err().cloned();
                self.push_control(from, frames::bare(FITS, &FitsHead { number, misfit }));
            }
        }
        judged.verdict.inspect_err(|why| self.note_incompatible(from, why))
    }

    /// Runs `deliver` with a translation for its message.
    #[cold]
    pub(crate) fn translating(
        &self,
        from: NodeId,
        translation: Arc<Translation>,
        deliver: impl FnOnce() -> Result<(), Why>,
    ) -> Result<(), Why> {
        let delivered = translation.apply(deliver);
        if let Err(Why::Incompatible(why)) = &delivered {
            self.note_incompatible(from, why);
        }
        delivered
    }

    fn note_incompatible(&self, from: NodeId, why: &str) {
        self.shapes.refused();
        tracing::warn!(
            target: "mobula::node", %from, why,
            "refused an incompatible message: run compatible versions of its protocol on both nodes"
        );
    }

    /// Handles the shape of a protocol that another node uses.
    pub(crate) fn said(&self, from: NodeId, message: &Message) -> Option<()> {
        let (ShapeHead { number, name }, behind) = frames::split(&message.head)?;
        if !behind.is_empty() {
            return None;
        }
        self.shapes.said(from, number, name, &message.payload)
    }

    /// Handles the result of another node's comparison.
    pub(crate) fn compared(&self, from: NodeId, message: &Message) -> Option<()> {
        let FitsHead { number, misfit } = frames::whole(message)?;
        self.shapes.answered(from, number, misfit);
        Some(())
    }
}

fn shape_frame(own: &Own) -> Message {
    let head = ShapeHead { number: own.number, name: own.name.to_owned() };
    Message { payload: own.encoded.clone(), ..frames::bare(SHAPE, &head) }
}
