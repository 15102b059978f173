//! `mobula submit`.

use std::fs;

use rustix::process::Signal;

use crate::support::{Cluster, await_end, eventually};

/// Prints the process id of its node, and ends when the file `go` appears.
const GATED: &str = r#"echo "node $PPID"; until [ -e "$TMPDIR/go" ]; do sleep 0.1; done; echo end"#;

fn start(nodes: usize) -> Cluster {
    let cluster = Cluster::run(&nodes.to_string(), &["accept-jobs"]);
    for node in 1..=nodes {
        cluster.launcher.expect(&format!("node-{node} | ready"));
    }
    cluster
}

#[test]
fn a_job_gets_its_files_and_returns_its_output_and_status() {
    let cluster = start(2);
    fs::write(cluster.path("job"), "#!/bin/sh\ncat data; seq 30000; exit \"$1\"").unwrap();
    fs::write(cluster.path("data"), "grüße\n").unwrap();
    let output = cluster.command(&["submit", "--file=data", "--", "./job", "3"]).finish(3);
    let numbers: String = (1..=30_000).map(|number| format!("{number}\n")).collect();
    assert!(output.ends_with(&format!("grüße\n{numbers}")));
}

#[test]
fn a_job_survives_its_terminal_until_it_is_cancelled() {
    let cluster = start(1);
    let script = "sleep 600 & echo child $! >&2; wait";
    let id = cluster.command(&["submit", "--detach", "--", "sh", "-c", script]).finish(0);
    let mut attached = cluster.command(&["submit", "--attach", id.trim()]);
    let child = attached.expect("child ");
    cluster.command(&["submit", "--cancel", id.trim()]).finish(0);
    assert!(attached.finish(1).contains("cancelled"));
    await_end(&child);
}

#[test]
fn a_job_can_save_its_work_when_it_is_cancelled_and_when_its_node_is_drained() {
    // The outer shell ends at the signal, and the inner one prints while it saves.
    let inner = r#"trap 'sleep 0.2; echo saving; echo saved >"$TMPDIR/$0"; exit 0' TERM
        touch "$TMPDIR/$0.begun"; while :; do sleep 0.1; done"#;
    let cluster = start(2);
    let submit = |name, redirection: &str| {
        let outer = format!(r#"{redirection} sh -c "$0" "$1"; true"#);
        let job =
            cluster.command(&["submit", "--label=node=node-2", "sh", "-c", &outer, inner, name]);
        let id = job.expect("following the job ");
        eventually("true", || cluster.path(&format!("{name}.begun")).exists().to_string());
        (job, id)
    };
    let (_cancelled, id) = submit("cancelled", "exec >/dev/null 2>&1;");
    cluster.command(&["submit", "--cancel", id.trim()]).finish(0);
    assert!(cluster.path("cancelled").exists());
    let (mut drained, _) = submit("drained", "");
    cluster.signal("node-2", Signal::TERM);
    let output = drained.finish(1);
    assert!(output.contains("saving") && output.contains("interrupted"), "{output}");
    assert!(cluster.path("drained").exists());
}

#[test]
fn a_job_is_retried_and_an_impossible_one_is_refused() {
    let cluster = start(1);
    let output =
        cluster.command(&["submit", "--retries=2", "sh", "-c", "echo ran; false"]).finish(1);
    assert_eq!(output.matches("ran\n").count(), 3, "{output}");
    let output = cluster.command(&["submit", "--label=quantum", "true"]).finish(1);
    assert!(output.contains("quantum"), "{output}");
}

#[test]
fn a_job_ends_with_its_node() {
    let cluster = start(1);
    let job = cluster.command(&["submit", "sh", "-c", "echo process $$; sleep 600"]);
    let process = job.expect("process ");
    cluster.kill("node-1");
    await_end(&process);
}

#[test]
fn a_job_continues_when_the_node_that_placed_it_dies() {
    let cluster = start(3);
    let mut job =
        cluster.command(&["submit", "--label=node=node-3", "--cpus=0.13", "sh", "-c", GATED]);
    let id = job.expect("following the job ");
    job.expect("node ");
    cluster.kill("node-1");
    cluster.shows(&["top", "--by=busy", "--all"], "Reservation");
    cluster.shows(&["top"], "/ 0.13 /");
    fs::write(cluster.path("go"), "").unwrap();
    assert!(job.finish(0).ends_with(&format!("{id}\nnode {}\nend\n", cluster.pid("node-3"))));
    assert_eq!(cluster.shows(&["top", "--services"], "each of 2 nodes").matches(&id).count(), 1);
}

/// JD-1.
#[test]
fn a_standby_retries_a_job_whose_node_dies() {
    let cluster = start(4);
    fs::write(cluster.path("job"), format!("#!/bin/sh\n{GATED}")).unwrap();
    let mut job = cluster.command(&["submit", "--retries=3", "./job"]);
    let host = job.expect("node ");
    cluster.kill("node-1");
    if let Some(node) = ["node-2", "node-3", "node-4"].iter().find(|node| cluster.pid(node) == host)
    {
        cluster.shows(&["top", "--by=busy", "--all"], "Reservation");
        cluster.kill(node);
    }
    eventually("\nnode \nnode ", || job.output().matches("\nnode ").collect());
    fs::write(cluster.path("go"), "").unwrap();
    assert_eq!(job.finish(0).matches("end\n").count(), 1);
}
