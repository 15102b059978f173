//! A service that runs code, and a member with every verb but without the right `code` (SB-1).

use mobula::cluster::{Rights, Verb};
use mobula::prelude::*;
use mobula::serve::{Service, ServiceError};
use mobula::testing::{Cluster, all_see, eventually};

use crate::shop::TillMsg;

/// Its argument stands for a pickle or a command line.
struct Replica(String);
kind!(Replica = "mobula.code.test");

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn whoever_holds_the_name_of_a_service_does_not_choose_what_its_standby_starts() {
    let [trusted, limited] = nodes().await;
    let theirs = start(&limited, "their code").await.unwrap();
    let refused = start(&trusted, "our code").await.unwrap_err().to_string();
    assert!(refused.contains("holds the name of the service may not start"), "{refused}");
    theirs.stop().await.unwrap();
    let ours = eventually(async || start(&trusted, "our code").await).await;
    assert_eq!(ours.call(TillMsg::Owner).await.unwrap(), "our code");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_may_not_start_the_replicas_gets_no_spec_but_can_call_them() {
    let [trusted, limited] = nodes().await;
    let _ours = start(&trusted, "our code").await.unwrap();
    let refused = start(&limited, "their code").await.unwrap_err().to_string();
    assert!(refused.contains("cannot stand by") && refused.contains("`code`"), "{refused}");
    let found = Service::find(&limited, "shared").await.unwrap();
    assert_eq!(found.call(TillMsg::Owner).await.unwrap(), "our code");
}

async fn nodes() -> [Node; 2] {
    let cluster = Cluster::new();
    let trusted = cluster.member().host::<Replica>().start().await.unwrap();
    let limited = cluster.member_with_rights(Rights::of(Verb::ALL).kinds(["other"]));
    let limited = limited.host::<Replica>().join(trusted.addresses()).start().await.unwrap();
    let nodes = [trusted, limited];
    all_see(&nodes, 2).await;
    nodes
}

async fn start(node: &Node, code: &str) -> Result<Service<TillMsg>, ServiceError> {
    let spec = Replica::spec(code.to_owned()).on(node.id().unwrap());
    Service::new("shared", spec).on_cluster().start(node).await
}

impl Actor for Replica {
    type Args = String;
    type Msg = TillMsg;

    async fn start(code: String, _: &mut Context<Self>) -> Result<Self, Fault> {
        Ok(Self(code))
    }

    async fn handle(&mut self, message: TillMsg, _: &mut Context<Self>) -> Result<(), Fault> {
        if let TillMsg::Owner(reply) = message {
            reply.send(self.0.clone());
        }
        Ok(())
    }
}
