//! Limited rights are a boundary: the real features, tried by members with each set of rights.
//!
//! `tests/cluster/code` has the paths to running code, and `tests/python/rights.rs` a real Python driver.

mod attempts;
mod hosts;
mod models;
mod shop;
mod standbys;
mod table;

use futures::future::join_all;
use mobula::cluster::{Rights, Verb};
use mobula::testing::{Cluster, all_see, in_time};

use crate::attempts::ATTEMPTS;
use crate::shop::Shop;

/// RQ-1
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_feature_needs_exactly_its_rights_and_a_refusal_names_one_that_is_missing() {
    let all_but = |missing| Vec::from_iter(Verb::ALL.into_iter().filter(|verb| *verb != missing));
    let mut sets = Vec::from(Verb::ALL.map(all_but));
    sets.extend([Verb::ALL.into(), vec![Verb::Message, Verb::Find, Verb::Locate], Vec::new()]);
    let wrong = join_all(sets.iter().map(|verbs| wrong_outcomes(verbs))).await.concat();
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// Lets a member with these verbs make all attempts, in a cluster of its own.
async fn wrong_outcomes(verbs: &[Verb]) -> Vec<String> {
    let cluster = Cluster::new();
    let shop = Shop::open(&cluster).await;
    let builder = cluster.member_with_rights(Rights::of(verbs.iter().copied()));
    let member = builder.visitor().join(shop.node.addresses()).start().await.unwrap();
    all_see(&[shop.node.clone(), member.clone()], 2).await;
    mobula::extension::joined(&member).await;
    let mut wrong = Vec::new();
    for (name, needs, attempt) in ATTEMPTS {
        let is_missing = |any_of: &&&[Verb]| !any_of.iter().any(|verb| verbs.contains(verb));
        let missing = Vec::from_iter(needs.iter().filter(is_missing).copied()).concat();
        let outcome = in_time(attempt(&member, &shop)).await.map_err(|fault| fault.to_string());
        let is_right = match &outcome {
            Ok(()) => missing.is_empty(),
            Err(why) => missing.iter().any(|verb| why.contains(&format!("right `{verb}`"))),
        };
        if !is_right {
            wrong.push(format!("{name}, with {verbs:?}: {outcome:?}"));
        }
    }
    shop.assert_state(verbs).await;
    wrong
}
