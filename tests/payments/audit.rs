//! Ends the open payouts as their operator would, and compares everything with the customers' ledger.

use std::collections::BTreeSet;

use mobula::durable::{Journal, Status, Summary};
use mobula::testing::eventually;
use serde_json::json;

use crate::customers::{CARDS, Customers};
use crate::database::Database;

pub(crate) async fn run(database: &Database, customers: &Customers) {
    let ledger = customers.ledger.lock().unwrap().clone();
    let journal = Journal::open(database.location()).await.unwrap();
    let (mut settled, mut cancelled) = (BTreeSet::new(), BTreeSet::new());
    let payouts = eventually(async || {
        let mut actors = journal.overview(u32::MAX).await.unwrap().actors;
        for payout in &actors {
            let Summary { kind, id, status, reason, remedy, .. } = payout;
            if *status == Status::Stuck
                && reason.starts_with("in doubt")
                && settled.insert(reason.clone())
            {
                assert!(remedy.as_ref().unwrap().contains("mobula flows settle"));
                match database.query(&format!("SELECT 1 FROM payouts WHERE id = '{id}'")).is_empty()
                {
                    true => journal.run_again(kind, id).await.unwrap(),
                    false => journal.settle(kind, id, ()).await.unwrap(),
                }
            }
            if *status == Status::Waiting
                && ledger.unapproved.contains(id)
                && cancelled.insert(id.clone())
            {
                customers.tell(id, "cancel").await;
            }
        }
        let open: Vec<_> = actors.extract_if(.., |actor| actor.status <= Status::Running).collect();
        let is_over = open.is_empty() && actors.len() >= ledger.payouts.len();
        if is_over {
            Ok(actors)
        } else {
            Err(format!("{} have ended; open: {open:?}", actors.len()))
        }
    })
    .await;
    assert_eq!(payouts.len(), ledger.payouts.len());

    let rows = database.query("SELECT id FROM payouts");
    let paid: BTreeSet<_> = rows.iter().collect();
    assert_eq!(paid.len(), rows.len(), "a payout has gone out twice");
    assert!(ledger.unapproved.iter().all(|id| !paid.contains(id)), "one has gone out unapproved");
    let mut cents = ledger.cents;
    for Summary { kind, id, .. } in &payouts {
        let (card, amount) = ledger.payouts[id];
        let output = journal.report(kind, id).await.unwrap().output;
        assert_eq!(output == Some(json!(true)), paid.contains(id), "the outcome of {id}");
        *cents.get_mut(card).unwrap() -= if paid.contains(id) { amount } else { 0 };
    }
    for card in CARDS {
        let path = format!("/cards/{card}");
        eventually(async || same(customers.get(&path).await["cents"].as_i64(), Some(cents[card])))
            .await;
    }
    let blocked =
        Vec::from_iter(CARDS.into_iter().filter(|card| ledger.blocked.get(card) == Some(&true)));
    eventually(async || same(customers.get("/blocked").await, json!(blocked))).await;
    eventually(async || same(database.query("SELECT key FROM alerts").len(), ledger.refusals))
        .await;
    println!(
        "{} requests, {} payouts, {} paid, {} settled by the operator, {} alerts",
        customers.requests(),
        payouts.len(),
        paid.len(),
        settled.len(),
        ledger.refusals
    );
}

fn same<T: PartialEq + std::fmt::Debug>(found: T, expected: T) -> Result<(), String> {
    if found == expected { Ok(()) } else { Err(format!("{found:?} instead of {expected:?}")) }
}
