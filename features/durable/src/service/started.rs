//! Starts the service on a node, and ends its background tasks with the node.

use std::fs::File;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use futures::FutureExt;
use mobula_actors::{Fault, SpawnBoxed};
use mobula_keyed::journal::Journals;
use mobula_keyed::limits::VIEW_INTERVAL;
use mobula_keyed::sharding::Directory;
use mobula_node::{Node, Standing, WeakNode, extension};
use tokio::runtime::Handle;
use tokio::task::JoinSet;

use super::{Durable, NoNode};
use crate::changes::Changes;
use crate::context::Context;
use crate::error::JournalError;
use crate::exclusive::Authority;
use crate::host::{Host, HostsByKind};
use crate::inbox::{Asker, Question};
use crate::keyed::KeyStore;
use crate::projection::sweep::Sweeper;
use crate::runtime::{Runtime, label};
use crate::sink::KIND_PREFIX;
use crate::store::sql;
use crate::tree::Trees;
use crate::witness::Witness;
use crate::{host, upkeep, waker};

/// The start of the label that names the journal of a node.
pub(crate) const JOURNAL_LABEL: &str = "journal:";
/// How long another node may take to show that it reaches the database.
const QUESTION_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause between two attempts to reach a database that was away at the start.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

pub(super) struct Started {
    pub(super) runtime: Arc<Runtime>,
    pub(super) witness: Arc<Witness>,
    /// The nodes that have this journal.
    pub(super) directory: Arc<Directory>,
    pub(super) hosts: Arc<HostsByKind>,
    pub(super) trees: Trees,
    /// The stuck actors of the whole journal, or 0 if another node counts them.
    pub(super) stuck: Arc<AtomicU64>,
    /// Keyed actors can begin to use it as long as this exists.
    _keys: Arc<KeyStore>,
}

impl Started {
    pub(super) async fn new(durable: &Durable, node: &Node) -> Result<Self, Fault> {
        let (lock, witness) = prepare(durable).await?;
        let keyed_kinds = durable.journal.keyed_kinds().await?;
        let label = durable.journal_label().unwrap_or_default();
        extension::joined(node).await;
        check_journals(node, &label, boot_of(node))?;
        let context = Context::new(Some(node), durable.states.clone());
        let mut runtime = Runtime::new(durable.journal.clone(), context, durable.clock);
        runtime.scan_interval = durable.scan_interval;
        runtime.backlogs.max = durable.sink_backlog;
        runtime.projections = host::projections(&durable.hosts);
        let (runtime, directory) = (Arc::new(runtime), Directory::of(node, &label));
        durable.hosts.iter().try_for_each(|host| host.start(&runtime, Some(node)))?;
        let authority = Authority::new(runtime.clone(), label.clone(), durable.lease_duration);
        extension::set_authority(node, Arc::new(authority));
        let trees = Trees::new(runtime.clone(), directory.clone());
        let by_kind = durable.hosts.iter().map(|host| (host.kind().to_owned(), host.clone()));
        let (witness, hosts) = (Arc::new(witness), Arc::new(by_kind.collect()));
        let _keys = KeyStore::open(&runtime, node, keyed_kinds);
        let started =
            Self { runtime, witness, directory, hosts, trees, stuck: Arc::default(), _keys };
        let hosts = durable.hosts.clone();
        let guard = Guard { _tasks: started.spawn_tasks(&hosts, node), label, hosts, _lock: lock };
        Handle::current().spawn_boxed(guard.hold(started.directory.clone()));
        Ok(started)
    }

    fn spawn_tasks(&self, hosts: &[Arc<dyn Host>], node: &Node) -> JoinSet<()> {
        let (runtime, mut tasks) = (&self.runtime, JoinSet::new());
        let keyed = Journals::of(extension::engine(node));
        // This node gets new keys only when the nodes of the journal change.
        let changes = Changes::new(runtime.clone(), std::slice::from_ref(&self.directory));
        let scan = waker::scan(runtime.clone(), self.hosts.clone(), keyed.clone(), changes);
        // The work that continues now may need tasks, services or other parts of the node.
        tasks.spawn(extension::started(node).then(|()| scan));
        let changes = Changes::new(runtime.clone(), std::slice::from_ref(&self.directory));
        tasks.spawn(crate::keyed::find_stranded(keyed.clone(), changes));
        for host in hosts {
            if let Some(entities) = host.projects() {
                let kinds = [host.kind(), entities].map(str::to_owned);
                let directories = kinds.each_ref().map(|kind| Directory::of(node, &label(kind)));
                let sweeper = Sweeper { runtime: runtime.clone(), kinds, directories };
                tasks.spawn(extension::started(node).then(|()| sweeper.run()));
            }
        }
        tasks.spawn(waker::notify(runtime.clone(), node.downgrade(), Durable::send_wake));
        tasks.spawn(upkeep::announce_commits(runtime.clone(), self.witness.clone()));
        tasks.spawn(upkeep::expire_answers(runtime.clone()));
        tasks.spawn(upkeep::watch_erasures(runtime.clone(), keyed.clone()));
        tasks.spawn(upkeep::watch_losses(runtime.clone(), hosts.to_vec(), keyed));
        tasks.spawn(upkeep::count_stuck(
            runtime.clone(),
            self.directory.clone(),
            self.stuck.clone(),
        ));
        tasks.spawn(upkeep::watch_clock(runtime.clone()));
        tasks
    }
}

/// Fails if other nodes can use the database, and this one cannot.
///
/// A node that alone cannot use it has a wrong setting, and would hold up its share of the workflows.
pub(super) async fn compare_with_others(
    durable: &Durable,
    node: &WeakNode,
) -> Result<(), JournalError> {
    let (asker, question) = (Asker(node.clone()), Question::HasKind(String::new()));
    let asked = tokio::time::timeout(QUESTION_TIMEOUT, asker.ask::<bool>(&question)).await;
    match asked {
        // The database may have returned just now.
        Ok(Ok(_)) => durable.journal.identify(false).await,
        _ => Ok(()),
    }
}

/// Starts the service of a node that has started while the database was away.
pub(super) async fn when_available(weak: WeakNode) {
    let Some(started) = weak.upgrade().map(|node| extension::started(&node)) else { return };
    started.await;
    let mut has_label = false;
    while let Some(durable) = weak.upgrade().and_then(|node| node.extension::<Durable>()) {
        let start = async {
            durable.journal.identify(false).await?;
            let node = weak.upgrade().ok_or(NoNode)?;
            let label = durable.journal_label().unwrap_or_default();
            // The label of another journal would stop the nodes that are younger than this one.
            check_journals(&node, &label, u64::MAX)?;
            if !std::mem::replace(&mut has_label, true) {
                extension::add_label(&node, label);
            }
            Started::new(&durable, &node).await
        };
        let problem = match start.await {
            Ok(started) => {
                durable.started.get_or_init(|| started);
                return tracing::info!(target: "mobula::durable", "the journal is available");
            }
            Err::<_, Fault>(problem) => problem.to_string(),
        };
        if durable.delay.lock().replace(problem.clone()).as_ref() != Some(&problem) {
            tracing::error!(target: "mobula::durable", problem, "entities, workflows and streams wait for the journal");
        }
        if let Err(error) = compare_with_others(&durable, &weak).await {
            tracing::error!(target: "mobula::durable", %error, "this node stops, because only the others can use the journal");
            return weak.upgrade().iter().for_each(|node| _ = node.request_shutdown());
        }
        drop(durable);
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// Locks, migrates and checks the journal.
async fn prepare(
    Durable { journal, witness_file, hosts, .. }: &Durable,
) -> Result<(Option<File>, Witness), Fault> {
    let lock = journal.lock().await?;
    journal.migrate().await?;
    let witness = Witness::check(journal, witness_file.clone()).await?;
    // Effects and rebuilds for other names are refused.
    let named =
        hosts.iter().filter(|it| it.kind().starts_with(KIND_PREFIX) || it.projects().is_some());
    let register = "INSERT INTO mobula_meta VALUES ($1, '') ON CONFLICT DO NOTHING";
    journal.execute(named.map(|host| sql!(register, host.kind())).collect()).await?;
    if lock.is_some() {
        // The lock proves that all earlier holders have ended.
        journal
            .execute(vec![sql!("DELETE FROM mobula_lease"), sql!("DELETE FROM mobula_permit")])
            .await?;
    }
    Ok((lock, witness))
}

/// Owns the background tasks and the lock of the journal as long as the node runs.
struct Guard {
    label: String,
    hosts: Vec<Arc<dyn Host>>,
    _tasks: JoinSet<()>,
    _lock: Option<File>,
}

impl Guard {
    async fn hold(self, directory: Arc<Directory>) {
        while let Some(checked) =
            directory.node().map(|node| check_journals(&node, &self.label, boot_of(&node)))
        {
            if let Err(fault) = checked {
                tracing::error!(target: "mobula::durable", %fault, "this node stops running entities and workflows");
                let keyed = directory.node().map(|node| Journals::of(extension::engine(&node)));
                keyed.iter().flat_map(|it| it.hosts().into_values()).for_each(|host| host.abort());
                break;
            }
            tokio::time::sleep(2 * VIEW_INTERVAL).await;
        }
        self.hosts.iter().for_each(|host| host.abort());
    }
}

/// Keys would be spread over different databases if nodes disagreed. The nodes that started up to `boot` prevail.
fn check_journals(node: &Node, own: &str, boot: u64) -> Result<(), Fault> {
    let is_foreign = |label: &String| label.starts_with(JOURNAL_LABEL) && label != own;
    let mut older = node
        .members()
        .into_iter()
        .filter(|member| member.standing != Standing::Gone && member.node.boot <= boot);
    match older.find(|member| member.labels.iter().any(is_foreign)) {
        Some(other) => Err(Fault::new(format!(
            "node {} uses another journal: give all nodes the same PostgreSQL database, or only one node an SQLite file",
            other.node
        ))),
        None => Ok(()),
    }
}

fn boot_of(node: &Node) -> u64 {
    node.id().map_or(0, |id| id.boot)
}
