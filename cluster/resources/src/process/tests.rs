//! Real child processes of programs that speak no protocol.

use std::io::{BufRead, BufReader};
use std::os::unix::process::CommandExt;
use std::process::Stdio;
use std::time::Duration;

use mobula_actors::demand::{DeviceShare, Share};
use mobula_actors::id::ActorId;
use mobula_actors::{Engine, Exit};
use rustix::process::{Pid, Resource, getrlimit};
use test_support::{ChildGuard, eventually_within, this_test};

use super::Program;
use super::group::Started;
use super::launch::Launcher;
use super::output::log_lines;
use super::running::ChildProcess;
use super::visible::Naming;
use super::worker::Workers;

const NO_DEVICES: (Vec<DeviceShare>, Naming) = (Vec::new(), Naming::Uuids);

/// Longer than anything here takes.
const PATIENCE: Duration = Duration::from_secs(20);

fn sh(script: &str) -> Program {
    Program::new("sh").arg("-c").arg(script)
}

/// The states of the processes of a group, such as `S` for a process that sleeps and `Z` for a
/// zombie.
fn states(group: Pid) -> String {
    let stats = std::fs::read_dir("/proc").unwrap().flatten();
    let stats = stats.filter_map(|entry| std::fs::read_to_string(entry.path().join("stat")).ok());
    let state = |stat: String| {
        let mut fields = stat.rsplit(')').next()?.split_whitespace();
        let (state, own) = (fields.next()?.to_owned(), fields.nth(1)?.parse().ok()?);
        (group.as_raw_nonzero().get() == own).then_some(state)
    };
    stats.filter_map(state).collect()
}

async fn until(group: Pid, is_reached: impl Fn(&str) -> bool) {
    eventually_within(PATIENCE, || match states(group) {
        states if is_reached(&states) => Ok(()),
        states => Err(format!("still {states}")),
    })
    .await;
}

/// PX-5. The test runs itself as the node.
#[tokio::test]
async fn what_a_child_started_ends_with_a_killed_node() {
    const NODE: &str = "MOBULA_TEST_KILLED_NODE";
    if std::env::var_os(NODE).is_some() {
        let launcher = Launcher::default();
        let program = sh("sleep 600 & sleep 600 & wait");
        let launched =
            launcher.start(program.command(), NO_DEVICES, Share::default()).await.unwrap();
        let lifelines = usize::from(mobula_platform::is_portable());
        until(launched.pid, |states| states.len() == 3 + lifelines).await;
        println!("\ngroup {}", launched.pid.as_raw_nonzero());
        return std::future::pending().await;
    }
    let mut node = ChildGuard::spawn(this_test().env(NODE, "1").stdout(Stdio::piped()));
    let lines = BufReader::new(node.stdout.take().unwrap()).lines().map_while(Result::ok);
    let group = |line: String| Pid::from_raw(line.strip_prefix("group ")?.parse().ok()?);
    let group = lines.filter_map(group).next().unwrap();
    node.end();
    // Process 1 of this system may leave zombies.
    until(group, |states| states.trim_matches('Z').is_empty()).await;
}

/// PX-1.
#[tokio::test]
#[cfg(target_os = "linux")]
async fn process_1_of_a_container_is_left_with_no_zombies() {
    // Orphans become children of this process, as if it were that.
    rustix::process::set_child_subreaper(Some(rustix::process::getpid())).unwrap();
    let (launcher, program) =
        (Launcher::default(), sh("sleep 600 & (sleep 600 & sleep 600) & exit"));
    let launched = launcher.start(program.command(), NO_DEVICES, Share::default()).await.unwrap();
    let pid = launched.pid;
    assert!(ChildProcess::new(launched).wait().await.unwrap().success());
    until(pid, str::is_empty).await;
}

#[tokio::test]
async fn a_child_process_that_is_dropped_is_killed_and_collected() {
    let launcher = Launcher::default();
    let launched =
        launcher.start(sh("exec sleep 600").command(), NO_DEVICES, Share::default()).await;
    let launched = launched.unwrap();
    let pid = launched.pid;
    drop(ChildProcess::new(launched));
    until(pid, str::is_empty).await;
}

#[tokio::test]
async fn a_process_that_nobody_takes_care_of_does_not_stay() {
    let mut command = sh("sleep 600 & wait").command();
    let started = Started::new(command.process_group(0).spawn().unwrap());
    let group = started.pid;
    assert!(!states(group).is_empty());
    drop(started);
    until(group, |states| states.trim_matches('Z').is_empty()).await;
}

#[tokio::test]
async fn a_child_can_raise_its_limit_for_descriptors() {
    let program = sh("ulimit -Sn; ulimit -Sn $(ulimit -Hn); echo $(ulimit -Sn)").files(64);
    let launcher = Launcher::default();
    let (launched, output, _socket) =
        launcher.launch(&program, Vec::new(), Share::default()).await.unwrap();
    let printed = log_lines(output, None, None, launched.pid).await;
    let maximum = getrlimit(Resource::Nofile).maximum;
    let maximum = maximum.map_or_else(|| "unlimited".to_owned(), |maximum| maximum.to_string());
    assert_eq!(printed.last_line, maximum);
}

#[tokio::test]
async fn a_demand_for_processors_sizes_thread_pools_unless_the_program_does() {
    let launcher = Launcher::default();
    let program = sh("echo ${OMP_NUM_THREADS-unset}");
    let own = program.clone().env("OMP_NUM_THREADS", "7");
    for (program, cpu_milli, threads) in
        [(&program, 0, "unset"), (&program, 1_500, "2"), (&own, 1_500, "7")]
    {
        let share = Share { cpu_milli, memory_bytes: 0 };
        let (launched, output, _socket) =
            launcher.launch(program, Vec::new(), share).await.unwrap();
        assert_eq!(log_lines(output, None, None, launched.pid).await.last_line, threads);
    }
}

#[tokio::test]
async fn a_demand_for_memory_limits_what_descendants_use_and_not_what_they_reserve() {
    let (workers, engine) = (Workers::default(), Engine::new(1, tokio::runtime::Handle::current()));
    let share = Share { cpu_milli: 0, memory_bytes: 32 << 20 };
    // `dd` allocates a block, and fills as much of it as it reads.
    for (script, exit) in [
        ("sleep 1 | dd bs=256M count=1", Exit::Exited(0)),
        ("dd if=/dev/zero bs=64M count=1 | sleep 600", Exit::OutOfMemory),
    ] {
        let actor = ActorId { origin: 1, number: 1 };
        let (worker, _socket) =
            workers.join(&engine, &sh(script).into(), actor, Vec::new(), share).await.unwrap();
        tokio::time::timeout(PATIENCE, worker.gone()).await.unwrap();
        assert_eq!(worker.exit().0, exit, "{script}");
    }
}
