//! The large states of the Python actors that were created on this node, wherever these run.
//!
//! The store has an entry for each actor, and finds a file in it by its digest. The creator of the
//! actor opens the entry and holds it. A run cannot replace the files of a later run, because an entry
//! remembers the epoch that filled it.
//!
//! Invariants:
//! - **TS-1** A file is accepted only once its content is in the object store of this node, so it
//!   outlives the node that sent it.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use mobula_actors::id::Epoch;
use mobula_resources::store::{ObjectRef, Secret};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::address::Address;
use crate::error::TaskError;
use crate::owner::Owner;
use crate::value::{Data, Value};

/// The blake3 digest of a file.
pub(super) type Digest = [u8; 32];

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct File {
    pub(super) digest: Digest,
    pub(super) object: ObjectRef,
}

/// All files that one actor needs. They replace those that it has sent before.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Contents {
    /// The secret of the actor.
    pub(super) secret: Secret,
    /// `None` for an attached actor, whose creator has opened its entry.
    pub(super) address: Option<Address>,
    pub(super) epoch: Epoch,
    pub(super) files: Vec<File>,
}

/// The files of all actors on this node, by the secret of each actor.
#[derive(Debug, Default)]
pub(super) struct BlobStore(Mutex<HashMap<Secret, ActorFiles>>);

#[derive(Debug, Default)]
struct ActorFiles {
    /// The newest run that has sent files. A replaced run must not remove those of its successor.
    epoch: Epoch,
    files: Vec<File>,
}

/// Removes an actor's entry from the store when it is dropped.
pub(super) struct EntryGuard {
    store: Weak<BlobStore>,
    secret: Secret,
}

impl BlobStore {
    /// Creates the entry of an actor, unless it exists.
    pub(super) fn open(self: &Arc<Self>, secret: Secret) -> EntryGuard {
        self.0.lock().entry(secret).or_default();
        EntryGuard { store: Arc::downgrade(self), secret }
    }

    /// Replaces the files of an actor.
    pub(super) async fn fill(&self, owner: &Owner, contents: Contents) -> Result<(), TaskError> {
        let Contents { secret, epoch, files: wanted, .. } = contents;
        let files = copy_missing(owner, wanted, |digest| self.get(&secret, digest)).await?;
        // An actor whose entry is missing has ended.
        match self.0.lock().get_mut(&secret).filter(|entry| entry.epoch <= epoch) {
            Some(entry) => *entry = ActorFiles { epoch, files },
            None => return Err(replaced()),
        }
        Ok(())
    }

    pub(super) fn get(&self, secret: &Secret, digest: &Digest) -> Option<ObjectRef> {
        find(&self.0.lock().get(secret)?.files, digest)
    }
}

impl Contents {
    pub(super) fn get(&self, digest: &Digest) -> Option<ObjectRef> {
        find(&self.files, digest)
    }
}

impl Drop for EntryGuard {
    fn drop(&mut self) {
        if let Some(store) = self.store.upgrade() {
            store.0.lock().remove(&self.secret);
        }
    }
}

/// Returns an object with the same content that does not depend on another node.
pub(super) async fn copy_here(owner: &Owner, object: ObjectRef) -> Result<ObjectRef, TaskError> {
    if object.id().owner == owner.here() {
        return Ok(object);
    }
    let bytes = Value::from(Data::Object(object)).read().await?;
    Ok(owner.store.put(bytes).await?)
}

/// Returns the same files on this node. Only those that `own` does not find are copied (TS-1).
pub(super) async fn copy_missing(
    owner: &Owner,
    wanted: Vec<File>,
    own: impl Fn(&Digest) -> Option<ObjectRef>,
) -> Result<Vec<File>, TaskError> {
    let mut files = Vec::with_capacity(wanted.len());
    for File { digest, object } in wanted {
        files.push(match own(&digest) {
            Some(object) => File { digest, object },
            None => File { digest, object: copy_here(owner, object).await? },
        });
    }
    Ok(files)
}

/// Returns the error for a run whose files are no longer wanted.
pub(super) fn replaced() -> TaskError {
    TaskError::ActorDied("it has ended or was replaced".into())
}

fn find(files: &[File], digest: &Digest) -> Option<ObjectRef> {
    files.iter().find(|file| file.digest == *digest).map(|file| file.object.clone())
}
