//! Starts Python workers, and keeps them between leases.

use std::collections::HashMap;
use std::fmt::Display;
use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use mobula_actors::demand::Share;
use mobula_actors::id::ActorId;
use mobula_actors::{ActorRef, Fault, SpawnBoxed};
use mobula_environments::{Installed, Launch, Template, Work, Worker as Process};
use mobula_node::Node;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{OnceCell, SetOnce};
use tokio::time::{Instant, sleep};

use super::frames::{HAS_CHANNELS, Notice};
use super::job::environment_of;
use super::outbox::Loaded;
use super::template::Templates;
use super::worker::{Streams, Worker};
use crate::error::TaskError;
use crate::host::Grant;
use crate::limits::{READ_TIMEOUT, WORKER_IDLE};
use crate::owner::Owner;
use crate::protocol::JobMsg;

const TEMPLATE: &str = "mobula._tasks.template:main";
const WORKER: &str = "mobula._tasks.worker:main";
/// The owner of a process that has no task.
const NO_OWNER: &str = "worker";
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) struct Pool {
    owner: Arc<SetOnce<Arc<Owner>>>,
    idle: Mutex<Vec<Idle>>,
    /// The environment of each job, for as long as it has workers.
    installed: Mutex<HashMap<ActorId, Weak<OnceCell<Installed>>>>,
    templates: Templates,
}

struct Idle {
    worker: Worker,
    key: Key,
    since: Instant,
}

/// The job and the number of threads, which a process cannot change later.
type Key = (ActorId, u32);

impl Pool {
    pub(crate) fn new(owner: Arc<SetOnce<Arc<Owner>>>) -> Self {
        Self {
            owner,
            idle: Mutex::default(),
            installed: Mutex::default(),
            templates: Templates::default(),
        }
    }

    pub(crate) async fn take(&self, grant: &Grant) -> Result<Worker, TaskError> {
        if let Some(worker) = key(grant).and_then(|key| self.take_idle(key, grant.memory_bytes)) {
            return Ok(worker);
        }
        let here = |why: &dyn Display| format!("node {}: {why}", grant.node_name());
        let rejected = |why: &dyn Display| TaskError::rejected("in Python", here(why));
        let job = grant.terms.job.as_ref().ok_or_else(|| rejected(&"the lease has no driver"))?;
        let node = grant.node.upgrade().ok_or(TaskError::Stopped)?;
        let installed = self.installed(job.id());
        let install = async || {
            let environment = environment_of(job).await.map_err(|why| rejected(&why))?;
            environment.install(&node, None).await.map_err(|why| TaskError::Environment(here(&why)))
        };
        let environment = installed.get_or_try_init(install).await?;
        self.start(&node, grant, job, environment, installed.clone())
            .await
            .map_err(|why| rejected(&why))
    }

    pub(crate) fn give_back(self: &Arc<Self>, grant: &Grant, worker: Worker) {
        let Some(key) = key(grant) else { return };
        worker.process.set_purpose(Work::Idle, NO_OWNER);
        let since = Instant::now();
        self.idle.lock().push(Idle { worker, key, since });
        Handle::current().spawn_boxed(sweep(Arc::downgrade(self), since));
    }

    fn take_idle(&self, key: Key, limit_bytes: u64) -> Option<Worker> {
        // A task must not be killed for the memory that earlier tasks have left in use.
        let is_lean = |worker: &Worker| {
            limit_bytes == 0
                || worker.process.measured().is_some_and(|it| it.memory_bytes() < limit_bytes / 2)
        };
        let mut idle = self.idle.lock();
        let newest = idle
            .iter()
            .rposition(|idle| idle.key == key && idle.is_usable() && is_lean(&idle.worker))?;
        Some(idle.remove(newest).worker)
    }

    fn installed(&self, job: ActorId) -> Arc<OnceCell<Installed>> {
        let mut all = self.installed.lock();
        all.retain(|_, installed| installed.strong_count() > 0);
        let installed = all.get(&job).and_then(Weak::upgrade).unwrap_or_default();
        all.insert(job, Arc::downgrade(&installed));
        installed
    }

    async fn start(
        &self,
        node: &Node,
        grant: &Grant,
        job: &ActorRef<JobMsg>,
        installed: &Installed,
        needs: Arc<OnceCell<Installed>>,
    ) -> Result<Worker, Fault> {
        let owner = self.owner.wait().await.clone();
        // A template has one thread for its libraries and no device, and its forks share their memory.
        let is_plain =
            grant.cpu_milli <= 1_000 && grant.devices.is_empty() && grant.memory_bytes == 0;
        let template = is_plain.then(|| self.templates.for_start(&owner, job, needs.clone()));
        let process = launch(node, grant, installed, template.flatten()).await.map_err(|why| {
            let interpreter = installed.interpreter.clone().unwrap_or_default();
            Fault::new(format!("cannot start {}: {why}", interpreter.display()))
        })?;
        let worker = Worker::new(owner, grant, job.clone(), process, needs);
        let setup = job.call(JobMsg::Setup).timeout(READ_TIMEOUT).await?;
        let setup = Loaded::load(&grant.store, setup).await?;
        worker.outbox.send(Notice::Setup, HAS_CHANNELS.into(), [setup]);
        Ok(worker)
    }
}

impl Idle {
    fn is_usable(&self) -> bool {
        !self.worker.events.is_closed() && self.since.elapsed() < WORKER_IDLE
    }
}

async fn launch(
    node: &Node,
    grant: &Grant,
    installed: &Installed,
    template: Option<Arc<Template>>,
) -> io::Result<(Process, Streams)> {
    if let Some(template) = template {
        let (ours, theirs) = Streams::new()?;
        match template.fork(node, &describe(installed, TEMPLATE), theirs).await {
            Ok(forked) => return Ok((forked, ours)),
            Err(error) => tracing::debug!(target: "mobula::tasks", %error, "cannot fork a worker"),
        }
    }
    let (ours, theirs) = Streams::new()?;
    // Even without a core of its own, its libraries must not start a thread for each core.
    let share = Share { cpu_milli: grant.cpu_milli.max(1), memory_bytes: grant.memory_bytes };
    let launch = describe(installed, WORKER);
    Ok((Process::start(node, &launch, share, grant.devices.clone(), theirs).await?, ours))
}

/// Removes unusable workers for as long as the one that came back at `since` is idle.
async fn sweep(pool: Weak<Pool>, since: Instant) {
    loop {
        sleep(SWEEP_INTERVAL).await;
        let Some(pool) = pool.upgrade() else { return };
        let mut idle = pool.idle.lock();
        idle.retain(Idle::is_usable);
        if idle.iter().all(|idle| idle.since != since) {
            return;
        }
    }
}

/// `None` for a worker with a GPU, whose memory is freed only when its process ends.
fn key(grant: &Grant) -> Option<Key> {
    let job = grant.terms.job.as_ref().map(ActorRef::id).filter(|_| grant.devices.is_empty())?;
    Some((job, grant.cpu_milli.max(1).div_ceil(1_000)))
}

fn describe(installed: &Installed, entry: &str) -> Launch {
    let interpreter = installed.interpreter.clone().unwrap_or_default();
    Launch::new(&interpreter, entry, Work::Idle, NO_OWNER).within(installed)
}
