//! `call_once` on keyed actors, with and without a journal.

use std::time::Duration;

use futures::future::join_all;
use mobula_actors::{Actor, CallError, Lost, Why};
use mobula_durable::Journal;
use mobula_keyed::{
    CallOnce, CallOnceError, IdempotencyKey, KeyedNode, KeyedOptions, call_once, delete, list,
};
use mobula_node::Node;

use super::purse::{Purse, PurseMethods, PurseMsg, PurseRef, add, add_once, contents};
use super::{IN_JOURNAL, IN_MEMORY, SHORT, all_sleep, host, with_purses};
use crate::support::{Database, PATIENCE, eventually, member};

/// Declares a test without a journal and one on each database for each async function that takes a [`Place`].
macro_rules! everywhere {
    ($($test:ident),* $(,)?) => {$(
        mod $test {
            use super::Place;
            use crate::support::{Database, in_time};

            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn memory() {
                in_time(Box::pin(super::$test(&Place(None)))).await;
            }

            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn sqlite() {
                in_time(Box::pin(super::$test(&Place(Some(Database::sqlite()))))).await;
            }

            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn postgres() {
                let Some(database) = Database::postgres() else { return };
                in_time(Box::pin(super::$test(&Place(Some(database))))).await;
            }
        }
    )*};
}

everywhere!(
    a_repeat_gets_the_first_answer_and_another_request_with_its_id_is_refused,
    concurrent_repeats_take_effect_once_whatever_form_the_method_has,
    a_handler_that_fails_or_panics_stores_nothing_but_an_error_of_its_own_is_an_answer,
    a_call_that_waits_for_its_condition_takes_effect_once,
    an_answer_outlives_the_sleep_and_the_deletion_of_its_key,
    a_repeat_after_the_time_of_its_answer_is_a_new_call,
    an_answer_that_is_too_large_to_keep_is_sent_once_and_its_call_counts_once,
    a_call_keeps_its_place_behind_earlier_casts,
);

/// Where the state of the keys is: in this database, or else in memory.
struct Place(Option<Database>);

impl Place {
    async fn host(&self, options: KeyedOptions) -> Node {
        match &self.0 {
            Some(database) => host(&database.journal().await, options.journal(true)).await,
            None => with_purses(member(), None, options).start().await.unwrap(),
        }
    }

    async fn anna(&self) -> (Node, PurseRef) {
        let node = self.host(KeyedOptions::new()).await;
        let anna = node.keyed::<Purse>("anna");
        (node, anna)
    }
}

async fn a_repeat_gets_the_first_answer_and_another_request_with_its_id_is_refused(place: &Place) {
    let (node, anna) = place.anna().await;
    for (id, total) in [("first", 5), ("second", 10), ("first", 5)] {
        assert_eq!(anna.add(5).call_once(id).await, Ok(total));
    }
    let as_message = call_once(&anna, "first", |reply| PurseMsg::Add { cents: 5, reply });
    assert_eq!(as_message.await, Ok(5));
    assert_eq!(anna.add(6).call_once("first").await, Err(CallOnceError::KeyReused));
    assert_eq!(anna.add_quickly(5).call_once("first").await, Err(CallOnceError::KeyReused));
    assert_eq!(add_once(&node, "ben", "first", 6).await, Ok(6), "each key has its own ids");

    let by_content = || IdempotencyKey::from("third").for_content("the same body");
    assert_eq!(anna.add(1).call_once(by_content()).await, Ok(11));
    assert_eq!(anna.add(2).call_once(by_content()).await, Ok(11));
    for id in [String::new(), "a\0".into(), "a".repeat(256)] {
        assert!(matches!(anna.add(1).call_once(id).await, Err(CallOnceError::Invalid(_))));
    }
    assert_eq!(add(&node, "anna", 0).await, Ok(11));
}

/// KA-1.
async fn concurrent_repeats_take_effect_once_whatever_form_the_method_has(place: &Place) {
    let (node, anna) = place.anna().await;
    for (total, id) in (1..).zip(["stored", "not stored", "future"]) {
        let call = async |_| {
            let call = match id {
                "stored" => anna.add(1),
                "not stored" => anna.add_quickly(1),
                _ => anna.add_slowly(1),
            };
            call.call_once(id).await
        };
        assert_eq!(join_all((0..10).map(call)).await, vec![Ok(total); 10], "{id}");
        // The crash would undo a change that was answered before it was stored.
        anna.add_and_panic(100).timeout(PATIENCE).await.unwrap_err();
        assert_eq!(
            (contents(&node, "anna").await.cents, call(0).await),
            (total, Ok(total)),
            "{id}"
        );
    }
}

async fn a_handler_that_fails_or_panics_stores_nothing_but_an_error_of_its_own_is_an_answer(
    place: &Place,
) {
    let (_node, anna) = place.anna().await;
    let is_planned =
        |error| matches!(&error, CallOnceError::Failed(why) if why.contains("as planned"));
    assert!(is_planned(anna.add_and_panic(100).call_once("first").await.unwrap_err()));
    assert!(is_planned(anna.add_and_fail(100).call_once("first").await.unwrap_err()));
    assert_eq!(anna.add(1).call_once("first").await, Ok(1), "a failure leaves its id free");

    assert_eq!(anna.spend(5).call_once("second").await, Ok(Err("too little".into())));
    assert_eq!(anna.add(9).call_once("third").await, Ok(10));
    assert_eq!(anna.spend(5).call_once("second").await, Ok(Err("too little".into())));
}

async fn a_call_that_waits_for_its_condition_takes_effect_once(place: &Place) {
    let (node, anna) = place.anna().await;
    let spend =
        async |timeout| anna.spend_when_possible(5).call_once("first").timeout(timeout).await;
    let given_up = spend(Duration::from_millis(200)).await;
    assert!(matches!(given_up, Err(CallOnceError::Call(_))), "{given_up:?}");
    let fill = async {
        assert_eq!(add_once(&node, "anna", "too little", 1).await, Ok(1));
        assert_eq!(add_once(&node, "anna", "enough", 19).await, Ok(20));
    };
    let (first, second, ()) = tokio::join!(spend(PATIENCE), spend(PATIENCE), fill);
    assert_eq!([first, second, spend(PATIENCE).await], [Ok(15), Ok(15), Ok(15)]);
    assert_eq!(add_once(&node, "anna", "enough", 19).await, Ok(20));
    assert_eq!(add(&node, "anna", 0).await, Ok(15));
}

/// KA-2.
async fn an_answer_outlives_the_sleep_and_the_deletion_of_its_key(place: &Place) {
    let node = place.host(KeyedOptions::new().idle(SHORT)).await;
    let anna = node.keyed::<Purse>("anna");
    for key in ["anna", "ben"] {
        assert_eq!(add_once(&node, key, "first", 5).await, Ok(5));
    }
    assert_eq!(anna.close().call_once("close").await, Ok(5));
    all_sleep(&node).await;
    assert_eq!(delete::<Purse>(&node, "ben").await, Ok(true));
    for key in ["anna", "ben"] {
        assert_eq!(add_once(&node, key, "first", 5).await, Ok(5));
    }
    all_sleep(&node).await;
    assert_eq!(list::<Purse>(&node).await, Ok(Vec::new()), "a repeat brings no key back");

    assert_eq!((add(&node, "anna", 1).await, add(&node, "ben", 1).await), (Ok(1), Ok(1)));
    assert_eq!(
        (anna.close().call_once("close").await, add(&node, "anna", 1).await),
        (Ok(5), Ok(2))
    );
}

async fn a_repeat_after_the_time_of_its_answer_is_a_new_call(place: &Place) {
    let node = place.host(KeyedOptions::new().keep_answers(SHORT)).await;
    for total in 1..=3 {
        eventually(async || add_once(&node, "anna", "first", 1).await.unwrap() >= total).await;
    }
}

async fn an_answer_that_is_too_large_to_keep_is_sent_once_and_its_call_counts_once(place: &Place) {
    let (node, anna) = place.anna().await;
    for _ in 0..2 {
        let fits = anna.add_with_receipt(1, 31 << 10).call_once("fits").await;
        assert!(fits == Ok("1".repeat(31 << 10)));
    }
    let too_large = async || anna.add_with_receipt(1, 33 << 10).call_once("too large").await;
    assert!(too_large().await == Ok("2".repeat(33 << 10)));
    assert_eq!(too_large().await, Err(CallError::Unknown(Lost::Dropped).into()));
    assert_eq!(add(&node, "anna", 0).await, Ok(2));
}

async fn a_call_keeps_its_place_behind_earlier_casts(place: &Place) {
    let host = place.host(KeyedOptions::new()).await;
    let client = member().join(host.addresses()).start().await.unwrap();
    for (node, key) in [(&host, "near"), (&client, "far")] {
        let purse = node.keyed::<Purse>(key);
        for round in 1..=3 {
            for _ in 0..100 {
                purse.add_quickly(1).send().await.unwrap();
            }
            assert_eq!(purse.add(0).call_once(round.to_string()).await, Ok(round * 100));
        }
    }
}

async fn receipt(node: &Node, id: usize) -> Result<u8, CallOnceError> {
    let anna = node.keyed::<Purse>("anna");
    Ok(anna.add_with_receipt(1, 30 << 10).call_once(id.to_string()).await?.as_bytes()[0] - b'0')
}

#[tokio::test]
async fn a_full_table_in_memory_refuses_new_ids_and_forgets_none() {
    let node = Place(None).host(IN_MEMORY).await;
    let mut kept = 0;
    let refusal = loop {
        match receipt(&node, kept).await {
            Ok(total) => assert!(usize::from(total) == kept + 1 && kept < 5),
            Err(error) => break error,
        }
        kept += 1;
    };
    assert!(
        matches!(refusal, CallOnceError::Call(CallError::Rejected(Why::Denied(_)))),
        "{refusal}"
    );
    assert!(kept >= 3, "only {kept} answers were kept");
    for id in 0..kept {
        assert_eq!(receipt(&node, id).await, Ok(id as u8 + 1));
    }
    assert_eq!(add(&node, "anna", 0).await, Ok(kept as u64));
}

#[tokio::test]
async fn answers_that_have_expired_make_room_in_memory() {
    let node = Place(None).host(IN_MEMORY.keep_answers(SHORT)).await;
    for id in 0..9 {
        assert_eq!(eventually(async || receipt(&node, id).await).await, id as u8 + 1);
    }
}

#[tokio::test]
async fn a_journal_keeps_more_answers_than_memory_does() {
    let node = host(&Journal::memory().await.unwrap(), IN_JOURNAL).await;
    for id in (0..9).chain(0..9) {
        assert_eq!(receipt(&node, id).await, Ok(id as u8 + 1));
    }
}

#[tokio::test]
async fn an_actor_without_a_key_refuses_the_call() {
    let node = Place(None).host(IN_MEMORY).await;
    let purse = node.supervised(Purse::spec("anna".into())).await.unwrap();
    let error = purse.add(1).call_once("first").await.unwrap_err();
    assert!(matches!(&error, CallOnceError::Invalid(why) if why.contains("key")), "{error}");
    assert_eq!(purse.add(0).await, Ok(0));
}
