//! Another program's HTTP server as an actor, and so as the replica of a service.
//!
//! ```text
//! client ── listener ── queue ── ProxyMsg ── Sidecar ══ loopback ══ llama-server, vLLM, uvicorn
//! ```
//!
//! [`command`] says what to start, [`process`] watches it and its [`progress`], and [`upstream`] speaks HTTP to it.

mod command;
pub(crate) mod message;
pub(crate) mod process;
mod progress;
mod upstream;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use mobula_actors::wire::discarding;
use mobula_actors::{Actor, Context, Exit, Fault, Spec, Why, kind};
use mobula_resources::process::Program;
use mobula_resources::process::roster::Roster;
use tokio::sync::{oneshot, watch};

pub use self::command::ServerCommand;
use self::message::Message;
pub use self::message::ProxyMsg;
use self::process::ServerProcess;
use self::upstream::Upstream;
use crate::limits::{SERVER_START_TIMEOUT, SERVER_STOP_TIMEOUT};

/// An actor that runs an HTTP server in a child process, and forwards requests to it.
///
/// The server sees only the GPUs of the actor, and ends with its node. The actor has started once the
/// server is healthy, and fails when the server ends or stays unhealthy. A node that is to run it for
/// others needs `.host::<Sidecar>()`, and those others need the right to send code.
///
/// ```no_run
/// # use mobula_node::Node;
/// use mobula_serve::{Http, ServerCommand, Service};
///
/// # async fn run(node: Node) -> Result<(), Box<dyn std::error::Error>> {
/// let llama = ServerCommand::model(["llama-server", "-m", "smol.gguf", "--port", "{port}"]);
/// let llm = Service::new("smol", llama.spec()).replicas(1..=4).concurrency(4).start(&node).await?;
/// Http::new().openai_proxy(&llm).serve(&node).await?;
/// # Ok(())
/// # }
/// ```
pub struct Sidecar {
    upstream: Arc<Upstream>,
    is_healthy: watch::Receiver<bool>,
    /// Sending asks the server to end, and dropping kills it.
    stop: oneshot::Sender<()>,
}
kind!(Sidecar = "mobula.code.server");

impl ServerCommand {
    /// Returns the spec of its actor, which has 10 minutes to become healthy.
    #[must_use]
    pub fn spec(self) -> Spec<Sidecar> {
        Sidecar::spec(self)
            .start_timeout(SERVER_START_TIMEOUT)
            .shutdown(SERVER_STOP_TIMEOUT + Duration::from_secs(2))
    }
}

impl Actor for Sidecar {
    type Args = ServerCommand;
    type Msg = ProxyMsg;
    const IS_BOXED: bool = true;

    fn shown_as(_: &Self::Args) -> Option<&str> {
        Some("replica")
    }

    async fn start(command: ServerCommand, ctx: &mut Context<Self>) -> Result<Self, Fault> {
        Self::launch(None, (), &command, SERVER_STOP_TIMEOUT, ctx).await
    }

    async fn handle(&mut self, message: ProxyMsg, _: &mut Context<Self>) -> Result<(), Fault> {
        self.take(message);
        Ok(())
    }

    async fn stop(self, _: &Exit) {
        // This fails if the server has ended.
        let _ = self.stop.send(());
    }
}

impl Sidecar {
    /// Starts the server. With a `launcher`, the words of the command are further arguments of that.
    /// `files` is dropped when the server has ended, for which it has `stop_timeout` after SIGTERM.
    pub(crate) async fn launch<A: Actor>(
        launcher: Option<Program>,
        files: impl Send + 'static,
        command: &ServerCommand,
        stop_timeout: Duration,
        ctx: &mut Context<A>,
    ) -> Result<Self, Fault> {
        let mut process = ServerProcess::start(launcher, command, ctx).await?;
        process.become_ready().await?;
        ctx.engine().attached::<Roster>().note_ready(process.id());
        let upstream = process.upstream.clone();
        let ((stop, stopped), (health, is_healthy)) = (oneshot::channel(), watch::channel(true));
        let watch = process.watch(health, stopped, stop_timeout, Box::new(ctx.ender()));
        ctx.outlast(tokio::spawn(async move {
            let Some(mut process) = watch.await else { return };
            // The actor ends now, so that its replacement does not wait for tasks that may hang too.
            tokio::spawn(async move {
                process.terminate(stop_timeout).await;
                drop((process, files));
            });
        }));
        Ok(Self { upstream, is_healthy, stop })
    }

    pub(crate) fn take(&self, ProxyMsg(message): ProxyMsg) {
        let upstream = self.upstream.clone();
        match message {
            Message::Forward(request, sender) if *self.is_healthy.borrow() => {
                tokio::spawn(async move { upstream.forward(request, sender).await });
            }
            // It has not run, so it goes to another replica or waits in the queue.
            refused @ Message::Forward(..) => discarding(|| Why::Unreachable, || drop(refused)),
            Message::Write(tunnel, bytes, reply) => {
                tokio::spawn(async move { reply.send(upstream.write(tunnel, &bytes.0).await) });
            }
            Message::AwaitHealth(reply) => {
                let mut is_healthy = self.is_healthy.clone();
                tokio::spawn(async move {
                    if is_healthy.wait_for(|is_healthy| *is_healthy).await.is_ok() {
                        reply.send(Ok(()));
                    }
                });
            }
        }
    }
}

impl fmt::Debug for Sidecar {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sidecar").finish_non_exhaustive()
    }
}
