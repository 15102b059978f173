//! Restarts the program in its process, and passes on what the next incarnation must know.

use std::os::unix::process::CommandExt;
use std::sync::LazyLock;
use std::{env, io, process};

use mobula_platform::{host, usage};
use rustix::process::{Pid, WaitOptions, waitpid};

/// Holds `PID REJOINS BOOT PORT CHILD,… SEED…`. Other processes that inherit it have another PID.
const VARIABLE: &str = "MOBULA_PREDECESSOR";

/// The previous incarnation of the node in this process.
pub(super) struct Predecessor {
    pub(super) rejoins: u64,
    pub(super) boot: u64,
    pub(super) port: u16,
    pub(super) seeds: Vec<String>,
}

impl Predecessor {
    pub(super) fn get() -> Option<&'static Self> {
        static FOUND: LazyLock<Option<Predecessor>> = LazyLock::new(Predecessor::inherit);
        FOUND.as_ref()
    }

    /// Returns only if it fails. The node's child processes are killed, as after a crash (PX-5).
    pub(super) fn restart(&self) -> io::Error {
        // On Linux, the path of a program that was replaced or deleted does not exist, but the link works.
        let program = env::current_exe().ok().filter(|path| path.exists());
        let mut command = process::Command::new(program.unwrap_or_else(host::own_program));
        let mut args = env::args_os();
        command.arg0(args.next().unwrap_or_default()).args(args);
        let Self { rejoins, boot, port, seeds } = self;
        let (pid, children, seeds) = (process::id(), children(), seeds.join(" "));
        command.env(VARIABLE, format!("{pid} {rejoins} {boot} {port} {children} {seeds}")).exec()
    }

    fn inherit() -> Option<Self> {
        let text = env::var(VARIABLE).ok()?;
        let mut words = text.strip_prefix(&format!("{} ", process::id()))?.split(' ');
        let (rejoins, boot) = (words.next()?.parse().ok()?, words.next()?.parse().ok()?);
        let (port, children) = (words.next()?.parse().ok()?, words.next()?);
        children.split(',').flat_map(str::parse).for_each(reap);
        // The addresses come from other members, and must not prevent the start.
        let seeds = words.filter(|it| mobula_net::split_address(it).is_ok()).map(str::to_owned);
        Some(Self { rejoins, boot, port, seeds: seeds.collect() })
    }
}

/// Returns the ids of the child processes, separated by commas.
fn children() -> String {
    let children = usage::sample().children(process::id().cast_signed());
    children.iter().map(i32::to_string).collect::<Vec<_>>().join(",")
}

/// Collects the exit status of an inherited child process, which would otherwise stay a zombie.
fn reap(child: i32) {
    let Some(child) = Pid::from_raw(child.max(0)) else { return };
    if matches!(waitpid(Some(child), WaitOptions::NOHANG), Ok(None)) {
        let wait = move || rustix::io::retry_on_intr(|| waitpid(Some(child), WaitOptions::empty()));
        // Without a thread, the only loss is an entry in the process table.
        let _ = std::thread::Builder::new().name("mobula-reaper".into()).spawn(wait);
    }
}
