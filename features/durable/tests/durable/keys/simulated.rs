//! Calls and reminders take effect once on a simulated cluster, and what takes time does so.

use std::time::{Duration, SystemTime};

use futures::future::join_all;
use mobula_actors::OnPartition;
use mobula_durable::{Journal, UnreliableJournal};
use mobula_keyed::{CallOnce, KeyedNode, KeyedOptions, reminders};
use mobula_node::testing::{Disturbance, Program, SimulatedCluster, Simulation};
use tokio::time::{sleep, timeout};

use super::ledger::Ledger;
use super::purse::{Purse, PurseMethods, add, add_once, inspect, note_later};
use super::{
    DAY, IN_JOURNAL, IN_MEMORY, all_sleep, have_switched, program, settle, share, with_purses,
};

const SECOND: Duration = Duration::from_secs(1);
const IDLE: Duration = SECOND;
const STORM: Duration = Duration::from_secs(20);

/// KD-1, KA-1.
#[test]
fn with_a_journal_calls_and_reminders_count_once_through_all_faults_and_full_stops() {
    Simulation::new().seeds(0..3).run(async |cluster| {
        let database = UnreliableJournal::new().await.unwrap();
        let program = program(Some(&database.journal()), IN_JOURNAL.idle(IDLE));
        let storm = async || {
            tokio::join!(cluster.disturb(Disturbance::ALL, STORM), database.disturb(cluster, STORM))
        };
        let ledger = ledger(cluster);
        let faults = async {
            add_nodes(cluster, &program).await;
            // The first full stop comes in the middle of the other faults.
            let cut = Duration::from_millis(cluster.random_below(STORM.as_millis() as u64));
            timeout(cut, storm()).await.unwrap_err();
            stop_all_and_restart(cluster, &program).await;
            storm().await;
            // In half of the seeds, the nodes that have been through the faults are audited.
            if cluster.seed() % 2 == 0 {
                stop_all_and_restart(cluster, &program).await;
            }
        };
        ledger.call_during(faults).await;
        audit(cluster, &ledger).await;
    });
}

/// KA-1.
#[test]
fn without_a_journal_calls_and_reminders_count_once_through_one_fault_at_a_time() {
    Simulation::new().seeds(0..3).run(async |cluster| {
        let options = IN_MEMORY.idle(IDLE).on_partition(OnPartition::Wait);
        add_nodes(cluster, &program(None, options)).await;
        settle(&cluster.nodes()).await;
        let ledger = ledger(cluster);
        ledger.call_during(cluster.disturb_one_at_a_time(Disturbance::ALL, 3)).await;
        audit(cluster, &ledger).await;
    });
}

/// KD-2.
#[test]
fn a_rolling_deploy_of_the_option_under_load_brings_everything_through_a_full_stop() {
    Simulation::new().seeds(0..4).run(async |cluster| {
        let database = UnreliableJournal::new().await.unwrap();
        let (journal, options) = (database.journal(), IN_MEMORY.idle(IDLE));
        let new = program(Some(&journal), options.journal(true));
        // The nodes have had a journal before, or get it with the option.
        let had_journal = cluster.seed() % 4 < 2;
        add_nodes(cluster, &program(had_journal.then_some(&journal), options)).await;
        settle(&cluster.nodes()).await;
        let ledger = ledger(cluster);
        let deploy = async {
            ledger.progress(20).await;
            if cluster.seed() % 2 == 0 {
                for node in cluster.nodes() {
                    cluster.replace(&node, &new).await;
                }
            } else {
                // Keys in memory survive only faults that cost no node.
                let kinds = [Disturbance::LostConnection, Disturbance::SlowLink];
                tokio::join!(
                    cluster.disturb_deploy(&kinds, STORM, &new),
                    database.disturb(cluster, STORM)
                );
            }
            have_switched(&cluster.nodes()).await;
            stop_all_and_restart(cluster, &new).await;
        };
        ledger.call_during(deploy).await;
        audit(cluster, &ledger).await;
    });
}

/// KW-2.
#[test]
fn hosts_with_the_option_that_are_cut_off_from_most_others_do_not_switch() {
    Simulation::new().seeds(0..1).repeat_first(0).run(async |cluster| {
        let journal = Journal::memory().await.unwrap();
        let old = program(None, IN_MEMORY);
        let new = program(Some(&journal), IN_JOURNAL.idle(IDLE));
        let majority = [cluster.add(&old).await, cluster.add(&old).await];
        let member = cluster.add(&new).await;
        settle(&cluster.nodes()).await;
        for key in 0..12 {
            add(&member, key, 1).await.unwrap();
        }
        // An actor that is awake would go on in memory, as it does without the option.
        all_sleep(&member).await;
        let partition = cluster.silence(&majority);
        let newcomer = cluster.member().join(majority[0].addresses()).join_timeout(10 * SECOND);
        let newcomer = with_purses(newcomer, Some(&journal), IN_JOURNAL).start().await.unwrap();
        sleep(20 * SECOND).await;
        for node in [&member, &newcomer] {
            assert!(!share(node).is_in_journal && share(node).hosts == 1);
            join_all((0..12).map(async |key: u64| {
                node.keyed::<Purse>(key.to_string()).add(100).await.unwrap_err()
            }))
            .await;
        }
        newcomer.stop().await;
        cluster.kill(&member);
        drop(partition);

        for node in &majority {
            cluster.replace(node, &new).await;
        }
        have_switched(&cluster.nodes()).await;
        for key in 0..12 {
            assert_eq!(add(&cluster.any_node(), key, 1).await, Ok(2));
        }
    });
}

/// KG-1.
#[test]
fn a_key_that_woke_on_a_node_that_was_held_for_dead_starts_again_when_that_ends() {
    Simulation::new().seeds(0..1).repeat_first(0).run(async |cluster| {
        add_nodes(cluster, &program(Some(&Journal::memory().await.unwrap()), IN_JOURNAL)).await;
        let nodes = cluster.nodes();
        let (alone, others) = nodes.split_at(1);
        have_switched(&nodes).await;
        let _partition = cluster.silence(alone);
        settle(alone).await;
        settle(others).await;
        // The others have looked for the keys of the dead by now, and their view does not change again.
        sleep(30 * SECOND).await;
        add(&alone[0], "anna", 1).await.unwrap();
        cluster.kill(&alone[0]);
        sleep(70 * SECOND).await;
        assert_eq!(others.iter().map(|node| share(node).running).sum::<usize>(), 1);
    });
}

#[test]
fn a_failing_reminder_pauses_ever_longer_although_its_key_leaves_memory_in_between() {
    Simulation::new().seeds(0..1).repeat_first(0).run(async |cluster| {
        let journal = Journal::memory().await.unwrap();
        let node = cluster.add(&program(Some(&journal), IN_JOURNAL.idle(IDLE / 4))).await;
        node.keyed::<Purse>("anna").fail_later(SECOND).await.unwrap();
        note_later(&node, "anna", "on time", 10 * SECOND).await;
        sleep(12 * SECOND).await;
        assert_eq!(inspect(&node, "anna").await.unwrap().notes, ["on time"]);

        // It has failed after 1, 2, 4, 8 and 16 s.
        sleep(14 * SECOND).await;
        let [failing] = &reminders::<Purse>(&node, "anna").await.unwrap()[..] else { panic!() };
        let rest = failing.due.duration_since(SystemTime::now()).unwrap();
        assert!(failing.failures == 5 && rest > 5 * SECOND, "{failing:?}");
        assert_eq!((share(&node).running, add(&node, "anna", 1).await), (0, Ok(1)));
    });
}

#[test]
fn an_answer_in_memory_lasts_for_a_day() {
    an_answer_lasts_for_a_day(IN_MEMORY);
}

#[test]
fn an_answer_in_the_journal_lasts_for_a_day() {
    an_answer_lasts_for_a_day(IN_JOURNAL);
}

fn an_answer_lasts_for_a_day(options: KeyedOptions) {
    Simulation::new().seeds(0..1).repeat_first(0).run(async move |cluster| {
        let journal = Journal::memory().await.unwrap();
        let node = cluster.add(&program(Some(&journal), options)).await;
        let close = async || node.keyed::<Purse>("closed").close().call_once("close").await;
        add(&node, "closed", 7).await.unwrap();
        assert_eq!((add_once(&node, "anna", "first", 1).await, close().await), (Ok(1), Ok(7)));
        cluster.shift_clock(&node, DAY.as_secs() as i64 - 60);
        sleep(10 * SECOND).await;
        assert_eq!((add_once(&node, "anna", "first", 1).await, close().await), (Ok(1), Ok(7)));
        cluster.shift_clock(&node, 60);
        assert_eq!((add_once(&node, "anna", "first", 1).await, close().await), (Ok(2), Ok(0)));
        assert_eq!(add_once(&node, "anna", "first", 1).await, Ok(2));
    });
}

fn ledger(cluster: &SimulatedCluster) -> Ledger<'_> {
    Ledger::new(cluster.seed(), IDLE, || cluster.nodes())
}

async fn add_nodes(cluster: &SimulatedCluster, program: &Program) {
    for _ in 0..3 {
        cluster.add(program).await;
    }
}

async fn stop_all_and_restart(cluster: &SimulatedCluster, program: &Program) {
    cluster.note("FAULT all nodes are killed");
    for node in cluster.nodes() {
        cluster.kill(&node);
    }
    add_nodes(cluster, program).await;
}

async fn audit(cluster: &SimulatedCluster, ledger: &Ledger<'_>) {
    // A reminder that was set while a clock was ahead, or whose present clock is behind, would take minutes.
    sleep(10 * IDLE).await;
    for node in cluster.nodes() {
        cluster.shift_clock(&node, 3_600);
    }
    ledger.audit().await;
    for node in cluster.nodes() {
        all_sleep(&node).await;
    }
}
