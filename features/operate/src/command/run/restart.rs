//! `mobula run --restart`: it asks the running launcher to replace its nodes one at a time, as `mobula up` does.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::{self, File};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use serde::{Deserialize, Serialize};
use tokio::process::Child;

use super::{Launcher, POLL_INTERVAL, REPLACEMENT_MARK, RunArgs, STOP_TIMEOUT};
use crate::command::declared::time_to_ready;
use crate::command::declared::trial::IMPORT_FLAG;
use crate::command::render::note;
use crate::error::{Context, OperateError, Result};
use crate::launch::local;
use crate::launch::state::{StateDir, write_atomically};
use crate::lifecycle::NOT_JOINED;

/// It stays until it has been answered, even if its sender has ended.
const REQUEST: &str = "restart.request";
/// It is empty after a success.
const ANSWER: &str = "restart.answer";
/// The name under which the new code is imported.
const IMPORT: &str = "import";
/// How long a node may take to become ready, beside the time for what it declares.
const READY_TIMEOUT: Duration = Duration::from_secs(120);
/// The least time for a node that has joined. How long a program loads its models is unknown.
const LOADING_TIMEOUT: Duration = Duration::from_secs(3_600);
/// How much of the log of a node that has ended is shown.
const LOG_LINES: usize = 20;

/// What a node runs.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Release {
    pub(super) command: Vec<OsString>,
    pub(super) env: BTreeMap<String, String>,
    pub(super) directory: OsString,
}

impl Release {
    pub(super) fn of(args: &RunArgs) -> Result<Self> {
        let directory = std::env::current_dir().context("cannot find the working directory")?;
        Ok(Self {
            command: args.command.clone(),
            env: args.env.clone(),
            directory: directory.into(),
        })
    }

    fn time_to_ready(&self) -> Duration {
        time_to_ready(&Vec::from_iter(self.command.iter().map(|it| it.to_string_lossy().into())))
    }
}

/// Returns when the launcher has replaced all its nodes, or has stopped at one.
pub(super) async fn request(args: &RunArgs) -> Result<()> {
    let (at, file) = (args.state.display(), |name| -> PathBuf { args.state.join(name) });
    let has_launcher =
        || File::open(file("launcher.lock")).is_ok_and(|it| it.try_lock_shared().is_err());
    if !has_launcher() {
        return Err("no `mobula run` uses it: start one, or name its --state").context(at);
    }
    let lock = File::create(file("restart.lock")).context(&at)?;
    if lock.try_lock().is_err() || file(REQUEST).exists() {
        return Err("another restart is under way").context(&at);
    }
    // There is one only after an earlier restart.
    let _ = fs::remove_file(file(ANSWER));
    write_atomically(&file(REQUEST), &serde_json::json!(Release::of(args)?).to_string())?;
    while has_launcher() && file(REQUEST).exists() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    match fs::read_to_string(file(ANSWER)) {
        Ok(error) if error.is_empty() => {}
        Ok(error) => return Err(OperateError::new(error)),
        Err(_) => return Err(OperateError::new("`mobula run` has ended during the restart")),
    }
    note("all nodes have been replaced, and are ready");
    Ok(())
}

pub(super) fn read_request(state: &StateDir) -> Option<Release> {
    let text = fs::read(state.path.join(REQUEST)).ok()?;
    let release = serde_json::from_slice(&text).ok().filter(|it: &Release| !it.command.is_empty());
    if release.is_none() {
        remove_request(state);
    }
    release
}

pub(super) fn remove_request(state: &StateDir) {
    // There may be none.
    let _ = fs::remove_file(state.path.join(REQUEST));
}

impl Launcher {
    /// Carries out a request, and answers it. `releases` has what each node runs.
    pub(super) async fn restart(&mut self, new: Release, releases: &mut [Release], args: &RunArgs) {
        let error = self.replace_all(&new, releases, args).await.err();
        let answer = error.map_or_default(|error| error.to_string());
        note(answer.lines().last().unwrap_or("all nodes have been replaced"));
        if let Err(error) = write_atomically(&self.state.path.join(ANSWER), &answer) {
            note(&error.to_string());
        }
        remove_request(&self.state);
    }

    async fn replace_all(
        &mut self,
        new: &Release,
        releases: &mut [Release],
        args: &RunArgs,
    ) -> Result<()> {
        if new.command.get(1).is_some_and(|it| it == "node") && !new.time_to_ready().is_zero() {
            let mut import = new.clone();
            import.command.push(IMPORT_FLAG.into());
            let mut child = self.spawn_replacement(IMPORT, 0, &import, args)?;
            while let Ok(None) = child.try_wait() {
                self.poll().await;
            }
            if child.wait().await.is_ok_and(|status| status.code() == Some(1)) {
                return Err(
                    self.failure_of(IMPORT, "the new code does not load, so no node was replaced")
                );
            }
        }
        let running = local::running(&self.state);
        for (number, release) in (1..).zip(releases) {
            if let Err(error) = self.replace(number, new, args).await {
                let outcome = match self.replace(number, release, args).await {
                    Ok(()) => "runs its previous version",
                    Err(_) => "is not ready with its previous version either",
                };
                let stopped = format!("the restart was stopped, and node-{number} {outcome}");
                return Err(OperateError::new(format!("{error}\n{stopped}")));
            }
            release.clone_from(new);
        }
        // The autoscaler adds new nodes if they are needed.
        for added in running.iter().filter(|name| !name.starts_with("node-")) {
            self.stop_one(added).await;
        }
        Ok(())
    }

    /// Returns when the new node is ready.
    async fn replace(&mut self, number: u16, release: &Release, args: &RunArgs) -> Result<()> {
        let (name, began) = (format!("node-{number}"), Instant::now());
        self.stop_one(&name).await;
        let mut child = self.spawn_replacement(&name, number, release, args)?;
        let dir = self.state.node_dir(&name);
        let timeout = began.elapsed() + READY_TIMEOUT + release.time_to_ready();
        while !dir.join("ready").exists() {
            if let Ok(Some(status)) = child.try_wait() {
                return Err(self.failure_of(&name, &format!("{name} has ended ({status})")));
            }
            let problem = fs::read_to_string(dir.join("problem"));
            let has_joined = problem.as_ref().is_ok_and(|it| it != NOT_JOINED);
            let timeout = if has_joined { timeout.max(LOADING_TIMEOUT) } else { timeout };
            if dir.join("failed").exists() || began.elapsed() > timeout {
                return Err(problem.as_deref().unwrap_or("it has not joined the cluster"))
                    .context(format!("{name} is not ready"));
            }
            self.poll().await;
        }
        self.children.push((name, child));
        Ok(())
    }

    fn spawn_replacement(
        &self,
        name: &str,
        number: u16,
        release: &Release,
        args: &RunArgs,
    ) -> Result<Child> {
        let dir = self.state.node_dir(name);
        for file in ["address", "ready", "problem", "failed", "node.key"] {
            // The previous node has left only some of them.
            let _ = fs::remove_file(dir.join(file));
        }
        fs::create_dir_all(&dir).context(dir.display())?;
        write_atomically(&dir.join(REPLACEMENT_MARK), "")?;
        self.spawn(name, number, release, args)
    }

    /// Its end is neither a failure, nor the end of the cluster.
    async fn stop_one(&mut self, name: &str) {
        note(&format!("{name}: draining"));
        self.children.retain(|(other, _)| other != name);
        local::signal(&self.state, name, Signal::TERM);
        let began = Instant::now();
        while local::is_running(&self.state, name) {
            if began.elapsed() > STOP_TIMEOUT {
                local::signal(&self.state, name, Signal::KILL);
            }
            self.poll().await;
        }
    }

    fn failure_of(&self, name: &str, what: &str) -> OperateError {
        let log = fs::read(self.state.node_dir(name).join("log")).unwrap_or_default();
        let log = String::from_utf8_lossy(&log);
        let lines = Vec::from_iter(log.lines());
        let last = lines[lines.len().saturating_sub(LOG_LINES)..].join("\n");
        OperateError::new(format!("the log of {name} ends with:\n{last}\n{what}"))
    }
}
