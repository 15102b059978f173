//! Puts the files of an actor where its next run finds them, and gets them back.

use std::sync::Arc;
use std::time::Duration;

use mobula_actors::id::{Epoch, NodeId};
use mobula_actors::{ActorRef, CallError};
use mobula_node::{Standing, WeakNode};
use mobula_resources::store::{ObjectRef, Secret};
use tokio::time::{Instant, sleep};

use super::address::Address;
use super::blob_store::{Contents, Digest, File, copy_here};
use super::kind::keeps_actors;
use super::lasting_files::{self, roles_of};
use super::service::{ActorService, ActorServiceMsg};
use crate::error::TaskError;
use crate::host::digest;
use crate::limits::{READ_TIMEOUT, REPLACEMENT_GRACE};
use crate::owner::Owner;
use crate::protocol::is_permanent;
use crate::value::{Data, Value, is_loss};

/// The pause before nodes are asked again, after one of them did not answer.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Where the files of an actor are kept.
#[derive(Clone)]
pub(super) enum FileLocation {
    /// On the node of its creator, with which an attached actor ends anyway.
    Creator(NodeId, Secret),
    /// In a role of the nodes that run Python.
    Cluster(Address),
}

/// One run's access to the stored files of its actor.
pub(super) struct Copies {
    owner: Arc<Owner>,
    location: FileLocation,
    epoch: Epoch,
    /// The files that every run needs.
    pub(super) permanent: Vec<File>,
}

impl Copies {
    pub(super) fn new(owner: Arc<Owner>, location: FileLocation, epoch: Epoch) -> Self {
        Self { owner, location, epoch, permanent: Vec::new() }
    }

    /// Returns once exactly the permanent files and these states are stored.
    pub(super) async fn store(&self, states: &[File]) -> Result<(), TaskError> {
        let (node, epoch, files) =
            (&self.owner.node, self.epoch, [&self.permanent, states].concat());
        match &self.location {
            &FileLocation::Creator(creator, secret) => {
                let contents = Contents { secret, address: None, epoch, files };
                while !fill(node, creator, &contents).await? {
                    sleep(RETRY_PAUSE).await;
                }
            }
            FileLocation::Cluster(address) => {
                let contents = Contents {
                    secret: address.secret,
                    address: Some(address.clone()),
                    epoch,
                    files,
                };
                lasting_files::store(&*roles_of(node)?, &contents).await?;
            }
        }
        Ok(())
    }

    /// Copies a file to this node from any node that has it.
    pub(super) async fn fetch(&self, digest: Digest) -> Result<File, TaskError> {
        let began = Instant::now();
        // A node that has just joined may not know the others yet.
        while began.elapsed() < REPLACEMENT_GRACE {
            for node in self.candidates() {
                if let Some(object) = self.read(node, digest).await? {
                    return Ok(File { digest, object });
                }
            }
            sleep(RETRY_PAUSE).await;
        }
        Err(TaskError::Lost("all nodes that kept the actor's files are gone".into()))
    }

    async fn read(&self, node: NodeId, wanted: Digest) -> Result<Option<ObjectRef>, TaskError> {
        let (FileLocation::Creator(_, secret) | FileLocation::Cluster(Address { secret, .. })) =
            self.location;
        let asked = service_on(&self.owner.node, node)?
            .call(|reply| ActorServiceMsg::Read(secret, wanted, reply));
        let Ok(Some(object)) = asked.await else { return Ok(None) };
        match copy_here(&self.owner, object).await {
            Ok(object) => {
                let found = digest(&Data::Object(object.clone()).into()).await;
                Ok((found == Some(wanted)).then_some(object))
            }
            Err(TaskError::Object(why)) if is_loss(&why) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Returns the nodes that may have the files, beginning with this one.
    fn candidates(&self) -> Vec<NodeId> {
        if let FileLocation::Creator(creator, _) = self.location {
            return vec![creator];
        }
        let (here, members) =
            (self.owner.here(), self.owner.node.upgrade().map(|node| node.members()));
        let others = members.into_iter().flatten().filter(|member| {
            keeps_actors(member) && member.standing != Standing::Gone && member.node != here
        });
        std::iter::once(here).chain(others.map(|member| member.node)).collect()
    }
}

/// Replaces the files in the blob store of a node. Returns false if that did not answer.
async fn fill(here: &WeakNode, node: NodeId, contents: &Contents) -> Result<bool, TaskError> {
    let filled =
        service_on(here, node)?.call(|reply| ActorServiceMsg::Fill(contents.clone(), reply));
    match filled.timeout(READ_TIMEOUT).await {
        Ok(filled) => filled.map(|()| true),
        Err(CallError::Rejected(why)) if is_permanent(&why) => {
            Err(TaskError::Encoding(format!("node {node} does not keep the actor's files: {why}")))
        }
        Err(_) => Ok(false),
    }
}

fn service_on(here: &WeakNode, node: NodeId) -> Result<ActorRef<ActorServiceMsg>, TaskError> {
    here.upgrade()
        .and_then(|here| here.extension_on::<ActorService>(node))
        .ok_or(TaskError::Stopped)
}

/// Makes a file on this node of a value, wherever that lies.
pub(super) async fn file_of(owner: &Owner, value: Value) -> Result<File, TaskError> {
    let object = match value.data {
        Data::Inline(bytes) => owner.store.put(bytes).await?,
        Data::Object(object) => copy_here(owner, object).await?,
    };
    let digest = digest(&Data::Object(object.clone()).into()).await.ok_or(TaskError::Stopped)?;
    Ok(File { digest, object })
}
