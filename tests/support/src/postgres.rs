//! A private PostgreSQL server that listens on a Unix socket.

use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU32, Ordering};

use crate::{needs, skip};

/// PostgreSQL refuses to run as root.
const NOBODY: u32 = 65_534;

/// A server with a folder of its own. Its methods panic if a program of PostgreSQL fails.
#[derive(Debug)]
pub struct Postgres {
    shell: Shell,
    databases: AtomicU32,
    /// Stops the server when its input closes, however this process ends.
    cleaner: Child,
}

#[derive(Debug)]
struct Shell {
    folder: PathBuf,
    programs: PathBuf,
    is_root: bool,
}

impl Postgres {
    /// Starts a server for the calling test, or [skips](skip()) that if PostgreSQL is not installed.
    pub fn for_test() -> Option<Self> {
        or_skip(Self::new())
    }

    /// Like [`for_test`](Self::for_test), with one server for all tests of this process that ask for it.
    pub fn shared() -> Option<&'static Self> {
        static SHARED: LazyLock<Option<Postgres>> = LazyLock::new(Postgres::new);
        or_skip(SHARED.as_ref())
    }

    /// Starts a server. Returns `None` if PostgreSQL is not installed.
    pub fn new() -> Option<Self> {
        let (programs, folder) = (programs()?, tempfile::tempdir().unwrap().keep());
        let shell = Shell { is_root: folder.metadata().unwrap().uid() == 0, folder, programs };
        if shell.is_root {
            std::os::unix::fs::chown(&shell.folder, Some(NOBODY), Some(NOBODY)).unwrap();
        }
        let mut cleaner = shell.command(r#"read line; pg_ctl stop -m immediate; rm -r "$PGHOST""#);
        let cleaner = cleaner
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        let server =
            Self { cleaner: cleaner.spawn().unwrap(), shell, databases: AtomicU32::new(0) };
        server
            .run("initdb --no-sync --no-locale --auth trust --encoding UTF8 --username test", &[]);
        server.start();
        Some(server)
    }

    /// Starts the server again after a script has stopped it.
    pub fn start(&self) {
        self.control("start", "");
    }

    /// Restarts the server with these further options.
    pub fn restart(&self, options: &str) {
        self.control("restart", options);
    }

    /// Returns the folder with the socket.
    pub fn folder(&self) -> String {
        self.shell.folder.display().to_string()
    }

    /// Returns a command that runs a script like [`run`](Self::run).
    pub fn command(&self, script: &str) -> Command {
        self.shell.command(script)
    }

    /// Creates an empty database and returns its URL.
    pub fn database(&self) -> String {
        let name = format!("db{}", self.databases.fetch_add(1, Ordering::Relaxed));
        self.run(r#"createdb --username test --template template0 "$1""#, &[&name]);
        format!("postgresql:///{name}?user=test&host={}", self.shell.folder.display())
    }

    /// Runs a script in the folder above the server's `data`, and returns its output.
    pub fn run(&self, script: &str, arguments: &[&str]) -> String {
        let output = self.shell.command(script).args(arguments).output().unwrap();
        assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    fn control(&self, action: &str, options: &str) {
        let script = r#"pg_ctl "$1" --log log --options "-c listen_addresses= -c max_connections=200 -k $PGHOST $2""#;
        self.run(script, &[action, options]);
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        // This closes its input first. There is nothing to do about a failure.
        let _ = self.cleaner.wait();
    }
}

impl Shell {
    fn command(&self, script: &str) -> Command {
        let mut command = Command::new("/bin/sh");
        command.args(["-c", script, "sh"]).current_dir(&self.folder).env_clear();
        command.env("PATH", format!("{}:/usr/bin:/bin", self.programs.display()));
        command.env("PGHOST", &self.folder).env("PGDATA", "data");
        if self.is_root {
            command.uid(NOBODY).gid(NOBODY);
        }
        command
    }
}

fn or_skip<T>(server: Option<T>) -> Option<T> {
    if server.is_none() {
        skip(needs::POSTGRES);
    }
    server
}

fn programs() -> Option<PathBuf> {
    let debian = std::fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    let path = std::env::var_os("PATH").unwrap_or_default();
    let mut folders =
        debian.map(|version| version.path().join("bin")).chain(std::env::split_paths(&path));
    folders.find(|folder| folder.join("initdb").exists())
}
