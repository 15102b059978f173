//! Roles that one node has at a time.

use mobula::actors::{NameError, OnPartition};
use mobula::cluster::{ClaimError, Singleton};
use mobula::prelude::*;
use mobula::testing::{eventually, in_time};

use crate::puppet::{Make, Msg, Puppet};
use crate::support::cluster;

async fn actor(node: &Node) -> ActorRef<Msg> {
    node.spawn(Puppet::spec(Make::Plain)).await.unwrap()
}

#[tokio::test]
async fn a_role_that_waits_is_taken_over_by_a_majority_and_not_by_a_minority() {
    let mut nodes = cluster(3, |_, node| node).await;
    let actors = [actor(&nodes[0]).await, actor(&nodes[1]).await, actor(&nodes[2]).await];
    let role = Singleton::new("role").on_partition(OnPartition::Wait);
    in_time(role.claim(&nodes[2], &actors[2])).await.unwrap();
    let refused = role.try_claim(&nodes[1], &actors[1]).await.unwrap_err();
    assert_eq!(refused, ClaimError::Name(NameError::Taken("role".into())));

    nodes.truncate(2);
    in_time(role.claim(&nodes[1], &actors[1])).await.unwrap();
    assert_eq!(nodes[0].lookup::<Msg>("role").await.unwrap().id(), actors[1].id());

    nodes.truncate(1);
    let minority = Some(ClaimError::Minority { seen: 1, known: 3 });
    eventually(async || role.try_claim(&nodes[0], &actors[0]).await.err() == minority).await;
    in_time(Singleton::new("role").claim(&nodes[0], &actors[0])).await.unwrap();
}

#[tokio::test]
async fn a_role_for_the_oldest_node_passes_to_the_next_one() {
    let mut nodes = cluster(2, |_, node| node.label("able")).await;
    nodes.sort_by_key(|node| node.id().map(|id| (id.boot, id.key)));
    let (older, younger) = (actor(&nodes[0]).await, actor(&nodes[1]).await);
    let role = Singleton::new("role").on_oldest("able");
    assert_eq!(role.try_claim(&nodes[1], &younger).await.unwrap_err(), ClaimError::NotOldest);
    in_time(role.claim(&nodes[0], &older)).await.unwrap();
    nodes[0].stop().await;
    in_time(role.claim(&nodes[1], &younger)).await.unwrap();
    assert_eq!(role.claim(&nodes[0], &older).await.unwrap_err(), ClaimError::Ended);
}
