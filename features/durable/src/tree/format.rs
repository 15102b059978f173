//! The stored form of a tree. The names of fields are part of the format.

use std::collections::BTreeMap;

use mobula_actors::Settings;
use mobula_actors::id::{ActorId, Epoch, NodeId};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use crate::error::JournalError;
use crate::run::{Halt, Run};
use crate::store::sql;
use crate::time::Millis;

/// The kind of all trees in the journal.
pub(super) const KIND: &str = "mobula.tree";

/// A whole tree, or its changes since the previous record.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) is_whole: bool,
    /// Counts the roots that the tree has had.
    pub(super) term: u64,
    pub(super) root: Option<NodeId>,
    /// By their paths.
    pub(super) children: BTreeMap<String, ChildRecord>,
    pub(super) removed: Vec<String>,
    /// The times of the latest restarts under each supervisor.
    pub(super) restarts: BTreeMap<String, Vec<Millis>>,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct ChildRecord {
    pub(super) actor: ActorId,
    pub(super) made_by: NodeId,
    /// Where it last ran.
    pub(super) node: Option<NodeId>,
    pub(super) checkpoint: Option<ByteBuf>,
    /// The run that has stored the checkpoint. Older records lack this.
    #[serde(default)]
    pub(super) writer: Option<Epoch>,
    pub(super) added: Option<Added>,
}

/// The spec of a child that was added at run time.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Added {
    /// Determines the start order.
    pub(super) order: (u64, u64),
    pub(super) kind: String,
    /// In postcard, as `encoded_by` would send them to another node.
    pub(super) args: ByteBuf,
    pub(super) encoded_by: NodeId,
    pub(super) settings: Settings,
}

impl Record {
    /// Reads the whole tree. Records before the latest whole one have been deleted.
    pub(super) async fn load(run: &Run) -> Result<Self, Halt> {
        let first = sql!("SELECT min(sequence) FROM mobula_record WHERE actor = $1", run.id);
        let first = run.runtime.committer.read(first).await.first().and_then(|row| row.optional(0));
        let mut tree = Self::default();
        run.records().replay(first.unwrap_or(1) - 1, |record| tree.apply(record)).await?;
        Ok(Self { is_whole: true, ..tree })
    }

    fn apply(&mut self, record: Self) -> Result<(), JournalError> {
        if record.is_whole {
            *self = record;
        } else if self.is_whole {
            record.removed.iter().for_each(|path| drop(self.children.remove(path)));
            self.children.extend(record.children);
            self.restarts.extend(record.restarts);
        } else {
            return Err(JournalError::Unreadable("the record before it is missing".into()));
        }
        Ok(())
    }
}

impl ChildRecord {
    /// Returns the approximate size.
    pub(super) fn bytes(&self) -> usize {
        const FIXED_BYTES: usize = 512;
        let args = self.added.as_ref().map_or(0, |added| added.args.len());
        FIXED_BYTES + args + self.checkpoint.as_ref().map_or(0, |state| state.len())
    }
}
