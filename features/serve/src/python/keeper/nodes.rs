//! Finds the nodes that keep a service.

use std::collections::BTreeSet;

use futures::future::join_all;
use mobula_actors::Fault;
use mobula_actors::id::NodeId;
use mobula_node::{Member, Node, Standing};

use super::ServiceKeeper;
use super::message::KeeperMsg;
use crate::control::replica::node_of;
use crate::control::reports::{ReportMsg, qualified};
use crate::control::tree::service_of;
use crate::python::code::REPLICA;

/// Returns the nodes that run Python and stay when a script ends.
pub(in crate::python) fn lasting(node: &Node) -> Vec<NodeId> {
    let members = node.members().into_iter().filter(Member::is_available);
    members.filter(|it| it.kinds.iter().any(|kind| kind == REPLICA)).map(|it| it.node).collect()
}

pub(in crate::python) async fn controller_of(node: &Node, service: &str) -> Option<NodeId> {
    let controller = node.lookup::<ReportMsg>(&qualified(service)).await.ok()?;
    node_of(&node.downgrade(), &controller)
}

/// Whether this node runs the controller of a service, even if that has no replica yet. The name would not show this,
/// since a node also has it for a moment before it gives way to another.
pub(in crate::python) async fn has_controller_here(node: &Node, service: &str) -> bool {
    node.tree_lines().await.iter().any(|tree| service_of(&tree.name) == Some(service))
}

/// Returns the names of the services that run on the cluster.
pub(in crate::python) async fn services(node: &Node) -> Result<BTreeSet<String>, Fault> {
    let (members, lasting) = (node.members(), lasting(node));
    let asked = members.iter().filter(|it| it.standing == Standing::Alive).map(async |member| {
        let names = node.extension_on::<ServiceKeeper>(member.node)?.call(KeeperMsg::List).await;
        Some((member.node, names.ok()?))
    });
    let answers = Vec::from_iter(join_all(asked).await.into_iter().flatten());
    // Each of these has all detached services.
    if !lasting.is_empty() && !answers.iter().any(|(other, _)| lasting.contains(other)) {
        return Err(Fault::new(
            "no node lists its services, which takes the right `code`; `mobula top` shows them too",
        ));
    }
    Ok(answers.into_iter().flat_map(|(_, names)| names).collect())
}

pub(in crate::python) fn no_such_service(name: &str) -> String {
    format!(
        "there is no service named {name}: it has been stopped, or was not started on this cluster"
    )
}
