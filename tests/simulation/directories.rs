//! Names, groups, topics and presences under faults that overlap. Once these have ended, all nodes agree.

use std::collections::{BTreeSet, HashMap};
use std::sync::Mutex;
use std::time::Duration;

use mobula::actors::id::NodeId;
use mobula::cluster::Singleton;
use mobula::prelude::*;
use mobula::testing::{Disturbance, SimulatedCluster, Simulation};
use tokio::time::sleep;

use crate::ledger::{Books, Ledger, Losses};
use crate::{MILD, add_nodes};

/// The publisher of a message, and its number there.
type News = (NodeId, u64);

/// What the subscriber on each node has received. Each run has a process, and so a list, of its own.
static RECEIVED: Mutex<Vec<(NodeId, News)>> = Mutex::new(Vec::new());
/// The nodes that believe that they hold the singleton, also if they have ended since.
static LEADERS: Mutex<BTreeSet<NodeId>> = Mutex::new(BTreeSet::new());

#[derive(Clone, Serialize, Deserialize)]
struct Resident(NodeId);

#[mobula::actor(kind = "test.resident")]
impl Resident {
    pub fn home(&self) -> NodeId {
        self.0
    }
}

#[test]
fn all_nodes_agree_after_all_faults() {
    Simulation::new().seeds(0..8).run(async |cluster| {
        disturb(cluster, Disturbance::ALL).await;
        check_order(|earlier, later| earlier < later);
    });
}

#[test]
fn a_subscriber_misses_nothing_if_no_node_is_lost() {
    Simulation::new().seeds(0..4).repeat_first(0).run(async |cluster| {
        disturb(cluster, MILD).await;
        check_order(|earlier, later| earlier + 1 == later);
    });
}

async fn disturb(cluster: &SimulatedCluster, kinds: &[Disturbance]) {
    let program = Books::USUAL.program(|node| node).then(move_in);
    add_nodes(cluster, 3 + cluster.random_below(3) as usize, &program).await;
    let faults = cluster.disturb(kinds, Duration::from_secs(25));
    Ledger::open(cluster, Books::USUAL).await.audit(Losses::under(kinds), faults).await;
    let before = RECEIVED.lock().unwrap().len();
    sleep(Duration::from_secs(5)).await;

    let living = BTreeSet::from_iter(cluster.nodes().iter().filter_map(Node::id));
    assert_eq!(LEADERS.lock().unwrap().intersection(&living).count(), 1, "the number of leaders");
    for node in cluster.nodes() {
        let mut members = BTreeSet::new();
        for member in node.group::<ResidentMsg>("residents").unwrap().members() {
            assert!(members.insert(member.home().await.unwrap()));
        }
        assert_eq!(members, living, "the members of the group");
        for other in &living {
            let named = node.lookup::<ResidentMsg>(&other.to_string()).await.unwrap();
            assert_eq!(named.home().await, Ok(*other), "the holder of a name");
        }
        let presence = node.topic::<News>("news").unwrap().presence::<NodeId>().await.unwrap();
        let present = BTreeSet::from_iter(presence.list().into_iter().map(|entry| entry.value));
        assert_eq!(present, living, "the entries of the presence");
        let recent = RECEIVED.lock().unwrap()[before..].to_vec();
        let heard = recent.iter().filter(|(subscriber, _)| Some(*subscriber) == node.id());
        assert_eq!(BTreeSet::from_iter(heard.map(|(_, news)| news.0)), living, "the publishers");
    }
}

/// Enters the node in all directories, and leaves tasks behind that end with it.
async fn move_in(node: Node) -> Result<(), Fault> {
    let me = node.id().unwrap();
    let resident = node.spawn(Resident::spec(Resident(me))).await?;
    node.group("residents")?.join(&resident)?;
    node.register(&me.to_string(), &resident).await?;
    let topic = node.topic::<News>("news")?;
    let (mut news, entry) = (topic.stream().await?, topic.presence().await?.join("resident", me)?);
    tokio::spawn(async move {
        let _entry = entry;
        while let Some(next) = news.next().await {
            RECEIVED.lock().unwrap().extend(next.ok().map(|news| (me, news)));
        }
    });
    tokio::spawn(async move {
        let mut number = 0;
        loop {
            number += u64::from(topic.publish((me, number)).await.is_ok());
            sleep(Duration::from_millis(200)).await;
        }
    });
    tokio::spawn(async move {
        while let Ok(role) = Singleton::new("leader").claim(&node, &resident).await {
            LEADERS.lock().unwrap().insert(me);
            role.ended().await;
            LEADERS.lock().unwrap().remove(&me);
        }
    });
    Ok(())
}

fn check_order(may_follow: fn(u64, u64) -> bool) {
    let mut latest = HashMap::new();
    for &(subscriber, (publisher, number)) in RECEIVED.lock().unwrap().iter() {
        if let Some(earlier) = latest.insert((subscriber, publisher), number) {
            assert!(may_follow(earlier, number), "{subscriber} got {number} after {earlier}");
        }
    }
}
