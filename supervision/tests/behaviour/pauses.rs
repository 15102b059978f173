//! A root that pauses when it gives up, as that of a tree on the cluster does.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use mobula_actors::Exit;
use mobula_supervision::{ChildState, Event, Strategy, SuperviseError, SupervisorSpec};
use tokio::time::Instant;

use crate::probe::{Begin, Bench, ProbeMsg, child, get, secs, states, stop};

const STRATEGIES: [Strategy; 3] = [Strategy::OneForOne, Strategy::OneForAll, Strategy::RestForOne];

fn pausing(bench: &Bench, strategy: Strategy) -> SupervisorSpec {
    bench.spec_of(strategy).intensity(0, secs(5)).with_pauses()
}

async fn gives_up(bench: &mut Bench) {
    let exit = bench.event(|event| match event {
        Event::GaveUp { exit, .. } => Some(exit.clone()),
        _ => None,
    });
    assert_eq!(exit.await, Exit::MaxIntensity);
}

// S-10
#[tokio::test(start_paused = true)]
async fn children_continue_after_a_pause_with_their_checkpoints_mailboxes_and_references() {
    for strategy in STRATEGIES {
        let bench = Bench::new();
        let spec = pausing(&bench, strategy).child("a", bench.probe("a"));
        let spec = spec.child("b", bench.probe("b")).child("done", bench.probe("done"));
        let tree = bench.supervise(spec).await.unwrap();
        tree.terminate("done").await.unwrap();
        let (a, b) = (child(&tree, "a"), child(&tree, "b"));
        // No checkpoint has this when the tree gives up.
        b.cast(ProbeMsg::Add(4)).unwrap();
        assert_eq!(get(&tree, "b").await, (1, 4));
        for message in [ProbeMsg::Add(5), ProbeMsg::Save, ProbeMsg::Panic, ProbeMsg::Add(1)] {
            a.cast(message).unwrap();
        }

        assert_eq!(tree.wait().await, Exit::MaxIntensity);
        assert!(bench.log.take().contains(&"b stopped".into()));
        assert!(tree.outline(9).await[0].below.unwrap().has_given_up);
        assert!(b.send(ProbeMsg::Add(3)).await.is_ok());

        assert_eq!(a.call(ProbeMsg::Get).await, Ok((2, 6)));
        assert_eq!(b.call(ProbeMsg::Get).await, Ok((2, 7)));
        assert_eq!(states(&tree).await[2].1, ChildState::Stopped);
        assert_eq!(stop(&tree).await, Exit::Shutdown);
    }
}

#[tokio::test(start_paused = true)]
async fn pauses_grow_while_a_child_cannot_start_and_a_request_ends_one_at_once() {
    for strategy in STRATEGIES {
        let (mut bench, is_away) = (Bench::new(), Arc::new(AtomicBool::new(false)));
        let database = is_away.clone();
        let begin = move |_| if database.load(Ordering::SeqCst) { Begin::Fail } else { Begin::Up };
        let spec = pausing(&bench, strategy).child("a", bench.beginning("a", begin));
        let tree = bench.supervise(spec.child("b", bench.probe("b"))).await.unwrap();
        assert!(!tree.end_pause().await);
        is_away.store(true, Ordering::SeqCst);
        for message in [ProbeMsg::Add(5), ProbeMsg::Save, ProbeMsg::Fail] {
            child(&tree, "a").cast(message).unwrap();
        }

        gives_up(&mut bench).await;
        for expected in [1.0, 2.0, 4.0, 8.0, 16.0, 30.0, 30.0] {
            let began = Instant::now();
            gives_up(&mut bench).await;
            let ratio = began.elapsed().as_secs_f64() / expected;
            assert!((0.79..1.21).contains(&ratio), "{ratio} times {expected} s");
        }

        is_away.store(false, Ordering::SeqCst);
        assert!(tree.end_pause().await);
        assert_eq!((get(&tree, "a").await.1, get(&tree, "b").await.1), (5, 0));
    }
}

#[tokio::test(start_paused = true)]
async fn after_a_pause_no_independent_child_waits_for_another() {
    let bench = Bench::new();
    let begin = |epoch| if epoch == 1 { Begin::Up } else { Begin::Hang };
    let stuck = bench.beginning("a", begin).start_timeout(secs(3_600));
    let spec = pausing(&bench, Strategy::OneForOne).child("a", stuck);
    let tree = bench.supervise(spec.child("b", bench.probe("b"))).await.unwrap();
    child(&tree, "a").cast(ProbeMsg::Fail).unwrap();
    tree.wait().await;
    assert_eq!(get(&tree, "b").await, (2, 0));
}

#[tokio::test(start_paused = true)]
async fn a_pause_lets_a_start_finish_unless_it_hangs() {
    for (begin, is_started) in [(Begin::Slow(secs(1)), true), (Begin::Hang, false)] {
        let mut bench = Bench::new();
        let a = bench.beginning("a", |epoch| if epoch == 2 { Begin::Fail } else { Begin::Up });
        let b = bench.beginning("b", move |epoch| if epoch == 2 { begin } else { Begin::Up });
        let spec = pausing(&bench, Strategy::OneForOne).child("a", a);
        let tree = bench.supervise(spec.child("b", b.start_timeout(secs(3_600)))).await.unwrap();
        child(&tree, "a").cast(ProbeMsg::Fail).unwrap();
        gives_up(&mut bench).await;
        bench.log.take();
        gives_up(&mut bench).await;
        assert_eq!(bench.log.take().contains(&"b stopped".into()), is_started);
        assert_eq!(get(&tree, "b").await, (3, 0));
    }
}

#[tokio::test(start_paused = true)]
async fn a_paused_tree_can_be_stopped() {
    let bench = Bench::new();
    let spec = pausing(&bench, Strategy::OneForOne).child("a", bench.probe("a"));
    let tree = bench.supervise(spec).await.unwrap();
    let a = child(&tree, "a");
    a.cast(ProbeMsg::Fail).unwrap();
    tree.wait().await;
    let (exit, ()) = tokio::join!(tree.wait_past_pauses(), tree.stop(secs(60)));
    assert_eq!(exit, Exit::Shutdown);
    assert!(a.call(ProbeMsg::Get).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn the_first_start_of_a_tree_fails_instead_of_pausing() {
    let bench = Bench::new();
    let spec = pausing(&bench, Strategy::OneForOne);
    let spec = spec.child("a", bench.beginning("a", |_| Begin::Brief));
    let spec = spec.child("b", bench.beginning("b", |_| Begin::Slow(secs(1))));
    let error = bench.supervise(spec).await.unwrap_err();
    assert!(matches!(error, SuperviseError::GaveUp(Exit::MaxIntensity)), "{error}");
}
