//! Namespaces that have only loopback and whose processes all end together, and the servers in them.

use std::env::{current_exe, temp_dir, var_os};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use rivals_harness::Outcome;

use crate::load::seconds;

pub const SOURCES: &str = env!("CARGO_MANIFEST_DIR");
const PATIENCE: Duration = Duration::from_secs(180);

/// Gives `run` the command that starts this program in new namespaces, in an empty folder.
pub fn isolated<T>(run: impl FnOnce(Command) -> Outcome<T>) -> Outcome<T> {
    let home = temp_dir().join(format!("rivals-{}", std::process::id()));
    fs::create_dir(&home)?;
    // Without this file, Ray queries the metadata services of clouds even with statistics off.
    fs::write(home.join("ray_bootstrap_config.yaml"), "provider: {type: local}\n")?;
    let prepare = r#"ip link set lo up && ulimit -n "$(ulimit -Hn)" && exec "$@""#;
    let mut command = Command::new("unshare");
    command.args(["--map-root-user", "--net", "--pid", "--kill-child", "--mount-proc"]);
    command.args(["sh", "-c", prepare, "sh"]).arg(current_exe()?).current_dir(&home);
    command.env_clear().env("PATH", var_os("PATH").unwrap_or_default());
    command.envs([("HOME", &home), ("TMPDIR", &home), ("RAY_TMPDIR", &home)]);
    command.env("PYTHONPATH", Path::new(SOURCES).join("../../../python"));
    // The second setting keeps Ray on 127.0.0.1.
    command.envs([("RAY_USAGE_STATS_ENABLED", "0"), ("RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER", "0")]);
    let outcome = run(command);
    fs::remove_dir_all(home)?;
    outcome
}

/// A process whose output goes to a file. Dropping it sends SIGKILL.
pub struct Process {
    child: Child,
    log: PathBuf,
}

impl Process {
    /// Returns when the process has written `ready`.
    pub async fn start(name: &str, command: &mut Command, ready: &str) -> Outcome<Self> {
        let log = PathBuf::from(format!("{name}.log"));
        let file = File::create(&log)?;
        let child = command.stdout(file.try_clone()?).stderr(file).spawn();
        let child = child.map_err(|error| format!("cannot run {command:?}: {error}"))?;
        let mut process = Self { child, log };
        process.await_log(ready, 1).await?;
        Ok(process)
    }

    pub fn id(&self) -> u32 {
        self.child.id()
    }

    pub async fn await_log(&mut self, text: &str, times: usize) -> Outcome<()> {
        let began = Instant::now();
        loop {
            let is_over = self.child.try_wait()?.is_some() || began.elapsed() > PATIENCE;
            let log = String::from_utf8_lossy(&fs::read(&self.log)?).into_owned();
            if log.matches(text).count() >= times {
                return Ok(());
            }
            if is_over {
                return Err(format!("waited in vain for `{text}` in:\n{log}").into());
            }
            seconds(0.02).await?;
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // If this fails, the process ends with its namespace.
        let _ = self.child.kill().and_then(|()| self.child.wait());
    }
}

pub fn signal(name: &str, process: u32) -> Outcome<()> {
    let kill = format!("kill -s {name} {process}");
    match Command::new("sh").args(["-c", &kill]).status()?.success() {
        true => Ok(()),
        false => Err(format!("`{kill}` failed").into()),
    }
}
