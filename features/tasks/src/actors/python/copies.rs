//! Puts the files of an actor into the blob stores of other nodes, and gets them back.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use mobula_actors::id::{Epoch, NodeId};
use mobula_actors::{ActorRef, CallError};
use mobula_node::{Member, Standing};
use mobula_resources::store::{ObjectRef, Secret};
use tokio::time::{Instant, sleep};

use super::address::Address;
use super::blob_store::{Contents, Digest, File, copy_here};
use super::kind::keeps_actors;
use super::service::{ActorService, ActorServiceMsg};
use crate::error::TaskError;
use crate::host::digest;
use crate::limits::{COPIES, READ_TIMEOUT, REPLACEMENT_GRACE};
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
    /// On [`COPIES`] nodes that run Python.
    Cluster(Address),
}

/// One run's access to the stored files of its actor.
pub(super) struct Copies {
    owner: Arc<Owner>,
    keepers: FileLocation,
    epoch: Epoch,
    /// The files that every run needs.
    pub(super) permanent: Vec<File>,
    /// The nodes that have confirmed the last `store`.
    holders: Vec<NodeId>,
}

impl Copies {
    pub(super) fn new(owner: Arc<Owner>, keepers: FileLocation, epoch: Epoch) -> Self {
        Self { owner, keepers, epoch, permanent: Vec::new(), holders: Vec::new() }
    }

    /// Returns once all chosen nodes have exactly the permanent files and these states.
    pub(super) async fn store(&mut self, states: &[File]) -> Result<(), TaskError> {
        let (secret, address) = match &self.keepers {
            FileLocation::Creator(_, secret) => (*secret, None),
            FileLocation::Cluster(address) => (address.secret, Some(address.clone())),
        };
        let files = [&self.permanent, states].concat();
        let contents = Contents { secret, address, epoch: self.epoch, files };
        loop {
            let holders = self.chosen();
            let filled = join_all(holders.iter().map(|node| self.fill(*node, &contents))).await;
            let answered = filled.into_iter().collect::<Result<Vec<_>, _>>()?;
            if !answered.contains(&false) {
                self.holders = holders;
                return Ok(());
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Whether other nodes should have the files of a detached actor than at the last `store`.
    pub(super) fn are_misplaced(&self) -> bool {
        matches!(self.keepers, FileLocation::Cluster(_)) && self.holders != self.chosen()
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

    /// Returns false if the node did not answer.
    async fn fill(&self, node: NodeId, contents: &Contents) -> Result<bool, TaskError> {
        let service = self.service_on(node)?;
        let filled = service.call(|reply| ActorServiceMsg::Fill(contents.clone(), reply));
        match filled.timeout(READ_TIMEOUT).await {
            Ok(filled) => filled.map(|()| true),
            Err(CallError::Rejected(why)) if is_permanent(&why) => Err(TaskError::Encoding(
                format!("node {node} does not keep the actor's files: {why}"),
            )),
            Err(_) => Ok(false),
        }
    }

    async fn read(&self, node: NodeId, wanted: Digest) -> Result<Option<ObjectRef>, TaskError> {
        let (FileLocation::Creator(_, secret) | FileLocation::Cluster(Address { secret, .. })) =
            self.keepers;
        let asked =
            self.service_on(node)?.call(|reply| ActorServiceMsg::Read(secret, wanted, reply));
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

    fn chosen(&self) -> Vec<NodeId> {
        let FileLocation::Cluster(_) = self.keepers else { return self.candidates() };
        let mut chosen = self.ring(Member::is_available);
        chosen.truncate(COPIES);
        chosen
    }

    fn candidates(&self) -> Vec<NodeId> {
        match self.keepers {
            FileLocation::Creator(node, _) => vec![node],
            FileLocation::Cluster(_) => self.ring(|member| member.standing != Standing::Gone),
        }
    }

    /// Returns the lasting nodes for Python in the order of their ids, beginning with this one.
    fn ring(&self, is_wanted: impl Fn(&Member) -> bool) -> Vec<NodeId> {
        let here = self.owner.here();
        let members = self.owner.node.upgrade().map(|node| node.members()).unwrap_or_default();
        let wanted = members.iter().filter(|member| keeps_actors(member) && is_wanted(member));
        let mut nodes: Vec<_> = wanted.map(|member| member.node).collect();
        nodes.sort_unstable_by_key(|node| (*node < here, *node));
        if nodes.is_empty() { vec![here] } else { nodes }
    }

    fn service_on(&self, node: NodeId) -> Result<ActorRef<ActorServiceMsg>, TaskError> {
        let here = self.owner.node.upgrade().ok_or(TaskError::Stopped)?;
        here.extension_on::<ActorService>(node).ok_or(TaskError::Stopped)
    }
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
