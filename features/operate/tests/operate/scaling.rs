//! The autoscaler with real processes, and the providers that run commands.

use mobula_operate::providers::{JsonCommand, Kubernetes};
use mobula_operate::{Instance, Provider};
use serde_json::json;

use crate::support::{Cluster, await_end, eventually};

#[test]
fn a_node_is_added_for_waiting_demand_and_removed_when_idle() {
    let cluster = Cluster::run("1", &["grow-locally"]);
    cluster.launcher.expect("placed on a new node");
    await_end(&cluster.pid("auto-1"));
    let decisions = cluster.shows(&["top", "--services"], "remove auto-1");
    for expected in ["add 1 node", "no node has room for test.worker", "drain auto-1"] {
        assert!(decisions.contains(expected), "{decisions}");
    }
}

/// AD-1.
#[test]
fn another_node_takes_over_when_the_active_one_dies() {
    let cluster = Cluster::run("3", &["keep-one"]);
    cluster.launcher.expect("auto-1 | ready");
    cluster.launcher.expect("node-2 | ready");
    cluster.launcher.expect("node-3 | ready");
    cluster.kill("node-1");
    cluster.kill("auto-1");
    cluster.launcher.expect("auto-2 | ready");
}

/// AD-2.
#[test]
fn an_idle_active_node_hands_over_and_is_removed() {
    let cluster = Cluster::run("2", &["keep-two-then-one"]);
    cluster.launcher.expect("auto-1 | ready");
    cluster.launcher.expect("auto-2 | ready");
    cluster.kill("node-1");
    cluster.launcher.expect("autoscaler: remove auto-1");
}

#[tokio::test]
async fn a_command_is_asked_in_json() {
    let script = r#"read -r request; case $request in
        *list*) echo '{"nodes":["a"]}';; *add*) echo '{"name":"b"}';; *) echo "$request" >&2; exit 1;; esac"#;
    let provider = JsonCommand::new(["sh", "-c", script]);
    assert_eq!(provider.list().await.unwrap(), [Instance::new("a")]);
    assert_eq!(provider.add().await.unwrap(), "b");
    let error = provider.remove("a").await.unwrap_err().to_string();
    assert!(error.ends_with(r#"{"action":"remove","name":"a"}"#), "{error}");
}

#[tokio::test]
async fn a_malformed_answer_is_not_an_empty_list() {
    for answer in ["", "{}", "[]", r#"{"nodes":null}"#] {
        let error = JsonCommand::new(["echo", answer]).list().await.unwrap_err();
        assert!(error.to_string().contains("must be a JSON object"), "{error}");
    }
}

#[tokio::test]
async fn a_stateful_set_loses_only_its_last_pod() {
    let replicas = tempfile::NamedTempFile::new().unwrap();
    tokio::fs::write(&replicas, "1").await.unwrap();
    let script = r#"if [ "$1" = get ]; then cat "$0"; else echo "${5#--replicas=}" >"$0"; fi"#;
    let provider = Kubernetes::stateful_set("shop").kubectl([
        "sh",
        "-c",
        script,
        replicas.path().to_str().unwrap(),
    ]);
    assert_eq!(provider.add().await.unwrap(), "shop-1");
    assert!(!provider.list().await.unwrap()[0].removable);
    assert!(provider.remove("shop-0").await.is_err());
    provider.remove("shop-1").await.unwrap();
    assert_eq!(provider.list().await.unwrap(), [Instance::new("shop-0")]);
}

#[test]
fn a_spare_host_that_is_switched_off_does_not_stop_the_others() {
    // It answers for every host but `off`, and notes the host whose node is to start.
    let ssh = r#"case $* in *"-- off "*) exit 255;; *"sh start"*) echo "$*" >"$0";; esac; echo mobula-output: stopped"#;
    let started = tempfile::NamedTempFile::new().unwrap();
    let spare = |name| json!({"name": name, "ssh": ["sh", "-c", ssh, started.path()], "destination": name, "directory": "."});
    let spares = json!([spare("off"), spare("on")]).to_string();
    let _cluster = Cluster::run_with("1", &["grow-by-ssh"], &[("MOBULA_SPARES", &spares)]);
    eventually("-- on ", || std::fs::read_to_string(&started).unwrap());
}
