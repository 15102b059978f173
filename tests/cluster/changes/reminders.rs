//! The timers and reminders of keyed actors.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::{Duration, SystemTime};

use futures::future::join_all;
use mobula::keyed::KeyedStatus;
use mobula::keyed::limits::REMINDER_BYTES_MAX;
use mobula::prelude::*;
use mobula::testing::{Cluster, Program, eventually};

use super::{PATIENCE, keys_settle};

/// How often an alarm has rung for each key. A look at this wakes no actor.
static RINGS: Mutex<BTreeMap<String, u32>> = Mutex::new(BTreeMap::new());
/// The node on which each key has started last.
static STARTS: Mutex<BTreeMap<String, NodeId>> = Mutex::new(BTreeMap::new());

const DAY: Duration = Duration::from_hours(24);

#[derive(Default, Serialize, Deserialize)]
pub struct Alarm {
    key: String,
    deadline: Option<SystemTime>,
    rings: u32,
}

#[mobula::actor(kind = "test.alarm")]
impl Alarm {
    fn new(key: String) -> Self {
        Self { key, ..Self::default() }
    }

    #[on_start]
    fn wind_up(&mut self, ctx: &mut Context<Self>) {
        STARTS.lock().unwrap().extend(Node::of(ctx).unwrap().id().map(|id| (self.key.clone(), id)));
        if self.key == "at its start" {
            self.repeat(ctx, Duration::from_millis(300));
        }
        if let Some(deadline) = self.deadline {
            ctx.after(
                deadline.duration_since(SystemTime::now()).unwrap_or_default(),
                AlarmMsg::TimeIsUp,
            );
        }
    }

    #[stored]
    pub fn set_timer(&mut self, ctx: &mut Context<Self>, delay: Duration) {
        self.deadline = Some(SystemTime::now() + delay);
        self.wind_up(ctx);
    }

    #[stored]
    pub fn set_reminder(&mut self, ctx: &mut Context<Self>, name: &str, delay: Duration) -> bool {
        ctx.remind(name, delay, AlarmMsg::Ring {}).is_ok()
    }

    #[stored]
    pub fn repeat(&mut self, ctx: &mut Context<Self>, period: Duration) {
        ctx.remind_every("again", period, AlarmMsg::Ring {}).unwrap();
    }

    #[stored]
    pub fn cancel(&mut self, ctx: &mut Context<Self>, name: &str) -> (bool, u32) {
        (ctx.cancel_reminder(name), self.rings)
    }

    pub fn remind_internally(&mut self, ctx: &mut Context<Self>) -> String {
        ctx.remind("internal", DAY, AlarmMsg::TimeIsUp).unwrap_err().to_string()
    }

    pub fn set_and_panic(&mut self, ctx: &mut Context<Self>) {
        ctx.remind("lost", DAY, AlarmMsg::Ring {}).unwrap();
        std::panic::resume_unwind(Box::new("as planned"));
    }

    /// Keeps the actor from moving.
    #[one_way]
    pub fn linger(&mut self, ctx: &mut Context<Self>) {
        ctx.pipe(std::future::pending(), |()| AlarmMsg::TimeIsUp);
    }

    #[one_way]
    pub fn ring(&mut self) {
        self.rings += 1;
        *RINGS.lock().unwrap().entry(self.key.clone()).or_default() += 1;
    }

    #[internal]
    fn time_is_up(&mut self) {
        self.deadline = None;
        self.ring();
    }
}

pub fn rings(key: &str) -> u32 {
    RINGS.lock().unwrap().get(key).copied().unwrap_or(0)
}

fn program(idle: Duration) -> Program {
    Program::new(move |node| node.host_keyed_with_idle::<Alarm>(idle))
}

fn keys(name: &str) -> Vec<String> {
    (0..24).map(|number| format!("{name} {number}")).collect()
}

fn running(node: &Node) -> usize {
    node.keyed_status::<Alarm>().unwrap().running
}

/// KG-1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_key_with_a_timer_starts_on_its_new_owner_without_a_message() {
    let (cluster, keys) = (Cluster::new(), keys("timer"));
    let first = cluster.add(&program(DAY)).await;
    for key in &keys {
        first.keyed::<Alarm>(key).set_timer(DAY).timeout(PATIENCE).await.unwrap();
    }
    let all_start_on = async |node: &Node| {
        let is_there = |key| STARTS.lock().unwrap().get(key).copied() == node.id();
        eventually(async || keys.iter().all(is_there) && running(node) == keys.len()).await;
    };
    let second = cluster.replace(&first, &program(DAY)).await;
    all_start_on(&second).await;

    // Half of the keys stay where they are when their shards move.
    for key in keys.iter().step_by(2) {
        second.keyed::<Alarm>(key).linger().send().await.unwrap();
        second.keyed::<Alarm>(key).cancel("").await.unwrap();
    }
    let third = cluster.add(&program(DAY)).await;
    let has_all = |status: KeyedStatus| status.keys + status.copies == keys.len();
    eventually(async || third.keyed_status::<Alarm>().is_some_and(has_all)).await;
    cluster.kill(&second);
    all_start_on(&third).await;
}

/// KG-1, KM-1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reminder_outlives_sleep_a_move_and_a_crash_and_counts_once() {
    let (cluster, keys, program) =
        (Cluster::new(), keys("reminder"), program(Duration::from_millis(20)));
    let first = cluster.add(&program).await;
    for key in &keys {
        for (name, seconds) in [("soon", 0), ("later", 1), ("last", 3), ("never", 86_400)] {
            let alarm = first.keyed::<Alarm>(key);
            let set = alarm.set_reminder(name, Duration::from_secs(seconds));
            assert_eq!(set.timeout(PATIENCE).await, Ok(true));
        }
    }
    let second = cluster.replace(&first, &program).await;
    let third = cluster.add(&program).await;
    keys_settle::<Alarm>(&cluster.nodes()).await;
    cluster.kill(&second);

    eventually(async || keys.iter().all(|key| rings(key) >= 3) && running(&third) == 0).await;
    for key in &keys {
        let cancel = async |name| third.keyed::<Alarm>(key).cancel(name).timeout(PATIENCE).await;
        eventually(async || cancel("none").await == Ok((false, 3))).await;
        assert_eq!((cancel("last").await, cancel("never").await), (Ok((false, 3)), Ok((true, 3))));
    }
}

/// KM-1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reminder_repeats_is_replaced_by_its_name_and_is_undone_with_its_message() {
    let node = Cluster::new().member().host_keyed::<Alarm>().start().await.unwrap();
    let alarm = node.keyed::<Alarm>("repeated");
    alarm.repeat(Duration::ZERO).timeout(PATIENCE).await.unwrap();
    eventually(async || rings("repeated") >= 5).await;
    assert_eq!(alarm.set_reminder("again", DAY).timeout(PATIENCE).await, Ok(true));
    let rung = rings("repeated");

    alarm.set_and_panic().await.unwrap_err();
    assert_eq!(alarm.cancel("lost").timeout(PATIENCE).await, Ok((false, rung)));
    assert_eq!(alarm.cancel("again").await, Ok((true, rung)));
}

#[tokio::test]
async fn a_key_that_sets_a_reminder_at_each_start_gets_it() {
    let cluster = Cluster::new();
    let node = cluster.add(&program(Duration::from_millis(20))).await;
    node.keyed::<Alarm>("at its start").cancel("").timeout(PATIENCE).await.unwrap();
    eventually(async || rings("at its start") >= 3).await;
}

#[tokio::test]
async fn a_reminder_that_cannot_be_stored_is_refused() {
    let node = Cluster::new().member().host_keyed::<Alarm>().start().await.unwrap();
    let alarm = node.keyed::<Alarm>("refused");
    let names = ["a", "b"].map(|name| name.repeat(REMINDER_BYTES_MAX / 2));
    let set = names.iter().map(|name| alarm.set_reminder(name, DAY).timeout(PATIENCE));
    assert_eq!(join_all(set).await, [Ok(true), Ok(false)]);
    assert!(alarm.remind_internally().await.unwrap().contains("`#[one_way]`"));

    let without_key = node.supervised(Alarm::spec("no key".into())).await.unwrap();
    assert_eq!(without_key.set_reminder("a", DAY).await, Ok(false));
}
