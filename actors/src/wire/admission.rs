//! Lets a carrier refuse a request of one of Mobula's own protocols, after it has been decoded and before
//! it enters a mailbox. Internal: no promise of stability.

use std::fmt;
use std::ops::ControlFlow;
use std::sync::Arc;

use super::erased::{Encode, Error, Part, Sink};
use super::{Protocol, discarding};
use crate::carrier::Carrier;
use crate::error::Why;
use crate::id::NodeId;

/// A decoded message, with its type erased.
pub struct Request<'a>(&'a dyn Encode);

/// Whether a protocol is one of Mobula's own.
#[must_use]
pub const fn is_built_in(protocol: &str) -> bool {
    matches!(protocol.as_bytes().first_chunk(), Some(b"mobula."))
}

impl Request<'_> {
    /// Shows `visit` the name of each variant in the message, the outermost first, until it breaks.
    pub fn visit_variants(&self, visit: &mut dyn FnMut(&'static str) -> ControlFlow<()>) {
        // An error only ends the walk.
        let _ = self.0.encode_to(&mut Variants(visit));
    }
}

/// Asks the carrier about a message, and drops it with the reason if it is refused.
#[inline]
pub(crate) fn admit<M: Protocol>(
    message: &mut Option<M>,
    from: NodeId,
    carrier: &Arc<dyn Carrier>,
) -> Result<(), Why> {
    // With a constant condition, none of this is compiled for the protocols of users.
    if const { M::LISTED_AS.is_some() }
        && let (Some(protocol), Some(decoded)) = (M::LISTED_AS, &*message)
        && let Err(why) = carrier.admit(from, protocol, &Request(&decoded))
    {
        discarding(why, || *message = None);
        return Err(why());
    }
    Ok(())
}

struct Variants<'a>(&'a mut dyn FnMut(&'static str) -> ControlFlow<()>);

impl Sink for Variants<'_> {
    fn put(&mut self, part: Part<'_>) -> Result<(), Error> {
        match part {
            Part::UnitVariant(variant)
            | Part::NewtypeVariant(variant)
            | Part::TupleVariant(variant, _)
            | Part::StructVariant(variant, _)
                if self.0(variant.name).is_break() =>
            {
                Err(Error::new(""))
            }
            _ => Ok(()),
        }
    }
}

impl fmt::Debug for Request<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Request")
    }
}
