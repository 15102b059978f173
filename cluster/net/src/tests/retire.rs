//! Links that are closed because they seemed idle.

use super::*;

/// Pushes until the link refuses for good, and returns the number of accepted messages.
async fn flood(link: Link, lane: Lane) -> u64 {
    let mut pushed = 0;
    loop {
        match link.push(lane, message(pushed, 100)).map_err(|refused| refused.why) {
            Ok(()) => pushed += 1,
            Err(Why::Full) => link.room(lane, 100).await,
            Err(_) => return pushed,
        }
        tokio::task::yield_now().await;
    }
}

// N-9
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_link_that_is_retired_under_load_loses_nothing() {
    for lane in Lane::ALL.repeat(3) {
        let (mut a, to_b, mut b, to_a) = linked().await;
        let [from_a, from_b] = [&to_b, &to_a].map(|link| tokio::spawn(flood(link.clone(), lane)));
        assert_eq!((a.got().await.target, b.got().await.target), (0, 0));
        to_b.retire();
        for (node, pushed) in [(&mut a, from_b), (&mut b, from_a)] {
            for number in 1..pushed.await.unwrap() {
                assert_eq!(node.got().await.target, number);
            }
            assert_eq!(node.down().await.1.len(), 0);
        }
        assert!(to_a.is_retired() && to_b.is_retired());
    }
}
