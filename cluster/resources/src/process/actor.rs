//! The actor on the node that represents a child process.

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mobula_actors::demand::DeviceShare;
use mobula_actors::id::ActorId;
use mobula_actors::wire::{self, discarding};
use mobula_actors::{
    Actor, ActorRef, Context, DeadLetter, Exit, Fault, Kind, Protocol, Spec, Why, Wire,
};
use serde::{Deserialize, Serialize};

use super::frames::{SAVE, START};
use super::link::fits;
use super::program::Program;
use super::roster::Roster;
use super::session::{Session, program_for, serve_store};
use super::visible::seen;
use super::watchdog::Stage;
use crate::store::StoreMsg;

/// An actor that runs in a child process, understands `M`, and is started with an `A`.
///
/// Use [`InProcess::process`](super::InProcess::process) for a Rust actor, [`Program::spec`] for
/// any program, and [`Process::hosted`] for a program that nodes host by name.
pub struct Process<M, A = ()> {
    session: Session,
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
    /// Whether a later run continues from its state.
    is_restored_later: bool,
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
    const IS_BOXED: bool = true;

    /// Of Mobula's own kinds, such as `mobula.code.replica`, only the last word tells the user something.
    fn shown_as(args: &ProcessArgs<A>) -> Option<&str> {
        let kind = args.kind.trim_prefix("mobula.code.");
        Some(if kind.is_empty() { Self::NAME } else { kind })
    }

    /// Returns when the child is ready.
    async fn start(args: ProcessArgs<A>, ctx: &mut Context<Self>) -> Result<Self, Fault> {
        let ProcessArgs { kind, program, args } = args;
        let program = program_for(ctx.engine(), kind, program, &args)?;
        let (program, needs) = program.await?;
        let args = needs.is_none().then_some(args);
        let session = Session::connect(&program, needs, ctx).await?;
        let mut process = Self { session, takes: PhantomData };
        let store = serve_store(ctx).await?;
        process.begin(&program, kind, args.as_ref(), store, ctx)?;
        process.session.reaches(|stage| matches!(stage, Stage::Ready), ctx).await?;
        ctx.engine().attached::<Roster>().note_ready(process.session.pid);
        Ok(process)
    }

    /// Forwards the message as soon as the child accepts another one.
    async fn handle(&mut self, message: M, ctx: &mut Context<Self>) -> Result<(), Fault> {
        let mut rest = ctx.take_rest();
        let message = Unsent(Some(message));
        if !self.session.link.try_spend() {
            rest = self.session.wait_for_credit(rest).await;
        }
        message.leave(self, ctx.id(), rest);
        Ok(())
    }

    /// The child sends its state when it is able to, not here.
    fn checkpoint(&self) -> Option<Result<Bytes, Fault>> {
        self.session.link.out.push(SAVE, 0, &[]);
        None
    }

    async fn stop(mut self, exit: &Exit) {
        self.session.stop(exit).await;
    }
}

impl<M: Protocol, A: Wire> Process<M, A> {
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
            is_restored_later: ctx.is_restored_later(),
        };
        let mut start = wire::encode_cold(&self.session.carrier, &start_frame)?;
        self.session.link.out.push(START, 0, &start.head);
        start.sent();
        Ok(())
    }
}

impl<M, A> fmt::Debug for Process<M, A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Process")
            .field("stage", &*self.session.stage.borrow())
            .finish_non_exhaustive()
    }
}

/// A message that is not on its way yet. The child may end before it is: then it has not run.
struct Unsent<M>(Option<M>);

impl<M: Protocol> Unsent<M> {
    /// Sends it, for the credit that was spent.
    fn leave<A>(mut self, process: &Process<M, A>, actor: ActorId, rest: Option<Duration>) {
        let Some(message) = self.0.take() else { return };
        if rest.is_some_and(|rest| rest.is_zero()) {
            process.session.link.unspend();
            return discarding(|| Why::Expired, || drop(message));
        }
        let encoded = wire::pass_on(&process.session.carrier, &message);
        match encoded.and_then(|outgoing| fits(&outgoing).map(|()| outgoing)) {
            Ok(outgoing) => process.session.link.message(0, rest, outgoing),
            Err(why) => {
                process.session.link.unspend();
                let letter = DeadLetter::new(actor, M::NAME, why.clone(), 1);
                process.session.carrier.engine().report_dead_letter(letter);
                wire::discarding_for(&why, || drop(message));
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
