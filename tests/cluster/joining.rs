//! Nodes find each other, and one that cannot join says so.

use tokio::sync::mpsc::unbounded_channel;

use crate::support::{PATIENCE, all_see, member, members};
use crate::warnings::Warnings;

#[tokio::test]
async fn a_node_that_is_not_admitted_warns_and_one_that_lists_only_itself_does_not() {
    // It is global, because each node logs from a thread of its own.
    let (sender, mut warnings) = unbounded_channel();
    tracing::subscriber::set_global_default(Warnings(sender)).unwrap();
    let [(keys, list), (other_keys, other_list)] = [members(1), members(1)];
    let earlier = member(keys[0].clone(), &list, None).start().await.unwrap();
    let with_own_address = member(keys[0].clone(), &list, Some(&earlier));
    earlier.stop().await;
    let first = with_own_address.start().await.unwrap();
    let stranger = member(other_keys[0].clone(), &other_list, Some(&first)).start().await.unwrap();

    let ids = [&first, &stranger].map(|node| node.id().unwrap().to_string());
    let first_to_warn = async {
        loop {
            let warning = warnings.recv().await.unwrap();
            let id = ids.iter().find(|id| warning.contains(*id));
            if let Some(id) = id.filter(|_| warning.contains("for its seeds")) {
                return id;
            }
        }
    };
    assert_eq!(tokio::time::timeout(PATIENCE, first_to_warn).await, Ok(&ids[1]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_pairs_that_have_started_apart_meet_through_an_address_that_one_of_them_has() {
    let (keys, list) = members(4);
    let late = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = late.local_addr().unwrap().to_string();
    let first = member(keys[0].clone(), &list, None).start().await.unwrap();
    let early = [
        member(keys[1].clone(), &list, Some(&first)).join([&address]).start().await.unwrap(),
        first,
    ];
    all_see(&early, 2).await;
    drop(late);
    let third = member(keys[2].clone(), &list, None).listen(address).start().await.unwrap();
    let fourth = member(keys[3].clone(), &list, Some(&third)).start().await.unwrap();
    all_see(&[&early[..], &[third, fourth]].concat(), 4).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_pairs_merge_when_their_seed_name_has_passed_to_a_node_with_another_key() {
    let (keys, list) = members(5);
    let seed = member(keys[0].clone(), &list, None).start().await.unwrap();
    let port = seed.addresses()[0].split('/').nth(4).unwrap().to_owned();
    let node =
        |at: usize| member(keys[at].clone(), &list, None).join([format!("localhost:{port}")]);
    let mut nodes = vec![node(1).start().await.unwrap(), node(2).start().await.unwrap()];
    all_see(&nodes, 3).await;
    seed.stop().await;
    all_see(&nodes, 2).await;
    nodes.push(node(3).listen(format!("127.0.0.1:{port}")).start().await.unwrap());
    nodes.push(node(4).start().await.unwrap());
    all_see(&nodes, 4).await;
}
