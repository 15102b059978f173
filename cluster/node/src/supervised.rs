//! Supervises one actor, or a pool of equal ones, without a tree written by hand.

use std::fmt;
use std::future::IntoFuture;
use std::time::Duration;

use mobula_actors::carrier::BoxFuture;
use mobula_actors::{Actor, ActorRef, Kind, Spec};
use mobula_supervision::SuperviseError::NoActor;
use mobula_supervision::{Strategy, SuperviseError, Supervisor, SupervisorSpec};

use crate::Node;

/// The restarts for each replica that [`Node::supervised`] allows within [`SUPERVISED_PERIOD`].
#[cfg_attr(not(feature = "net"), expect(unreachable_pub, reason = "`limits` needs the feature"))]
pub const SUPERVISED_RESTARTS: u32 = 5;
/// The period of [`SUPERVISED_RESTARTS`].
#[cfg_attr(not(feature = "net"), expect(unreachable_pub, reason = "`limits` needs the feature"))]
pub const SUPERVISED_PERIOD: Duration = Duration::from_secs(5);

/// An actor that is about to start under a supervisor of its own, from [`Node::supervised`]. Awaiting this starts
/// it and returns its reference.
#[must_use = "nothing starts until it is awaited"]
pub struct Supervised<'a, A: Actor> {
    node: &'a Node,
    spec: Spec<A>,
    replicas: u32,
    intensity: Option<(u32, Duration)>,
    cluster: Option<OnCluster<A::Msg>>,
}

struct OnCluster<M> {
    name: String,
    /// Finds a child of the tree if another node has started it. Only `on_cluster` knows that `M` is a protocol.
    find: for<'a> fn(&'a Node, &'a str, String) -> BoxFuture<'a, Found<M>>,
}

type Found<M> = Result<Option<ActorRef<M>>, SuperviseError>;

impl Node {
    /// Starts an actor under a supervisor of its own, which restarts it from its last checkpoint. It takes a
    /// [`Spec`], or the first state of an actor that was written with `#[mobula::actor]`.
    ///
    /// After more than 5 restarts in 5 s, the supervisor pauses for 1 to 30 s, and then continues from that
    /// checkpoint. It lives as long as this node, unless you state an [`intensity`](Supervised::intensity). Use
    /// [`supervise`](Self::supervise) for actors that depend on each other, or that you want to remove again.
    ///
    /// # Errors
    /// Awaiting the result returns a [`SuperviseError`] if the actor does not start.
    ///
    /// # Examples
    /// ```
    /// # use mobula_actors::{Actor, Context, Fault, Reply};
    /// # struct Worker;
    /// # impl Actor for Worker {
    /// #     type Args = ();
    /// #     type Msg = Reply<u8>;
    /// #     async fn start((): (), _: &mut Context<Self>) -> Result<Self, Fault> { Ok(Self) }
    /// #     async fn handle(&mut self, reply: Reply<u8>, _: &mut Context<Self>) -> Result<(), Fault> {
    /// #         Ok(reply.send(7))
    /// #     }
    /// # }
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Fault> {
    /// # let node = mobula_node::Node::local();
    /// let workers = node.supervised(Worker::spec(())).replicas(4).await?;
    /// # assert_eq!(workers.call(|reply| reply).await?, 7);
    /// # Ok(())
    /// # }
    /// ```
    pub fn supervised<A: Actor<Args: Clone>>(
        &self,
        actor: impl Into<Spec<A>>,
    ) -> Supervised<'_, A> {
        Supervised { node: self, spec: actor.into(), replicas: 1, intensity: None, cluster: None }
    }
}

impl<A: Actor<Args: Clone>> Supervised<'_, A> {
    /// Lets the actor run on any node that hosts its kind, and continue on another when its node dies.
    pub fn anywhere(self) -> Self
    where
        A: Kind,
    {
        Self { spec: self.spec.anywhere(), ..self }
    }

    /// Starts a pool of so many actors (default 1). With more than one, the reference sends each message to the
    /// [least loaded](mobula_actors::LeastLoaded), and cannot be sent to other nodes.
    pub fn replicas(self, replicas: u32) -> Self {
        Self { replicas, ..self }
    }

    /// Ends the actor for good after more than `max` restarts within `period`. A node of a cluster then retains its
    /// checkpoint for 7 days. By default, the supervisor only pauses, after 5 restarts for each replica in 5 s. One on
    /// the cluster always pauses.
    pub fn intensity(self, max: u32, period: Duration) -> Self {
        Self { intensity: Some((max, period)), ..self }
    }

    /// Makes this the one actor, or pool, of this name in the cluster. Every node can make the same call: the first
    /// starts it, and the others get its reference. It runs [anywhere](Self::anywhere) unless its spec has a place,
    /// and outlives any one of three nodes, since its supervisor is [on the cluster](SupervisorSpec::on_cluster).
    ///
    /// The call also declares the spec, so a deploy can change it. Within an actor, it declares nothing if the tree
    /// exists, and warns if the spec differs. To find the actor without a spec, use [`Node::cluster_tree`].
    ///
    /// A pool that a deploy enlarges gets its new replicas when the last old node has left. The references that
    /// were returned before then do not use them.
    #[cfg(feature = "net")]
    pub fn on_cluster(self, name: impl Into<String>) -> Self
    where
        A: Kind,
    {
        let cluster = OnCluster {
            name: name.into(),
            find: |node, name, id| {
                Box::pin(async move {
                    let found = node.cluster_tree(name).child(&id).await;
                    found.map_err(|error| NoActor(format!("the tree {name:?} exists, but {error}")))
                })
            },
        };
        Self { spec: self.spec.movable(), cluster: Some(cluster), ..self }
    }

    /// Returns the ids of the children. A tree on the cluster stores them, so there they must not depend on a type.
    fn ids(&self) -> Vec<String> {
        let path = std::any::type_name::<A>().split('<').next().unwrap_or_default();
        let of_type = path.rsplit("::").next().unwrap_or(path);
        let name = self.cluster.as_ref().map_or(of_type, |cluster| &cluster.name);
        let id = |number| if number == 1 { name.to_owned() } else { format!("{name} {number}") };
        (1..=self.replicas).map(id).collect()
    }

    fn tree(&self, ids: &[String]) -> SupervisorSpec {
        let default = (SUPERVISED_RESTARTS.saturating_mul(self.replicas), SUPERVISED_PERIOD);
        let (max, period) = self.intensity.unwrap_or(default);
        let tree = Supervisor::spec(Strategy::OneForOne).intensity(max, period);
        let tree = ids.iter().fold(tree, |tree, id| tree.child(id, self.spec.clone()));
        match &self.cluster {
            Some(cluster) => tree.named(&cluster.name).on_cluster(),
            None if self.intensity.is_none() => tree.with_pauses(),
            None => tree,
        }
    }
}

impl<'a, A: Actor<Args: Clone>> IntoFuture for Supervised<'a, A> {
    type Output = Result<ActorRef<A::Msg>, SuperviseError>;
    type IntoFuture = BoxFuture<'a, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        let ids = self.ids();
        Box::pin(start(self.node, self.tree(&ids), ids, self.cluster))
    }
}

impl<A: Actor> fmt::Debug for Supervised<'_, A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Supervised")
            .field("spec", &self.spec)
            .field("replicas", &self.replicas)
            .finish_non_exhaustive()
    }
}

async fn start<M: Send + 'static>(
    node: &Node,
    tree: SupervisorSpec,
    ids: Vec<String>,
    cluster: Option<OnCluster<M>>,
) -> Result<ActorRef<M>, SuperviseError> {
    if ids.is_empty() {
        return Err(NoActor("a pool needs at least one replica".into()));
    }

    #[cfg(feature = "net")]
    let may_end = cluster.is_none() && !tree.has_pauses();
    let mut actors = match (node.supervise(tree).await, cluster) {
        (Ok(tree), _) => {
            #[cfg(feature = "net")]
            if let Some(cluster) = node.cluster().filter(|_| may_end) {
                cluster.trees.retain_when_given_up(&ids[0], tree.clone());
            }
            ids.iter().filter_map(|id| tree.child(id)).collect()
        }
        (Err(SuperviseError::Exists { .. }), Some(OnCluster { name, find })) => {
            let mut actors = Vec::new();
            for id in ids {
                actors.extend(find(node, &name, id).await?);
            }
            actors
        }
        (Err(error), _) => return Err(error),
    };
    match actors.len() {
        0 => Err(NoActor("it has ended or was not needed, or another tree has this name".into())),
        1 => Ok(actors.remove(0)),
        _ => Ok(node.0.engine.pool(actors)),
    }
}
