//! Starts Python workers, and keeps them between leases.

use std::env;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;

use mobula_actors::demand::DeviceShare;
use mobula_actors::id::ActorId;
use mobula_actors::{ActorRef, Fault, SpawnBoxed};
use parking_lot::Mutex;
use tokio::process::Command;
use tokio::runtime::Handle;
use tokio::sync::SetOnce;
use tokio::time::{Instant, sleep};

use super::frames::Notice;
use super::outbox::Loaded;
use super::worker::Worker;
use crate::host::Grant;
use crate::limits::{READ_TIMEOUT, WORKER_IDLE};
use crate::owner::Owner;
use crate::protocol::JobMsg;

/// The working directory is taken off the path, so that its files cannot replace the package.
const PROGRAM: &str = "import sys; sys.path = [p for p in sys.path if p]; \
                       from mobula.tasks.worker import main; main()";
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct Pool {
    interpreter: PathBuf,
    owner: Arc<SetOnce<Arc<Owner>>>,
    idle: Mutex<Vec<Idle>>,
}

struct Idle {
    worker: Worker,
    key: Key,
    since: Instant,
}

/// The job and the number of threads, which a process cannot change later.
type Key = (ActorId, u32);

impl Pool {
    pub(super) fn new(interpreter: PathBuf, owner: Arc<SetOnce<Arc<Owner>>>) -> Self {
        Self { interpreter, owner, idle: Mutex::default() }
    }

    pub(super) async fn take(&self, grant: &Grant) -> Result<Worker, Fault> {
        if let Some(worker) = key(grant).and_then(|key| self.take_idle(key, grant.memory_bytes)) {
            return Ok(worker);
        }
        let job = grant.terms.job.as_ref().ok_or_else(|| Fault::new("the lease has no driver"))?;
        let owner = self.owner.wait().await.clone();
        let worker = Worker::start(self.command(grant), owner, job.clone()).map_err(|why| {
            Fault::new(format!("cannot start {}: {why}", self.interpreter.display()))
        })?;
        let setup = job.call(JobMsg::Setup).within(READ_TIMEOUT).await?;
        worker.outbox.send(Notice::Setup, 0, [Loaded::load(&grant.store, setup).await?]);
        Ok(worker)
    }

    pub(super) fn give_back(self: &Arc<Self>, grant: &Grant, worker: Worker) {
        let Some(key) = key(grant) else { return };
        let since = Instant::now();
        self.idle.lock().push(Idle { worker, key, since });
        Handle::current().spawn_boxed(sweep(Arc::downgrade(self), since));
    }

    fn take_idle(&self, key: Key, limit_bytes: u64) -> Option<Worker> {
        // A task must not be killed for the memory that earlier ones have left in use.
        let is_lean =
            |worker: &Worker| limit_bytes == 0 || worker.memory_bytes() < Some(limit_bytes / 2);
        let mut idle = self.idle.lock();
        let newest = idle
            .iter()
            .rposition(|idle| idle.key == key && idle.is_usable() && is_lean(&idle.worker))?;
        Some(idle.remove(newest).worker)
    }

    fn command(&self, grant: &Grant) -> Command {
        let mut command = Command::new(&self.interpreter);
        // `-u` also keeps C code from buffering its output.
        command.args(["-u", "-c", PROGRAM]);
        // Otherwise the numerical libraries of every worker start one thread for each core.
        if env::var_os("OMP_NUM_THREADS").is_none() {
            command.env("OMP_NUM_THREADS", threads(grant).to_string());
        }
        command.envs(grant.device.map(|gpu| ("CUDA_VISIBLE_DEVICES", visible_name(gpu))));
        command
    }
}

impl Idle {
    fn is_usable(&self) -> bool {
        !self.worker.events.is_closed() && self.since.elapsed() < WORKER_IDLE
    }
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
    let job = grant.terms.job.as_ref().map(ActorRef::id).filter(|_| grant.device.is_none())?;
    Some((job, threads(grant)))
}

fn threads(grant: &Grant) -> u32 {
    (grant.cpu_milli / 1_000).max(1)
}

/// The name of a GPU among those that this node sees.
fn visible_name(gpu: DeviceShare) -> String {
    match env::var("CUDA_VISIBLE_DEVICES") {
        Ok(names) => names.split(',').nth(gpu.ordinal as usize).unwrap_or_default().trim().into(),
        Err(_) => gpu.ordinal.to_string(),
    }
}
