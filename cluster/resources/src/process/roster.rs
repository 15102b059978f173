//! The child processes of a node: whom they work for, what they use, and whether memory ended them.
//!
//! Invariants:
//! - **UV-1** A process that the node or the kernel ends for lack of memory is reported as such.

use std::collections::BTreeMap;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use std::{fmt, mem};

use mobula_platform::pressure::{self, MemoryLimits};
use mobula_platform::usage::{self, Usage};
use parking_lot::Mutex;
use tokio::sync::Notify;

/// A census is reused for this long, which is a little less than the interval of the dashboard's samples.
const CENSUS_AGE_MIN: Duration = Duration::from_millis(900);
/// Measuring large processes is slow, so a census is also reused for this multiple of the time that it took.
const CENSUS_AGE_FACTOR: u32 = 30;
/// How long after a kill by the kernel the end of a process by SIGKILL is put down to it.
const KERNEL_KILL_WINDOW: Duration = Duration::from_secs(3);
/// A node on which nobody asks for ended processes remembers only this many.
const ENDED_MAX: usize = 4_096;
const TICK: Duration = Duration::from_millis(10);

/// What a process does. Work that is cheaper to repeat comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Work {
    /// It waits for work, so nothing is lost with it.
    Idle,
    /// A task, which is tried again.
    Task,
    /// A stage or a query of a pipeline.
    Stage,
    /// Workflows and entities, which continue from their journal.
    Workflows,
    /// A replica of a service, whose open requests fail with it.
    Replica,
    /// The steps of a stream, all of whose workers return to the last checkpoint with it.
    Stream,
    /// An actor, which loses what has happened since its last checkpoint.
    Actor,
}

/// What a process does, and for whom.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Purpose {
    /// What it does.
    pub work: Work,
    /// The name under which users look for its output, such as that of a service. Several names are
    /// separated by `/`.
    pub owner: String,
}

/// The processes of one node. It is attached to the engine.
pub struct Roster {
    /// By process id.
    entries: Mutex<BTreeMap<u32, Arc<Entry>>>,
    latest: Mutex<Option<(Instant, Census)>>,
    /// The number of kills by the kernel, and when it was last seen to rise.
    kernel_kills: Mutex<(Option<u64>, Option<Instant>)>,
    listed: Notify,
    /// The result of the next [`Roster::take_ended`].
    ended: Mutex<Vec<u32>>,
}

/// Keeps a process in the roster.
pub struct Listing {
    roster: Arc<Roster>,
    entry: Arc<Entry>,
    has_crashed: bool,
}

/// What the processes of a node have used.
#[derive(Clone, Debug, Default)]
pub struct Census {
    /// The processes that are running.
    pub processes: Vec<Measured>,
    /// The memory of the node and those processes together. Pages that they share count once.
    pub memory_bytes: u64,
}

/// One process of a [`Census`], together with its descendants.
#[derive(Clone, Debug)]
pub struct Measured {
    /// The id of the process.
    pub pid: u32,
    /// `None` for a program of the user, such as a job.
    pub purpose: Option<Purpose>,
    /// Its proportional share of the resident memory.
    pub memory_bytes: u64,
    /// The processor time since its start.
    pub cpu_time: Duration,
    /// The thousandths of a core that it has used since the previous census.
    pub cpu_milli: u64,
}

/// A process that may be ended to free memory.
#[derive(Clone, Debug)]
pub struct Candidate {
    /// The id of the process.
    pub pid: u32,
    /// What it does.
    pub purpose: Purpose,
    /// The memory that its end would free, at most.
    pub private_bytes: u64,
    /// How much of that it has taken since a replica last became ready on this node, when everything still fitted.
    pub grown_bytes: u64,
    /// Whether it is a replica that has not become ready yet.
    pub is_loading: bool,
    /// Whether it is a job, whose purpose is that of a task with the id of the job.
    pub is_job: bool,
}

struct Entry {
    pid: u32,
    kill: Box<dyn Fn() + Send + Sync>,
    purpose: Mutex<Option<Purpose>>,
    /// The id of the job that it is. Metrics have no label for that, since each run has another.
    job: OnceLock<String>,
    /// Why the node has ended it.
    verdict: Mutex<Option<String>>,
    /// Its processor time at the previous census.
    previous: Mutex<(Instant, Duration)>,
    is_ready: AtomicBool,
    /// Its private memory when a replica last became ready.
    settled_bytes: AtomicU64,
}

impl Roster {
    /// Lists a process until the result is dropped. The kernel prefers a process with a purpose to the node when
    /// memory runs out.
    pub fn list(
        self: Arc<Self>,
        pid: u32,
        purpose: Option<Purpose>,
        kill: Box<dyn Fn() + Send + Sync>,
    ) -> Listing {
        if purpose.is_some() {
            pressure::volunteer(pid);
        }
        let previous = Mutex::new((Instant::now(), Duration::ZERO));
        let purpose = Mutex::new(purpose);
        let (job, verdict, is_ready, settled_bytes) = Default::default();
        let entry =
            Arc::new(Entry { pid, kill, purpose, job, verdict, previous, is_ready, settled_bytes });
        self.entries.lock().insert(pid, entry.clone());
        self.listed.notify_one();
        Listing { roster: self, entry, has_crashed: false }
    }

    /// Whether no process is listed.
    pub fn is_empty(&self) -> bool {
        self.entries.lock().is_empty()
    }

    /// Returns once a process is listed. Only one task may wait here.
    pub async fn wait_for_process(&self) {
        while self.is_empty() {
            self.listed.notified().await;
        }
    }

    /// Measures all processes, unless that has just been done. It blocks the thread.
    pub fn census(&self) -> Census {
        let mut latest = self.latest.lock();
        let began = Instant::now();
        if let Some((_, census)) = latest.as_ref().filter(|(expiry, _)| began < *expiry) {
            return census.clone();
        }
        let usage = usage::sample();
        let processes = Vec::from_iter(self.entries().iter().map(|entry| entry.measure(&*usage)));
        let own = usage.share_bytes(std::process::id().cast_signed()).unwrap_or(0);
        let memory_bytes = own + processes.iter().map(|process| process.memory_bytes).sum::<u64>();
        let expiry = began + CENSUS_AGE_MIN.max(began.elapsed() * CENSUS_AGE_FACTOR);
        latest.insert((expiry, Census { processes, memory_bytes })).1.clone()
    }

    /// Returns the processes that have a purpose or are jobs, with their memory at this moment.
    pub fn candidates(&self) -> Vec<Candidate> {
        let usage = usage::sample();
        let describe = |entry: &Arc<Entry>| {
            let purpose = entry.purpose_or_job()?;
            let private_bytes = entry.private_bytes(&*usage);
            let settled_bytes = entry.settled_bytes.load(Ordering::Relaxed);
            Some(Candidate {
                pid: entry.pid,
                is_loading: purpose.work == Work::Replica
                    && !entry.is_ready.load(Ordering::Relaxed),
                is_job: entry.job.get().is_some(),
                purpose,
                private_bytes,
                grown_bytes: private_bytes.saturating_sub(settled_bytes),
            })
        };
        self.entries().iter().filter_map(describe).collect()
    }

    /// Records that a process has finished its start. If it is a replica, the growth of all processes counts from now.
    pub fn note_ready(&self, pid: u32) {
        let Some(ready) = self.entries.lock().get(&pid).cloned() else { return };
        if ready.purpose.lock().as_ref().is_some_and(|purpose| purpose.work == Work::Replica) {
            let usage = usage::sample();
            for entry in self.entries() {
                entry.settled_bytes.store(entry.private_bytes(&*usage), Ordering::Relaxed);
            }
        }
        ready.is_ready.store(true, Ordering::Relaxed);
    }

    /// Records that a process without a purpose is a job, which may be ended for lack of memory too.
    pub fn note_job(&self, pid: u32, id: String) {
        if let Some(entry) = self.entries.lock().get(&pid) {
            pressure::volunteer(pid);
            entry.job.get_or_init(|| id);
        }
    }

    /// Kills a process for lack of memory. `verdict` continues a sentence about it (UV-1).
    pub fn end(&self, pid: u32, verdict: String) {
        let entry = self.entries.lock().get(&pid).cloned();
        if let Some(entry) = entry {
            entry.verdict.lock().get_or_insert(verdict);
            (entry.kill)();
        }
    }

    /// Whether the kernel has just killed some process for lack of memory. Call it every second or so,
    /// since it dates a kill by the call that first notices it.
    pub fn kernel_has_just_killed(&self) -> bool {
        let count = pressure::kernel_kills();
        let (known, noticed) = &mut *self.kernel_kills.lock();
        if mem::replace(known, count) < count {
            *noticed = Some(Instant::now());
        }
        noticed.is_some_and(|noticed| noticed.elapsed() < KERNEL_KILL_WINDOW)
    }

    /// Returns the processes with a purpose that have ended since the last call, so that their daemons can be
    /// ended too. A worker for tasks counts only if it has crashed, since the node retires such workers whenever it
    /// likes.
    pub fn take_ended(&self) -> Vec<u32> {
        mem::take(&mut *self.ended.lock())
    }

    fn entries(&self) -> Vec<Arc<Entry>> {
        self.entries.lock().values().cloned().collect()
    }
}

impl Listing {
    /// Records what the process does from now on.
    pub fn set_purpose(&self, purpose: Purpose) {
        *self.entry.purpose.lock() = Some(purpose);
    }

    /// Records how the process has ended. Anything but a success counts as a crash.
    pub fn note_end(&mut self, status: ExitStatus) {
        self.has_crashed = !status.success();
    }

    /// If the process is a [`Candidate`] and was killed for lack of memory, logs that and returns the rest of a
    /// sentence about it (UV-1).
    pub fn memory_verdict(&self, status: ExitStatus) -> Option<String> {
        let Purpose { owner, .. } = self.entry.purpose_or_job()?;
        if status.signal() != Some(libc::SIGKILL) {
            return None;
        }
        let own = self.entry.verdict.lock().take();
        let verdict = own.or_else(|| self.roster.kernel_has_just_killed().then(kernel_verdict))?;
        tracing::error!(target: "mobula::process", owner, "process {} {verdict}", self.entry.pid);
        Some(verdict)
    }
}

impl Entry {
    fn purpose_or_job(&self) -> Option<Purpose> {
        let job = self.job.get().map(|id| Purpose { work: Work::Task, owner: id.clone() });
        job.or_else(|| self.purpose.lock().clone())
    }

    fn private_bytes(&self, usage: &dyn Usage) -> u64 {
        let family = usage.with_descendants(self.pid.cast_signed());
        family.into_iter().filter_map(|pid| usage.private_bytes(pid)).sum()
    }

    fn measure(&self, usage: &dyn Usage) -> Measured {
        let family = usage.with_descendants(self.pid.cast_signed());
        let memory_bytes = family.iter().filter_map(|pid| usage.share_bytes(*pid)).sum();
        let ticks: u64 = family.iter().filter_map(|pid| usage.ticks_with_ended(*pid)).sum();
        let cpu_time = TICK.saturating_mul(ticks.try_into().unwrap_or(u32::MAX));
        let (then, before) = mem::replace(&mut *self.previous.lock(), (Instant::now(), cpu_time));
        // Time is counted in ticks, so that a short interval would exaggerate it.
        let interval = then.elapsed().max(CENSUS_AGE_MIN);
        let cpu_milli = (cpu_time.saturating_sub(before).div_duration_f64(interval) * 1e3) as u64;
        let purpose = self.purpose.lock().clone();
        Measured { pid: self.pid, purpose, memory_bytes, cpu_time, cpu_milli }
    }
}

fn kernel_verdict() -> String {
    let limit = MemoryLimits::detect().tightest().map(|pressure| {
        format!(", of which its {} has {} MiB", pressure.scope, pressure.limit_bytes >> 20)
    });
    format!(
        "was killed by the kernel, because the node ran out of memory{} (use less, or give the node more)",
        limit.unwrap_or_default()
    )
}

impl Default for Roster {
    fn default() -> Self {
        Self {
            entries: Mutex::default(),
            latest: Mutex::default(),
            kernel_kills: Mutex::new((pressure::kernel_kills(), None)),
            listed: Notify::new(),
            ended: Mutex::default(),
        }
    }
}

impl Drop for Listing {
    fn drop(&mut self) {
        let work = self.entry.purpose.lock().as_ref().map(|purpose| purpose.work);
        if work.is_some_and(|work| self.has_crashed || !matches!(work, Work::Idle | Work::Task)) {
            let mut ended = self.roster.ended.lock();
            if ended.len() < ENDED_MAX {
                ended.push(self.entry.pid);
            }
        }
        let mut entries = self.roster.entries.lock();
        // The id may already belong to a newer process.
        if entries.get(&self.entry.pid).is_some_and(|entry| Arc::ptr_eq(entry, &self.entry)) {
            entries.remove(&self.entry.pid);
        }
    }
}

impl fmt::Display for Work {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Idle => "idle",
            Self::Task => "task",
            Self::Stage => "stage",
            Self::Workflows => "workflows",
            Self::Replica => "replica",
            Self::Stream => "stream",
            Self::Actor => "actor",
        })
    }
}

impl fmt::Debug for Roster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.entries.lock().keys()).finish()
    }
}

impl fmt::Debug for Listing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Listing").field(&self.entry.pid).finish()
    }
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use super::*;

    /// UV-1.
    #[test]
    fn a_process_that_the_node_ends_is_measured_until_then_and_has_its_verdict() {
        let mut child = Command::new("cat").stdin(Stdio::piped()).spawn().unwrap();
        let (roster, pid) = (Arc::new(Roster::default()), rustix::process::Pid::from_child(&child));
        let kill =
            move || rustix::process::kill_process(pid, rustix::process::Signal::KILL).unwrap();
        let purpose = Purpose { work: Work::Task, owner: "square".into() };
        let listing = roster.clone().list(child.id(), Some(purpose.clone()), Box::new(kill));
        let census = roster.census();
        assert_eq!(census.processes[0].purpose, Some(purpose));
        assert!(census.memory_bytes > census.processes[0].memory_bytes);

        roster.end(child.id(), "was too large".into());
        assert_eq!(listing.memory_verdict(ExitStatus::from_raw(1 << 8)), None);
        assert_eq!(listing.memory_verdict(child.wait().unwrap()).unwrap(), "was too large");
        drop(listing);
        assert!(roster.is_empty());
    }
}
