//! A seed repeats its run, and a failure is shrunk and explained.

use std::collections::HashSet;
use std::time::{Duration, Instant, SystemTime};

use mobula::testing::{Disturbance, Program, Simulation};
use tokio::time::sleep;

use crate::add_nodes;

/// WO-1.
#[test]
fn clocks_hash_tables_and_races_of_the_test_are_repeatable() {
    Simulation::new().seeds(0..3).repeat_first(3).run(async |cluster| {
        let began = Instant::now();
        add_nodes(cluster, 2, &Program::new(|node| node)).await;
        for _ in 0..20 {
            let winner = tokio::select! { () = async {} => 1, () = async {} => 2 };
            let (order, now) = (HashSet::<u8>::from_iter(0..9), SystemTime::now());
            cluster.note(format!("{winner} {order:?} {now:?}"));
        }
        sleep(Duration::from_secs(30)).await;
        assert!(began.elapsed() >= Duration::from_secs(30));
    });
}

/// BW-1.
#[test]
fn blocking_work_takes_no_simulated_time() {
    Simulation::new().seeds(0..2).repeat_first(2).run(async |cluster| {
        let began = Instant::now();
        let work = |rounds| {
            tokio::task::spawn_blocking(move || (0..rounds).map(std::hint::black_box).sum::<u64>())
        };
        let sums = tokio::try_join!(work(2_000_000), work(3)).unwrap();
        cluster.note(format!("{sums:?}"));
        assert_eq!(sums.1, 3);
        assert!(began.elapsed() <= Duration::from_millis(10), "{:?}", began.elapsed());
    });
}

#[test]
#[should_panic(expected = "two runs of seed")]
fn a_test_that_is_not_repeatable_is_reported() {
    Simulation::new().seeds(0..1).run(async |cluster| cluster.note(std::process::id()));
}

#[test]
#[should_panic(expected = "two runs of seed")]
fn a_log_that_is_not_repeatable_is_reported() {
    Simulation::new().seeds(0..1).run(async |_| tracing::info!(process = std::process::id()));
}

#[test]
#[should_panic(expected = "a broken invariant")]
fn a_panic_in_a_task_fails_the_run() {
    Simulation::new().seeds(0..1).run(async |_| panic_in_a_task().await);
}

#[test]
fn panics_can_be_tolerated() {
    Simulation::new().seeds(0..1).tolerate_panics().run(async |_| panic_in_a_task().await);
}

async fn panic_in_a_task() {
    assert!(tokio::spawn(async { panic!("a broken invariant") }).await.is_err());
}

#[test]
#[should_panic(expected = "its program does not start")]
fn a_deploy_fails_if_the_new_program_does() {
    Simulation::new().seeds(0..1).run(async |cluster| {
        let old = Program::new(|node| node);
        add_nodes(cluster, 2, &old).await;
        let new = old.then(async |_| {
            sleep(Duration::from_secs(30)).await;
            Err("it lacks a setting".into())
        });
        cluster.disturb_deploy(&[Disturbance::ClockJump], Duration::from_secs(5), &new).await;
    });
}

#[test]
#[should_panic(expected = "would hide panics")]
fn a_panic_hook_that_hides_panics_fails_the_run() {
    Simulation::new().seeds(0..1).run(async |_| std::panic::set_hook(Box::new(|_| {})));
}

#[test]
fn fastrand_draws_true_with_some_seed() {
    assert!(Simulation::new().find_failure(async |_| assert!(!fastrand::bool())).is_some());
}

#[test]
fn fastrand_draws_false_with_some_seed() {
    assert!(Simulation::new().find_failure(async |_| assert!(fastrand::bool())).is_some());
}

#[test]
fn a_node_that_stops_is_restarted_although_its_program_names_a_port() {
    Simulation::new().seeds(0..1).run(async |cluster| {
        let nodes = add_nodes(cluster, 3, &Program::new(|node| node.listen("0.0.0.0:7000"))).await;
        let faults = cluster.disturb(&[Disturbance::ClockJump], Duration::from_secs(5));
        tokio::join!(faults, nodes[0].stop());
        assert_eq!(cluster.any_node().connections().len(), 2);
    });
}

#[test]
#[should_panic(expected = "it alone starts and ends nodes")]
fn no_node_can_be_added_during_faults() {
    Simulation::new().seeds(0..1).run(async |cluster| {
        let program = Program::new(|node| node);
        add_nodes(cluster, 2, &program).await;
        tokio::join!(
            cluster.disturb(Disturbance::ALL, Duration::from_secs(5)),
            cluster.add(&program)
        );
    });
}

/// DB-1.
#[test]
fn a_failure_keeps_only_the_faults_that_it_needs() {
    let failure = Simulation::new().find_failure(async |cluster| {
        let first = add_nodes(cluster, 3, &Program::new(|node| node)).await.remove(0);
        let kinds = [Disturbance::Kill, Disturbance::SlowLink];
        cluster.disturb(&kinds, Duration::from_secs(30)).await;
        assert!(cluster.nodes().iter().any(|node| node.id() == first.id()), "the first is gone");
    });
    let failure = failure.unwrap();
    assert_eq!((failure.faults_drawn, failure.faults_needed), (6, 1), "{failure}");
    let text = failure.to_string();
    assert_eq!(text.matches("FAULT").count(), 1, "{text}");
    for part in ["FAULT node 1 (", "is killed", "the first is gone", "MOBULA_SEEDS="] {
        assert!(text.contains(part), "{part}: {text}");
    }
}

#[test]
#[should_panic(expected = "has not ended within 60s")]
fn a_test_that_waits_for_ever_fails() {
    let simulation = Simulation::new().seeds(0..1).time_limit(Duration::from_secs(60));
    simulation.run(async |_| std::future::pending().await);
}

#[test]
#[should_panic(expected = "a test of its own")]
fn a_second_simulation_is_refused() {
    for _ in 0..2 {
        Simulation::new().seeds(0..1).run(async |_| {});
    }
}
