//! Messages that have to wait between their encoding and their departure.

use std::pin::pin;

use futures::FutureExt;
use mobula::prelude::*;
use mobula_actors::wire::encode;
use mobula_node::extension::carrier;

use crate::puppet::{GateMsg, Make, Msg, Puppet, notes, shut_in};
use crate::support::{PATIENCE, cluster};

#[cfg(feature = "test-util")]
#[tokio::test]
async fn an_object_is_kept_again_if_its_reference_leaves_long_after_it_was_encoded() {
    let nodes = cluster(1, |_, builder| builder).await;
    let (node, carrier) = (&nodes[0], carrier(&nodes[0]).unwrap());
    let object = node.put(vec![1]).await.unwrap();
    let in_transit = || node.store().objects()[0].on_way;
    tokio::time::pause();
    let [mut prompt, mut late, dropped] = [(); 3].map(|()| encode(&carrier, &object).unwrap());
    prompt.sent();
    tokio::time::advance(mobula::store::LEASE / 2).await;
    drop(dropped);
    assert_eq!(in_transit(), 3);
    late.sent();
    assert_eq!(in_transit(), 4);
}

/// This happens when an actor moves to the node of a sender whose message is already encoded.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_encoded_call_waits_for_a_full_mailbox_on_its_own_node_and_is_not_rejected() {
    let nodes = cluster(1, |_, builder| builder).await;
    let (node, carrier) = (&nodes[0], carrier(&nodes[0]).unwrap());
    let target = node.spawn(Puppet::spec(Make::Plain).mailbox(1)).await.unwrap();
    let address = target.address(&carrier).unwrap();
    let gate = shut_in(node, &target).await;
    target.cast(Msg::Note(1)).unwrap();
    // The reply is taken from a call to another actor, so that the test can encode it.
    let (other, mut message) = (node.spawn(Puppet::spec(Make::Plain)).await.unwrap(), None);
    let call = other.call(|reply| {
        message = Some(Msg::NoteAsk(2, reply));
        Msg::Note(0)
    });
    let message = message.unwrap();
    let mut outgoing = encode(&carrier, &message).unwrap();

    assert_eq!(carrier.push(&address, &mut outgoing, None), Err(Why::Full));
    let mut answer = pin!(call.timeout(PATIENCE));
    assert_eq!(answer.as_mut().now_or_never(), None);

    gate.cast(GateMsg::Open).unwrap();
    let deadline = std::time::Instant::now() + PATIENCE;
    carrier.send(address, outgoing, deadline, false).await.unwrap();
    answer.await.unwrap();
    assert_eq!(notes(&target).await, [1, 2]);
}
