//! The processes that run workflows and entities. The first starts with its node, and each further one when
//! it is needed. Each serves many.
//!
//! A node has a shared process for each core, and as many spare ones. Code that keeps ending its process
//! gets a spare one to itself, so that it harms no other code (FC-4).

use std::sync::{Arc, OnceLock};

use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use mobula_actors::{ActorRef, Fault};
use mobula_environments::{ActorProcess, IMPORT_TIMEOUT, Launch, StartError};
use mobula_node::Node;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::protocol::{Description, WorkerMsg};

/// How often a process is started before its workflows are stuck.
const STARTS_MAX: u32 = 3;
/// A further process is started once each running one has this many users.
const USERS_PER_PROCESS: usize = 8;

/// The code that a process imports.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct App {
    /// Files or names of modules.
    pub(crate) sources: Vec<String>,
    /// The folders in which modules are looked for first.
    pub(crate) folders: Vec<String>,
    /// What the first process has found there, so that later ones ignore edits of the files.
    pub(crate) snapshot: Option<ByteBuf>,
}

pub(crate) struct Pool {
    launch: Launch,
    app: App,
    slots: OnceLock<Slots>,
}

struct Slots {
    shared: Vec<Slot>,
    spare: Vec<Slot>,
    /// One for each spare slot that has no user.
    free_spares: Arc<Semaphore>,
    /// Held during a choice, so that two users do not take the same spare slot.
    choosing: Mutex<()>,
}

/// The place of one process. Each of its users holds a clone.
type Slot = Arc<Mutex<Option<Starting>>>;
type Starting = Shared<BoxFuture<'static, Result<ActorProcess<WorkerMsg>, StartError>>>;

/// One user's share of a process.
pub(super) struct ProcessLease {
    process: ActorProcess<WorkerMsg>,
    // The slot must be free before its permit is, so it is dropped first.
    _slot: Slot,
    spare: Option<OwnedSemaphorePermit>,
}

impl App {
    /// Starts a process to learn the kinds that its code declares. Each is a label of its node, so this
    /// runs before that node exists.
    pub(crate) async fn describe(&self, launch: &Launch) -> Result<Description, Fault> {
        let node = Node::local();
        let description = async {
            let process = ActorProcess::start(&node, launch.program(), self.clone()).await?;
            Ok::<_, Fault>(process.actor().call(WorkerMsg::Describe).timeout(IMPORT_TIMEOUT).await?)
        };
        let description = description.await;
        node.stop().await;
        description
    }
}

impl Pool {
    pub(crate) fn new(launch: Launch, app: App) -> Self {
        Self { launch, app, slots: OnceLock::new() }
    }

    /// Returns a share of a running process, which is a spare one if the code must run `alone`.
    pub(super) async fn lease(
        &self,
        node: Option<Node>,
        alone: bool,
    ) -> Result<ProcessLease, StartError> {
        let (slots, node) = {
            let node = node.ok_or(StartError::Stopping)?;
            // Those who wait here must not keep the node alive.
            (self.slots.get_or_init(|| Slots::of(&node)), node.downgrade())
        };
        let (slot, spare) = if alone {
            let permit = slots.free_spares.clone().acquire_owned().await.ok();
            (slots.choose(&slots.spare, 1), permit)
        } else {
            (slots.choose(&slots.shared, USERS_PER_PROCESS), None)
        };
        let starting = self.process_in(&slot, node.upgrade());
        Ok(ProcessLease { process: starting.await?, _slot: slot, spare })
    }

    /// Starts a process in the slot, unless one runs or starts there.
    fn process_in(&self, slot: &Slot, node: Option<Node>) -> Starting {
        let mut slot = slot.lock();
        slot.take_if(|starting| match starting.clone().now_or_never() {
            Some(Ok(process)) => process.has_ended(),
            Some(Err(_)) => true,
            None => false,
        });
        let starting = slot.get_or_insert_with(|| {
            // In a task, since the workflows that wait for it may leave memory.
            let task = tokio::spawn(start(node, self.launch.clone(), self.app.clone()));
            task.map(|started| started.unwrap_or(Err(StartError::Stopping))).boxed().shared()
        });
        starting.clone()
    }
}

impl Slots {
    fn of(node: &Node) -> Self {
        let cpu_milli = node.members().first().map_or(0, |own| own.cpu_milli.0);
        let cores = (cpu_milli as usize).div_ceil(1_000).max(1);
        let slots = || (0..cores).map(|_| Slot::default()).collect();
        let free_spares = Arc::new(Semaphore::new(cores));
        Self { shared: slots(), spare: slots(), free_spares, choosing: Mutex::default() }
    }

    /// Returns the first slot with fewer than `users_max` users, or else the one with the fewest. Filling
    /// the slots in order spares a quiet node most of its processes.
    fn choose(&self, slots: &[Slot], users_max: usize) -> Slot {
        let _choosing = self.choosing.lock();
        // The pool holds one of the references itself.
        let users = |slot: &&Slot| Arc::strong_count(slot) - 1;
        let with_room = slots.iter().find(|slot| users(slot) < users_max);
        with_room.or_else(|| slots.iter().min_by_key(users)).cloned().unwrap_or_default()
    }
}

impl ProcessLease {
    pub(super) fn actor(&self) -> &ActorRef<WorkerMsg> {
        self.process.actor()
    }

    /// Waits until the process has ended.
    pub(super) async fn ended(&self) {
        self.process.ended().await;
    }

    pub(super) fn is_spare(&self) -> bool {
        self.spare.is_some()
    }
}

async fn start(
    node: Option<Node>,
    launch: Launch,
    app: App,
) -> Result<ActorProcess<WorkerMsg>, StartError> {
    let node = node.ok_or(StartError::Stopping)?;
    let program = launch.with_socket_of(&node).await.program();
    let mut starts = 0;
    loop {
        starts += 1;
        let why = match ActorProcess::start(&node, program.clone(), app.clone()).await {
            Err(StartError::Failed(why)) => why,
            started => return started,
        };
        tracing::error!(target: "mobula::durable", "a process for workflows did not start: {why}");
        if starts == STARTS_MAX {
            // The last line of a traceback is the exception.
            return Err(StartError::Failed(why.lines().last().unwrap_or_default().to_owned()));
        }
    }
}
