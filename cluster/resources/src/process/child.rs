//! The Rust implementation of a child process: an engine that runs one actor, and the connection to
//! its node. A shared process has such a pair for each of its actors.
//!
//! The connection has its own thread, so that the process stays responsive even if the actor never
//! yields.

use std::collections::VecDeque;
use std::os::unix::net::UnixStream as StdStream;
use std::sync::Arc;
use std::thread::{self, Scope};
use std::time::Duration;

use mobula_actors::carrier::{ExportedActor, InboundMessage, Monitor};
use mobula_actors::demand::{DeviceShare, GrantedDevices};
use mobula_actors::id::{ActorId, Epoch};
use mobula_actors::spawner::{Hosted, Notice, Order, Planted, Watch};
use mobula_actors::wire::{self, Payload, Payloads};
use mobula_actors::{
    ActorRef, Commons, Control, Down, Engine, Exit, Fault, Settings, Why, together,
};
use parking_lot::Mutex;
use serde::Deserialize;
use tokio::net::UnixStream;
use tokio::runtime::Builder;
use tokio::sync::Notify;

use super::frames::{
    CREDIT, DOWN, ENDED, Ended, Frame, HELLO, Hello, KEPT, MESSAGE, PING, PONG, ProtocolError,
    READY, SAVE, START, STATE, STOP,
};
use super::launch::{SHARED_SOCKET_VARIABLE, SOCKET_VARIABLE, inherited};
use super::link::{Link, THERE, address};
use super::references::References;
use super::socket::Incoming;
use super::{PROCESS_SUFFIX, session};
use crate::store::{Store, StoreMsg};

/// Messages that the actor of a Rust child receives at a time; the others wait on its node.
const CHILD_CREDIT: u32 = 64;

/// Runs an actor in this process, or several in a [shared](super::Program::shared) one, if a node
/// started the process for that purpose, and exits at the end. Otherwise returns at once. Call it
/// first in `main`, with the kinds of actors that this program runs in child processes:
///
/// ```no_run
/// # use mobula::process::{self, Hosted};
/// # use mobula::prelude::*;
/// # struct Scorer;
/// # #[derive(Serialize, Deserialize)] enum ScoreMsg {}
/// # protocol!(ScoreMsg = "score/1"); kind!(Scorer = "scorer");
/// # impl Actor for Scorer {
/// #     type Args = (); type Msg = ScoreMsg;
/// #     async fn start(_: (), _: &mut Context<Self>) -> Result<Self, Fault> { Ok(Scorer) }
/// #     async fn handle(&mut self, _: ScoreMsg, _: &mut Context<Self>) -> Result<(), Fault> { Ok(()) }
/// # }
/// fn main() {
///     process::serve(&[Hosted::of::<Scorer>()]);
///     // The normal work of the program.
/// }
/// ```
///
/// A test binary has no `main` function of its own. Make the call in a test, and use
/// `Program::this().args(["--exact", "path::of_that_test", "--nocapture"])` as the program.
pub fn serve(kinds: &[Hosted]) {
    // On threads of their own: `main` may be inside a runtime, where no other one can be waited for.
    if let Some(socket) = inherited(SOCKET_VARIABLE) {
        // Without its node there is nothing left to do.
        let serve_actor =
            move || end(run(socket, kinds, &Commons::default(), || std::process::exit(0)));
        thread::scope(|actors| drop(actors.spawn(serve_actor)));
    }
    if let Some(shared_socket) = inherited(SHARED_SOCKET_VARIABLE) {
        thread::scope(|actors| {
            drop(actors.spawn(move || end(run_all(shared_socket, kinds, actors))))
        });
    }
}

fn end(served: Result<(), ProtocolError>) -> ! {
    let code = match served {
        Ok(()) => 0,
        Err(violation) => {
            eprintln!("the node violated the protocol: {violation}");
            1
        }
    };
    std::process::exit(code);
}

/// Serves each actor whose socket comes, on a thread of its own, until the node has closed `shared_socket`.
fn run_all<'a>(
    shared_socket: StdStream,
    kinds: &'a [Hosted],
    actors: &'a Scope<'a, '_>,
) -> Result<(), ProtocolError> {
    let wire = Builder::new_current_thread().enable_all().build()?;
    let commons = Commons::default();
    wire.block_on(async {
        shared_socket.set_nonblocking(true)?;
        let shared_socket = UnixStream::from_std(shared_socket)?;
        let mut incoming = Incoming::new();
        while incoming.fill(&shared_socket).await? {
            while let Some((_, socket)) = incoming.next()? {
                // If there is no descriptor or no thread left for an actor, the node sees its socket
                // close, and the others stay.
                let Some(socket) = socket else { continue };
                let commons = commons.clone();
                let serve_actor = move || match run(socket.into(), kinds, &commons, || {}) {
                    Ok(()) | Err(ProtocolError::Broken(_)) => {}
                    Err(violation) => end(Err(violation)),
                };
                let _ = thread::Builder::new().spawn_scoped(actors, serve_actor);
            }
        }
        Ok(())
    })
}

/// Runs one actor until it has ended. `on_close` is called if the node closes the socket earlier,
/// in which case the actor is killed.
fn run(
    socket: StdStream,
    kinds: &[Hosted],
    commons: &Commons,
    on_close: fn(),
) -> Result<(), ProtocolError> {
    let actors = Builder::new_multi_thread().enable_all().build()?;
    let wire = Builder::new_current_thread().enable_all().build()?;
    let engine = Engine::new(1, actors.handle().clone());
    engine.join(commons);
    wire.block_on(async {
        socket.set_nonblocking(true)?;
        let socket = Arc::new(UnixStream::from_std(socket)?);
        let link = Link::new(engine.clone(), References::of_child(), Hello::new(CHILD_CREDIT));
        let (out, writer) = (link.clone(), socket.clone());
        let writing = tokio::spawn(async move { out.out.write(&writer).await });
        let reporter = Arc::new(NodeReporter {
            link: link.clone(),
            stored: Mutex::default(),
            over: Notify::new(),
        });
        let child = Child { link: link.clone(), engine, kinds, reporter: reporter.clone() };
        tokio::select! {
            left = child.read_frames(&socket) => {
                let left = left?;
                on_close();
                match left {
                    Some(actor) => actor.control.kill(Exit::Killed),
                    None => reporter.end(&Exit::Killed),
                }
                // The node still waits for the exit.
                reporter.over.notified().await;
            }
            () = reporter.over.notified() => {}
        }
        link.out.close();
        // An error means that the node is gone.
        let _ = writing.await;
        Ok(())
    })
}

struct Child<'a> {
    link: Arc<Link>,
    engine: Engine,
    kinds: &'a [Hosted],
    reporter: Arc<NodeReporter>,
}

/// The child's actor.
struct RunningActor {
    inbound: Arc<dyn ExportedActor>,
    control: Arc<dyn Control>,
}

/// The first frame of the node, but for the arguments.
#[derive(Deserialize)]
struct StartFrame {
    kind: String,
    state: Option<Payload>,
    device: Option<DeviceShare>,
    message_ms: Option<u64>,
    store: Option<ActorRef<StoreMsg>>,
    #[serde(default)]
    devices: Vec<DeviceShare>,
    #[serde(default)]
    is_restored_later: bool,
}

impl Child<'_> {
    /// Handles frames until the node closes the socket, and returns the actor, if there is one.
    async fn read_frames(
        &self,
        socket: &UnixStream,
    ) -> Result<Option<RunningActor>, ProtocolError> {
        let mut incoming = Incoming::new();
        let mut running = None;
        while incoming.fill(socket).await? {
            together(|| {
                while let Some((frame, descriptor)) = incoming.next()? {
                    if let Some(frame) = self.link.receive(frame, descriptor)? {
                        self.handle_frame(&frame, &mut running)?;
                    }
                }
                Ok::<_, ProtocolError>(())
            })?;
        }
        Ok(running)
    }

    fn handle_frame(
        &self,
        frame: &Frame<'_>,
        running: &mut Option<RunningActor>,
    ) -> Result<(), ProtocolError> {
        match (frame.kind, &running) {
            (HELLO, _) => self.link.greeted(&frame.read::<Hello>()?)?,
            (START, None) => match self.begin(frame.body) {
                Ok(actor) => *running = actor,
                Err(text) => self.reporter.end(&Exit::Failed(Fault::new(text))),
            },
            (MESSAGE, Some(running)) => self.deliver(frame, running),
            (STOP, Some(running)) if frame.number == 0 => running.control.stop(frame.read()?),
            (STOP, _) => {
                if let Some(actor) = self.link.references.get(frame.number as u32) {
                    actor.stop(frame.read()?);
                }
            }
            (KEPT, _) => self.reporter.held(frame.number),
            (PING, _) => self.link.out.push(PONG, frame.number, &[]),
            (DOWN, _) => self.down(frame.number, frame.read()?),
            // The engine asks its actor by itself.
            (SAVE, _) => {}
            _ => frame.unknown()?,
        }
        Ok(())
    }

    /// Starts the requested actor. `None` if it has already ended and reported its exit.
    fn begin(&self, start: &[u8]) -> Result<Option<RunningActor>, String> {
        let carrier = self.link.carrier().ok_or("the connection to the node is closed")?;
        let start_frame: StartFrame = wire::decode_cold(&carrier, THERE, start, Payloads::new())?;
        let kind = start_frame.kind.trim_suffix(PROCESS_SUFFIX);
        let hosted = self.kinds.iter().find(|hosted| hosted.kind == kind).ok_or_else(|| {
            format!("this program cannot run actors of kind {kind:?}: add `Hosted::of` for it to the call of `process::serve`")
        })?;
        if let Some(node) = start_frame.store {
            Store::of_process(node, self.engine.runtime().clone()).serve(&self.engine);
        }
        let args =
            mobula_actors::interchange::field(start, "args").ok_or("the node sent no arguments")?;
        let seed = hosted.seed(&carrier, THERE, args)?;
        let link = self.link.clone();
        self.engine.on_credit_returned(Arc::new(move |_| link.out.push(CREDIT, 1, &[])));
        self.report_long_turns(start_frame.message_ms);
        let order = Order {
            id: self.engine.next_id(),
            checkpoint: start_frame.state.map(|state| state.0),
            device: start_frame.device,
            watch: Some(self.reporter.clone()),
            is_disposable: !start_frame.is_restored_later,
            ..Order::new(&Settings::default())
        };
        let (actor, devices) = (order.id, start_frame.devices);
        self.engine.attached::<GrantedDevices>().look_up_with(move |asking, _| {
            if asking == actor { devices.clone() } else { Vec::new() }
        });
        self.link.references.set_own_actor(actor);
        let Planted { control, started } =
            seed.plant(&self.engine, order).map_err(|error| error.to_string())?;
        // The next run has a process of its own.
        control.retire();
        let reporter = self.reporter.clone();
        tokio::spawn(async move {
            match started.await {
                Ok(Ok(())) => reporter.link.out.push(READY, 0, &[]),
                Ok(Err(exit)) => reporter.end(&exit),
                Err(_) => reporter.end(&Exit::Killed),
            }
        });
        Ok(self.engine.exported(actor).map(|inbound| RunningActor { inbound, control }))
    }

    /// Reports turns of the actor that exceed the limit for one message.
    fn report_long_turns(&self, limit_ms: Option<u64>) {
        let Some(limit_ms) = limit_ms else { return };
        let link = self.link.clone();
        let report = move |stuck: mobula_actors::Stuck| {
            link.tell(PONG, 0, &(stuck.running.as_millis() as u64));
        };
        if let Err(error) = self.engine.watch_all_handlers(Duration::from_millis(limit_ms), report)
        {
            eprintln!("cannot start the thread that detects long turns: {error}");
        }
    }

    fn deliver(&self, frame: &Frame<'_>, running: &RunningActor) {
        let Some(carrier) = self.link.carrier() else { return };
        let (to, deadline) = address(frame.number);
        let inbound = match to {
            0 => Some(running.inbound.clone()),
            to => self.link.references.get(to).and_then(|actor| actor.inbound()),
        };
        let inbox = InboundMessage {
            from: THERE,
            head: frame.body,
            payloads: Payloads::new(),
            deadline,
            credit: 1,
        };
        let delivered = inbound.map_or(Err(Why::Stopped), |inbound| {
            inbound.deliver(&carrier, inbox, session::CREDIT as usize)
        });
        if let Err(why) = delivered {
            eprintln!("cannot deliver a message: {why}");
            self.link.refuse(frame, &why);
            self.link.out.push(CREDIT, 1, &[]);
        }
    }

    fn down(&self, number: u64, ended: Ended) {
        let Some(monitor) = self.link.references.ended(number as u32) else { return };
        let Ended { exit, restarting } = ended;
        let actor = ActorId { origin: u64::MAX, number };
        Monitor::tell(monitor, Down { actor, epoch: Epoch::default(), exit, restarting });
    }
}

/// Reports events of the actor's run to the node.
struct NodeReporter {
    link: Arc<Link>,
    /// Callbacks for states that the node has stored, by the number of the state.
    stored: Mutex<VecDeque<(u64, Box<dyn FnOnce() + Send>)>>,
    over: Notify,
}

/// States sent to the node whose storage has not been confirmed yet.
const STORED_MAX: usize = 16;

impl NodeReporter {
    fn end(&self, exit: &Exit) {
        let exit = match exit {
            // It may have been the first to find that the device is lost.
            Exit::InitFailed(fault) => fault.clone().exit(),
            exit => exit.clone(),
        };
        self.link.tell(ENDED, 0, &exit);
        self.over.notify_one();
    }

    fn held(&self, number: u64) {
        let mut stored = self.stored.lock();
        let place = stored.iter().position(|(sequence, _)| *sequence == number);
        let told = place.and_then(|place| stored.remove(place));
        drop(stored);
        if let Some((_, tell)) = told {
            tell();
        }
    }

    fn keep(&self, sequence: u64, state: Payload, tell: Box<dyn FnOnce() + Send>) {
        let Some(carrier) = self.link.carrier() else { return };
        let Ok(mut state) = wire::encode_cold(&carrier, &state) else { return };
        let mut stored = self.stored.lock();
        if stored.len() >= STORED_MAX {
            stored.pop_front();
        }
        stored.push_back((sequence, tell));
        drop(stored);
        self.link.out.push(STATE, sequence, &state.head);
        state.sent();
    }
}

impl Watch for NodeReporter {
    fn notice(&self, notice: Notice) {
        match notice {
            Notice::Ended { exit, .. } => self.end(&exit),
            Notice::Checkpoint { sequence, state, stored, .. } => {
                self.keep(sequence, Payload(state), stored);
            }
            _ => {}
        }
    }
}
