//! Tells other nodes about the kinds that do not fit into the labels of this node.
//!
//! A node publishes a label for each kind that it hosts, as far as its record has room. The other kinds
//! form its *list*, of which gossip carries only a hash. A node asks one member for each different list.
//!
//! Invariants:
//! - **KL-1** A node whose kinds all fit publishes no list, so no other node has to ask it.
//! - **KL-2** A list is accepted only if it has the hash that its member has published.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use mobula_actors::id::NodeId;
use mobula_actors::{CallError, SpawnBoxed, Why};
use mobula_decisions::gossip::{LABELS_MAX, NAME_BYTES_MAX};
use mobula_decisions::machine::SharedSort;
use parking_lot::Mutex;
use tokio::sync::OnceCell;

use super::{KINDS_MAX, KeyMsg, hash_of};
use crate::members::peer_events::PeerEvents;
use crate::members::peers::Peers;
use crate::{Member, Node, NodeBuilder, NodeError, Standing};

/// The start of the label with the hash of a list.
const LIST_LABEL: &str = "mobula.kinds=";
/// How long a member may take to answer, before another member with the same list is asked.
const ASK_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// Makes a node a host of the kind with this label.
pub fn offer(mut builder: NodeBuilder, label: &str) -> NodeBuilder {
    builder.key_labels.push(label.to_owned());
    builder
}

/// Whether a member hosts the kind with this label, or has a list that has yet to arrive.
#[must_use]
pub fn may_host(node: &Node, member: &Member, label: &str) -> bool {
    let list = || node.cluster()?.lists.of(member);
    member.labels.iter().any(|it| it == label)
        || list().is_some_and(|list| !list.has_arrived() || list.contains(hash_of(label)))
}

/// The kinds of a node that have no label of their own.
pub(crate) struct KindList {
    label: String,
    /// The hashes of their labels, sorted.
    kinds: OnceCell<Vec<u64>>,
}

/// The lists of the living members.
pub(crate) struct KindLists {
    pub(super) peers: Arc<Peers>,
    own: Option<Arc<KindList>>,
    /// The members whose labels have been seen. The labels of an incarnation never change.
    others: Mutex<HashMap<NodeId, Option<Arc<KindList>>>>,
}

impl KindList {
    /// Adds the labels of `kinds` to `labels` as far as they fit, and returns the rest as a list (KL-1).
    pub(crate) fn split(
        labels: &mut Vec<String>,
        kinds: &[String],
    ) -> Result<Option<Self>, NodeError> {
        let room = LABELS_MAX.saturating_sub(labels.len());
        let fits = |label: &String| label.len() <= NAME_BYTES_MAX;
        if kinds.len() <= room && kinds.iter().all(fits) {
            labels.extend_from_slice(kinds);
            return Ok(None);
        }
        if kinds.len() > KINDS_MAX {
            return Err(NodeError::TooManyKinds { count: kinds.len() });
        }
        let mut listed = Vec::new();
        for label in kinds {
            if fits(label) && labels.len() + 1 < LABELS_MAX {
                labels.push(label.clone());
            } else {
                listed.push(hash_of(label));
            }
        }
        listed.shared_sort();
        let label = label_of(&listed);
        labels.push(label.clone());
        Ok(Some(Self { label, kinds: listed.into() }))
    }

    pub(crate) fn has_arrived(&self) -> bool {
        self.kinds.initialized()
    }

    pub(super) fn contains(&self, kind: u64) -> bool {
        self.kinds.get().is_some_and(|kinds| kinds.binary_search(&kind).is_ok())
    }

    /// Asks a member for the list until it has arrived. Members with the same list take turns.
    async fn fetch(self: Arc<Self>, peers: Arc<Peers>, member: NodeId) {
        let checked = async || {
            let kinds = ask(&peers, member).await.ok();
            // KL-2
            kinds
                .filter(|kinds| kinds.len() <= KINDS_MAX && label_of(kinds) == self.label)
                .ok_or(())
        };
        while peers.membership.is_living(member) && !peers.engine.is_stopping() {
            if self.kinds.get_or_try_init(&checked).await.is_ok() {
                return peers.changed.notify_waiters();
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
}

impl KindLists {
    pub(crate) fn new(peers: Arc<Peers>, own: Option<KindList>) -> Arc<Self> {
        Arc::new(Self { peers, own: own.map(Arc::new), others: Mutex::default() })
    }

    /// Returns the list of a member, and asks for it if that has not been done yet.
    pub(crate) fn of(&self, member: &Member) -> Option<Arc<KindList>> {
        if member.node == self.peers.id {
            return self.own.clone().filter(|own| member.labels.contains(&own.label));
        }
        (member.standing != Standing::Gone).then(|| self.note(member.node, &member.labels))?
    }

    /// Returns what this node answers when it is asked for its list.
    pub(super) fn own_kinds(&self) -> Vec<u64> {
        self.own.as_ref().and_then(|own| own.kinds.get().cloned()).unwrap_or_default()
    }

    fn note(&self, member: NodeId, labels: &[String]) -> Option<Arc<KindList>> {
        let mut others = self.others.lock();
        if labels.is_empty() || others.contains_key(&member) {
            return others.get(&member)?.clone();
        }
        let list = labels.iter().find(|label| label.starts_with(LIST_LABEL)).map(|label| {
            let same = others.values().flatten().chain(&self.own).find(|it| it.label == *label);
            let new = || Arc::new(KindList { label: label.clone(), kinds: OnceCell::new() });
            same.cloned().unwrap_or_else(new)
        });
        others.insert(member, list.clone());
        drop(others);
        if let Some(list) = &list {
            self.peers.system.runtime().spawn_boxed(list.clone().fetch(self.peers.clone(), member));
        }
        list
    }
}

impl PeerEvents for KindLists {
    fn joined(&self, peer: NodeId) {
        self.changed(peer);
    }

    fn changed(&self, peer: NodeId) {
        if peer != self.peers.id && !self.others.lock().contains_key(&peer) {
            self.note(peer, &self.peers.membership.labels_of(peer));
        }
    }

    fn died(&self, peer: NodeId) {
        self.others.lock().remove(&peer);
    }
}

fn label_of(kinds: &[u64]) -> String {
    let bytes: Vec<u8> = kinds.iter().flat_map(|kind| kind.to_le_bytes()).collect();
    format!("{LIST_LABEL}{}", &blake3::hash(&bytes).to_hex()[..32])
}

async fn ask(peers: &Peers, member: NodeId) -> Result<Vec<u64>, CallError> {
    let module = peers.module::<KeyMsg>(member).ok_or(CallError::Rejected(Why::NoRoute))?;
    module.call(|kinds| KeyMsg::List { kinds }).timeout(ASK_TIMEOUT).await
}
