//! The command line and the variables of a Python process. `python/mobula/_launch.py` is its first code.
//!
//! Invariants:
//! - **PL-1** No file of the user replaces a module of the standard library that Mobula or a package imports.
//! - **PL-2** A process inherits the variables of its node, except for the node's identity and secrets.
//! - **PL-3** What a process prints is logged under the name of its owner, and `ps` shows that name.
//! - **PL-4** What a process starts ends with it, even in a session of its own. Only the daemon of a task outlives
//!   a worker that ends in order.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;

use mobula_node::{Node, NodeConfig};
use mobula_resources::process::Program;
use mobula_resources::process::roster::{Purpose, Work};

use super::strays;
use crate::environment::Installed;
use crate::extension::Python;

/// The first line of each program that is passed to `python -c`. It takes the working directory off
/// the path, so that its files cannot replace the package or the standard library.
pub const SAFE_PATH: &str = "import sys; sys.path = [p for p in sys.path if p]\n";

/// These hold keys and passwords of the node, or name the files that do (PL-2).
const SECRET_VARIABLES: [&str; 4] =
    ["MOBULA_INVITATION", "MOBULA_JOURNAL", "MOBULA_TLS_KEY", "MOBULA_TOKENS"];
/// A program that sets this variable chooses its GPUs itself, so placement could not.
const VISIBLE_GPUS: &str = "CUDA_VISIBLE_DEVICES";

/// A Python process that is yet to be started.
#[derive(Clone, Debug)]
pub struct Launch {
    interpreter: PathBuf,
    entry: String,
    purpose: Purpose,
    arguments: Vec<OsString>,
    /// These apply unless the node has variables with the same names.
    defaults: Vec<(OsString, OsString)>,
    variables: Vec<(OsString, OsString)>,
    folder: Option<PathBuf>,
}

impl Launch {
    /// Describes a process that runs `entry`, which is `MODULE` or `MODULE:FUNCTION`.
    pub fn new(interpreter: &Path, entry: &str, work: Work, owner: impl Into<String>) -> Self {
        let launch = Self {
            interpreter: interpreter.to_owned(),
            entry: entry.to_owned(),
            purpose: Purpose { work, owner: owner.into() },
            arguments: Vec::new(),
            defaults: Vec::new(),
            variables: Vec::new(),
            folder: None,
        };
        match work {
            // A replay must find the strings of a set in the same order.
            Work::Workflows | Work::Stream => launch.env("PYTHONHASHSEED", "0"),
            _ => launch,
        }
    }

    /// Adds an argument to `sys.argv`.
    #[must_use]
    pub fn arg(mut self, argument: impl Into<OsString>) -> Self {
        self.arguments.push(argument.into());
        self
    }

    /// Sets a variable.
    #[must_use]
    pub fn env(mut self, name: impl Into<OsString>, value: impl Into<OsString>) -> Self {
        self.variables.push((name.into(), value.into()));
        self
    }

    /// Sizes the thread pools of numerical libraries, unless the variables of the node do.
    #[must_use]
    pub fn threads(mut self, threads: usize) -> Self {
        self.defaults.push(("OMP_NUM_THREADS".into(), threads.to_string().into()));
        self
    }

    /// Gives the process the variables and the working directory of an environment.
    #[must_use]
    pub fn within(mut self, installed: &Installed) -> Self {
        self.variables.extend(installed.variables.iter().cloned());
        self.folder.clone_from(&installed.folder);
        self
    }

    /// Lets the code use the tasks, actors and services of `node` without a node of its own. A node that
    /// has [`Python`] must be about to open its socket, since this waits for that.
    pub async fn with_socket_of(self, node: &Node) -> Self {
        match node.extension::<Python>() {
            Some(python) => self.env("MOBULA_SOCKET", python.socket.wait().await),
            None => self,
        }
    }

    /// Returns the program of a process actor or a sidecar.
    #[must_use]
    pub fn program(&self) -> Program {
        let mut program = Program::new(&self.interpreter).args(self.command_line());
        // A program keeps the node's own value of this variable anyway.
        for (name, value) in
            self.variables_with(inherited().filter(|(name, _)| name != VISIBLE_GPUS))
        {
            program = program.env(name, value);
        }
        if let Some(folder) = &self.folder {
            program = program.folder(folder);
        }
        program.purpose(self.purpose.clone())
    }

    pub(super) fn command(&self) -> Command {
        let mut command = Command::new(&self.interpreter);
        command.args(self.command_line()).env_clear().envs(self.variables_with(inherited()));
        if let Some(folder) = &self.folder {
            command.current_dir(folder);
        }
        command
    }

    pub(super) fn purpose(&self) -> Purpose {
        self.purpose.clone()
    }

    fn command_line(&self) -> Vec<OsString> {
        // Python accepts any option after `-X`, and this one is only there for `ps` (PL-3).
        let Purpose { work, owner } = &self.purpose;
        let title = format!("mobula={work}:{}", owner.replace('\0', " "));
        // `-u` also keeps C code from buffering its output.
        let flags = ["-X", &title, "-u", "-c", &main_of(&self.entry)].map(OsString::from);
        flags.into_iter().chain(self.arguments.iter().cloned()).collect()
    }

    /// Later values replace earlier ones.
    fn variables_with(
        &self,
        inherited: impl Iterator<Item = (OsString, OsString)>,
    ) -> impl Iterator<Item = (OsString, OsString)> {
        let token = strays::variable().map(|(name, token)| (name.into(), token.into()));
        self.defaults
            .iter()
            .cloned()
            .chain(inherited)
            .chain(self.variables.iter().cloned())
            .chain(token)
    }
}

/// Returns a command that runs `entry` for the user of this program rather than for a node. It has the path
/// of every other process, but all variables, with which it can find a cluster.
#[must_use]
pub fn script(interpreter: &Path, entry: &str) -> Command {
    let mut command = Command::new(interpreter);
    command.args(["-c", &main_of(entry)]);
    command
}

/// Returns the program for `python -c` that runs a module as `python -m` does, or calls `MODULE:FUNCTION`,
/// with a safe path (PL-1).
#[must_use]
pub fn main_of(entry: &str) -> String {
    let safe_path = SAFE_PATH.trim_end();
    format!("{safe_path}; from mobula._launch import run; run('{entry}')")
}

pub(crate) fn inherited() -> impl Iterator<Item = (OsString, OsString)> {
    let withheld = || NodeConfig::VARIABLES.into_iter().chain(SECRET_VARIABLES);
    std::env::vars_os().filter(move |(name, _)| !withheld().any(|withheld| name == withheld))
}
