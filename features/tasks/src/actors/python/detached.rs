//! Starts Python actors that outlive their creator, as the children of a tree on the cluster, and
//! finds them by their name.
//!
//! The creator may be a program that ends soon. It therefore copies the files of the actors to
//! lasting nodes, and asks the [`Founder`] of one such node to start the tree.
//!
//! Invariants:
//! - **TN-1** All files that a child needs are stored before its tree starts.
//! - **TN-2** An actor is refused if its class or arguments refer to something that ends with its
//!   creator.
//! - **TN-3** If a first constructor fails, the tree is stopped, which frees its name.

use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join_all;
use mobula_actors::demand::Demand;
use mobula_actors::id::{Epoch, NodeId};
use mobula_actors::{ActorRef, CallError, DEADLINE_MAX, Fault, Reply, SpawnBoxed, Why, protocol};
use mobula_net::Verb;
use mobula_node::extension::could_hold;
use mobula_node::limits::TREE_REQUEST_TIMEOUT;
use mobula_node::{ClusterTreeError, Extension, Node, WeakNode};
use mobula_resources::store::ObjectRef;
use mobula_supervision::{SuperviseError, Tree};
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;
use tokio::sync::SetOnce;
use tokio::time::{Instant, sleep};

use super::address::{Address, STOP_TIMEOUT, tree_name, tree_named};
use super::blob_store::{Digest, File};
use super::blueprint::{Blueprint, Rules, Wanted};
use super::copies::{Copies, FileLocation, file_of};
use super::kind::keeps_actors;
use super::run::{Files, Origin};
use super::service::{ActorService, ActorServiceMsg};
use super::starting::Start;
use crate::error::TaskError;
use crate::ordered::Ordered;
use crate::owner::Owner;
use crate::owner::handle::{self, read};
use crate::owner::names::position;
use crate::owner::placing::describe;
use crate::protocol::{LeaseMsg, Supervised};
use crate::python::job::environment_of;
use crate::value::{Data, Value};

/// The pause before a name is looked up again whose actor is starting.
const LOOKUP_PAUSE: Duration = Duration::from_millis(20);

/// What a detached supervisor needs besides its children.
pub(crate) struct Detached {
    pub(crate) name: String,
    /// What its workers take over from the driver.
    pub(crate) setup: handle::Handle,
    /// What `lookup` returns.
    pub(crate) handle: handle::Handle,
}

/// Starts detached supervisors for nodes that may not last.
#[derive(Default)]
pub(crate) struct Founder(SetOnce<WeakNode>);

/// Asks a [`Founder`] to start a supervisor under a name. The answer is false if the name is taken.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Found(String, Blueprint, Reply<Result<bool, TaskError>>);
// Because of this prefix, a sender needs the right to send code.
protocol!(Found = "mobula.code.founder/1", cold);

pub(super) type FoundCall = Ordered<Found, Result<bool, TaskError>>;

impl Detached {
    /// Returns once all children are constructed, or false if the name is taken.
    pub(crate) async fn start(
        self,
        owner: Arc<Owner>,
        rules: Rules,
        wanted: Vec<Wanted>,
    ) -> Result<bool, TaskError> {
        let (_, request) = self.request_start(&owner, rules, wanted).await?;
        self.outcome(request).await
    }

    /// Sends all that the start needs to a lasting node, and returns that node and the open request.
    pub(super) async fn request_start(
        &self,
        owner: &Arc<Owner>,
        rules: Rules,
        wanted: Vec<Wanted>,
    ) -> Result<(NodeId, FoundCall), TaskError> {
        let node = owner.node.upgrade().ok_or(TaskError::Stopped)?;
        let (chosen, founder) = self.founder(&node)?;
        let mut children = Vec::new();
        for wanted in &wanted {
            children.push(wanted.child(&rules, self.store_files(owner, &node, wanted).await?));
        }
        let request = |reply| Found(self.name.clone(), Blueprint { rules, children }, reply);
        let mut request = Ordered::new(founder.call(request).timeout(DEADLINE_MAX));
        request.sent().await;
        Ok((chosen, request))
    }

    pub(super) async fn outcome(&self, mut request: FoundCall) -> Result<bool, TaskError> {
        request.answer().await.map_err(|why| TaskError::rejected(&self.name, why))?
    }

    /// Chooses the lasting node that starts the supervisor.
    fn founder(&self, node: &Node) -> Result<(NodeId, ActorRef<Found>), TaskError> {
        let mut members = node.members();
        members.retain(|member| keeps_actors(member) && member.is_available());
        // The names of the actors spread their supervisors over the nodes.
        let number = usize::from(blake3::hash(self.name.as_bytes()).as_bytes()[0]);
        let chosen = members.get(number % members.len().max(1));
        chosen.and_then(|it| Some((it.node, node.extension_on::<Founder>(it.node)?))).ok_or_else(
            || {
                let why = "no lasting node runs Python actors: start one with `mobula node`";
                TaskError::rejected(&self.name, why)
            },
        )
    }

    /// Copies all that a child needs to other nodes (TN-1).
    async fn store_files(
        &self,
        owner: &Arc<Owner>,
        node: &Node,
        wanted: &Wanted,
    ) -> Result<Origin, TaskError> {
        let address =
            Address { name: self.name.clone(), child: wanted.id.clone(), secret: wanted.secret };
        let mut copies =
            Copies::new(owner.clone(), FileLocation::Cluster(address.clone()), Epoch(0));
        let mut add = |file: File| -> Digest {
            copies.permanent.push(file.clone());
            file.digest
        };
        let mut files = Files {
            setup: add(self.file(owner, &self.setup).await?),
            handle: add(self.file(owner, &self.handle).await?),
            inputs: Vec::new(),
            environment: Vec::new(),
        };
        for input in &wanted.inputs {
            files.inputs.push(add(self.file(owner, input).await?));
        }
        let job = wanted.plan.job.as_ref().ok_or(TaskError::Stopped)?;
        let parts = async { Ok(environment_of(job).await?.into_files(node).await?) }.await;
        for (name, part) in parts.map_err(|why: Fault| TaskError::Environment(why.to_string()))? {
            files.environment.push((name, add(file_of(owner, Data::Object(part).into()).await?)));
        }
        copies.store(&[]).await?;
        Ok(Origin::Detached(address, files))
    }

    /// Makes a file of a pickled value, unless it holds references (TN-2).
    async fn file(&self, owner: &Owner, input: &handle::Handle) -> Result<File, TaskError> {
        let (value, _pinned) = read(|stale| owner.resolve(input, stale)).await?;
        if !value.tokens.is_empty() {
            let why = "its class or its arguments contain an `ObjectRef` or the handle of an actor \
                       that is not detached, which would end with this program";
            return Err(TaskError::rejected(&self.name, why));
        }
        file_of(owner, value).await
    }
}

/// Whether a detached actor or supervisor has this name.
pub(crate) async fn exists(owner: &Owner, name: &str) -> bool {
    let Some(node) = owner.node.upgrade() else { return false };
    !matches!(tree_named(&node, name).status().await, Err(ClusterTreeError::NotFound(_)))
}

/// Declares the demand of a declared actor that runs.
pub(crate) async fn declare_demand(node: &Node, name: &str, demand: &Demand) -> Result<(), Fault> {
    if !could_hold(node, demand) {
        let needs = describe(demand);
        return Err(Fault::new(format!(
            "no node has the labels and the size for the actor {name}: it needs {needs}"
        )));
    }
    Ok(tree_named(node, name).declare_demand(demand).await?)
}

/// Returns the pickled handle of the detached actor or supervisor with this name.
pub(crate) async fn lookup(owner: &Owner, name: &str) -> Result<Option<Value>, Fault> {
    Ok(ask_child(owner, name, None).await?.map(|(handle, _)| Data::Object(handle).into()))
}

/// Returns the address of the detached actor with this name, or of a child of such a supervisor.
pub(crate) async fn find(
    owner: &Owner,
    name: &str,
    child: Option<&str>,
) -> Result<Option<Address>, Fault> {
    let node = owner.node.upgrade().ok_or(TaskError::Stopped)?;
    let status = match tree_named(&node, name).status().await {
        Err(ClusterTreeError::NotFound(_)) => return Ok(None),
        status => status?,
    };
    // The first line of a status is the supervisor itself.
    let children = Vec::from_iter(status.lines.into_iter().skip(1).map(|line| line.name));
    let Some(at) = position(name, &children, child)? else { return Ok(None) };
    Ok(ask_child(owner, name, Some(&children[at])).await?.map(|(_, address)| address))
}

/// Waits until `child` runs, or any child if it is `None`, and returns its pickled handle and
/// its address.
async fn ask_child(
    owner: &Owner,
    name: &str,
    child: Option<&str>,
) -> Result<Option<(ObjectRef, Address)>, Fault> {
    let node = owner.node.upgrade().ok_or(TaskError::Stopped)?;
    let tree = tree_named(&node, name);
    let began = Instant::now();
    while began.elapsed() < TREE_REQUEST_TIMEOUT {
        let status = match tree.status().await {
            Err(ClusterTreeError::NotFound(_)) => return Ok(None),
            status => status?,
        };
        for line in
            status.lines.iter().skip(1).filter(|line| child.is_none_or(|id| id == line.name))
        {
            let Some(actor) = line.actor else { continue };
            let Some(service) = node.extension_on::<ActorService>(line.node) else { continue };
            // Unpickling a handle runs code of its author.
            owner.check_code_right(line.node, name)?;
            match service.call(|reply| ActorServiceMsg::Handle(actor, reply)).await {
                Ok(Some(found)) => return Ok(Some(found)),
                Err(why @ CallError::Rejected(Why::Denied(_))) => {
                    return Err(why.into());
                }
                // The child is still starting, or has just moved.
                _ => {}
            }
        }
        sleep(LOOKUP_PAUSE).await;
    }
    Err(Fault::new(format!("{name:?} exists, but has no running actor: see `mobula tree`")))
}

impl Extension for Founder {
    type Msg = Found;
    type Status = ();

    fn right(_: &Found) -> Option<Verb> {
        None
    }

    async fn start(&self, node: &WeakNode) -> Result<(), Fault> {
        self.0.set(node.clone()).map_err(|_| Fault::new("the service was started twice"))
    }

    async fn handle(&self, _: NodeId, Found(name, blueprint, reply): Found) {
        if let Some(node) = self.0.wait().await.upgrade() {
            // Constructors can take long, and must not hold up the next request.
            let start = async move { reply.send(start_tree(&node, &name, &blueprint).await) };
            Handle::current().spawn_boxed(start);
        }
    }

    async fn status(&self) {}
}

/// Starts the tree and waits for its constructors. Returns false if the name is taken.
async fn start_tree(node: &Node, name: &str, blueprint: &Blueprint) -> Result<bool, TaskError> {
    let owner = ActorService::of(node)?.owner().await;
    let placed = async {
        match blueprint.start(node, |spec| spec.named(tree_name(name)).on_cluster().fixed()).await {
            Ok(tree) => Ok(Some(tree)),
            Err(SuperviseError::Exists { .. }) => Ok(None),
            Err(error) => Err(blueprint.explain(error)),
        }
    };
    let start = Start::new(&owner, blueprint.children.iter().map(|child| &child.args.secret));
    let Some(tree) = start.run(placed).await? else { return Ok(false) };
    let Err(error) = constructed(&tree, blueprint).await else { return Ok(true) };
    // This also frees the name (TN-3). It fails if the tree has ended already.
    let _ = tree_named(node, name).stop(STOP_TIMEOUT).await;
    Err(error)
}

async fn constructed(tree: &Tree, blueprint: &Blueprint) -> Result<(), TaskError> {
    let ended = || TaskError::ActorDied("its process ended in its constructor".into());
    let children = blueprint.children.iter().map(async |child| {
        let actor = tree.child::<LeaseMsg>(&child.id).ok_or_else(ended)?;
        Supervised { actor, secret: child.args.secret }.constructed().await
    });
    tokio::select! {
        all = try_join_all(children) => all.map(drop),
        _ = tree.wait() => Err(ended()),
    }
}
