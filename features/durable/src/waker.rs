//! Activates the actors for which the journal has work.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use mobula_actors::id::NodeId;
use mobula_keyed::journal::Journals;
use mobula_keyed::limits::VIEW_INTERVAL;
use mobula_keyed::sharding::{Directory, shard_of};
use mobula_node::{Node, WeakNode};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::sleep;

use crate::changes::Changes;
use crate::codec::Name;
use crate::host::HostsByKind;
use crate::runtime::{Runtime, label};
use crate::time::Millis;

/// The number of actors of one kind that a scan activates before it waits for the database to catch up.
const WAVE: usize = 128;
/// The number of names in one message.
const NAMES_MAX: usize = 1_024;

/// Scans for work whenever there may be some. Kinds without work cost no query.
pub(crate) async fn scan(
    runtime: Arc<Runtime>,
    hosts: Arc<HostsByKind>,
    keyed: Arc<Journals>,
    mut changes: Changes,
) {
    if hosts.is_empty() && keyed.hosts().is_empty() {
        return;
    }
    // This node may have the code that stuck actors and messages were waiting for.
    runtime.offer_set_aside(hosts.keys()).await;
    let hosts = hosts.iter().map(|(kind, host)| {
        let host = host.clone();
        (kind.clone(), Arc::new(move |name: &str| host.wake(name)) as Wake)
    });
    let keyed = keyed
        .hosts()
        .into_iter()
        .map(|(kind, host)| (kind, Arc::new(move |key: &str| host.wake(key)) as Wake));
    let hosts = hosts.chain(keyed).collect();
    let mut scan = Scan { runtime, hosts, tasks: JoinSet::new(), waking: HashMap::new() };
    let mut has_new_keys = true;
    loop {
        if has_new_keys {
            scan.wake_stuck().await;
        }
        has_new_keys = changes.next(scan.wake_due().await).await;
    }
}

/// Wakes an actor of one kind, and returns whether it had to be activated.
type Wake = Arc<dyn Fn(&str) -> bool + Send + Sync>;

struct Scan {
    runtime: Arc<Runtime>,
    hosts: BTreeMap<String, Wake>,
    /// Each kind is woken by a task of its own, so that a long backlog holds up no other kind.
    tasks: JoinSet<()>,
    /// The tasks that wake due actors, by their kind.
    waking: HashMap<String, AbortHandle>,
}

impl Scan {
    async fn wake_stuck(&mut self) {
        for (kind, names) in self.runtime.stuck().await {
            self.wake(&kind, names);
        }
    }

    /// Wakes the actors that are due, and returns when there is work again.
    async fn wake_due(&mut self) -> Option<Millis> {
        while self.tasks.try_join_next().is_some() {}
        self.waking.retain(|_, task| !task.is_finished());
        // In this order, no timer falls between the queries.
        let horizon = self.runtime.clock.horizon();
        let mut times = self.runtime.next_due(horizon).await;
        times.retain(|(kind, ..)| self.hosts.contains_key(kind));
        let due = times.iter().filter(|(_, first, _)| *first <= horizon).map(|(kind, ..)| kind);
        for kind in due.collect::<BTreeSet<_>>() {
            if !self.waking.contains_key(kind) {
                let names = self.runtime.due(kind).await;
                let task = self.wake(kind, names);
                self.waking.extend(task.map(|task| (kind.clone(), task)));
            }
        }
        let later = times.iter().filter_map(|(.., later)| *later).min();
        if self.waking.is_empty() { later } else { Some(0) }
    }

    fn wake(&mut self, kind: &str, names: Vec<String>) -> Option<AbortHandle> {
        let host = self.hosts.get(kind).filter(|_| !names.is_empty())?;
        Some(self.tasks.spawn(wake_all(self.runtime.clone(), host.clone(), names)))
    }
}

async fn wake_all(runtime: Arc<Runtime>, wake: Wake, names: Vec<String>) {
    let mut activated = 0;
    for name in names {
        activated += usize::from(wake(&name));
        if activated == WAVE {
            activated = 0;
            sleep(VIEW_INTERVAL).await;
            runtime.committer.execute(Vec::new()).await;
        }
    }
}

/// Notifies the owners of actors for which this node has stored messages.
pub(crate) async fn notify(
    runtime: Arc<Runtime>,
    node: WeakNode,
    send: fn(&Node, NodeId, Vec<Name>),
) {
    loop {
        let actors = runtime.next_wakes().await;
        let Some(node) = node.upgrade() else { return };
        let mut by_owner = BTreeMap::<_, Vec<_>>::new();
        for actor in actors {
            if let Some(owner) =
                Directory::of(&node, &label(&actor.kind)).view().owner(shard_of(&actor.name))
            {
                by_owner.entry(owner).or_default().push(actor);
            }
        }
        for (owner, actors) in by_owner {
            actors.chunks(NAMES_MAX).for_each(|actors| send(&node, owner, actors.to_vec()));
        }
        drop(node);
        // Keeps the rate far below the limit for messages between services.
        sleep(Duration::from_millis(1)).await;
    }
}
