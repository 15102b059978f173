//! Workflows that start at the times of a cron pattern.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::{Duration, SystemTime};

use mobula_durable::{Durable, DurableNode, Journal, Overlap, Schedule, Status};

use crate::shop::{Double, workflow};
use crate::support::{Database, eventually, in_time};

/// 2027-03-01T00:00:00Z.
const MARCH: u64 = 1_803_859_200;

fn at(hours: u64) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_secs(MARCH) + Duration::from_hours(hours)
}

async fn completed(journal: &Journal) -> Vec<String> {
    let mut actors = journal.overview(10).await.unwrap().actors;
    actors.retain(|actor| actor.status == Status::Completed);
    actors.sort_by_key(|actor| actor.id.clone());
    actors.into_iter().map(|actor| actor.id).collect()
}

#[tokio::test]
async fn each_time_runs_once_and_after_an_outage_only_the_latest() {
    static HOURS: AtomicU64 = AtomicU64::new(0);
    let hosting =
        |it: Durable| it.workflow::<Double>().schedules().clock(|| at(HOURS.load(SeqCst)));
    let database = Database::postgres().unwrap_or_else(Database::sqlite);
    let journal = database.journal().await;
    let set = async |node| {
        let nightly = Schedule::new(node, "nightly").zone("Europe/Berlin").budget("tokens", 10);
        nightly.set::<Double>("0 3 * * *", 21).await.unwrap()
    };
    let node = database.node(hosting).await;
    assert_eq!((set(&node).await, set(&node).await), (at(2), at(2)));
    HOURS.store(2, SeqCst);
    eventually(async || !completed(&journal).await.is_empty()).await;
    node.stop().await;
    HOURS.store(3 * 24 + 5, SeqCst);
    let node = database.node(hosting).await;
    // A program sets its schedules whenever it starts, which must not lose the missed time.
    set(&node).await;
    eventually(async || completed(&journal).await.len() == 2).await;
    let runs = ["nightly/2027-03-01T02:00:00Z", "nightly/2027-03-04T02:00:00Z"];
    assert_eq!(completed(&journal).await, runs);
    assert_eq!(in_time(node.workflow::<Double>(runs[1]).result()).await, Ok(42));
    assert_eq!(set(&node).await, at(4 * 24 + 2));
    let listed = async || journal.overview(10).await.unwrap().schedules;
    assert_eq!(listed().await[0].next_ms as u64, 1_000 * (MARCH + (4 * 24 + 2) * 3_600));
    journal.unschedule("nightly").await.unwrap();
    eventually(async || listed().await.is_empty()).await;
    assert_eq!(Schedule::new(&node, "nightly").remove().await, Ok(false));
    assert!(journal.unschedule("nightly").await.is_err());
}

workflow!(Report = "test.report/1", |flow, n| {
    Ok(flow.signal("done", Duration::MAX).await?.unwrap_or(n))
});

#[tokio::test]
async fn an_open_run_keeps_the_next_from_starting_as_the_schedule_says() {
    static HOURS: AtomicU64 = AtomicU64::new(0);
    let database = Database::postgres().unwrap_or_else(Database::sqlite);
    let journal = database.journal().await;
    let hosting =
        |it: Durable| it.workflow::<Report>().schedules().clock(|| at(HOURS.load(SeqCst)));
    let node = database.quick_node(hosting).await;
    let policies = [("allow", Overlap::Allow), ("skip", Overlap::Skip), ("wait", Overlap::Wait)];
    for (name, overlap) in policies.into_iter().chain([("paused", Overlap::Allow)]) {
        Schedule::new(&node, name).overlap(overlap).set::<Report>("0 1,2 * * *", 0).await.unwrap();
    }
    Schedule::new(&node, "paused").pause().await.unwrap();
    let open = async || {
        let mut actors = journal.overview(10).await.unwrap().actors;
        actors.retain(|actor| actor.status == Status::Waiting);
        let mut ids =
            Vec::from_iter(actors.iter().map(|actor| actor.id.replace("/2027-03-01T", " ")));
        ids.sort();
        ids
    };
    let reach = async |hours: u64| {
        HOURS.store(hours, SeqCst);
        let now_ms = 1_000 * (MARCH + hours * 3_600) as i64;
        let schedules = async || journal.overview(10).await.unwrap().schedules;
        eventually(async || schedules().await.iter().all(|it| it.next_ms > now_ms)).await;
    };

    reach(1).await;
    reach(2).await;
    let first = ["allow 01:00:00Z", "allow 02:00:00Z", "skip 01:00:00Z", "wait 01:00:00Z"];
    eventually(async || open().await == first).await;
    for id in ["skip/2027-03-01T01:00:00Z", "wait/2027-03-01T01:00:00Z"] {
        node.workflow::<Report>(id).signal("done", 1).await.unwrap();
        in_time(node.workflow::<Report>(id).result()).await.unwrap();
    }
    reach(3).await;
    Schedule::new(&node, "paused").backfill(at(2), at(100)).await.unwrap();
    let then = ["allow 01:00:00Z", "allow 02:00:00Z", "paused 02:00:00Z", "wait 02:00:00Z"];
    eventually(async || open().await == then).await;
}

#[tokio::test]
async fn a_queue_runs_every_time_in_turn_up_to_its_bound() {
    static HOURS: AtomicU64 = AtomicU64::new(0);
    let database = Database::sqlite();
    let journal = database.journal().await;
    let hosting =
        |it: Durable| it.workflow::<Report>().schedules().clock(|| at(HOURS.load(SeqCst)));
    let node = database.quick_node(hosting).await;
    Schedule::new(&node, "q").overlap(Overlap::Queue).set::<Report>("0 * * * *", 0).await.unwrap();
    let open = async || {
        let actors = journal.overview(10).await.unwrap().actors.into_iter();
        Vec::from_iter(actors.filter(|it| it.status == Status::Waiting).map(|it| it.id))
    };
    // The clock also has to move for the timer with which the schedule looks at the open run.
    for (now, time) in [(4, "01T01"), (5, "01T02"), (6, "01T03"), (1_029, "02T06")] {
        HOURS.store(now, SeqCst);
        let id = format!("q/2027-03-{time}:00:00Z");
        eventually(async || open().await == [id.clone()]).await;
        let now_ms = 1_000 * (MARCH + now * 3_600) as i64;
        eventually(async || journal.overview(10).await.unwrap().schedules[0].next_ms > now_ms)
            .await;
        node.workflow::<Report>(&id).signal("done", 1).await.unwrap();
        in_time(node.workflow::<Report>(&id).result()).await.unwrap();
    }
    assert_eq!(completed(&journal).await.len(), 4);
}

#[tokio::test]
async fn a_backfill_and_a_regular_time_that_are_due_together_do_not_overlap() {
    static HOURS: AtomicU64 = AtomicU64::new(100);
    let database = Database::sqlite();
    let journal = database.journal().await;
    let hosting =
        |it: Durable| it.workflow::<Report>().schedules().clock(|| at(HOURS.load(SeqCst)));
    let node = database.quick_node(hosting).await;
    let schedule = Schedule::new(&node, "s").overlap(Overlap::Skip);
    schedule.set::<Report>("0 1 * * *", 0).await.unwrap();
    schedule.backfill(at(0), at(30)).await.unwrap();
    let first = node.workflow::<Report>("s/2027-03-01T01:00:00Z");
    eventually(async || first.signal("done", 1).await.is_ok()).await;
    in_time(first.result()).await.unwrap();

    HOURS.store(122, SeqCst);
    let now_ms = 1_000 * (MARCH + 122 * 3_600) as i64;
    eventually(async || journal.overview(10).await.unwrap().schedules[0].next_ms > now_ms).await;
    let started = "SELECT (SELECT count(*) FROM mobula_actor WHERE kind = 'test.report/1' AND status IN ('running', 'waiting'))
        + (SELECT count(*) FROM mobula_message WHERE kind = 'test.report/1')";
    assert_eq!(database.query(started), 1);
}

#[tokio::test]
async fn a_backfill_ends_with_the_times_that_it_was_meant_for() {
    static HOURS: AtomicU64 = AtomicU64::new(100);
    let database = Database::sqlite();
    let journal = database.journal().await;
    let hosting =
        |it: Durable| it.workflow::<Double>().schedules().clock(|| at(HOURS.load(SeqCst)));
    let node = database.quick_node(hosting).await;
    let schedule = Schedule::new(&node, "s").overlap(Overlap::Wait);
    schedule.set::<Double>("0 1 * * *", 0).await.unwrap();
    schedule.backfill(at(0), at(100)).await.unwrap();
    eventually(async || completed(&journal).await.len() == 1).await;

    // Ranges run in their order, so what was left of the first would come before this one.
    schedule.set::<Double>("0 2 * * *", 0).await.unwrap();
    schedule.backfill(at(74), at(74)).await.unwrap();
    eventually(async || completed(&journal).await.len() == 2).await;
    assert_eq!(completed(&journal).await, ["s/2027-03-01T01:00:00Z", "s/2027-03-04T02:00:00Z"]);
}

#[tokio::test]
async fn what_would_never_run_is_refused() {
    let database = Database::sqlite();
    let node = database.node(Durable::schedules).await;
    let cases = [
        ("at three", "UTC", "is no cron pattern"),
        ("0 3 * * *", "Berlin", "is no time zone"),
        ("0 3 30 2 *", "UTC", "has no further time"),
    ];
    for (pattern, zone, why) in cases {
        let error =
            Schedule::new(&node, "a").zone(zone).set::<Double>(pattern, 0).await.unwrap_err();
        assert!(error.to_string().contains(why), "{error}");
    }
    node.stop().await;
    let node = database.node(Durable::workflow::<Double>).await;
    let error = Schedule::new(&node, "a").set::<Double>("0 3 * * *", 0).await.unwrap_err();
    assert!(error.to_string().contains("no node hosts schedules"), "{error}");
}
