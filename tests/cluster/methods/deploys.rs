//! Two versions of an actor in one cluster.

use mobula::prelude::*;
use mobula::testing::{Cluster, PATIENCE, eventually};

mod old {
    use super::*;

    #[derive(Clone, Default, Serialize, Deserialize)]
    pub struct Till {
        sum: i64,
    }

    #[mobula::actor(kind = "test.macro_till")]
    impl Till {
        #[stored]
        pub fn book(&mut self, plus: i64, minus: i64) -> i64 {
            self.sum += plus - minus;
            self.sum
        }

        pub fn sum(&self) -> i64 {
            self.sum
        }
    }
}

/// The same methods in another order.
#[allow(dead_code, reason = "only its protocol is looked at")]
mod reordered {
    use super::*;

    #[derive(Serialize, Deserialize)]
    pub struct Till;

    #[mobula::actor(kind = "test.macro_till")]
    impl Till {
        pub fn sum(&self) -> i64 {
            0
        }

        #[internal]
        fn audit(&self) {}

        pub fn book(&mut self, _plus: i64, _minus: i64) -> i64 {
            0
        }
    }
}

/// It has a further method that sorts first, a further field, and other arguments in another order.
mod new {
    use super::*;

    #[derive(Clone, Default, Serialize, Deserialize)]
    pub struct Till {
        #[serde(default)]
        notes: Vec<String>,
        sum: i64,
    }

    #[mobula::actor(kind = "test.macro_till")]
    impl Till {
        pub fn sum(&self) -> i64 {
            self.sum
        }

        pub fn annotations(&self) -> usize {
            self.notes.len()
        }

        #[stored]
        pub fn book(
            &mut self,
            minus: i64,
            note: Option<String>,
            plus: i64,
            #[serde(default)] tip: i64,
        ) -> i64 {
            self.notes.extend(note);
            self.sum += plus - minus + tip;
            self.sum
        }
    }
}

use new::TillMethods as _;
use old::TillMethods as _;

/// AM-2.
#[tokio::test]
async fn the_order_of_the_methods_does_not_change_the_protocol() {
    use mobula_actors::{Engine, wire::Schema};

    let engine = Engine::new(1, tokio::runtime::Handle::current());
    let shapes = [
        Schema::of::<old::TillMsg>(),
        Schema::of::<reordered::TillMsg>(),
        Schema::of::<new::TillMsg>(),
    ];
    let [old, reordered, new] = shapes.map(|schema| schema.shape(&engine).encode());
    assert!(old == reordered && old != new);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_actor_on_the_cluster_counts_every_call_through_a_deploy_and_a_rollback() {
    let cluster = Cluster::new();
    let mut nodes = cluster.start(3, |_, node| node.host::<old::Till>()).await;
    let old_till =
        async |node: &Node| node.supervised(old::Till::default()).on_cluster("till").await.unwrap();
    let new_till =
        async |node: &Node| node.supervised(new::Till::default()).on_cluster("till").await.unwrap();
    let mut sum = 0;
    for node in &nodes {
        sum += 2;
        assert_eq!(old_till(node).await.book(5, 3).await, Ok(sum));
    }

    for is_new in [true, true, true, false, false, false] {
        let member = cluster.member().join(nodes[2].addresses());
        let member = if is_new { member.host::<new::Till>() } else { member.host::<old::Till>() };
        let node = member.start().await.unwrap();
        mobula::testing::all_see(std::slice::from_ref(&node), 4).await;
        sum += 2;
        if is_new {
            let till = new_till(&node).await;
            assert_eq!(till.book(3, Some("new".into()), 5, 0).timeout(PATIENCE).await, Ok(sum));
            if sum == 8 {
                let refused = till.annotations().await.unwrap_err().to_string();
                assert!(
                    refused.starts_with("rejected") && refused.contains("Annotations"),
                    "{refused}"
                );
            }
        } else {
            assert_eq!(old_till(&node).await.book(5, 3).timeout(PATIENCE).await, Ok(sum));
        }
        eventually(async || {
            node.cluster_tree("till").status().await.is_ok_and(|it| it.replicas >= 4)
        })
        .await;
        nodes.remove(0).stop().await;
        nodes.push(node);
    }
    assert_eq!(old_till(&nodes[0]).await.sum().timeout(PATIENCE).await, Ok(18));
}

/// It cannot move, since serde cannot write its argument.
mod one_way {
    use super::*;

    pub struct Till(pub futures::channel::mpsc::UnboundedSender<i64>);

    #[mobula::actor(protocol = "test.macro_till/1")]
    impl Till {
        #[one_way]
        pub fn book(&mut self, plus: i64, minus: i64) -> Result<(), Fault> {
            Ok(self.0.unbounded_send(plus - minus)?)
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_one_way_method_takes_casts_from_another_node_and_refuses_calls() {
    use futures::StreamExt;
    use one_way::TillMethods as _;

    let cluster = Cluster::new();
    let nodes = cluster.start(3, |_, node| node).await;
    let (sender, mut booked) = futures::channel::mpsc::unbounded();
    let till = nodes[0].spawn(one_way::Till(sender).into()).await.unwrap();
    nodes[0].register("till", &till).await.unwrap();

    let far: one_way::TillRef = nodes[1].lookup("till").await.unwrap();
    far.book(5, 3).cast().unwrap();
    far.book(7, 3).send().await.unwrap();
    assert_eq!((booked.next().await, booked.next().await), (Some(2), Some(4)));

    let of_old_node: old::TillRef = nodes[2].lookup("till").await.unwrap();
    let refused = of_old_node.book(9, 3).await.unwrap_err();
    assert!(matches!(refused, CallError::Rejected(_)), "{refused}");
}

/// Its argument has another name.
mod renamed {
    use super::*;

    #[derive(Serialize, Deserialize)]
    pub struct Till;

    #[mobula::actor(kind = "test.macro_till")]
    impl Till {
        pub fn book(&mut self, credit: i64, minus: i64) -> i64 {
            credit - minus
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_call_that_lacks_an_argument_is_refused_with_its_name() {
    let cluster = Cluster::new();
    let nodes = cluster.start(2, |_, node| node).await;
    let till = nodes[0].spawn(renamed::Till.into()).await.unwrap();
    nodes[0].register("till", &till).await.unwrap();
    let of_old_node: old::TillRef = nodes[1].lookup("till").await.unwrap();
    let refused = of_old_node.book(9, 3).await.unwrap_err().to_string();
    assert!(refused.starts_with("rejected") && refused.contains("credit"), "{refused}");
}
