//! The process of a server: its start, its health and its end.

use std::io;
use std::net::{Ipv4Addr, TcpListener};
use std::process::ExitStatus;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::TryFutureExt;
use mobula_actors::{Actor, Context, Exit, Fault};
use mobula_node::Node;
use mobula_platform::files::{PrivateFolder, private_folder};
use mobula_resources::process::{ChildProcess, Program};
use mobula_resources::store::secret;
use tokio::sync::{oneshot, watch};
use tokio::time::{sleep, timeout};

use super::command::{ANY_MODEL_NAME, KEY, PORT, SOCKET, ServerCommand};
use super::progress::Progress;
use super::upstream::{Address, Upstream};
use crate::limits::{HEALTH_INTERVAL, SERVER_STOP_TIMEOUT};

/// `python/mobula/_serving/asgi.py` answers this path itself.
pub(crate) const ASGI_HEALTH_PATH: &str = "/.mobula/health";
/// The shortest pause between two checks of a server that starts.
const START_PAUSE_MIN: Duration = Duration::from_millis(20);

pub(super) struct ServerProcess {
    pub(super) upstream: Arc<Upstream>,
    child: ChildProcess,
    command: ServerCommand,
    /// 0 for no limit.
    memory_bytes: u64,
    has_gpus: bool,
    /// It has the socket, and only this user may enter it.
    _folder: Option<PrivateFolder>,
}

impl ServerProcess {
    pub(super) async fn start<A: Actor>(
        launcher: Option<Program>,
        command: &ServerCommand,
        ctx: &mut Context<A>,
    ) -> Result<Self, Fault> {
        command.check()?;
        let key = format!("{:032x}", u128::from_le_bytes(secret()?));
        let folder =
            command.mentions(SOCKET).then(|| private_folder("mobula-server-")).transpose()?;
        let (address, placeholder, place) = match &folder {
            Some(folder) => {
                let path = folder.path().join("socket");
                (Address::Socket(path.clone()), SOCKET, path.display().to_string())
            }
            None => free_port().map(|port| (Address::Port(port), PORT, port.to_string()))?,
        };
        let fill = |text: &String| text.replace(placeholder, &place).replace(KEY, &key);
        let mut words = command.words.iter().map(fill);
        let program = launcher.or_else(|| words.next().map(Program::new));
        let program = program.ok_or_else(|| Fault::new("the command is empty"))?.args(words);
        let inherited = std::env::vars_os().filter(|_| command.inherits_variables);
        let program = inherited.fold(program, |program, (name, value)| program.env(name, value));
        // What the user's environment says about the names of models counts more than our default.
        let is_stated = program.sets(ANY_MODEL_NAME);
        let variables = command
            .variables
            .iter()
            .filter(|(name, value)| !(is_stated && name == ANY_MODEL_NAME && value == "1"));
        let program = variables.fold(program, |it, (name, value)| it.env(name, fill(value)));
        let child = ChildProcess::for_actor(&program, ctx).await.map_err(|error| {
            Fault::new(format!(
                "cannot start {}: {error}",
                command.words.first().map_or("", |it| it)
            ))
        })?;
        let progress = command.is_model().then(|| Progress::new(command.health_timeout));
        let node = Node::of(ctx).ok().map(|node| node.downgrade());
        let upstream =
            Arc::new(Upstream::new(node, address, command.has_key.then_some(&key), progress));
        let memory_bytes = ctx.share().memory_bytes;
        let (command, has_gpus) = (command.clone(), !ctx.devices().is_empty());
        Ok(Self { upstream, child, command, memory_bytes, has_gpus, _folder: folder })
    }

    pub(super) fn id(&self) -> u32 {
        self.child.id()
    }

    /// Returns once the server is healthy. The spec of the actor limits the time.
    pub(super) async fn become_ready(&mut self) -> Result<(), Fault> {
        let (began, path) = (Instant::now(), self.command.health_path.as_deref());
        let ready = async {
            while !matches!(
                timeout(self.command.health_timeout, self.upstream.check(path)).await,
                Ok(Ok(()))
            ) {
                sleep((began.elapsed() / 20).clamp(START_PAUSE_MIN, HEALTH_INTERVAL)).await;
            }
        };
        tokio::select! {
            biased;
            status = self.child.wait() => Err(self.explain(status).await),
            () = ready => Ok(()),
        }
    }

    /// Ends the actor when the server fails, and the server when the actor ends. Returns an unhealthy
    /// application that is still running, because it has background tasks.
    pub(super) async fn watch(
        mut self,
        health: watch::Sender<bool>,
        stop: oneshot::Receiver<()>,
        stop_timeout: Duration,
        end_actor: Box<dyn Fn(Exit) + Send + Sync>,
    ) -> Option<Self> {
        let group = self.child.group();
        let limit = Some(self.memory_bytes).filter(|&bytes| bytes > 0).unwrap_or(u64::MAX);
        let fault = tokio::select! {
            status = self.child.wait() => {
                health.send_replace(false);
                end_actor(Exit::Failed(self.explain(status).await));
                return None;
            }
            fault = stay_healthy(&self.upstream, &self.command, &health) => {
                if self.has_background_tasks().await {
                    if self.memory_bytes == 0 && !self.has_gpus {
                        end_actor(Exit::Failed(fault));
                        return Some(self);
                    }
                    // Its replacement needs what it has reserved.
                    self.terminate(SERVER_STOP_TIMEOUT).await;
                }
                Some(fault)
            }
            () = group.exceeds(|| limit) => {
                Some(Fault::new(format!("the server has used more than its {limit} bytes of memory")))
            }
            asked = stop => {
                if asked.is_ok() {
                    self.terminate(stop_timeout).await;
                }
                None
            }
        };
        group.kill();
        fault.into_iter().for_each(|fault| end_actor(Exit::Failed(fault)));
        // Its GPUs are free only now. This fails if the status has been collected above.
        drop(self.child.wait().await);
        None
    }

    /// Sends SIGTERM, and waits for the end.
    pub(super) async fn terminate(&mut self, limit: Duration) {
        self.child.group().terminate();
        drop(timeout(limit, self.child.wait()).await);
    }

    async fn has_background_tasks(&self) -> bool {
        let path = format!("{ASGI_HEALTH_PATH}?background");
        self.command.health_path.as_deref() == Some(ASGI_HEALTH_PATH)
            && timeout(HEALTH_INTERVAL, self.upstream.check(Some(&path))).await == Ok(Ok(()))
    }

    async fn explain(&mut self, status: io::Result<ExitStatus>) -> Fault {
        if let Some(verdict) =
            status.as_ref().ok().and_then(|status| self.child.memory_verdict(*status))
        {
            return Fault::new(format!("the server {verdict}"));
        }
        let status = status.map_or_else(|error| error.to_string(), |status| status.to_string());
        let last_line = self.child.last_line().await.map(|line| format!(": {line}"));
        Fault::new(format!(
            "the server has ended ({status}){}; the log of its node has all its output",
            last_line.unwrap_or_default()
        ))
    }
}

/// Publishes the health of a server, and returns when it has been unhealthy for too long.
async fn stay_healthy(
    upstream: &Upstream,
    command: &ServerCommand,
    health: &watch::Sender<bool>,
) -> Fault {
    let (path, limit) = (command.health_path.as_deref(), command.health_timeout);
    loop {
        sleep(HEALTH_INTERVAL).await;
        let is_suspect = upstream.progress.as_ref().is_some_and(Progress::is_suspect);
        let mut why =
            if is_suspect { "it generates nothing" } else { "it does not answer" }.to_owned();
        let recover = async {
            while let Err(failure) =
                upstream.check(path).and_then(|()| upstream.check_engine()).await
            {
                why = failure;
                health.send_replace(false);
                sleep(HEALTH_INTERVAL).await;
            }
        };
        let doubt = async {
            sleep(HEALTH_INTERVAL.min(limit)).await;
            health.send_replace(false);
            sleep(limit.saturating_sub(HEALTH_INTERVAL)).await;
            if let Some(progress) = &upstream.progress {
                progress.has_no_excuse().await;
            }
        };
        tokio::select! {
            () = recover => health.send_replace(true),
            () = doubt => break Fault::new(format!("the server has been unhealthy for {limit:?}: {why}")),
        };
    }
}

/// If another program takes the port before the server does, the server ends and is started again.
fn free_port() -> io::Result<u16> {
    Ok(TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?.port())
}
