//! The files of a detached actor, as the record of a [role](mobula_node::roles).
//!
//! A run brings the role to its node to change them. Otherwise they follow the nodes that come and go, whether the
//! actor is running or not, until the holder finds that it has ended.

use std::sync::Arc;

use mobula_actors::Fault;
use mobula_actors::id::NodeId;
use mobula_node::roles::{Duty, Role, RoleError, Roles};
use mobula_node::{Member, Node, WeakNode};
use mobula_resources::store::{ObjectRef, Secret};

use super::blob_store::{Contents, Digest, copy_missing, replaced};
use super::kind::keeps_actors;
use super::service::ActorService;
use crate::error::TaskError;
use crate::limits::COPIES;

pub(crate) struct FileDuty;

impl Duty for FileDuty {
    type Record = Contents;
    const PROTOCOL: &'static str = "mobula.code.files/1";
    const STANDBYS: usize = COPIES - 1;

    fn may_hold(_: &str, member: &Member) -> bool {
        keeps_actors(member)
    }

    async fn receive(
        node: Node,
        _: NodeId,
        contents: Contents,
        own: Option<Contents>,
    ) -> Result<Contents, Fault> {
        let owner = ActorService::of(&node)?.owner().await;
        drop(node);
        let files =
            copy_missing(&owner, contents.files, |digest| own.as_ref()?.get(digest)).await?;
        Ok(Contents { files, ..contents })
    }

    async fn serve(node: WeakNode, role: Role<Self>) {
        let Some(address) = role.read(|contents| contents.address.clone()).flatten() else {
            return;
        };
        if address.until_ended(&node).await {
            role.end();
        }
    }
}

/// Replaces the files of an actor, and returns once the standbys have them too.
pub(super) async fn store(roles: &Roles<FileDuty>, contents: &Contents) -> Result<(), TaskError> {
    loop {
        match try_store(roles, contents).await {
            Ok(true) => return Ok(()),
            Ok(false) => return Err(replaced()),
            // Two nodes have founded the role at the same time.
            Err(RoleError::NotHeld) => {}
            Err(RoleError::Stopped) => return Err(TaskError::Stopped),
            Err(refusal) => {
                return Err(TaskError::Encoding(format!(
                    "cannot store the actor's files: {refusal}"
                )));
            }
        }
    }
}

/// Returns a file of the actor with this secret, if this node keeps it.
pub(super) fn get(roles: &Roles<FileDuty>, secret: &Secret, digest: &Digest) -> Option<ObjectRef> {
    roles.get(&role_name(secret))?.read(|contents| contents.get(digest))?
}

pub(super) fn roles_of(node: &WeakNode) -> Result<Arc<Roles<FileDuty>>, TaskError> {
    node.upgrade().and_then(|node| node.extension()).ok_or(TaskError::Stopped)
}

/// Returns `false` if a later run has stored files.
async fn try_store(roles: &Roles<FileDuty>, contents: &Contents) -> Result<bool, RoleError> {
    let name = role_name(&contents.secret);
    let Some(role) = roles.lock(&name).await? else {
        let role = roles.found(&name, contents.clone()).await?;
        // Files that were refused from the start must not hold up the end of their creator.
        return role.replicated().await.map(|()| true).inspect_err(|_| role.end());
    };
    if role.read(|stored| stored.epoch > contents.epoch) == Some(true) {
        return Ok(false);
    }
    role.change(|stored| stored.clone_from(contents))?;
    role.replicated().await.map(|()| true)
}

/// The name appears in logs, so it must not give the secret away.
fn role_name(secret: &Secret) -> String {
    blake3::hash(secret).to_hex()[..32].to_owned()
}
