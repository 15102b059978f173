//! Ends the processes that a child has started and that have left its process group, as daemons do.
//!
//! Once their parent is gone, only their environment still says where they came from. The portable side
//! cannot read that, and leaves them running.

use std::io::{self, BufRead, BufReader, PipeReader, PipeWriter, Write};
use std::os::unix::process::CommandExt;
use std::process::Command;

use rustix::fs::{OFlags, fcntl_setfl};

use crate::is_portable;

/// A shell does the work, because it has to outlive a killed parent. It gets the beginning of the marks as
/// its argument, and a line with the ids of children whenever some have ended. It reports only after it has
/// killed, since its output may be blocked.
const SCRIPT: &str = r#"
trap '' HUP INT TERM PIPE TTOU
mark=$1
sweep() {
    report=
    for file in $(grep -lszE "^$mark[.]($1)\$" /proc/[0-9]*/environ); do
        folder=${file%/*}
        pid=${folder#/proc/}
        read -r name <"$folder/comm" && kill -s KILL "$pid" &&
            report="$report$2process $pid ($name), which a worker had started, was ended $3
"
    done 2>/dev/null
    printf %s "$report"
}
while read -r children; do sweep "$children" '' 'with that worker'; done
sweep '[0-9]+' 'mobula: ' 'with its node' >&2
"#;

/// Kills the processes whose environment has `VARIABLE=TOKEN.PID`, where `PID` is a child of this process.
/// When it is dropped or this process is killed, it does so for all children, and names each process on the
/// standard error, since no log is left by then.
#[derive(Debug)]
pub struct Sweeper {
    lines: PipeWriter,
    reports: PipeReader,
}

impl Sweeper {
    /// `variable` and `token` must consist of letters, digits and underscores, and the token must be random.
    ///
    /// # Errors
    /// Fails on the portable side, and on a system without a shell.
    pub fn start(variable: &str, token: &str) -> io::Result<Self> {
        if is_portable() {
            return Err(io::ErrorKind::Unsupported.into());
        }
        let (input, lines) = io::pipe()?;
        // A shell that is stuck must not stop this process.
        fcntl_setfl(&lines, OFlags::NONBLOCK)?;
        let mut shell = Command::new("/bin/sh");
        shell
            .args(["-c", SCRIPT, "mobula-sweeper", &format!("{variable}={token}")])
            .process_group(0);
        shell.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
        let (reports, output) = io::pipe()?;
        shell.current_dir("/").stdin(input).stdout(output).spawn()?;
        Ok(Self { lines, reports })
    }

    /// Returns a sentence about each process that a [`sweep`](Self::sweep) kills, and blocks until there is one.
    /// Whoever sweeps has to read them, or the sweeper comes to a halt.
    ///
    /// # Errors
    /// Fails if this process can open no further file.
    pub fn reports(&self) -> io::Result<impl Iterator<Item = String> + use<>> {
        let lines = BufReader::new(self.reports.try_clone()?).split(b'\n').map_while(Result::ok);
        Ok(lines.map(|line| String::from_utf8_lossy(&line).into_owned()))
    }

    /// Kills what these children, which have ended, have left behind. It returns before that is done.
    pub fn sweep(&self, children: &[u32]) {
        // A write of this size is never split.
        for some in children.chunks(256) {
            let line = Vec::from_iter(some.iter().map(u32::to_string)).join("|") + "\n";
            // What is missed now is swept at the end.
            let _ = (&self.lines).write_all(line.as_bytes());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::os::unix::process::ExitStatusExt;
    use std::process::Stdio;

    use super::*;

    #[test]
    fn only_the_strays_of_an_ended_child_are_killed_until_the_sweeper_is_dropped() {
        let token = format!("{:x}", u128::from_le_bytes(crate::host::secret().unwrap()));
        let Ok(sweeper) = Sweeper::start("MARK", &token) else { return assert!(is_portable()) };
        let [mut first, mut second] = [1, 11].map(|child| {
            let mut cat = Command::new("cat");
            cat.env("MARK", format!("{token}.{child}"))
                .stdin(Stdio::piped())
                .stdout(Stdio::piped());
            cat.spawn().unwrap()
        });
        // Waiting would otherwise close these.
        let inputs = [&mut first, &mut second].map(|cat| cat.stdin.take().unwrap());
        let echoes = |cat: &mut std::process::Child, mut input: &std::process::ChildStdin| {
            input.write_all(b"x").unwrap();
            cat.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
        };
        echoes(&mut first, &inputs[0]);
        sweeper.sweep(&[7, 1]);
        assert_eq!(first.wait().unwrap().signal(), Some(libc::SIGKILL));
        let line = sweeper.reports().unwrap().next().unwrap();
        assert!(line.starts_with(&format!("process {} (cat)", first.id())), "{line}");
        echoes(&mut second, &inputs[1]);
        drop(sweeper);
        assert_eq!(second.wait().unwrap().signal(), Some(libc::SIGKILL));
    }
}
