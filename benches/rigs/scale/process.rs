//! A child process that hosts nodes, and the resources that it uses.

use std::fs;
use std::io::{BufRead, BufReader, Lines, Write};
use std::path::Path;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};

use rustix::process::{Pid, setpriority_process};
use serde::de::DeserializeOwned;

use crate::Outcome;
use crate::host::Request;

/// The unit of processor time in `/proc`.
const TICKS_PER_SECOND: f64 = 100.0;

const LOWEST_PRIORITY: i32 = 19;

/// The process is killed when this is dropped.
pub struct Process {
    child: Child,
    requests: ChildStdin,
    answers: Lines<BufReader<ChildStdout>>,
}

impl Process {
    pub fn start(key: &Path) -> Outcome<Self> {
        let mut command = Command::new(std::env::current_exe()?);
        let mut child =
            command.arg("--host").arg(key).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let (requests, answers) = child.stdin.take().zip(child.stdout.take()).ok_or("no pipes")?;
        Ok(Self { child, requests, answers: BufReader::new(answers).lines() })
    }

    pub fn ask<T: DeserializeOwned>(&mut self, request: &Request) -> Outcome<T> {
        self.send(request)?;
        self.receive()
    }

    pub fn send(&mut self, request: &Request) -> Outcome<()> {
        Ok(writeln!(self.requests, "{}", serde_json::to_string(request)?)?)
    }

    pub fn receive<T: DeserializeOwned>(&mut self) -> Outcome<T> {
        let answer = self.answers.next().ok_or("a process has ended: see its message above")??;
        Ok(serde_json::from_str(&answer)?)
    }

    /// Does not wait for the end, which takes seconds on a busy machine.
    pub fn kill(&mut self) -> Outcome<()> {
        Ok(self.child.kill()?)
    }

    pub fn wait(&mut self) -> Outcome<()> {
        Ok(self.child.wait().map(drop)?)
    }

    /// Lets other processes run first. On Linux, each thread has a priority of its own.
    pub fn lower_priority(&mut self) -> Outcome<()> {
        for thread in fs::read_dir(self.file("task"))? {
            let id = thread?.file_name().to_string_lossy().parse()?;
            // This fails for a thread that has just ended.
            let _ = setpriority_process(Pid::from_raw(id), LOWEST_PRIORITY);
        }
        Ok(())
    }

    /// Processor time so far, in the program and in the kernel.
    pub fn cpu_s(&self) -> Outcome<f64> {
        let stat = fs::read_to_string(self.file("stat"))?;
        let (_, fields) = stat.rsplit_once(')').ok_or("no processor time")?;
        let ticks = fields.split_whitespace().skip(11).take(2).map(str::parse::<f64>);
        Ok(ticks.sum::<Result<f64, _>>()? / TICKS_PER_SECOND)
    }

    pub fn memory_mib(&self) -> Outcome<f64> {
        let status = fs::read_to_string(self.file("status"))?;
        let kib = status.split_whitespace().skip_while(|word| *word != "VmRSS:").nth(1);
        Ok(kib.ok_or("no resident memory")?.parse::<f64>()? / 1024.0)
    }

    pub fn open_files(&self) -> Outcome<f64> {
        Ok(fs::read_dir(self.file("fd"))?.count() as f64)
    }

    fn file(&self, name: &str) -> String {
        format!("/proc/{}/{name}", self.child.id())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Fails only if the process has already ended.
        let _ = self.child.kill().and_then(|()| self.child.wait());
    }
}
