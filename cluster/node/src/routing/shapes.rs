//! Checks that two nodes have compatible versions of a protocol.
//!
//! Before its first message of a protocol to another node, a node sends the protocol's number, name and
//! shape (`SHAPE`). The frames of the messages carry that number until the receiver has compared the shape
//! with that of the destination's protocol and has reported the result (`FITS`). From then on, the messages
//! carry no number and need no lookup, and incompatible messages are refused by their sender. If the shapes
//! differ only in added fields, the receiver reports nothing, and translates each message by its number.
//!
//! Invariants:
//! - **SP-1** If a peer supports shapes, none of its messages is decoded before its shape has been found to
//!   fit the protocol of the receiving actor, or to have a translation.
//! - **SP-2** An incompatible message is refused with the protocol, the position of the difference, and the
//!   type that each side has there. The message has not run.
//! - **SP-3** For each node, at most [`PROTOCOLS_MAX`] protocols and [`SHAPES_BYTES_MAX`] of shapes that
//!   are translated or have not been compared yet are stored, until the connection ends.

use std::any::TypeId;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use mobula_actors::Engine;
use mobula_actors::id::NodeId;
use mobula_actors::wire::{Fit, INSTEAD, Misfit, SHAPE_BYTES_MAX, Schema, Shape, Translation};
use parking_lot::{Mutex, MutexGuard};

/// The bit in the hello of nodes that support shapes.
pub(crate) const SHAPES: u64 = 1;
/// The maximum length of the name of an actor, a group or a protocol, in bytes.
pub const NAME_BYTES_MAX: usize = 255;
/// Protocols that one node can use with another.
pub const PROTOCOLS_MAX: usize = 1_024;
/// Shapes from one node that can wait for their first message, in bytes.
pub const SHAPES_BYTES_MAX: usize = 4 << 20;
/// The parts of a protocol that are named because they cannot be sent.
const OBSTACLES_TOLD_MAX: usize = 4;
/// The longest description of a difference.
const TEXT_CHARS_MAX: usize = 400;

/// The protocols of a node, and the results of all comparisons.
#[derive(Default)]
pub(crate) struct Shapes {
    table: Mutex<Table>,
    /// Messages from other nodes that were refused because of their shape.
    refused: AtomicU64,
}

#[derive(Default)]
struct Table {
    own: HashMap<TypeId, Arc<Own>>,
    told: HashMap<NodeId, HashMap<u32, Told>>,
    heard: HashMap<NodeId, HashMap<u32, Heard>>,
}

/// A protocol of this node.
pub(crate) struct Own {
    pub(crate) number: u32,
    pub(crate) name: &'static str,
    shape: Shape,
    pub(crate) encoded: Bytes,
    /// What of its messages cannot be sent, and what to do about it.
    pub(crate) obstacles: Option<String>,
}

/// The state of a protocol of this node at another node.
enum Told {
    Said,
    Fits,
    /// The reason why it does not fit.
    Misfits(String),
}

/// How messages of a protocol are sent to another node.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Standing {
    /// The messages carry the number of the protocol.
    Said,
    Fits,
    Misfits(String),
}

/// The state of a protocol that another node has sent.
#[derive(Clone)]
pub(crate) enum Heard {
    Said {
        name: String,
        shape: Bytes,
    },
    Fits {
        name: String,
        appended: bool,
    },
    Misfits {
        name: String,
        why: String,
    },
    /// `bytes` is the size of its shape.
    Translated {
        name: String,
        translation: Arc<Translation>,
        bytes: usize,
    },
}

/// Whether the messages of a protocol may be decoded, and how.
pub(crate) type Verdict = Result<Option<Arc<Translation>>, String>;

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
        let shape = schema.shape(engine);
        let (encoded, obstacles) = (shape.encode().into(), obstacles(schema, engine));
        let mut table = self.table();
        let number = u32::try_from(table.own.len() + 1).unwrap_or(u32::MAX);
        let own = || {
            if let Some(why) = &obstacles {
                tracing::warn!(target: "mobula::node", protocol = schema.name(), "{why}");
            }
            Arc::new(Own { number, name: schema.name(), shape, encoded, obstacles })
        };
        table.own.entry(schema.message()).or_insert_with(own).clone()
    }

    /// Returns how messages of `own` are sent to `node`. Calls `say` to send the shape if `node` does not
    /// have it yet, or if `again` is set and `node` has not confirmed it. No other message is sent in
    /// between.
    pub(crate) fn introduce<E>(
        &self,
        node: NodeId,
        own: &Own,
        again: bool,
        say: impl FnOnce() -> Result<(), E>,
    ) -> Result<Standing, E> {
        let mut table = self.table();
        let told = table.told.entry(node).or_default();
        match told.get(&own.number) {
            Some(Told::Fits) => return Ok(Standing::Fits),
            Some(Told::Misfits(why)) => return Ok(Standing::Misfits(why.clone())),
            Some(Told::Said) if !again => return Ok(Standing::Said),
            Some(Told::Said) => {}
            None if told.len() >= PROTOCOLS_MAX => {
                let why = format!(
                    "{}: this node already uses {PROTOCOLS_MAX} protocols with that node, the limit",
                    own.name
                );
                return Ok(Standing::Misfits(why));
            }
            None => {}
        }
        say()?;
        told.insert(own.number, Told::Said);
        Ok(Standing::Said)
    }

    /// Returns whether `node` has confirmed that `own` fits.
    pub(crate) fn fits(&self, node: NodeId, own: &Own) -> bool {
        let table = self.table();
        let told = table.told.get(&node).and_then(|told| told.get(&own.number));
        matches!(told, Some(Told::Fits))
    }

    /// Records the result of a comparison that `node` has made.
    pub(crate) fn answered(&self, node: NodeId, number: u32, misfit: Option<String>) {
        let mut table = self.table();
        if let Some(told) = table.told.get_mut(&node).and_then(|told| told.get_mut(&number)) {
            let shown = |why: String| why.escape_debug().take(TEXT_CHARS_MAX).collect();
            *told = misfit.map_or(Told::Fits, |why| Told::Misfits(shown(why)));
        }
    }

    /// Records the shape of a protocol that `node` uses. Returns `None` if a correct node would not send
    /// it.
    pub(crate) fn said(&self, node: NodeId, number: u32, name: String, shape: &[u8]) -> Option<()> {
        if number == 0 || name.len() > NAME_BYTES_MAX || shape.len() > SHAPE_BYTES_MAX {
            return None;
        }
        let mut table = self.table();
        let heard = table.heard.entry(node).or_default();
        if heard.contains_key(&number) {
            return Some(());
        }
        let waiting: usize = heard.values().map(Heard::bytes).sum();
        if heard.len() >= PROTOCOLS_MAX || waiting + shape.len() > SHAPES_BYTES_MAX {
            return None;
        }
        // Copied, because the received bytes are part of a larger buffer.
        heard.insert(number, Heard::Said { name, shape: Bytes::copy_from_slice(shape) });
        Some(())
    }

    /// Returns whether a message that `node` sent under `number` may be decoded as one of `own` (SP-1).
    pub(crate) fn judge(&self, node: NodeId, number: u32, own: &Own) -> Judged {
        let mut table = self.table();
        let known = |verdict| Judged { verdict, is_news: false };
        let heard = table.heard.get_mut(&node).and_then(|heard| heard.get_mut(&number));
        let Some(heard) = heard else {
            return known(Err(format!("{}: its sender has not announced its shape", own.name)));
        };
        if let Err(why) = heard.names(own) {
            return known(Err(why));
        }
        let is_news = matches!(heard, Heard::Said { .. });
        if let Heard::Said { shape, .. } = heard {
            *heard = compare(own, shape);
        }
        Judged { verdict: heard.judge(own), is_news }
    }

    /// Returns what `node` has sent about a protocol, for messages that may be decoded after it has
    /// disconnected.
    pub(crate) fn heard(&self, node: NodeId, number: u32) -> Option<Heard> {
        self.table().heard.get(&node)?.get(&number).cloned()
    }

    /// Returns whether one side has variants in this protocol that the other side lacks.
    pub(crate) fn differs(&self, node: NodeId, protocol: &str) -> bool {
        let table = self.table();
        let mut heard = table.heard.get(&node).into_iter().flat_map(HashMap::values);
        heard.any(|heard| matches!(heard, Heard::Fits { name, appended: true } if name == protocol))
    }

    /// Counts a message that was refused because of its shape.
    pub(crate) fn refused(&self) {
        self.refused.fetch_add(1, Ordering::Relaxed);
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

    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock()
    }
}

impl Heard {
    /// Returns an error that explains the difference if it does not fit `own`.
    pub(crate) fn judge(&self, own: &Own) -> Verdict {
        self.names(own)?;
        match self {
            Self::Said { shape, .. } => compare(own, shape).judge(own),
            Self::Fits { .. } => Ok(None),
            Self::Translated { translation, .. } => Ok(Some(translation.clone())),
            Self::Misfits { why, .. } => Err(why.clone()),
        }
    }

    fn names(&self, own: &Own) -> Result<(), String> {
        if self.name() == own.name {
            return Ok(());
        }
        let theirs: String = self.name().escape_debug().take(NAME_BYTES_MAX).collect();
        Err(format!("the message belongs to {theirs}, but its receiver uses {}", own.name))
    }

    fn name(&self) -> &str {
        match self {
            Self::Said { name, .. }
            | Self::Fits { name, .. }
            | Self::Misfits { name, .. }
            | Self::Translated { name, .. } => name,
        }
    }

    /// The size of the shape, if it is still kept.
    fn bytes(&self) -> usize {
        match self {
            Self::Said { shape, .. } => shape.len(),
            Self::Translated { bytes, .. } => *bytes,
            _ => 0,
        }
    }
}

/// Names the parts of a protocol that cannot be sent. Messages without them can be, so this refuses none.
fn obstacles(schema: &Schema, engine: &Engine) -> Option<String> {
    let found = schema.obstacles(engine);
    let parts = || found.iter().take(OBSTACLES_TOLD_MAX).map(String::as_str).collect::<Vec<_>>();
    (!found.is_empty())
        .then(|| format!("this cannot be sent between nodes: {}; {INSTEAD}", parts().join(", ")))
}

/// Compares two shapes. Both sides see the text of an error, so it names sender and receiver.
fn compare(own: &Own, encoded: &[u8]) -> Heard {
    let name = own.name.to_owned();
    let Some(theirs) = Shape::decode(encoded) else {
        let why = format!("{name}: the shape from the sender is malformed");
        return Heard::Misfits { name, why };
    };
    if let Ok(fit) = own.shape.fit(&theirs) {
        return Heard::Fits { name, appended: fit == Fit::Appended };
    }
    match Translation::new(&own.shape, &theirs) {
        Ok(it) => Heard::Translated { name, translation: Arc::new(it), bytes: encoded.len() },
        Err(Misfit { place, ours, theirs }) => {
            let why =
                format!("{name}: {place} is {ours} for its receiver and {theirs} for its sender");
            Heard::Misfits { name, why: why.chars().take(TEXT_CHARS_MAX).collect() }
        }
    }
}

#[cfg(test)]
mod tests {
    use mobula_actors::id::PeerKey;
    use mobula_actors::protocol;
    use serde::{Deserialize, Serialize};
    use tokio::runtime::Handle;

    use super::*;

    #[derive(Serialize, Deserialize)]
    enum Old {
        Add(i64),
    }
    protocol!(Old = "test.sum/1");

    mod other {
        use super::{Deserialize, Serialize, protocol};
        #[derive(Serialize, Deserialize)]
        pub(crate) enum Old {
            Add(u64),
        }
        protocol!(Old = "test.sum/1");
    }

    mod newer {
        use super::{Deserialize, Serialize, protocol};
        #[derive(Serialize, Deserialize)]
        pub(crate) enum Old {
            Add(i64),
            Sub(i64),
        }
        protocol!(Old = "test.sum/1");
    }

    fn node(number: u8) -> NodeId {
        NodeId { key: PeerKey([number; 32]), boot: 1 }
    }

    fn own<M: mobula_actors::Protocol>(shapes: &Shapes) -> Arc<Own> {
        shapes.own(Schema::of::<M>(), &Engine::new(1, Handle::current()))
    }

    /// Returns how a node that has `Old` judges the messages of `M`.
    async fn judged<M: mobula_actors::Protocol>() -> (Shapes, Judged) {
        let (sender, receiver) = (Shapes::default(), Shapes::default());
        let said = own::<M>(&sender);
        let shape = said.encoded.clone();
        receiver.said(node(1), said.number, said.name.into(), &shape).unwrap();
        let judged = receiver.judge(node(1), said.number, &own::<Old>(&receiver));
        (receiver, judged)
    }

    /// SP-1, SP-2.
    #[tokio::test]
    async fn compatible_messages_are_accepted_and_others_are_refused_with_both_views() {
        let fits = |judged| matches!(judged, Judged { verdict: Ok(None), is_news: true });
        let (receiver, equal) = judged::<Old>().await;
        assert!(fits(equal));
        assert!(!receiver.differs(node(1), "test.sum/1"));
        assert!(!receiver.judge(node(1), 1, &own::<Old>(&receiver)).is_news, "reported once");
        let (receiver, appended) = judged::<newer::Old>().await;
        assert!(fits(appended));
        assert!(receiver.differs(node(1), "test.sum/1"));
        let (_, other) = judged::<other::Old>().await;
        let why = "test.sum/1: Old.Add.0 is i64 for its receiver and u64 for its sender";
        assert_eq!((other.verdict.unwrap_err().as_str(), other.is_news), (why, true));
    }

    #[tokio::test]
    async fn an_unknown_number_is_refused_and_so_is_another_protocol() {
        let (receiver, _) = judged::<Old>().await;
        let mine = own::<Old>(&receiver);
        assert!(receiver.judge(node(1), 7, &mine).verdict.is_err());
        assert!(receiver.judge(node(2), 1, &mine).verdict.is_err());
        receiver.said(node(1), 2, "test.other/1".into(), &mine.encoded).unwrap();
        let why = receiver.judge(node(1), 2, &mine).verdict.unwrap_err();
        assert!(why.contains("test.other/1") && why.contains("test.sum/1"), "{why}");
        receiver.said(node(1), 3, "test.sum/1".into(), b"no shape").unwrap();
        assert!(receiver.judge(node(1), 3, &mine).verdict.is_err());
    }

    #[tokio::test]
    async fn a_shape_is_sent_once_for_each_connection() {
        let shapes = Shapes::default();
        let mine = own::<Old>(&shapes);
        let mut said = 0;
        let mut introduce = |again| {
            shapes.introduce(node(1), &mine, again, || {
                said += 1;
                Ok::<_, ()>(())
            })
        };
        assert_eq!(introduce(false), Ok(Standing::Said));
        assert_eq!(introduce(false), Ok(Standing::Said));
        assert_eq!(introduce(true), Ok(Standing::Said));
        shapes.answered(node(1), mine.number, Some("no".into()));
        assert_eq!(introduce(true), Ok(Standing::Misfits("no".into())));
        shapes.end(node(1));
        assert_eq!(introduce(false), Ok(Standing::Said));
        shapes.answered(node(1), mine.number, None);
        assert_eq!(introduce(false), Ok(Standing::Fits));
        assert_eq!(said, 3);
        // A shape that could not be sent is sent with the next message.
        assert_eq!(shapes.introduce(node(2), &mine, false, || Err(1)), Err(1));
        assert_eq!(shapes.introduce(node(2), &mine, false, || Ok::<_, ()>(())), Ok(Standing::Said));
    }

    #[derive(Serialize, Deserialize)]
    struct Note {
        #[serde(skip_serializing_if = "Option::is_none")]
        text: Option<String>,
        number: u8,
    }
    protocol!(Note = "test.note/1");

    #[tokio::test]
    async fn what_cannot_be_sent_is_named_when_its_protocol_is_first_used() {
        let shapes = Shapes::default();
        let why = own::<Note>(&shapes).obstacles.clone().unwrap();
        assert!(why.contains("Note.text has `#[serde(skip_serializing_if = ..)]`"), "{why}");
        assert!(why.ends_with(INSTEAD), "{why}");
        assert_eq!(own::<Old>(&shapes).obstacles, None);
    }

    /// SP-3.
    #[tokio::test]
    async fn the_shapes_of_a_node_are_limited() {
        let shapes = Shapes::default();
        let say = |number: u32, shape: &[u8]| shapes.said(node(1), number, "name".into(), shape);
        assert_eq!(say(0, b""), None);
        assert_eq!(say(1, &vec![0; SHAPE_BYTES_MAX + 1]), None);
        assert_eq!(shapes.said(node(1), 1, "n".repeat(NAME_BYTES_MAX + 1), b""), None);
        let most = (SHAPES_BYTES_MAX / SHAPE_BYTES_MAX) as u32;
        for number in 1..=most {
            assert_eq!(say(number, &vec![0; SHAPE_BYTES_MAX]), Some(()));
        }
        assert_eq!(say(most + 1, b"x"), None);
        shapes.end(node(1));
        for number in 1..=PROTOCOLS_MAX as u32 {
            assert_eq!(say(number, b"x"), Some(()));
        }
        assert_eq!(say(PROTOCOLS_MAX as u32 + 1, b"x"), None);
        assert_eq!(shapes.said(node(2), 1, "name".into(), b"x"), Some(()));
    }
}
