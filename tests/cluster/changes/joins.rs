//! A node that is slow to join costs no message.

use std::time::Duration;

use futures::future::join_all;
use mobula::prelude::*;
use mobula::testing::{Cluster, eventually};
use mobula_actors::DEADLINE_DEFAULT;
use mobula_node::keys::Directory;

use super::PATIENCE;
use super::ledger::old::{Account, Entry, LedgerMsg};
use crate::relay::{Relay, Weather};

/// KR-1: the sender holds these casts, and has told its caller that they are accepted.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn casts_wait_for_a_new_owner_to_which_the_sender_cannot_connect_yet() {
    let (cluster, near, far) = (Cluster::new(), Relay::start(0).await, Relay::start(0).await);
    let first = cluster.member().host_keyed::<Account>().start().await.unwrap();
    let behind = |relay: &Relay| {
        relay.turn(Weather { half_open: true, ..Weather::default() });
        cluster.member().join(first.addresses()).announce(relay.address())
    };
    let sender = behind(&near).start().await.unwrap();
    near.leads_to(&sender.addresses()[1]);
    let accounts = Vec::from_iter((0..32).map(|key| sender.keyed::<Account>(key.to_string())));
    for account in &accounts {
        account.call(LedgerMsg::Read).timeout(PATIENCE).await.unwrap();
    }
    let second = behind(&far).host_keyed::<Account>().start().await.unwrap();
    far.leads_to(&second.addresses()[1]);
    let directory = Directory::of(&sender, "keyed:test.account");
    eventually(async || directory.view().hosts.len() == 2).await;

    let casts = accounts.iter().map(async |account| {
        account.send(LedgerMsg::Book(Entry::default())).timeout(PATIENCE).await.unwrap();
    });
    let outage = async {
        tokio::time::sleep(DEADLINE_DEFAULT + Duration::from_secs(1)).await;
        near.turn(Weather::default());
        far.turn(Weather::default());
    };
    tokio::join!(join_all(casts), outage);

    for account in &accounts {
        let books = account.call(LedgerMsg::Read).timeout(PATIENCE).await.unwrap();
        assert_eq!(books.get(""), Some(&vec![0]));
    }
}
