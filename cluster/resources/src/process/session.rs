//! One run of an actor in a child process, as its node sees it.
//!
//! Nothing here depends on the types of the messages and arguments, so it is compiled once.

use std::any::Any;
use std::future::ready;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mobula_actors::carrier::{BoxFuture, Carrier};
use mobula_actors::demand::{DeviceKind, DeviceShare, Share};
use mobula_actors::id::ActorId;
use mobula_actors::interchange::AnyRef;
use mobula_actors::{
    Actor, ActorRef, Context, Engine, Exit, Fault, Protocol, Settings, SpawnBoxed,
};
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;

use super::frames::{Hello, STOP};

use super::link::Link;
use super::program::{Prepared, Program, Programs, Source};
use super::references::References;
use super::watchdog::{Keep, Stage, Watchdog};
use crate::store::{Store, StoreMsg};

/// Messages from a child that its node accepts at a time.
pub const CREDIT: u32 = 256;

pub(super) struct Session {
    pub(super) link: Arc<Link>,
    pub(super) carrier: Arc<dyn Carrier>,
    pub(super) stage: watch::Receiver<Stage>,
    /// The id of the process.
    pub(super) pid: u32,
    /// Dropping this also ends the actor in its process.
    _run: oneshot::Sender<!>,
    _needs: Option<Needs>,
}

/// What a program that was made for one actor needs.
type Needs = Box<dyn Any + Send + Sync>;

type Starting<'a, T> = BoxFuture<'a, Result<T, Fault>>;

/// The context of the actor on the node, with its type erased.
pub(super) trait AnyContext: Send {
    fn engine(&self) -> &Engine;
    fn id(&self) -> ActorId;
    fn me(&self) -> Arc<dyn AnyRef>;
    fn devices(&self) -> Vec<DeviceShare>;
    fn share(&self) -> Share;
    fn keeper(&self) -> Keep;
    fn ender(&self) -> Box<dyn Fn(Exit) + Send + Sync>;
    fn outlast(&mut self, task: JoinHandle<()>);
    fn adopt(&mut self, store: &ActorRef<StoreMsg>);
    fn ignore(&mut self) -> Fault;
}

/// Returns `given`, or else the program that is hosted as `kind`, which may be made from `args`.
pub(super) fn program_for(
    engine: &Engine,
    kind: &str,
    given: Option<Arc<Program>>,
    args: &dyn Any,
) -> Result<Starting<'static, (Arc<Program>, Option<Needs>)>, Fault> {
    let not_hosted = || {
        Fault::new(format!(
            "this node hosts no program named {kind:?}: add it with `NodeBuilder::host_program`"
        ))
    };
    let source = given.map(Source::Fixed).or_else(|| engine.attached::<Programs>().find(kind));
    let preparing = match source.ok_or_else(not_hosted)? {
        Source::Fixed(program) => return Ok(Box::pin(ready(Ok((program, None))))),
        Source::Made(prepare) => prepare(engine, args).ok_or_else(not_hosted)?,
    };
    Ok(Box::pin(async move {
        let Prepared { program, needs } = preparing.await?;
        Ok((Arc::new(program), Some(needs)))
    }))
}

impl Session {
    /// Enters a process of `program`, and returns when that has connected.
    pub(super) fn connect<'a>(
        program: &'a Arc<Program>,
        needs: Option<Needs>,
        ctx: &'a mut dyn AnyContext,
    ) -> Starting<'a, Self> {
        Box::pin(async move {
            let programs = ctx.engine().attached::<Programs>();
            let engine = ctx.engine().clone();
            let (id, devices, share) = (ctx.id(), ctx.devices(), share_of(ctx));
            let entered = programs.workers.join(&engine, program, id, devices, share).await;
            let (worker, socket) = entered
                .map_err(|error| Fault::new(format!("cannot start {}: {error}", program.name())))?;
            let references = References::of_node(ctx.me());
            let link = Link::new(ctx.engine().clone(), references, Hello::new(CREDIT));
            let (told, stage) = watch::channel(Stage::Connecting);
            let ((here, run), pid) = (oneshot::channel(), worker.pid);
            let watchdog = Watchdog {
                actor: id,
                program: program.clone(),
                link: link.clone(),
                worker,
                stage: told,
                keep: ctx.keeper(),
                end: ctx.ender(),
                run,
            };
            let watching = ctx.engine().runtime().spawn_boxed(watchdog.run(socket));
            ctx.outlast(watching);
            let carrier: Arc<dyn Carrier> = link.clone();
            let mut session = Self { link, carrier, stage, pid, _run: here, _needs: needs };
            session.reaches(|stage| !matches!(stage, Stage::Connecting), ctx).await?;
            Ok(session)
        })
    }

    /// Waits until the child reaches a stage. If it ends earlier, its exit is the reason why the
    /// start failed.
    pub(super) fn reaches<'a>(
        &'a mut self,
        far: fn(&Stage) -> bool,
        ctx: &'a mut dyn AnyContext,
    ) -> Starting<'a, ()> {
        Box::pin(async move {
            let there = |stage: &Stage| far(stage) || matches!(stage, Stage::Over(_));
            let exit = match self.stage.wait_for(there).await.as_deref() {
                Ok(Stage::Over(exit)) => exit.clone(),
                Ok(_) => return Ok(()),
                Err(_) => Exit::Killed,
            };
            Err(match exit {
                Exit::Failed(fault) | Exit::InitFailed(fault) => fault,
                Exit::Ignored => ctx.ignore(),
                exit => Fault::new(exit.to_string()),
            })
        })
    }

    /// Waits until the child accepts another message, and returns what is then left of `rest`.
    pub(super) fn wait_for_credit(
        &self,
        rest: Option<Duration>,
    ) -> BoxFuture<'_, Option<Duration>> {
        Box::pin(async move {
            let asked = Instant::now();
            self.link.spend().await;
            rest.map(|rest| rest.saturating_sub(asked.elapsed()))
        })
    }

    /// Returns when the actor has ended in its process, and the process too if no other actor uses
    /// it.
    pub(super) fn stop<'a>(&'a mut self, exit: &'a Exit) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            self.link.tell(STOP, 0, exit);
            // An error means that it has ended.
            let _ = self.stage.wait_for(|stage| matches!(stage, Stage::Over(_))).await;
        })
    }
}

/// Starts the actor that serves the node's store to the child. Each run needs its own, since a child can
/// end it.
pub(super) fn serve_store(ctx: &mut dyn AnyContext) -> Starting<'_, Option<ActorRef<StoreMsg>>> {
    Box::pin(async move {
        let (engine, parent) = (ctx.engine().clone(), ctx.id());
        let Some(store) = Store::of(&engine) else { return Ok(None) };
        let store = engine.spawn_for(store.store_actor(), Some(parent)).await?;
        ctx.adopt(&store);
        Ok(Some(store))
    })
}

/// The resources of the process. If its device is the CPU, the memory of the device is included.
fn share_of(ctx: &dyn AnyContext) -> Share {
    let mut share = ctx.share();
    let device = ctx.devices().first().copied().filter(|device| device.kind == DeviceKind::Cpu);
    if let (Some(device), true) = (device, share.memory_bytes > 0) {
        share.memory_bytes = share.memory_bytes.saturating_add(device.vram_bytes);
    }
    share
}

impl<A: Actor<Msg: Protocol>> AnyContext for Context<A> {
    fn engine(&self) -> &Engine {
        self.engine()
    }

    fn id(&self) -> ActorId {
        self.id()
    }

    fn me(&self) -> Arc<dyn AnyRef> {
        Arc::new(self.me())
    }

    fn devices(&self) -> Vec<DeviceShare> {
        self.devices()
    }

    fn share(&self) -> Share {
        self.share()
    }

    fn keeper(&self) -> Keep {
        Box::new(self.keeper())
    }

    fn ender(&self) -> Box<dyn Fn(Exit) + Send + Sync> {
        Box::new(self.ender())
    }

    fn outlast(&mut self, task: JoinHandle<()>) {
        self.outlast(task);
    }

    fn adopt(&mut self, store: &ActorRef<StoreMsg>) {
        self.adopt_child(store, Settings::default().shutdown);
    }

    fn ignore(&mut self) -> Fault {
        self.ignore()
    }
}
