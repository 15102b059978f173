//! The nodes that have declared a service, each with a spec of its own.
//!
//! During a rollout of the nodes, their declarations differ. The controller therefore holds no spec for a declared
//! service, but asks the nodes for theirs before each start.
//!
//! Invariant **OWD-1**: a replica runs the code, the arguments and the demands that its own node has declared.

use std::sync::OnceLock;
use std::time::Duration;

use mobula_actors::carrier::BoxFuture;
use mobula_actors::demand::Demand;
use mobula_actors::id::NodeId;
use mobula_node::extension::engine;
use mobula_node::{Node, WeakNode};

use crate::control::version::Version;

const LOOK_INTERVAL: Duration = Duration::from_millis(500);

/// Nodes that can run a replica with one spec. Its demands keep it off the nodes of all other offers.
#[derive(Clone)]
pub(crate) struct Offer {
    pub(crate) version: Version,
    pub(crate) nodes: Vec<NodeId>,
}

/// Gets the name of a service and the version that stands for its declarations, and returns the newest offer first.
type Ask = fn(Node, String, Version) -> BoxFuture<'static, Vec<Offer>>;

/// How a node asks others for their declarations. It is attached to the engine.
#[derive(Default)]
pub(crate) struct Declarers(pub(crate) OnceLock<Ask>);

/// Returns the specs with which a replica of a version can be started. There is one unless the version is declared.
pub(crate) async fn offers(node: Node, service: &str, version: &Version) -> Vec<Offer> {
    if version.is_declared() {
        let Some(ask) = engine(&node).attached::<Declarers>().0.get().copied() else {
            return Vec::new();
        };
        return ask(node, service.to_owned(), version.clone()).await;
    }
    let members = node.members().into_iter().filter(|it| it.is_available() && version.fits(it));
    let nodes = members.map(|member| member.node).collect();
    vec![Offer { version: version.clone(), nodes }]
}

/// Returns if a start waits for room although a node has come with a further offer. The wait for a node that an autoscaler
/// adds is long, and the node that arrives in a rollout has the next version.
pub(crate) async fn outdated(node: &WeakNode, service: &str, version: &Version, known: &[Offer]) {
    let is_known = |demand: &Demand| {
        known
            .iter()
            .any(|it| it.version.settings().demand.required_labels == demand.required_labels)
    };
    while version.is_declared() {
        tokio::time::sleep(LOOK_INTERVAL).await;
        let Some(node) = node.upgrade() else { break };
        if node.pending().iter().any(|group| group.waiting > 0 && is_known(&group.demand))
            && !offers(node, service, version)
                .await
                .iter()
                .all(|it| is_known(&it.version.settings().demand))
        {
            return;
        }
    }
    std::future::pending().await
}
