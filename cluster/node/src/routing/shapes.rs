//! Checks that two nodes have compatible versions of a protocol.
//!
//! Before its first message of a protocol to another node, a node sends the protocol's number, name and
//! fingerprint (`SHAPE`). The frames of the messages carry that number. They have names until the receiver
//! has reported that its actor's protocol has the same fingerprint (`FITS`).
//!
//! Invariants:
//! - **SP-1** No message of a node is read by position unless its fingerprint is that of the protocol of
//!   the receiving actor.
//! - **SP-2** An incompatible message is refused with the protocol and the place of the difference. The
//!   message has not run.
//! - **SP-3** For each node, at most [`PROTOCOLS_MAX`] protocols are stored, until the connection ends.

use std::any::TypeId;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use mobula_actors::id::NodeId;
use mobula_actors::wire::{Analysis, Reading, Schema};
use mobula_actors::{Engine, Why};
use parking_lot::{Mutex, MutexGuard};

use crate::routing::encodings::other_protocol;

/// The bit in the hello of nodes that exchange shapes, which observers do not.
pub(crate) const SHAPES: u64 = 1;
/// The maximum length of the name of an actor, a group or a protocol, in bytes.
pub const NAME_BYTES_MAX: usize = 255;
/// Protocols that one node can use with another.
pub const PROTOCOLS_MAX: usize = 1_024;

/// The protocols of a node, and the results of all comparisons.
#[derive(Default)]
pub(crate) struct Shapes {
    table: Mutex<ShapeTable>,
    /// Messages from other nodes that were refused because of their shape.
    refused: AtomicU64,
}

#[derive(Default)]
struct ShapeTable {
    own: HashMap<TypeId, Arc<Own>>,
    /// The protocols that each node has been told, and whether it has confirmed their fingerprints.
    told: HashMap<NodeId, HashMap<u32, bool>>,
    heard: HashMap<NodeId, HashMap<u32, Heard>>,
}

/// A protocol of this node.
pub(crate) struct Own {
    pub(crate) number: u32,
    pub(crate) name: &'static str,
    pub(crate) analysis: Arc<Analysis>,
}

/// A protocol that another node has sent.
#[derive(Clone)]
pub(crate) struct Heard {
    name: String,
    fingerprint: Option<u64>,
    /// The sender has been told whether the types are the same.
    is_reported: bool,
}

/// Whether the messages of a protocol may be decoded, and how.
pub(crate) type Verdict = Result<Reading, String>;

/// Whether messages under a number may be decoded.
#[derive(Debug)]
pub(crate) struct Judged {
    pub(crate) verdict: Verdict,
    /// The shapes have just been compared.
    pub(crate) is_news: bool,
}

impl Shapes {
    /// Returns the entry of a protocol of this node, and creates it if necessary.
    pub(crate) fn own(&self, schema: &Schema, engine: &Engine) -> Arc<Own> {
        if let Some(own) = self.table().own.get(&schema.message()) {
            return own.clone();
        }
        // Runs code of the message type, so it must not hold the lock.
        let (name, analysis) = (schema.name(), schema.analysis(engine));
        let mut table = self.table();
        let number = u32::try_from(table.own.len() + 1).unwrap_or(u32::MAX);
        let own = || Arc::new(Own { number, name, analysis });
        table.own.entry(schema.message()).or_insert_with(own).clone()
    }

    /// Returns the name of a protocol of this node.
    pub(crate) fn name_of(&self, number: u32) -> Option<&'static str> {
        self.table().own.values().find(|own| own.number == number).map(|own| own.name)
    }

    /// Returns whether `node` has confirmed that it reads `own` by position. Calls `say` to send the shape
    /// if `node` does not have it yet, or if `again` is set and `node` has not confirmed it. No other
    /// message is sent in between.
    pub(crate) fn introduce(
        &self,
        node: NodeId,
        own: &Own,
        again: bool,
        say: impl FnOnce() -> Result<(), Why>,
    ) -> Result<bool, Why> {
        let mut table = self.table();
        let told = table.told.entry(node).or_default();
        match told.get(&own.number) {
            Some(&is_confirmed) if is_confirmed || !again => return Ok(is_confirmed),
            None if told.len() >= PROTOCOLS_MAX => {
                return Err(Why::Incompatible(format!(
                    "{}: this node already uses {PROTOCOLS_MAX} protocols with that node, the limit",
                    own.name
                )));
            }
            _ => say()?,
        }
        told.insert(own.number, false);
        Ok(false)
    }

    /// Returns whether `node` has confirmed that `own` fits.
    pub(crate) fn fits(&self, node: NodeId, own: &Own) -> bool {
        self.table().told.get(&node).and_then(|told| told.get(&own.number)) == Some(&true)
    }

    /// Records that `node` has the same fingerprint for a protocol.
    pub(crate) fn confirm(&self, node: NodeId, number: u32) {
        let mut table = self.table();
        if let Some(told) = table.told.get_mut(&node).and_then(|told| told.get_mut(&number)) {
            *told = true;
        }
    }

    /// Records a protocol that `node` uses. Returns `None` if a correct node would not send it.
    pub(crate) fn said(
        &self,
        node: NodeId,
        number: u32,
        name: String,
        fingerprint: &[u8],
    ) -> Option<()> {
        let mut table = self.table();
        let heard = table.heard.entry(node).or_default();
        let has_room = heard.len() < PROTOCOLS_MAX || heard.contains_key(&number);
        if number == 0 || name.len() > NAME_BYTES_MAX || !has_room {
            return None;
        }
        let fingerprint = fingerprint.try_into().ok().map(u64::from_le_bytes);
        heard.entry(number).or_insert(Heard { name, fingerprint, is_reported: false });
        Some(())
    }

    /// Returns whether a message that `node` sent under `number` may be decoded as one of `own` (SP-1).
    pub(crate) fn judge(&self, node: NodeId, number: u32, own: &Own, is_named: bool) -> Judged {
        let mut table = self.table();
        let heard = table.heard.get_mut(&node).and_then(|heard| heard.get_mut(&number));
        let Some(heard) = heard else {
            let why = format!("{}: its sender has not announced its shape", own.name);
            return Judged { verdict: Err(why), is_news: false };
        };
        let is_news = heard.name == own.name && !std::mem::replace(&mut heard.is_reported, true);
        Judged { verdict: heard.judge(own, is_named), is_news }
    }

    /// Returns what `node` has sent about a protocol, for messages that may be decoded after it has
    /// disconnected.
    pub(crate) fn heard(&self, node: NodeId, number: u32) -> Option<Heard> {
        self.table().heard.get(&node)?.get(&number).cloned()
    }

    /// Counts a message that was refused because of its shape, and returns how many there have been.
    pub(crate) fn refused(&self) -> u64 {
        self.refused.fetch_add(1, Ordering::Relaxed) + 1
    }

    pub(crate) fn refused_count(&self) -> u64 {
        self.refused.load(Ordering::Relaxed)
    }

    /// Forgets a node after its connection has ended. All shapes are sent again on the next one.
    pub(crate) fn end(&self, node: NodeId) {
        let mut table = self.table();
        table.told.remove(&node);
        table.heard.remove(&node);
    }

    fn table(&self) -> MutexGuard<'_, ShapeTable> {
        self.table.lock()
    }
}

impl Heard {
    /// Returns an error that explains the difference if it does not fit `own`.
    pub(crate) fn judge(&self, own: &Own, is_named: bool) -> Verdict {
        if self.name != own.name {
            return Err(other_protocol(&self.name, own.name));
        }
        match self.fingerprint.is_some() && self.fingerprint == own.analysis.fingerprint {
            is_same if is_named => Ok(Reading::with_names(is_same)),
            true => Ok(Reading::Positional),
            false => Err(format!("{}: actors of one node have different types for it", own.name)),
        }
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }
}

#[cfg(test)]
mod tests;
