//! Keeps the routes of a listener in step with the replicas, whose code changes as the nodes are replaced.

use mobula_actors::id::{ActorId, NodeId};
use mobula_command::declared::version_of;
use tokio::time::sleep;

use super::DeclaredService;
use crate::limits::SCALING_INTERVAL;
use crate::python::deployment::Deployment;
use crate::python::keeper::KeptService;

/// Serves the routes of a replica with this node's version, or of any other while there is none.
pub(super) async fn follow(
    service: &DeclaredService,
    kept: &KeptService,
    deployment: &Deployment,
) -> ! {
    let (mut replicas, mut served) = (Vec::new(), None);
    loop {
        let present = deployment.replicas();
        let description = match choose(service, &present, &replicas) {
            Some(replica) => deployment.describe_replica(replica).await,
            None if served.is_some() => None,
            // The service sleeps, or has lost its replicas.
            None => match kept.description() {
                Some(description) => Some(description),
                None => deployment.describe().await.ok(),
            },
        };
        if let Some(description) = description {
            if served.as_ref() != Some(&description)
                && let Err(error) = deployment.set_routes(&description)
            {
                let service = &service.plan.name;
                tracing::warn!(target: "mobula::serve", service, %error, "the new version keeps the old routes");
            }
            (replicas, served) = (present, Some(description));
        }
        served.iter().for_each(|description| kept.publish_description(description));
        sleep(SCALING_INTERVAL).await;
    }
}

/// Returns the replica to ask, unless they are the same as `before`. The latest one comes last.
fn choose(
    service: &DeclaredService,
    replicas: &[(ActorId, NodeId)],
    before: &[(ActorId, NodeId)],
) -> Option<ActorId> {
    let members = service.node.upgrade().filter(|_| replicas != before)?.members();
    let has_own_version = |host: NodeId| {
        let member = members.iter().find(|member| member.node == host);
        member.and_then(|it| version_of(it, &service.plan.name)) == Some(&service.version)
    };
    replicas.iter().max_by_key(|(_, host)| has_own_version(*host)).map(|(replica, _)| *replica)
}
