//! The programs that run as child processes.

use std::any::Any;
use std::collections::HashMap;
use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use mobula_actors::carrier::BoxFuture;
use mobula_actors::{Engine, Fault, Protocol, Spec, Wire};
use mobula_platform::host::own_program;
use parking_lot::Mutex;

use super::actor::{Process, ProcessArgs};
use super::roster::Purpose;
use super::visible::{ORDER, VISIBLE};
use super::worker::Workers;

/// Default time without a response after which a child counts as hung.
pub const SILENCE_DEFAULT: Duration = Duration::from_secs(10);
/// Default time without a response after which Python counts as hung: while C code waits and holds the
/// interpreter's lock, no thread can respond.
pub const PYTHON_SILENCE_DEFAULT: Duration = Duration::from_secs(300);
/// Default limit for the open file descriptors of a child.
pub const FILES_DEFAULT: u64 = 1_024;

/// What a child keeps of its node's environment.
const KEPT_VARIABLES: [&str; 17] = [
    "PATH",
    "HOME",
    "USER",
    "LANG",
    "LC_ALL",
    "LC_CTYPE",
    "TZ",
    "TMPDIR",
    "LD_LIBRARY_PATH",
    "VIRTUAL_ENV",
    "PYTHONPATH",
    VISIBLE,
    ORDER,
    "CUDA_MPS_PIPE_DIRECTORY",
    "RUST_LOG",
    "RUST_BACKTRACE",
    "SSL_CERT_FILE",
];

/// A program that runs actors in child processes. It implements the protocol in
/// `docs/internals/process-wire.md`.
///
/// A child inherits only those environment variables of its node that concern paths, languages and
/// devices, and gets those set with [`env`](Self::env). It inherits no file descriptors.
///
/// # Examples
///
/// ```
/// use std::time::Duration;
///
/// use mobula::process::Program;
///
/// let program = Program::python("scorer.py")
///     .env("MODEL", "small")
///     .message_timeout(Duration::from_secs(60))
///     .shared("scorers");
/// assert_ne!(program, Program::this());
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Program {
    path: PathBuf,
    arguments: Vec<OsString>,
    variables: Vec<(OsString, OsString)>,
    folder: Option<PathBuf>,
    silence: Option<Duration>,
    pub(super) busy: Option<Duration>,
    pub(super) files: u64,
    pub(super) group: Option<String>,
    pub(super) purpose: Option<Purpose>,
}

impl Program {
    /// The program at `path`, or with that name on the `PATH`.
    #[must_use]
    pub fn new(path: impl AsRef<Path>) -> Self {
        Self {
            path: path.as_ref().to_owned(),
            arguments: Vec::new(),
            variables: Vec::new(),
            folder: None,
            silence: None,
            busy: None,
            files: FILES_DEFAULT,
            group: None,
            purpose: None,
        }
    }

    /// The running program itself, even if its file has been replaced. Its `main` function must
    /// call [`serve`](super::serve) first.
    #[must_use]
    pub fn this() -> Self {
        Self::new(own_program())
    }

    /// A Python script, run by the `python3` on the `PATH`. To use another interpreter, such as
    /// that of a virtual environment, use `Program::new("venv/bin/python3").arg("worker.py")`.
    #[must_use]
    pub fn python(script: impl AsRef<Path>) -> Self {
        // Its output should appear in the log at once.
        Self::new("python3").env("PYTHONUNBUFFERED", "1").arg(script.as_ref())
    }

    /// Adds an argument.
    #[must_use]
    pub fn arg(mut self, argument: impl Into<OsString>) -> Self {
        self.arguments.push(argument.into());
        self
    }

    /// Adds arguments.
    #[must_use]
    pub fn args<S: Into<OsString>>(mut self, arguments: impl IntoIterator<Item = S>) -> Self {
        self.arguments.extend(arguments.into_iter().map(Into::into));
        self
    }

    /// Sets an environment variable.
    #[must_use]
    pub fn env(mut self, name: impl Into<OsString>, value: impl Into<OsString>) -> Self {
        self.variables.push((name.into(), value.into()));
        self
    }

    /// Sets the working directory (default: that of the node).
    #[must_use]
    pub fn folder(mut self, folder: impl AsRef<Path>) -> Self {
        self.folder = Some(folder.as_ref().to_owned());
        self
    }

    /// Sets the time after which a child that neither responds nor computes counts as hung and is
    /// killed (default 10 s, and 5 min for programs named `python…`; at least 1 s). A child is pinged
    /// every second. A client that answers from a thread of its own may handle a message for longer
    /// than that.
    #[must_use]
    pub fn hung_after(mut self, silence: Duration) -> Self {
        self.silence = Some(silence.max(Duration::from_secs(1)));
        self
    }

    /// Sets the longest time that a child may take for one message before it counts as hung
    /// (default: no limit, as for any actor).
    #[must_use]
    pub fn message_timeout(mut self, limit: Duration) -> Self {
        self.busy = Some(limit);
        self
    }

    /// Sets the limit for open file descriptors (default 1,024), which the program can raise. For a
    /// [shared](Self::shared) process the limit applies per actor.
    #[must_use]
    pub fn files(mut self, files: u64) -> Self {
        self.files = files;
        self
    }

    /// Runs actors of this program with the same `group`, on the same device of a node, in one
    /// process (default: one process per actor). On a GPU they then share one context:
    ///
    /// ```no_run
    /// # use mobula::process::{InProcess, Program};
    /// # use mobula::prelude::*;
    /// # struct Scorer;
    /// # #[derive(Serialize, Deserialize)] enum ScoreMsg {}
    /// # protocol!(ScoreMsg = "score/1"); kind!(Scorer = "scorer");
    /// # impl Actor for Scorer {
    /// #     type Args = (); type Msg = ScoreMsg;
    /// #     async fn start(_: (), _: &mut Context<Self>) -> Result<Self, Fault> { Ok(Scorer) }
    /// #     async fn handle(&mut self, _: ScoreMsg, _: &mut Context<Self>) -> Result<(), Fault> { Ok(()) }
    /// # }
    /// let needs = Demand::device(0.25).vram(1 << 30);
    /// let scorer = Scorer::spec(()).needs(needs).process_of(Program::this().shared("scorers"));
    /// # let _ = scorer;
    /// ```
    ///
    /// The program must call [`serve`](super::serve). See [shared
    /// processes](super#shared-processes) for what happens when one of the actors fails.
    #[must_use]
    pub fn shared(mut self, group: impl Into<String>) -> Self {
        self.group = Some(group.into());
        self
    }

    /// Says whom its processes work for, which is where their output and their usage are shown.
    ///
    /// Internals: no promise of stability.
    #[doc(hidden)]
    #[must_use]
    pub fn purpose(mut self, purpose: Purpose) -> Self {
        self.purpose = Some(purpose);
        self
    }

    /// Describes an actor that runs as a process of this program on this node, is started with
    /// `args`, and understands `M`. To allow other nodes to start it, host the program by name and
    /// use [`Process::hosted`].
    #[must_use]
    pub fn spec<M: Protocol, A: Wire>(self, args: A) -> Spec<Process<M, A>> {
        use mobula_actors::Actor as _;
        Process::spec(ProcessArgs::of(self, args))
    }

    /// Whether it has a value for this variable.
    #[doc(hidden)]
    #[must_use]
    pub fn sets(&self, variable: &str) -> bool {
        self.variables.iter().any(|(name, _)| name == variable)
    }

    pub(super) fn owner(&self) -> Option<String> {
        self.purpose.as_ref().map(|purpose| purpose.owner.clone())
    }

    /// How long a child may be silent.
    pub(super) fn silence(&self) -> Duration {
        let name = self.path.file_name().unwrap_or_default();
        let is_python = name.as_encoded_bytes().starts_with(b"python");
        self.silence.unwrap_or(if is_python { PYTHON_SILENCE_DEFAULT } else { SILENCE_DEFAULT })
    }

    /// Whether it says itself which GPUs its processes see.
    pub(super) fn chooses_gpus(&self) -> bool {
        self.sets(VISIBLE)
    }

    pub(super) fn command(&self) -> Command {
        let mut command = Command::new(&self.path);
        command.args(&self.arguments).env_clear().stdin(Stdio::null());
        if self.path == own_program()
            && let Ok(name) = std::fs::read_link(&self.path)
        {
            // What is listed is the program itself, and not the way to it. Others go by the name that they
            // are called by: a Python finds its environment so.
            command.arg0(name);
        }
        let kept = KEPT_VARIABLES.iter().filter_map(|name| Some((name, std::env::var_os(name)?)));
        command.envs(kept);
        command.envs(self.variables.iter().map(|(name, value)| (name, value)));
        if let Some(folder) = &self.folder {
            command.current_dir(folder);
        }
        command
    }

    pub(super) fn name(&self) -> std::path::Display<'_> {
        self.path.display()
    }
}

/// A program that was made for one actor, with whatever it needs while it runs.
#[derive(Debug)]
pub struct Prepared {
    pub(super) program: Program,
    pub(super) needs: Box<dyn Any + Send + Sync>,
}

impl Prepared {
    /// Pairs a program with a value, such as a temporary folder, that is dropped when the actor ends.
    pub fn new(program: Program, needs: impl Send + Sync + 'static) -> Self {
        Self { program, needs: Box::new(needs) }
    }
}

/// Where the program of a hosted kind comes from.
#[derive(Clone)]
pub(super) enum Source {
    Fixed(Arc<Program>),
    /// Returns `None` for arguments of another type.
    Made(
        Arc<
            dyn Fn(&Engine, &dyn Any) -> Option<BoxFuture<'static, Result<Prepared, Fault>>>
                + Send
                + Sync,
        >,
    ),
}

/// The programs that a node hosts by name, and their processes.
#[derive(Default)]
pub(super) struct Programs {
    hosted: Mutex<HashMap<&'static str, Source>>,
    pub(super) workers: Workers,
}

impl Programs {
    pub(super) fn host(&self, name: &'static str, source: Source) {
        self.hosted.lock().insert(name, source);
    }

    pub(super) fn find(&self, name: &str) -> Option<Source> {
        self.hosted.lock().get(name).cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OF_DEVICES: [(&str, &str); 2] =
        [(ORDER, "PCI_BUS_ID"), ("CUDA_MPS_PIPE_DIRECTORY", "pipes")];

    /// The same numbers mean the same GPUs there, and MPS is found.
    #[test]
    fn a_child_finds_devices_as_its_node_does() {
        emulated_gpus::emulate(&OF_DEVICES, || {
            let command = Program::new("worker").command();
            for (name, value) in OF_DEVICES {
                let given = command.get_envs().find(|(given, _)| *given == name);
                assert_eq!(given, Some((name.as_ref(), Some(value.as_ref()))));
            }
        });
    }

    #[test]
    fn python_may_be_silent_for_longer_unless_its_program_says_otherwise() {
        let venv = Program::new("venv/bin/python3.12").arg("worker.py");
        assert_eq!(Program::python("worker.py").silence(), PYTHON_SILENCE_DEFAULT);
        assert_eq!(venv.silence(), PYTHON_SILENCE_DEFAULT);
        assert_eq!(Program::new("worker").silence(), SILENCE_DEFAULT);
        assert_eq!(venv.hung_after(Duration::from_secs(2)).silence(), Duration::from_secs(2));
    }
}
