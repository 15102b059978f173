//! Nodes that are processes on this machine.
//!
//! The standard input of a node is an empty file that is locked. The kernel releases the lock when
//! the process ends, so any other process can tell whether the node is running.

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::Path;

use mobula_net::Identity;
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use tokio::process::{Child, Command};

use super::state::{CERTIFICATE_LIFETIME, StateDir, write_atomically};
use crate::error::{Context, Result};

/// Admits a new node, and starts `command` as that node. It joins the nodes that are running.
pub(crate) fn spawn(state: &StateDir, name: &str, mut command: Command) -> Result<Child> {
    let seeds: Vec<_> = running(state).iter().filter_map(|name| state.address(name)).collect();
    let dir = state.node_dir(name);
    admit(state, &dir)?;
    redirect(&mut command, &dir).context(dir.display())?;
    command
        .env("MOBULA_NAME", name)
        .env("MOBULA_STATE", &state.path)
        .env("MOBULA_DIR", &dir)
        .env("MOBULA_KEY", dir.join("node.key"))
        .env("MOBULA_CERTIFICATE", dir.join("node.cert"))
        .env("MOBULA_REVOCATIONS", state.path.join("revoked"))
        .env("MOBULA_JOIN", seeds.join(","))
        // Ctrl-C must reach only the launcher, which stops the nodes in order.
        .process_group(0);
    let failed = format!("cannot start {}", command.as_std().get_program().display());
    let child = command.spawn().context(failed)?;
    write_atomically(&dir.join("pid"), &child.id().unwrap_or(0).to_string())?;
    Ok(child)
}

pub(crate) fn running(state: &StateDir) -> Vec<String> {
    state.node_names().into_iter().filter(|name| is_running(state, name)).collect()
}

pub(crate) fn is_running(state: &StateDir, name: &str) -> bool {
    let lock = File::open(state.node_dir(name).join("lock"));
    lock.is_ok_and(|lock| matches!(lock.try_lock_shared(), Err(TryLockError::WouldBlock)))
}

/// Sends a signal to a running node. SIGKILL also reaches its children, as does any signal if only
/// they are left.
pub(crate) fn signal(state: &StateDir, name: &str, signal: Signal) {
    let text = fs::read_to_string(state.node_dir(name).join("pid")).unwrap_or_default();
    let pid = text.parse().ok().filter(|pid| *pid > 1).and_then(Pid::from_raw);
    if let Some(pid) = pid.filter(|_| is_running(state, name))
        && (signal == Signal::KILL || kill_process(pid, signal).is_err())
    {
        // This fails only if all of them have ended in the meantime.
        let _ = kill_process_group(pid, signal);
    }
}

fn admit(state: &StateDir, dir: &Path) -> Result<()> {
    fs::create_dir_all(dir).context(dir.display())?;
    let identity = Identity::generate();
    identity.save(dir.join("node.key")).context(dir.display())?;
    let certificate = state.cluster_key()?.admit(identity.peer_key(), CERTIFICATE_LIFETIME);
    write_atomically(&dir.join("node.cert"), &certificate.to_text())
}

fn redirect(command: &mut Command, dir: &Path) -> io::Result<()> {
    let open = |name| File::options().read(true).append(true).create(true).open(dir.join(name));
    let lock = open("lock")?;
    lock.lock()?;
    command.stdin(lock).stdout(open("log")?).stderr(open("log")?);
    Ok(())
}
