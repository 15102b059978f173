//! The sentences of `docs/reference/guarantees.md` hold under faults that overlap, and the cluster then settles.

use std::cell::Cell;
use std::collections::{BTreeSet, HashMap};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use futures::future::join_all;
use mobula::actors::OnPartition;
use mobula::prelude::*;
use mobula::testing::{Disturbance, Program, SimulatedCluster, Simulation, eventually};
use tokio::runtime::{self, Handle};
use tokio::time::{sleep, timeout};

use crate::ledger::{Books, Ledger, Losses, keys_on};
use crate::{MILD, add_nodes};

const KEYS: u64 = 3;
const TIME_FOR_COPIES: Duration = Duration::from_secs(2);
const DEADLINE: Duration = Duration::from_secs(2);
/// How late a deadline may expire.
const LATENESS: Duration = Duration::from_millis(25);

/// A burst of messages from one node to one actor, and the number of a message in it.
type MessageId = (u64, u64);

/// What all actors of a run have handled, and on which node. Each run has a process, and so a list, of its own.
static HANDLED: Mutex<Vec<(MessageId, runtime::Id)>> = Mutex::new(Vec::new());

#[derive(Clone, Default, Serialize, Deserialize)]
struct Tickets(u64);

#[mobula::actor(kind = "test.tickets")]
impl Tickets {
    fn new(_name: String) -> Self {
        Self(0)
    }

    pub fn note(&mut self, id: MessageId) {
        tracing::debug!(?id, "handled");
        HANDLED.lock().unwrap().push((id, Handle::current().id()));
    }

    #[stored]
    pub fn take(&mut self) -> u64 {
        self.0 += 1;
        self.0
    }
}

#[derive(Default)]
struct Outcomes {
    answered: Vec<MessageId>,
    rejected: Vec<MessageId>,
}

/// What a run sends its messages to.
#[derive(Clone, Copy, PartialEq)]
enum Subject {
    /// The child of a tree on the cluster.
    Singleton,
    Keys,
}

#[test]
fn messages_to_a_singleton_keep_their_promises_under_all_faults() {
    Simulation::new().seeds(0..30).repeat_first(2).run(async |cluster| {
        disturb_under_load(cluster, Subject::Singleton, Disturbance::ALL).await;
    });
}

#[test]
fn one_singleton_remains_if_no_node_is_lost() {
    Simulation::new().seeds(0..10).run(async |cluster| {
        disturb_under_load(cluster, Subject::Singleton, MILD).await;
        all_nodes_reach_one_actor(cluster, Subject::Singleton).await;
    });
}

#[test]
fn each_key_has_one_actor_again_after_all_faults() {
    Simulation::new().seeds(0..5).run(async |cluster| {
        disturb_under_load(cluster, Subject::Keys, Disturbance::ALL).await;
        all_nodes_reach_one_actor(cluster, Subject::Keys).await;
    });
}

#[test]
fn a_deploy_and_a_rollback_reach_every_node_under_all_faults() {
    Simulation::new().seeds(0..2).repeat_first(0).run(async |cluster| {
        let version = |label: &'static str| {
            Subject::Keys.books().program(move |node| node.host_keyed::<Tickets>().label(label))
        };
        add_nodes(cluster, 3, &version("old")).await;
        let ledger = Ledger::open(cluster, Subject::Keys.books()).await;
        for label in ["new", "old"] {
            let (time, program) = (Duration::from_secs(10), version(label));
            let deploy = cluster.disturb_deploy(Disturbance::ALL, time, &program);
            ledger.audit(Losses::Reported, deploy).await;
            assert!(
                cluster.nodes().iter().all(|node| node.members()[0].labels.contains(&label.into()))
            );
            all_nodes_reach_one_actor(cluster, Subject::Keys).await;
        }
    });
}

#[test]
fn a_host_of_keys_that_stops_reports_their_loss_only_if_it_is_cut_off() {
    const REPORT: &str = "this node stops while most nodes are dead or cut off";
    Simulation::new().seeds(0..2).repeat_first(0).run(async |cluster| {
        let nodes = add_nodes(cluster, 4, &Subject::Keys.program()).await;
        let ledger = Ledger::open(cluster, Subject::Keys.books()).await;
        cluster.drain(&nodes[3]).await;
        assert!(!ledger.has_report(REPORT));

        // With some seeds, a node owns none of the keys, and then has nothing to report.
        let host = nodes[..3].iter().max_by_key(|node| keys_on(node)).unwrap();
        let _outage = cluster.silence(std::slice::from_ref(host));
        eventually(async || host.majority().reachable == 1).await;
        ledger.book_all(host).await;
        cluster.drain(host).await;
        assert!(ledger.has_report(REPORT));
    });
}

#[test]
#[should_panic(expected = "the program runs without a connection")]
fn a_host_of_keys_that_starts_late_is_really_cut_off() {
    Simulation::new().seeds(0..4).run(async |cluster| {
        let founded = Instant::now();
        let program = Subject::Keys.program().then(move |node| async move {
            let is_late = founded.elapsed() > TIME_FOR_COPIES && node.connections().is_empty();
            assert!(!is_late, "the program runs without a connection");
            Ok(())
        });
        add_nodes(cluster, 3, &program).await;
        sleep(TIME_FOR_COPIES).await;
        cluster.disturb(&[Disturbance::LateStart], Duration::from_secs(15)).await;
    });
}

/// JN-1.
#[test]
fn a_node_that_starts_late_makes_no_second_singleton() {
    Simulation::new().seeds(0..6).repeat_first(0).run(async |cluster| {
        disturb_under_load(cluster, Subject::Singleton, &[Disturbance::LateStart]).await;
        all_nodes_reach_one_actor(cluster, Subject::Singleton).await;
    });
}

/// LV-1.
#[test]
fn a_root_goes_on_after_one_member_of_its_council_has_left_and_the_other_has_died() {
    Simulation::new().seeds(0..2).repeat_first(0).run(async |cluster| {
        let nodes = add_nodes(cluster, 3, &Subject::Singleton.program()).await;
        sleep(TIME_FOR_COPIES).await;
        let faults = async {
            cluster.pause(&nodes[2]);
            cluster.drain(&nodes[1]).await;
            cluster.kill(&nodes[2]);
        };
        Ledger::open(cluster, Books::Tree).await.audit(Losses::None, faults).await;
        all_nodes_reach_one_actor(cluster, Subject::Singleton).await;
    });
}

#[test]
fn a_root_that_loses_most_of_its_council_goes_on_only_when_most_nodes_answer() {
    Simulation::new().seeds(0..2).repeat_first(0).run(async |cluster| {
        let program = Subject::Singleton.program();
        let nodes = add_nodes(cluster, 3, &program).await;
        sleep(TIME_FOR_COPIES).await;
        let tickets = Subject::Singleton.find(&nodes[0], 0).await.unwrap();
        let faults = async {
            cluster.kill(&nodes[1]);
            cluster.kill(&nodes[2]);
            assert!(tickets.take().timeout(Duration::from_secs(20)).await.is_err());
            add_nodes(cluster, 2, &program).await;
        };
        Ledger::open(cluster, Books::Tree).await.audit(Losses::None, faults).await;
        all_nodes_reach_one_actor(cluster, Subject::Singleton).await;
    });
}

impl Subject {
    fn books(self) -> Books {
        match self {
            Self::Singleton => Books::Tree,
            Self::Keys => Books::Keys(OnPartition::Restart),
        }
    }

    fn program(self) -> Program {
        let tree = Supervisor::spec(Strategy::OneForOne).named("office").on_cluster();
        match self {
            Self::Singleton => self
                .books()
                .program(|node| node.host::<Tickets>())
                .with_tree(tree.child("tickets", Tickets::spec(String::new()).anywhere())),
            Self::Keys => self.books().program(|node| node.host_keyed::<Tickets>()),
        }
    }

    async fn find(self, node: &Node, key: u64) -> Option<ActorRef<TicketsMsg>> {
        match self {
            Self::Singleton => {
                let tree = node.cluster_tree("office");
                timeout(DEADLINE, tree.child("tickets")).await.ok()?.ok()?
            }
            Self::Keys => Some(node.keyed::<Tickets>(key.to_string())),
        }
    }
}

async fn disturb_under_load(cluster: &SimulatedCluster, subject: Subject, kinds: &[Disturbance]) {
    add_nodes(cluster, 3 + cluster.random_below(3) as usize, &subject.program()).await;
    sleep(TIME_FOR_COPIES).await;
    let (is_over, bursts) = (Cell::new(false), Cell::new(0));
    let ledger = Ledger::open(cluster, subject.books()).await;
    let faults = async {
        ledger.audit(Losses::under(kinds), cluster.disturb(kinds, Duration::from_secs(25))).await;
        is_over.set(true);
    };
    let send_to = async |key: u64| {
        let mut outcomes = Outcomes::default();
        while !is_over.get() {
            if let Some(actor) = subject.find(&cluster.any_node(), key).await {
                send_burst(cluster, &actor, bursts.replace(bursts.get() + 1), &mut outcomes).await;
            }
            sleep(Duration::from_millis(cluster.random_below(1_000))).await;
        }
        outcomes
    };
    let ((), outcomes) = tokio::join!(faults, join_all((0..KEYS).map(&send_to)));
    check_messages(&outcomes, kinds.iter().all(|kind| MILD.contains(kind)));
}

async fn send_burst(
    cluster: &SimulatedCluster,
    actor: &ActorRef<TicketsMsg>,
    burst: u64,
    outcomes: &mut Outcomes,
) {
    for number in 0..1 + cluster.random_below(6) {
        let (id, began) = ((burst, number), Instant::now());
        tracing::debug!(?id, "sending");
        if cluster.random_below(2) == 0 {
            if actor.note(id).cast().is_err() {
                outcomes.rejected.push(id);
            }
            continue;
        }
        match actor.note(id).timeout(DEADLINE).await {
            Ok(()) => outcomes.answered.push(id),
            Err(CallError::Rejected(_)) => outcomes.rejected.push(id),
            Err(_) => {}
        }
        assert!(began.elapsed() <= DEADLINE + LATENESS, "a call took {:?}", began.elapsed());
    }
}

/// A node that was declared dead in error still handles what has reached it. So there is one order only if that
/// cannot happen, and otherwise one for each node.
fn check_messages(outcomes: &[Outcomes], has_one_order: bool) {
    let (mut handled, mut latest) = (BTreeSet::new(), HashMap::new());
    for &((burst, number), node) in HANDLED.lock().unwrap().iter() {
        assert!(handled.insert((burst, number)), "{:?} was handled twice", (burst, number));
        let earlier = latest.insert((burst, (!has_one_order).then_some(node)), number);
        assert!(earlier < Some(number), "{:?} was handled after {earlier:?}", (burst, number));
    }
    assert!(!handled.is_empty());
    for Outcomes { answered, rejected } in outcomes {
        assert_eq!(answered.iter().find(|id| !handled.contains(id)), None, "answered, not handled");
        assert_eq!(rejected.iter().find(|id| handled.contains(id)), None, "rejected, but handled");
    }
}

/// A single instance gives each node a higher ticket than the node before, in two rounds.
async fn all_nodes_reach_one_actor(cluster: &SimulatedCluster, subject: Subject) {
    let nodes = cluster.nodes();
    if subject == Subject::Singleton {
        let actors = nodes.iter().flat_map(Node::actors);
        let instances = actors.filter(|it| it.kind == std::any::type_name::<Tickets>()).count();
        assert_eq!(instances, 1, "the singleton does not run once");
    }
    for key in 0..KEYS {
        let mut tickets = Vec::new();
        for node in nodes.iter().chain(&nodes) {
            let take = async || match subject.find(node, key).await {
                Some(actor) => actor.take().await.map_err(|error| error.to_string()),
                None => Err("the actor is not found".into()),
            };
            tickets.push(eventually(take).await);
        }
        assert!(
            tickets.is_sorted_by(|one, next| one < next),
            "there are two instances: {tickets:?}"
        );
    }
}
