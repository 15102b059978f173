//! The names of the sinks that nodes have had, by which an effect for a misspelt one is refused.
//!
//! They are kept in the journal, because the node of a sink may be down.

use std::collections::HashSet;

use mobula_actors::Fault;
use parking_lot::RwLock;

use crate::runtime::{Runtime, label};
use crate::sink::KIND_PREFIX;
use crate::store::sql;

/// The names that have passed the check on this node.
#[derive(Default)]
pub(crate) struct SinkNames(RwLock<HashSet<String>>);

impl SinkNames {
    pub(crate) fn has(&self, name: &str) -> bool {
        self.0.read().contains(name)
    }
}

impl Runtime {
    /// Fails if there are sinks, but none with this name. Without any, effects wait for the first.
    pub(crate) async fn check_sink(&self, name: &str) -> Result<(), Fault> {
        let rows = self.committer.read(sql!("SELECT name FROM mobula_meta")).await;
        let stored = rows.iter().filter_map(|row| row.text(0).ok()?.strip_prefix(KIND_PREFIX));
        // A node that is starting may not have recorded its sinks yet.
        let (members, prefix) = (self.members(), label(KIND_PREFIX));
        let labels = members.iter().flat_map(|member| &member.labels);
        let mut known: Vec<_> =
            stored.chain(labels.filter_map(|it| it.strip_prefix(&prefix))).collect();
        if known.is_empty() {
            tracing::warn!(target: "mobula::durable", sink = name, "no node has a sink, so its effects wait");
        } else if !known.contains(&name) {
            known.sort_unstable();
            known.dedup();
            return Err(Fault::new(format!(
                "there is no sink {name:?}, only {known:?}: correct the name, or start a node with it"
            )));
        }
        self.sinks.0.write().insert(name.to_owned());
        Ok(())
    }
}
