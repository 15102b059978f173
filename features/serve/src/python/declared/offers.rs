//! Asks the nodes that declare a service for the specs of their replicas.

use std::cmp::Reverse;
use std::time::Duration;

use futures::future::join_all;
use mobula_actors::carrier::BoxFuture;
use mobula_actors::id::NodeId;
use mobula_command::declared::{service_label, version_of};
use mobula_node::{Member, Node};

use crate::control::declarers::Offer;
use crate::control::version::Version;
use crate::python::keeper::ServiceKeeper;
use crate::python::keeper::message::{KeeperMsg, NodeDeclaration};

const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns one offer for each version that nodes which stay have declared, that of the youngest node first.
pub(in crate::python) fn ask_all(
    node: Node,
    service: String,
    shared: Version,
) -> BoxFuture<'static, Vec<Offer>> {
    Box::pin(async move {
        let (label, mut members) = (service_label(&service), node.members());
        members.retain(|member| member.is_available() && member.labels.contains(&label));
        let versions = by_version(&members, &service);
        let offers = versions.iter().map(|(_, nodes)| offer_of(&node, &service, &shared, nodes));
        join_all(offers).await.into_iter().flatten().collect()
    })
}

/// Groups the members that declare a service by its version, that of the youngest member first.
pub(in crate::python) fn by_version<'a>(
    members: &'a [Member],
    service: &str,
) -> Vec<(&'a str, Vec<&'a Member>)> {
    let mut members = Vec::from_iter(members);
    members.sort_by_key(|member| Reverse(member.node.boot));
    let mut versions: Vec<(&str, Vec<_>)> = Vec::new();
    for (version, member) in
        members.into_iter().filter_map(|it| Some((version_of(it, service)?, it)))
    {
        match versions.iter_mut().find(|(known, _)| *known == version) {
            Some((_, nodes)) => nodes.push(member),
            None => versions.push((version, vec![member])),
        }
    }
    versions
}

/// Returns `None` if the node does not answer, or has not read its declaration yet.
pub(in crate::python) async fn ask(
    node: &Node,
    other: NodeId,
    service: &str,
) -> Option<NodeDeclaration> {
    let keeper = node.extension_on::<ServiceKeeper>(other)?;
    let call = keeper.call(|reply| KeeperMsg::Declaration(service.to_owned(), reply));
    call.timeout(ANSWER_TIMEOUT).await.ok()?
}

/// All these members have the same spec. The oldest is the most likely to have read it.
async fn offer_of(
    node: &Node,
    service: &str,
    shared: &Version,
    members: &[&Member],
) -> Option<Offer> {
    let nodes = Vec::from_iter(members.iter().map(|member| member.node));
    for &other in nodes.iter().rev() {
        let Some(NodeDeclaration { spec, .. }) = ask(node, other, service).await else { continue };
        // This node starts the spec with its own rights (SB-1).
        let sender = Some(other).filter(|other| Some(*other) != node.id());
        if spec.kind == shared.kind() && spec.may_be_started_by(sender, &node.downgrade()) {
            return Some(Offer { version: spec.version(), nodes });
        }
    }
    None
}
