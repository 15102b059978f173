//! `Node::from_env`, `mobula run`, and the commands that watch a cluster.

use rustix::process::Signal;
use tempfile::TempDir;

use crate::support::{Cluster, Process, await_end, eventually, get, request};

#[test]
fn without_a_launcher_a_program_runs_alone() {
    let dir = TempDir::new().unwrap();
    assert!(Process::start(dir.path(), &["greet", "0"], &[]).finish(0).contains("greeted 1"));
}

#[test]
fn a_run_ends_with_its_first_node_and_returns_its_status() {
    let mut cluster = Cluster::run("3", &["greet", "7"]);
    let output = cluster.launcher.finish(7);
    for pid in ["node-1", "node-2", "node-3"].map(|node| cluster.pid(node)) {
        assert!(output.contains(&format!("node-1 | answer from process {pid}\n")), "{output}");
        await_end(&pid);
    }
    assert!(output.contains("node-1 | greeted 3\n"), "an unfinished line is kept: {output}");
}

#[test]
fn ctrl_c_drains_every_node() {
    let mut cluster = Cluster::shop("2");
    assert!(cluster.command(&["run", "true"]).finish(1).contains("another command is using it"));
    cluster.launcher.signal(Signal::INT);
    let output = cluster.launcher.finish(0);
    assert_eq!(output.matches("drained the node").count(), 2, "{output}");
}

#[test]
fn nodes_end_when_their_launcher_is_killed() {
    let cluster = Cluster::shop("1");
    cluster.launcher.signal(Signal::KILL);
    await_end(&cluster.pid("node-1"));
}

#[test]
fn mistakes_are_reported_with_their_cause() {
    let dir = TempDir::new().unwrap();
    let cases: [(&[&str], &str); 6] = [
        (&["top"], "start one with `mobula run`"),
        (&["run", "./missing"], "cannot start ./missing"),
        (&["run", "true"], "ended before it started a node"),
        (&["up"], "cluster.toml: No such file"),
        (&["manifest", "shop", "image", "--max-nodes=2"], "must not be less"),
        (&["greet", "0"], "MOBULA_NODES=three is not a count"),
    ];
    for (args, expected) in cases {
        let output = Process::start(dir.path(), args, &[("MOBULA_NODES", "three")]).finish(1);
        assert!(output.contains(expected), "{output}");
    }
}

#[test]
fn the_terminal_shows_what_is_hot_and_what_is_wrong() {
    let cluster = Cluster::shop("2");
    cluster.shows(&["top"], "shop/carts/cart-");
    cluster.shows(&["top"], "Mailer has little or no room");
    cluster.shows(&["why", "mailer"], "shop/mailer is falling behind");
    cluster.shows(&["why", "shop.recommender"], "too small");
    let log = cluster.shows(&["logs", "payments"], "starting again");
    assert!(log.contains("slow to answer") && !log.contains("the node has started"), "{log}");
}

#[test]
fn a_followed_log_has_each_line_once() {
    let cluster = Cluster::shop("1");
    let logs = cluster.command(&["logs", "-f"]);
    logs.expect("order=200");
    assert_eq!(logs.output().matches("order=100\n").count(), 1);
}

#[test]
fn the_dashboard_and_the_log_of_a_node_outlive_it() {
    let cluster = Cluster::shop("3");
    let url = cluster.launcher.expect("the dashboard is at ");
    eventually("node-3", || get(&url, "/api/overview"));
    // By then, node-1 has had several rounds in which to send its lines.
    eventually("batchbatchbatch", || cluster.launcher.output().matches("batch").collect());
    cluster.kill("node-1");
    eventually("Node node-1 has died", || get(&url, "/api/overview"));
    cluster.shows(&["logs", "--node", "node-1"], "the node has started");
}

#[test]
fn a_node_exports_every_metric_that_the_monitoring_files_use() {
    let dir = TempDir::new().unwrap();
    let node = Process::start(dir.path(), &["shop"], &[("MOBULA_DASHBOARD", "0")]);
    let url = node.expect("serving the dashboard at ");
    let files = concat!(
        include_str!("../../monitoring/alerts.yml"),
        include_str!("../../monitoring/grafana.json")
    );
    let words = files.split(|c: char| !c.is_alphanumeric() && c != '_');
    // Only a process with a service, a journal, a stream, a dead letter, a certificate or Python has these.
    let others = ["serve", "durable", "stream", "dead_letters", "certificate", "memory_guard"];
    let others = others.map(|name| format!("mobula_{name}_"));
    let is_of_node =
        |word: &&str| word.starts_with("mobula_") && !others.iter().any(|it| word.starts_with(it));
    for metric in words.filter(is_of_node) {
        eventually(&format!("\n{metric}"), || get(&url, "/metrics"));
    }
}

#[test]
fn a_variable_or_a_flag_allows_a_host_name_for_the_dashboard() {
    let dir = TempDir::new().unwrap();
    let env = [("MOBULA_DASHBOARD", "0"), ("MOBULA_DASHBOARD_HOSTS", "a.example, b.example")];
    let node = Process::start(dir.path(), &["shop"], &env);
    let flags = ["--dashboard=0", "--allow-host=b.example", "-n", "1"];
    let cluster = Cluster::run_flagged(&flags, &["crowd", "0"], &[]);
    let of_launcher = cluster.launcher.expect("the dashboard is at ");
    let dash = cluster.command(&["dash", "--listen=0", "--allow-host=b.example"]);
    let of_node = node.expect("serving the dashboard at ");
    for url in [of_node, of_launcher, dash.expect("the dashboard is at ")] {
        assert!(request(&url, "/", "Host: b.example").starts_with("HTTP/1.1 200"));
        assert!(request(&url, "/", "Host: c.example").starts_with("HTTP/1.1 403"));
    }
}

/// EV-1.
#[test]
fn a_node_is_not_ready_until_it_has_found_another() {
    let dir = TempDir::new().unwrap();
    for (nodes, status) in [("1", "200 OK"), ("3", "503 Service Unavailable")] {
        let env = [("MOBULA_NAME", "shop-0"), ("MOBULA_PROBES", "0"), ("MOBULA_NODES", nodes)];
        let node = Process::start(dir.path(), &["shop"], &env);
        let url = node.expect("serving the probes at ");
        assert!(get(&url, "/healthz").contains("200 OK"));
        assert!(get(&url, "/readyz").contains(status));
    }
}

#[test]
fn observers_need_no_flags_beside_a_state_directory() {
    let cluster = Cluster::run("1", &["crowd", "0"]);
    cluster.shows(&["status"], "members: 1");
    let elsewhere = TempDir::new().unwrap();
    Process::start(elsewhere.path(), &["status"], &[]).finish(2);
    // `mobula up` uses a subdirectory for each cluster.
    std::fs::create_dir(cluster.path("all")).unwrap();
    for (name, expected) in [("all/a", "members: 1"), ("all/b", "several clusters")] {
        std::os::unix::fs::symlink(cluster.path(".mobula"), cluster.path(name)).unwrap();
        cluster.shows(&["status", "--state=all"], expected);
    }
}
