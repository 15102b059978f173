//! The life of a keyed actor: its starts, its reminders and its deletion.

use std::cell::Cell;
use std::time::{Duration, SystemTime};

use futures::future::join_all;
use futures::{StreamExt, stream};
use mobula::actors::Retry;
use mobula::keyed::{delete, list, reminders};
use mobula::prelude::*;
use mobula::testing::{PATIENCE, Program, SimulatedCluster, Simulation, eventually};
use tokio::time::{Instant, sleep};

use crate::add_nodes;
use crate::methods::{lines_with, listen};

const KEYS: usize = 12;
const SECOND: Duration = Duration::from_secs(1);

thread_local! {
    // All nodes of a simulation run on one thread.
    static STARTS: Cell<u32> = const { Cell::new(0) };
    static FAILING_STARTS: Cell<u32> = const { Cell::new(0) };
}

#[derive(Default, Serialize, Deserialize)]
struct Lot {
    key: String,
    bids: u32,
    is_closed: bool,
}

#[mobula::actor(kind = "test.keys.lot")]
impl Lot {
    fn new(key: String) -> Self {
        Self { key, ..Self::default() }
    }

    #[on_start]
    fn look_up(&mut self, ctx: &mut Context<Self>) -> Result<(), Fault> {
        STARTS.set(STARTS.get() + 1);
        if FAILING_STARTS.replace(FAILING_STARTS.get().saturating_sub(1)) > 0 {
            return Err(Fault::new("the database is away"));
        }
        if self.key == "unknown" || self.is_closed {
            ctx.stop();
        } else if self.key.starts_with("streamed") {
            ctx.attach(stream::iter([()]).chain(stream::pending()), |_| LotMsg::Count {});
        }
        Ok(())
    }

    #[on_stop]
    async fn archive(&mut self) {
        if self.key.starts_with("archived") {
            sleep(60 * SECOND).await;
        }
        assert_ne!(self.key, "clumsy");
    }

    #[stored]
    pub fn bid(&mut self) -> u32 {
        self.bids += 1;
        self.bids
    }

    pub async fn bid_slowly(&mut self) -> u32 {
        sleep(SECOND / 20).await;
        self.bids += 1;
        self.bids
    }

    #[stored]
    pub fn sell(&mut self, ctx: &mut Context<Self>) -> u32 {
        ctx.stop();
        self.bids
    }

    #[stored]
    pub fn open(&mut self, ctx: &mut Context<Self>) -> Result<(), Fault> {
        ctx.remind("mail", SECOND, LotMsg::Mail {})?;
        Ok(ctx.remind("count", 5 * SECOND, LotMsg::Count {})?)
    }

    #[stored]
    pub fn report_regularly(&mut self, ctx: &mut Context<Self>) -> Result<(), Fault> {
        Ok(ctx.remind_every("report", SECOND / 2, LotMsg::Report {})?)
    }

    #[stored]
    pub fn close(&mut self) {
        self.is_closed = true;
    }

    pub fn enter(&self, ctx: &mut Context<Self>) -> Result<(), Fault> {
        Ok(Node::of(ctx)?.group("lots")?.join(&ctx.me())?)
    }

    pub fn rest(&self, ctx: &mut Context<Self>) {
        ctx.me().stop();
    }

    #[one_way]
    pub fn mail(&self) -> Result<(), Fault> {
        Err(Fault::new("the mail server is away"))
    }

    #[one_way]
    pub fn count(&mut self) {
        self.bids += 100;
    }

    #[one_way]
    pub async fn report(&self) {
        sleep(SECOND).await;
    }

    pub fn bids(&self) -> u32 {
        self.bids
    }
}

/// KG-1.
#[test]
fn a_key_that_reads_a_stream_starts_again_after_a_move_and_one_that_slept_does_not() {
    simulate(1, async |cluster, first| {
        first.keyed::<Lot>("sleeping").bid().await.unwrap();
        eventually(async || running(&first) == 0).await;
        for lot in lots(&first, "streamed") {
            eventually(async || lot.bids().await == Ok(100)).await;
        }
        let second = cluster.replace(&first, &program()).await;
        sleep(SECOND).await;
        assert_eq!(running(&second), KEYS);
        for lot in lots(&second, "streamed") {
            assert_eq!(lot.bids().await, Ok(200));
        }
    });
}

/// KG-1.
#[test]
fn a_key_starts_again_after_a_crash_but_not_after_it_has_put_itself_to_sleep() {
    simulate(1, async |_, node| {
        let lot = node.keyed::<Lot>("anna");
        lot.bid().await.unwrap();
        lot.mail().send().await.unwrap();
        sleep(2 * SECOND).await;
        assert_eq!((STARTS.get(), running(&node)), (2, 1));
        lot.rest().await.unwrap();
        sleep(2 * SECOND).await;
        assert_eq!((STARTS.get(), running(&node)), (2, 0));
        assert_eq!(lot.bids().await, Ok(1));
    });
}

#[test]
fn keys_that_move_are_reported_once_and_only_if_they_are_in_a_group() {
    simulate(1, async |cluster, first| {
        let (_listening, mut warnings) = listen();
        for lot in lots(&first, "member") {
            lot.bid().await.unwrap();
        }
        let second = cluster.replace(&first, &program()).await;
        assert_eq!(lines_with("sent to its groups", &mut warnings), [""; 0]);

        for lot in lots(&second, "member") {
            lot.enter().await.unwrap().unwrap();
        }
        cluster.replace(&second, &program()).await;
        assert_eq!(lines_with("sent to its groups", &mut warnings).len(), 1);
    });
}

/// KM-2.
#[test]
fn a_failing_reminder_pauses_ever_longer_and_neither_delays_another_nor_undoes_a_call() {
    simulate(1, async |_, node| {
        let lot = node.keyed::<Lot>("anna");
        lot.open().await.unwrap().unwrap();
        let opened = Instant::now();
        assert_eq!(lot.bid_slowly().await, Ok(1));
        tokio::time::sleep_until(opened + 5 * SECOND + SECOND / 4).await;
        assert_eq!(lot.bids().await, Ok(101));

        // It has failed after 1, 2, 4, 8 and 16 s.
        tokio::time::sleep_until(opened + 20 * SECOND + SECOND / 2).await;
        let [mail] = &reminders::<Lot>(&node, "anna").await.unwrap()[..] else { panic!() };
        let rest = mail.due.duration_since(SystemTime::now()).unwrap();
        assert_eq!((&*mail.name, mail.failures, rest.as_secs()), ("mail", 5, 11));
    });
}

/// KG-1.
#[test]
fn a_key_that_crashes_while_it_goes_to_sleep_stays_asleep() {
    Simulation::new().seeds(0..1).repeat_first(0).tolerate_panics().run(async |cluster| {
        let node = cluster.add(&program()).await;
        node.keyed::<Lot>("clumsy").bid().await.unwrap();
        eventually(async || running(&node) == 0).await;
        sleep(10 * SECOND).await;
        assert_eq!(STARTS.get(), 1);
    });
}

/// KM-2.
#[test]
fn a_reminder_that_takes_longer_than_its_period_leaves_time_for_calls() {
    simulate(1, async |_, node| {
        let lot = node.keyed::<Lot>("anna");
        lot.report_regularly().await.unwrap().unwrap();
        sleep(SECOND).await;
        let answers = join_all((0..30).map(|_| lot.bid_slowly().into_future())).await;
        assert_eq!(answers, Vec::from_iter((1..=30).map(Ok)));
    });
}

#[test]
fn a_key_that_a_reminder_keeps_awake_can_be_seen_and_deleted() {
    simulate(2, async |_, node| {
        let lot = node.keyed::<Lot>("anna");
        lot.bid().await.unwrap();
        let refused = delete::<Lot>(&node, "anna").await;
        assert!(matches!(refused, Err(CallError::Rejected(Why::Denied(_)))), "{refused:?}");
        lot.report_regularly().await.unwrap().unwrap();
        sleep(3 * SECOND).await;
        let [report] = &reminders::<Lot>(&node, "anna").await.unwrap()[..] else { panic!() };
        assert_eq!((&*report.name, report.period), ("report", Some(SECOND / 2)));

        assert_eq!(delete::<Lot>(&node, "anna").await, Ok(true));
        assert_eq!(reminders::<Lot>(&node, "anna").await, Ok(Vec::new()));
        sleep(SECOND).await;
        assert_eq!(list::<Lot>(&node).await, Ok(Vec::new()));
        assert_eq!(lot.bid().await, Ok(1));
    });
}

/// KU-5.
#[test]
fn an_answered_deletion_outlives_its_node_although_the_actor_is_still_stopping() {
    simulate(2, async |cluster, node| {
        let lots = lots(&node, "archived");
        for lot in &lots {
            assert_eq!((lot.bid().await, lot.sell().await), (Ok(1), Ok(1)));
        }
        cluster.kill(&cluster.nodes()[1]);
        settle(&cluster.nodes()).await;
        for lot in &lots {
            assert_eq!(lot.bids().timeout(PATIENCE).await, Ok(0));
        }
    });
}

/// KU-6.
#[test]
fn an_actor_that_stops_while_it_starts_refuses_a_new_key_and_deletes_an_old_one() {
    simulate(1, async |_, node| {
        let unknown = node.keyed::<Lot>("unknown");
        let refused = Retry::retries(3).run(|| unknown.bid()).await;
        let why = Why::Denied("the actor has refused its key".into());
        assert_eq!(refused, Err(CallError::Rejected(why)));
        sleep(10 * SECOND).await;
        assert_eq!((STARTS.get(), list::<Lot>(&node).await), (1, Ok(Vec::new())));

        let closed = node.keyed::<Lot>("closed");
        assert_eq!((closed.bid().await, closed.close().await), (Ok(1), Ok(())));
        eventually(async || running(&node) == 0).await;
        assert_eq!(closed.bids().await, Ok(0));
    });
}

#[test]
fn a_start_that_fails_for_a_moment_is_retried() {
    simulate(1, async |_, node| {
        let lot = node.keyed::<Lot>("anna");
        FAILING_STARTS.set(3);
        let reason = "the actor failed to start: the database is away; try again later";
        assert_eq!(lot.bid().await, Err(CallError::Rejected(Why::Denied(reason.into()))));
        assert_eq!(Retry::retries(2).run(|| lot.bid()).await, Ok(1));
    });
}

/// KG-1.
#[test]
fn a_key_that_cannot_start_tries_ever_more_rarely_but_calls_do_not_lengthen_its_pause() {
    simulate(1, async |cluster, first| {
        first.keyed::<Lot>("anna").bid().await.unwrap();
        FAILING_STARTS.set(u32::MAX);
        let second = cluster.replace(&first, &program()).await;
        for _ in 0..20 {
            second.keyed::<Lot>("anna").bid().await.unwrap_err();
            sleep(SECOND / 4).await;
        }
        STARTS.set(0);
        // The calls have taken 5 s, so the starts come after 7, 15, 31, 63 and 123 s.
        sleep(150 * SECOND).await;
        assert_eq!(STARTS.get(), 5);
        FAILING_STARTS.set(0);
        eventually(async || running(&second) == 1).await;
    });
}

#[test]
#[cfg(feature = "durable")]
fn an_erased_key_that_its_subscription_starts_again_is_reported() {
    use mobula::durable::{Durable, UnreliableJournal};
    use mobula::keyed::KeyedOptions;

    #[derive(Serialize, Deserialize)]
    struct Reader(u32);

    #[mobula::actor(kind = "test.keys.reader")]
    impl Reader {
        fn new(_key: String) -> Self {
            Self(0)
        }

        #[on_start]
        async fn subscribe(&mut self, ctx: &mut Context<Self>) -> Result<(), Fault> {
            Topic::of(ctx, "news")?.subscribe_with(ctx, ReaderMsg::OnNews).await?;
            Ok(())
        }

        #[subscriber]
        fn on_news(&mut self, pages: u32) {
            self.0 += pages;
        }

        pub fn pages(&self) -> u32 {
            self.0
        }

        pub fn quit(&self, ctx: &mut Context<Self>) {
            ctx.stop();
        }
    }

    Simulation::new().seeds(0..1).repeat_first(0).run(async |cluster| {
        let (_listening, mut warnings) = listen();
        let database = UnreliableJournal::new().await.unwrap();
        let (journal, options) = (database.journal(), KeyedOptions::new().journal(true));
        let program = Program::new(move |node| {
            node.durable(Durable::new(journal.clone()))
                .host_keyed_with::<Reader>(options.idle(SECOND))
        });
        let node = cluster.add(&program).await;
        let (anna, news) = (node.keyed::<Reader>("anna"), node.topic::<u32>("news").unwrap());
        // Neither a new key, nor a deleted one, nor one that has slept is reported.
        anna.quit().timeout(PATIENCE).await.unwrap();
        sleep(5 * SECOND).await;
        assert_eq!(anna.pages().await, Ok(0));
        for (is_erased, pages) in [(false, 3), (true, 3), (false, 6)] {
            sleep(5 * SECOND).await;
            if is_erased {
                let erased = database.journal().erase("keyed:test.keys.reader", "anna").await;
                assert_eq!(erased, Ok(true));
            }
            news.publish(3).await.unwrap();
            sleep(SECOND / 2).await;
            assert_eq!(anna.pages().await, Ok(pages));
            assert_eq!(lines_with("erased", &mut warnings).len(), usize::from(is_erased));
        }
    });
}

/// Runs a test with the first of some hosts.
fn simulate(hosts: usize, test: impl AsyncFn(&SimulatedCluster, Node) + Send + Sync + 'static) {
    Simulation::new().seeds(0..2).repeat_first(0).run(async move |cluster| {
        STARTS.set(0);
        let nodes = add_nodes(cluster, hosts, &program()).await;
        settle(&nodes).await;
        test(cluster, nodes[0].clone()).await;
    });
}

async fn settle(hosts: &[Node]) {
    let is_settled = |host: &Node| {
        host.keyed_status::<Lot>()
            .is_some_and(|it| it.hosts == hosts.len() && it.unsettled_shards == 0)
    };
    eventually(async || hosts.iter().all(is_settled)).await;
}

fn program() -> Program {
    Program::new(|node| node.host_keyed_with_idle::<Lot>(20 * SECOND))
}

fn lots(node: &Node, name: &str) -> Vec<LotRef> {
    Vec::from_iter((0..KEYS).map(|number| node.keyed::<Lot>(format!("{name} {number}"))))
}

fn running(node: &Node) -> usize {
    node.keyed_status::<Lot>().unwrap().running
}
