//! Supervises Python actors on the node of their creator, for as long as it has a handle to one of
//! them.
//!
//! The supervisor restarts its children as any other does. This module watches its events, and
//! publishes to the handles of each child either where it runs or why it has ended for good.
//!
//! Invariants:
//! - **TA-1** A child that has ended for good is deleted from its supervisor, so the restart of a
//!   sibling does not bring it back.
//! - **TA-2** When one member of a group ends for good, all do.
//! - **TA-3** An exception in the first constructor of a child ends the supervisor with all
//!   children.
//! - **TA-4** The creator's wait for the constructor keeps an actor alive. For one of `mobula.ray`, that wait
//!   ends with the first crash, because its restarts may have no limit.

use std::mem::DropGuard;
use std::sync::Arc;

use futures::future::join_all;
use mobula_actors::demand::Mark;
use mobula_actors::id::Epoch;
use mobula_actors::{Exit, SpawnBoxed};
use mobula_node::{WeakNode, extension};
use mobula_supervision::{Event, Hook, Tree};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::watch;

use super::address::STOP_TIMEOUT;
use super::blueprint::{Blueprint, Rules, Wanted};
use super::run::Origin;
use super::service::ActorService;
use crate::error::TaskError;
use crate::owner::Owner;
use crate::owner::cell::{Publisher, Source};
use crate::owner::handle::Input;
use crate::owner::placing::describe;
use crate::protocol::{Ending, LAST_HANDLE, LeaseMsg, MAY_COME_BACK, Referent, Supervised};
use crate::stats::{Phase, Progress};

/// Starts a supervisor, and returns a source for each child. It stops when all of them are dropped.
pub(crate) fn start(owner: Arc<Owner>, rules: Rules, wanted: Vec<Wanted>) -> Vec<Arc<Source>> {
    Source::spawn_several(wanted.len(), |locations| {
        let supervisor = AttachedSupervisor::new(owner, rules, wanted, &locations);
        let locations = Locations(locations);
        async move {
            let killed = join_all(locations.0.iter().map(Publisher::cancelled));
            let error = tokio::select! {
                Err(error) = supervisor.run(&locations.0) => error,
                _ = killed => return,
            };
            supervisor.owner.record_refusal(&error);
            locations.fail(&error);
        }
    })
}

/// Where the children are published. Weak handles outlast this, and learn from it that they have ended.
struct Locations(Vec<Publisher>);

/// A supervisor and its children. Dropping it releases their reservation, if they have one.
struct AttachedSupervisor {
    owner: Arc<Owner>,
    rules: Rules,
    wanted: Vec<Wanted>,
    ends: Arc<ChildEnds>,
}

/// What the supervisor has reported about the ends of its children.
struct ChildEnds {
    /// For each child, why it has ended for good.
    causes: Vec<watch::Sender<Option<String>>>,
    /// The cause to report if the supervisor gives up because of too many restarts.
    last_crash: Mutex<Option<String>>,
    /// For each child, its present run.
    runs: Mutex<Vec<Option<Epoch>>>,
    /// For each child, the last run that was asked to follow another child that has moved.
    moves: Vec<watch::Sender<Epoch>>,
    /// Whether the children end and move together.
    is_group: bool,
    /// For each child, what its callers see.
    locations: Vec<Source>,
}

impl AttachedSupervisor {
    fn new(owner: Arc<Owner>, rules: Rules, wanted: Vec<Wanted>, locations: &[Publisher]) -> Self {
        let ends = Arc::new(ChildEnds {
            causes: wanted.iter().map(|_| watch::Sender::default()).collect(),
            last_crash: Mutex::default(),
            is_group: rules.is_group,
            locations: locations.iter().map(Publisher::reader).collect(),
            runs: Mutex::new(vec![None; wanted.len()]),
            moves: wanted.iter().map(|_| watch::Sender::default()).collect(),
        });
        Self { owner, rules, wanted, ends }
    }

    /// Returns when each child has ended, or with an error that ends all of them.
    async fn run(&self, locations: &[Publisher]) -> Result<(), TaskError> {
        let stats = self.wanted.iter().map(|wanted| wanted.plan.stats.clone());
        let mut progress: Vec<_> =
            stats.map(|stats| Progress::new(stats, Phase::Arguments)).collect();
        let blueprint = self.blueprint().await?;
        for (wanted, progress) in self.wanted.iter().zip(&mut progress) {
            let demand = describe(&wanted.plan.class.demand);
            *wanted.plan.stats.missing.lock() = format!("each needs {demand}");
            progress.enter(Phase::Room);
        }
        let node = self.owner.node.upgrade().ok_or(TaskError::Stopped)?;
        let blob_store = ActorService::of(&node)?.blob_store;
        // The large states of the children are kept for as long as these guards live.
        let _entries =
            Vec::from_iter(self.wanted.iter().map(|wanted| blob_store.open(wanted.secret)));
        let tree = blueprint.start(&node, |spec| spec.on_event(self.hook())).await;
        let tree = DropGuard::new(tree.map_err(|error| blueprint.explain(error))?, stop_soon);
        // The children may live long, and must not keep the node alive.
        drop(node);
        let children = locations.iter().zip(progress).enumerate();
        let children =
            children.map(|(index, (at, progress))| self.follow(&tree, index, at, progress));
        let all = futures::future::try_join_all(children);
        tokio::select! {
            biased;
            ended = all => ended.map(drop),
            exit = tree.wait() => Err(TaskError::ActorDied(self.ends.explain(&exit))),
        }
    }

    /// Waits for the arguments first, so that an actor takes no room that their tasks need.
    async fn blueprint(&self) -> Result<Blueprint, TaskError> {
        let mut children = Vec::new();
        for wanted in &self.wanted {
            let mut inputs = Vec::from_iter(wanted.inputs.iter().cloned().map(Input::new));
            self.owner.values(&mut inputs).await.map_err(|error| match error {
                // This becomes the error of an actor that never starts.
                TaskError::ActorDied(why) => {
                    TaskError::ActorDied(why.trim_end_matches(MAY_COME_BACK).into())
                }
                error => error,
            })?;
            let inputs = wanted.inputs.iter().map(|input| self.owner.export(input));
            let origin = Origin::Attached {
                creator: self.owner.here(),
                job: wanted.plan.job.clone().ok_or(TaskError::Stopped)?,
                inputs: inputs.collect::<Result<_, _>>()?,
            };
            children.push(wanted.child(&self.rules, origin));
        }
        Ok(Blueprint { rules: self.rules.clone(), children })
    }

    /// Publishes where one child is, until it has ended. Fails if its first constructor does (TA-3).
    async fn follow(
        &self,
        tree: &Tree,
        index: usize,
        location: &Publisher,
        progress: Progress,
    ) -> Result<(), TaskError> {
        let Wanted { id, secret, .. } = &self.wanted[index];
        let mut cause = self.ends.causes[index].subscribe();
        let serve = async {
            // The supervisor forgets a temporary child that has ended. The `select!` below then
            // gets its cause.
            let Some(actor) = tree.child(id) else { return std::future::pending().await };
            self.serve(Arc::new(Supervised { actor, secret: *secret }), index, location, progress)
                .await
        };
        tokio::select! {
            biased;
            Ok(cause) = async { cause.wait_for(Option::is_some).await.map(|cause| cause.clone()) } => {
                location.publish(Err(TaskError::ActorDied(cause.unwrap_or_default())));
            }
            () = location.cancelled() => self.ends.end(index, &format!("{id} was killed")),
            error = serve => return Err(error),
        }
        // The restart of a sibling must not start it again (TA-1). Both calls fail if the child is gone
        // already, which is as good.
        let _ = tree.terminate(id).await;
        let _ = tree.delete(id).await;
        Ok(())
    }

    /// Waits for the constructor, and then publishes the child and passes on requests to move.
    /// Returns only if the constructor fails.
    async fn serve(
        &self,
        actor: Arc<Supervised>,
        index: usize,
        location: &Publisher,
        mut progress: Progress,
    ) -> TaskError {
        let began = tokio::time::Instant::now();
        let mut moves = self.ends.moves[index].subscribe();
        progress.enter(Phase::Running);
        let constructed = actor.constructed().await;
        progress.finish(&constructed, began.elapsed());
        if let Err(error) = constructed {
            return error;
        }
        loop {
            location.publish(Ok(Referent::Supervised(actor.clone())));
            tokio::select! {
                () = location.lost() => {}
                Ok(()) = moves.changed() => {
                    // A child that cannot be reached is about to start a new run anyway.
                    let ending = Ending::Move(*moves.borrow_and_update());
                    let _ = actor.actor.send(LeaseMsg::End(actor.secret, ending)).await;
                }
            }
        }
    }

    /// Returns the hook that decides from the events of the supervisor which children have ended
    /// for good.
    fn hook(&self) -> Hook {
        let ends = self.ends.clone();
        let (rules, node) = (self.rules.clone(), self.owner.node.clone());
        let children = self.wanted.iter().map(|wanted| (wanted.id.clone(), wanted.plan.clone()));
        let children = Vec::from_iter(children);
        Arc::new(move |event| {
            let index_of = |id: &String| children.iter().position(|(child, _)| child == id);
            let (id, epoch, exit) = match event {
                Event::Started { id, epoch, .. } => {
                    if let Some(index) = index_of(id) {
                        ends.runs.lock()[index] = Some(*epoch);
                    }
                    return;
                }
                Event::Ended { id, epoch, exit, .. } | Event::StartFailed { id, epoch, exit } => {
                    (id, epoch, exit)
                }
                _ => return,
            };
            let Some(index) = index_of(id) else { return };
            ends.runs.lock()[index] = None;
            if exit.is_abnormal() {
                ends.crashed(index, format!("{id} has crashed: {}", cause_of(&node, exit)));
            }
            let plan = &children[index].1;
            let no_restart =
                || format!("{}, and {} has no restarts left", cause_of(&node, exit), plan.name);
            let is_end = matches!(event, Event::Ended { .. });
            let cause = match exit {
                Exit::ShutdownWith(cause) if is_end => cause.clone(),
                Exit::NodeDead(_) if is_end && plan.class.node.is_some() => {
                    format!("{}, and {} may run on no other node", cause_of(&node, exit), plan.name)
                }
                Exit::Ignored => "its reservation has ended".into(),
                _ if is_end && rules.is_temporary => no_restart(),
                Exit::Drained if rules.is_group => return ends.moved(index, *epoch),
                // The supervisor restarts the child, or gives up and then needs this cause.
                _ if exit.is_abnormal() => {
                    *ends.last_crash.lock() = Some(no_restart());
                    if plan.class.demand.is_marked(Mark::Lenient) {
                        ends.locations[index].note_crash(cause_of(&node, exit));
                    }
                    return;
                }
                _ => return,
            };
            ends.end(index, &cause);
        })
    }
}

impl ChildEnds {
    fn explain(&self, exit: &Exit) -> String {
        match (exit, self.last_crash.lock().take()) {
            (Exit::MaxIntensity, Some(cause)) => cause,
            _ => format!("its supervisor has ended: {exit}"),
        }
    }

    /// Tells the callers of the other children why the supervisor may now end those children.
    fn crashed(&self, index: usize, crash: String) {
        let crash = Arc::new(crash);
        for (other, location) in self.locations.iter().enumerate() {
            location.set_sibling_crash((other != index).then(|| crash.clone()));
        }
    }

    /// Asks the other members of a group to move after one has. If that member moved only because it was
    /// asked here, nothing happens, or the members would chase each other forever.
    fn moved(&self, index: usize, epoch: Epoch) {
        if *self.moves[index].borrow() == epoch {
            return;
        }
        for (run, moves) in self.runs.lock().iter().zip(&self.moves) {
            if let Some(run) = run {
                moves.send_replace(*run);
            }
        }
    }

    /// Notes that a child has ended for good, and with it the other members of a group (TA-2).
    /// The first cause of each child is kept.
    fn end(&self, index: usize, cause: &str) {
        let ended = if self.is_group { &self.causes[..] } else { &self.causes[index..=index] };
        for child in ended.iter().filter(|child| child.borrow().is_none()) {
            child.send_replace(Some(cause.to_owned()));
        }
    }
}

impl Locations {
    fn fail(&self, error: &TaskError) {
        self.0.iter().for_each(|location| location.publish(Err(error.clone())));
    }
}

impl Drop for Locations {
    fn drop(&mut self) {
        self.fail(&TaskError::ActorDied(LAST_HANDLE.into()));
    }
}

impl Drop for AttachedSupervisor {
    fn drop(&mut self) {
        let (Some(id), Some(node)) = (self.rules.reservation, self.owner.node.upgrade()) else {
            return;
        };
        let Ok(runtime) = Handle::try_current() else { return };
        runtime.spawn_boxed(async move {
            if let Ok(Some(reservation)) = node.reservation(id).await {
                // If this fails, the reservation ends with its program.
                let _ = reservation.release().await;
            }
        });
    }
}

fn stop_soon(tree: Tree) {
    if let Ok(runtime) = Handle::try_current() {
        runtime.spawn_boxed(async move { tree.stop(STOP_TIMEOUT).await });
    }
}

fn cause_of(node: &WeakNode, exit: &Exit) -> String {
    match exit {
        Exit::Failed(fault) => fault.to_string(),
        exit => extension::describe_exit(node, exit),
    }
}
