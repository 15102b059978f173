//! The actor on the node that represents a child process.

use std::any::Any;
use std::convert::Infallible;
use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use mobula_actors::carrier::Carrier;
use mobula_actors::demand::{DeviceKind, DeviceShare, Share};
use mobula_actors::wire::{self, discarding};
use mobula_actors::{
    Actor, ActorRef, Context, Exit, Fault, Kind, Protocol, SpawnBoxed, Spec, Why, Wire,
};
use serde::{Deserialize, Serialize};
use tokio::sync::{oneshot, watch};

use super::frames::{Hello, SAVE, START, STOP};
use super::launch::Launcher;
use super::link::Link;
use super::program::{Prepared, Program, Programs, Source};
use super::references::References;
use super::visible::seen;
use super::watchdog::{Stage, Watchdog};
use crate::store::{Store, StoreMsg};

/// Messages from a child that its node accepts at a time.
pub const CREDIT: u32 = 256;

/// An actor that runs in a child process, understands `M`, and is started with an `A`.
///
/// Use [`InProcess::process`](super::InProcess::process) for a Rust actor, [`Program::spec`] for
/// any program, and [`Process::hosted`] for a program that nodes host by name.
pub struct Process<M, A = ()> {
    link: Arc<Link>,
    carrier: Arc<dyn Carrier>,
    stage: watch::Receiver<Stage>,
    /// Dropping this also ends the actor in its process.
    _run: oneshot::Sender<Infallible>,
    /// What a program that was made for this actor needs.
    _needs: Option<Box<dyn Any + Send + Sync>>,
    takes: PhantomData<fn(M, A)>,
}

/// What a process actor is started with.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ProcessArgs<A> {
    /// The name under which its program is hosted, unless the program is given.
    #[serde(skip)]
    kind: &'static str,
    #[serde(skip)]
    program: Option<Arc<Program>>,
    args: A,
}

/// The first frame for a child.
#[derive(Serialize)]
struct StartFrame<'a, A> {
    kind: &'static str,
    protocol: &'static str,
    /// `None` for a program that was made from them.
    args: Option<&'a A>,
    state: Option<wire::Payload>,
    device: Option<DeviceShare>,
    actor: String,
    epoch: u64,
    silence_ms: u64,
    message_ms: Option<u64>,
    store: Option<ActorRef<StoreMsg>>,
    /// All devices if there are several.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    devices: Vec<DeviceShare>,
}

impl<A> ProcessArgs<A> {
    pub(super) fn of(program: Program, args: A) -> Self {
        Self { kind: "", program: Some(Arc::new(program)), args }
    }

    /// Sets the name under which the program is hosted.
    pub(super) fn named(self, kind: &'static str) -> Self {
        Self { kind, ..self }
    }
}

impl<M: Protocol, A: Wire> Process<M, A> {
    /// Describes an actor whose program nodes host as `name`, started with `args`:
    /// `Process::<DigitsMsg>::hosted("digits", ()).anywhere()`.
    #[must_use]
    pub fn hosted(name: &'static str, args: A) -> Spec<Self> {
        Self::spec(ProcessArgs { kind: name, program: None, args })
    }
}

impl<M: Protocol, A: Wire> Kind for Process<M, A> {
    /// Never hosted under this: see [`Kind::kind`].
    const NAME: &'static str = "process";

    fn kind(args: &ProcessArgs<A>) -> &'static str {
        args.kind
    }
}

impl<M: Protocol, A: Wire> Actor for Process<M, A> {
    type Args = ProcessArgs<A>;
    type Msg = M;

    /// Returns when the child is ready.
    async fn start(args: ProcessArgs<A>, ctx: &mut Context<Self>) -> Result<Self, Fault> {
        let ProcessArgs { kind, program, args } = args;
        let programs = ctx.engine().attached::<Programs>();
        let not_hosted = || {
            Fault::new(format!(
                "this node hosts no program named {kind:?}: add it with `NodeBuilder::host_program`"
            ))
        };
        let source = program.map(Source::Fixed).or_else(|| programs.find(kind));
        let (program, program_needs) = match source.ok_or_else(not_hosted)? {
            Source::Fixed(program) => (program, None),
            Source::Made(prepare) => {
                let preparing = prepare(ctx.engine(), &args).ok_or_else(not_hosted)?;
                let Prepared { program, needs } = preparing.await?;
                (Arc::new(program), Some(needs))
            }
        };
        let args = program_needs.is_none().then_some(args);
        let launcher = ctx.engine().attached::<Launcher>();
        let entered =
            programs.workers.join(&launcher, &program, ctx.id(), ctx.devices(), needs(ctx)).await;
        let (worker, socket) = entered
            .map_err(|error| Fault::new(format!("cannot start {}: {error}", program.name())))?;
        let references = References::of_node(Arc::new(ctx.me()));
        let link = Link::new(ctx.engine().clone(), references, Hello::new(CREDIT));
        let (told, stage) = watch::channel(Stage::Connecting);
        let (here, run) = oneshot::channel();
        let watchdog = Watchdog {
            actor: ctx.id(),
            program: program.clone(),
            link: link.clone(),
            worker,
            stage: told,
            keep: Box::new(ctx.keeper()),
            end: Box::new(ctx.ender()),
            run,
        };
        ctx.outlast(ctx.engine().runtime().clone().spawn_boxed(watchdog.run(socket)));
        let carrier: Arc<dyn Carrier> = link.clone();
        let mut process =
            Self { link, carrier, stage, _run: here, _needs: program_needs, takes: PhantomData };
        process.reaches(|stage| !matches!(stage, Stage::Connecting), ctx).await?;
        // Each run needs its own, since a child can end it.
        let store = match Store::of(ctx.engine()) {
            Some(store) => Some(ctx.spawn(store.store_actor()).await?),
            None => None,
        };
        process.begin(&program, kind, args.as_ref(), store, ctx)?;
        process.reaches(|stage| matches!(stage, Stage::Ready), ctx).await?;
        Ok(process)
    }

    /// Forwards the message as soon as the child accepts another one.
    async fn handle(&mut self, message: M, ctx: &mut Context<Self>) -> Result<(), Fault> {
        let mut rest = ctx.take_rest();
        let message = Unsent(Some(message));
        if !self.link.try_spend() {
            let asked = Instant::now();
            self.link.spend().await;
            rest = rest.map(|rest| rest.saturating_sub(asked.elapsed()));
        }
        message.leave(self, rest);
        Ok(())
    }

    /// The child sends its state when it is able to, not here.
    fn checkpoint(&self) -> Option<Result<Bytes, Fault>> {
        self.link.out.push(SAVE, 0, &[]);
        None
    }

    /// Returns when the actor has ended in its process, and the process too if no other actor uses
    /// it.
    async fn stop(mut self, exit: &Exit) {
        self.link.tell(STOP, 0, exit);
        // An error means that it has ended.
        let _ = self.stage.wait_for(|stage| matches!(stage, Stage::Over(_))).await;
    }
}

impl<M: Protocol, A: Wire> Process<M, A> {
    /// Waits until the child reaches a stage. If it ends earlier, its exit is the reason why the
    /// start failed.
    async fn reaches(
        &mut self,
        far: impl Fn(&Stage) -> bool,
        ctx: &mut Context<Self>,
    ) -> Result<(), Fault> {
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
    }

    fn begin(
        &self,
        program: &Program,
        kind: &'static str,
        args: Option<&A>,
        store: Option<ActorRef<StoreMsg>>,
        ctx: &mut Context<Self>,
    ) -> Result<(), Fault> {
        let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let devices = if program.chooses_gpus() { ctx.devices() } else { seen(ctx.devices()) };
        let start_frame = StartFrame {
            kind,
            protocol: M::NAME,
            args,
            state: ctx.take_restored().map(wire::Payload),
            device: devices.first().copied(),
            actor: ctx.id().to_string(),
            epoch: ctx.epoch().0,
            silence_ms: ms(program.silence()),
            message_ms: program.busy.map(ms),
            store,
            devices: if devices.len() > 1 { devices } else { Vec::new() },
        };
        let mut start = wire::encode(&self.carrier, &start_frame)?;
        self.link.out.push(START, 0, &start.head);
        start.sent();
        Ok(())
    }
}

impl<M, A> fmt::Debug for Process<M, A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Process").field("stage", &*self.stage.borrow()).finish_non_exhaustive()
    }
}

/// The resources of the process. If its device is the CPU, the memory of the device is included.
fn needs<A: Actor>(ctx: &Context<A>) -> Share {
    let mut share = ctx.share();
    let device = ctx.device().filter(|device| device.kind == DeviceKind::Cpu);
    if let (Some(device), true) = (device, share.memory_bytes > 0) {
        share.memory_bytes = share.memory_bytes.saturating_add(device.vram_bytes);
    }
    share
}

/// A message that is not on its way yet. The child may end before it is: then it has not run.
struct Unsent<M>(Option<M>);

impl<M: Protocol> Unsent<M> {
    /// Sends it, for the credit that was spent.
    fn leave<A>(mut self, process: &Process<M, A>, rest: Option<Duration>) {
        let Some(message) = self.0.take() else { return };
        if rest.is_some_and(|rest| rest.is_zero()) {
            process.link.unspend();
            return discarding(|| Why::Expired, || drop(message));
        }
        match wire::pass_on(&process.carrier, &message) {
            Ok(outgoing) => process.link.message(0, rest, outgoing),
            Err(why) => {
                tracing::warn!(target: "mobula::process", %why, protocol = M::NAME, "cannot send a message to the actor's process");
                process.link.unspend();
                let said = || Why::Incompatible("it cannot be sent to the actor's process".into());
                discarding(said, || drop(message));
            }
        }
    }
}

impl<M> Drop for Unsent<M> {
    fn drop(&mut self) {
        let message = self.0.take();
        discarding(|| Why::Restarted, || drop(message));
    }
}
