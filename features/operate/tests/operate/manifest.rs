//! The objects for Kubernetes. `formats.sh` checks them against its schemas, and `tests/kubernetes` of the
//! repository runs them.

use std::fs::{self, Permissions};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use tempfile::TempDir;

use crate::support::Process;

const FILE: &str = r#"
name = "shop"
image = "shop:1"
apps = ["orders.py"]
secrets = { PGPASSWORD = "db/password" }

[[service]]
target = "web.py:app"

[[model]]
command = "serve {port}"
listen = 9000
gpus = 1
start_timeout = 900

[[pods]]

[[pods]]
name = "gpu"
max_nodes = 4
gpus = 1
selector = { pool = "gpu" }
tolerations = ["nvidia.com/gpu:NoSchedule"]
"#;

fn manifest_in(dir: &Path, flags: &[&str]) -> String {
    Process::start(dir, &[&["manifest", "shop", "image"], flags].concat(), &[]).finish(0)
}

fn manifest(flags: &[&str]) -> String {
    manifest_in(TempDir::new().unwrap().path(), flags)
}

fn of_file(text: &str, status: i32) -> String {
    let dir = TempDir::new().unwrap();
    fs::write(dir.path().join("cluster.toml"), text).unwrap();
    Process::start(dir.path(), &["manifest", "-f", "cluster.toml"], &[]).finish(status)
}

/// Returns the template of the pods of each set.
fn templates(yaml: &str) -> Vec<&str> {
    yaml.split("---\n").filter_map(|object| Some(object.split_once("\n  template:")?.1)).collect()
}

#[track_caller]
fn assert_has(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part} is missing from {text}");
    }
}

/// Starts the node of a pod with the entries of its Secret.
fn start_pod(dir: &Path, yaml: &str, name: &str, variables: &[(&str, &str)]) -> Process {
    for (file, text) in yaml.lines().filter_map(|line| line.trim().split_once(": ")) {
        if file.starts_with(&format!("{name}.")) {
            fs::write(dir.join(file), serde_json::from_str::<String>(text).unwrap()).unwrap();
            fs::set_permissions(dir.join(file), Permissions::from_mode(0o600)).unwrap();
        }
    }
    let (key, certificate) = (format!("{name}.key"), format!("{name}.cert"));
    let own = [("MOBULA_NAME", name), ("MOBULA_KEY", &key), ("MOBULA_CERTIFICATE", &certificate)];
    Process::start(
        dir,
        &["accept-jobs"],
        &[&own[..], &[("MOBULA_LISTEN", "127.0.0.1:0")], variables].concat(),
    )
}

#[test]
fn a_set_that_scales_itself_has_no_fixed_size_and_knows_its_bounds() {
    assert!(manifest(&[]).contains("\n  replicas: 3\n"));
    let scaling = manifest(&["--max-nodes=5", "--", "node"]);
    assert!(!scaling.contains("\n  replicas:"), "{scaling}");
    assert_has(&scaling, &[r#""mobula-nodes":"3..5""#, r#"["node","--autoscale=kubernetes"]"#]);
}

/// MF-1.
#[test]
fn other_numbers_of_nodes_leave_the_pods_as_they_are() {
    assert_eq!(templates(&manifest(&["-n1"])), templates(&manifest(&["-n4"])));
    assert_eq!(
        templates(&manifest(&["--max-nodes=3"])),
        templates(&manifest(&["-n2", "--max-nodes=5"]))
    );
}

#[test]
fn gpus_a_port_and_variables_reach_the_pods() {
    let yaml = manifest(&["--gpus=2", "--http-port=8000", "--env", "NOTE=a: \"$(b)\""]);
    let value = r#""value":"a: \"$$(b)\"""#;
    assert_has(
        &yaml,
        &["nvidia.com/gpu: 2", "containerPort: 8000", "preStop:", "shop-http", value],
    );
    assert_has(&yaml, &["terminationGracePeriodSeconds: 90\n", "sizeLimit: 1024Mi"]);
    assert_has(
        &manifest(&["--", "node", "--drain-timeout", "120"]),
        &["GracePeriodSeconds: 190\n"],
    );
}

#[test]
fn a_group_gets_only_the_services_that_the_first_cannot_hold() {
    let yaml = of_file(FILE, 0);
    let [first, gpu] = templates(&yaml)[..] else { panic!("{yaml}") };
    assert_has(
        first,
        &["--app=orders.py", "--serve=web.py:app", "0.0.0.0:8000", "--llm=", "secretKeyRef"],
    );
    assert_has(gpu, &["--llm=", "--drain-timeout=900", "GracePeriodSeconds: 1510\n", "group=gpu"]);
    assert_has(gpu, &[r#"nodeSelector: {"pool":"gpu"}"#, r#""effect":"NoSchedule""#]);
    assert_has(first, &[r#"{"name":"NVIDIA_VISIBLE_DEVICES","value":"void"}"#]);
    assert!(!gpu.contains("NVIDIA_VISIBLE_DEVICES"), "{gpu}");
    assert!(!gpu.contains("--serve") && !gpu.contains("--app"), "{gpu}");
    assert_has(&yaml, &[r#"{"mobula-nodes":"0..4"}"#, r#""port":9000"#]);
}

#[test]
fn mistakes_in_a_file_are_named() {
    for (right, wrong, expected) in [
        ("gpus = 1\nselector", "selector", "llm: no group of pods can hold a replica"),
        (":NoSchedule", ":Never", "is no toleration"),
        ("db/password", "db", "PGPASSWORD: expected the Secret and its key"),
        ("name = \"gpu\"", "", "needs a `name`"),
        ("9000", "7001", "7001: expected a port other than"),
    ] {
        assert_has(&of_file(&FILE.replace(right, wrong), 1), &[expected]);
    }
}

#[test]
fn a_secret_that_outgrows_its_annotation_comes_with_the_remedy() {
    let remedy = "kubectl apply --server-side";
    assert!(!manifest(&[]).contains(remedy));
    assert!(manifest(&["--max-nodes=500"]).contains(remedy));
}

#[test]
fn commands_work_in_a_pod_and_through_its_gateway() {
    let (laptop, pod) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let yaml = manifest_in(laptop.path(), &[]);
    let gateway = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().to_string();
    let socket = format!("mobula-test-{gateway}");
    let variables = [("MOBULA_GATEWAY", gateway.as_str()), ("MOBULA_SOCKET", &socket)];
    let node = start_pod(pod.path(), &yaml, "shop-0", &variables);
    node.expect("ready");

    let inside = [("MOBULA_KEY", "shop-0.key"), ("MOBULA_SOCKET", &socket)];
    assert_has(&Process::start(pod.path(), &["status"], &inside).finish(0), &["members: 1"]);
    let job = ["submit", "--via", &gateway, "--", "echo", "from afar"];
    assert_has(&Process::start(laptop.path(), &job, &[]).finish(0), &["from afar"]);
    let beyond = start_pod(pod.path(), &yaml, "shop-11", &variables).finish(1);
    assert_has(&beyond, &["the manifest has no key for the pod shop-11"]);
}
