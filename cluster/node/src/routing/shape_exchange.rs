//! Sends, compares and confirms the shapes of protocols (SP-1 to SP-3 of `shapes`).

use bytes::Bytes;
use mobula_actors::Why;
use mobula_actors::carrier::ExportedActor;
use mobula_actors::id::NodeId;
use mobula_actors::wire::{Reading, Schema};
use mobula_net::{self, Lane, Link, Message};

use crate::routing::Routing;
use crate::routing::credit::SendWindow;
use crate::routing::encodings::takes_names;
use crate::routing::frames::{self, FITS, FitsHead, NAMED, SHAPE, ShapeHead};
use crate::routing::shapes::{Own, SHAPES, Standing, Verdict};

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
        let Some(schema) = schema.filter(|_| link.terms().features & SHAPES != 0) else {
            return Ok(Introduced::default());
        };
        let own = self.shapes.own(schema, &self.peers.system);
        if let Some(why) = own.doubt().filter(|_| !takes_names(link)) {
            return Err(Why::Incompatible(why));
        }
        // Only a shape on the same lane as the message is certain to arrive before it.
        let say = || link.push(lane, shape_frame(&own, link)).map_err(|refused| refused.why);
        match self.shapes.introduce(link.node(), &own, lane == Lane::Bulk, say) {
            Ok(Standing::Said) => Ok(Introduced { number: own.number.into(), is_proved: false }),
            Ok(Standing::Fits) => {
                let number = if takes_names(link) { own.number.into() } else { 0 };
                window.inspect(|window| window.prove(schema, number));
                Ok(Introduced { number, is_proved: true })
            }
            Ok(Standing::Misfits(why)) => Err(Why::Incompatible(why)),
            Err(mobula_net::Why::Full) => Err(Why::Full),
            Err(_) => Err(Why::Unreachable),
        }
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
        match &judged.verdict {
            _ if !judged.is_news => {}
            Ok(Reading::Translated(_)) => tracing::info!(
                target: "mobula::node", %from, protocol = own.name,
                "the other node has more or fewer fields in its messages, so they are translated"
            ),
            verdict => {
                let misfit = match verdict {
                    Ok(Reading::Named) => Some("it needs names".to_owned()),
                    verdict => verdict.as_ref().err().cloned(),
                };
                self.push_control(from, frames::bare(FITS, &FitsHead { number, misfit }));
            }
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
        self.shapes.said(link.node(), number, name, &message.payload, takes_names(link))
    }

    /// Handles the result of another node's comparison.
    pub(crate) fn compared(&self, link: &Link, message: &Message) -> Option<()> {
        let FitsHead { number, misfit } = frames::whole(message)?;
        // A node that takes names reads the messages anyway.
        if misfit.is_none() || !takes_names(link) {
            self.shapes.answered(link.node(), number, misfit);
        }
        Some(())
    }
}

/// A node that takes names only needs to know whether it has the same type.
fn shape_frame(own: &Own, link: &Link) -> Message {
    let head = ShapeHead { number: own.number, name: own.name.to_owned() };
    let payload = match own.analysis.fingerprint {
        _ if !takes_names(link) => own.analysis.shape.encode().into(),
        Some(fingerprint) => Bytes::copy_from_slice(&fingerprint.to_le_bytes()),
        None => Bytes::new(),
    };
    Message { payload, ..frames::bare(SHAPE, &head) }
}
