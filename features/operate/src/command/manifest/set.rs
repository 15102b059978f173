//! One StatefulSet, with the objects that belong to it.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::pods::Pods;
use crate::command::declared::actor::DeclaredActor;
use crate::command::declared::{Declaration, drain_seconds, trial_time};
use crate::command::words::{parsed, values_of};
use crate::error::{Context, Result};
use crate::scaling::NodeGroup;
use crate::scaling::kubernetes::{BOUNDS_ANNOTATION, GROUPS_ANNOTATION};

/// The drain of `mobula node` without services.
const DRAIN_S: u64 = 20;
/// What a pod needs beside its drain and its open requests: the sleep before them, and the stop afterwards.
const STOP_S: u64 = 10;
/// The time for open requests, unless a service needs more.
const REQUESTS_S: u64 = 60;
/// The time for a start without services.
const START_S: u64 = 300;
const START_PROBE_INTERVAL_S: u64 = 2;
/// Tells NVIDIA's container runtime which GPUs a container gets.
const VISIBLE_GPUS: &str = "NVIDIA_VISIBLE_DEVICES";

pub(super) struct Set {
    pub(super) name: String,
    pub(super) pods: Pods,
    pub(super) image: String,
    /// Without the services.
    pub(super) args: Vec<String>,
    pub(super) services: Vec<Declaration>,
}

/// What all sets of a manifest have in common.
pub(super) struct Common<'a> {
    pub(super) name: &'a str,
    /// The groups that scale, in JSON.
    pub(super) groups: Option<String>,
    /// Entries of `env`.
    pub(super) variables: Vec<Value>,
    pub(super) http_ports: &'a [(String, u16)],
    /// The names of the user's Secrets, by the folders where they are mounted.
    pub(super) secret_folders: BTreeMap<String, String>,
    pub(super) grace_period: Option<u32>,
}

impl Set {
    /// Describes its nodes to the autoscaler. The bounds are not part of that.
    pub(super) fn group(&self) -> NodeGroup {
        let mut labels = self.pods.node_labels();
        labels.extend(values_of("--label", &self.args).map(str::to_owned));
        labels.extend(self.services.iter().map(Declaration::label));
        let actors = values_of("--actor", &self.args).flat_map(DeclaredActor::parse);
        labels.extend(actors.map(|actor| actor.label()));
        NodeGroup {
            name: self.name.clone(),
            nodes: 0..=0,
            capacity: self.pods.capacity(&self.args),
            labels,
        }
    }

    pub(super) fn could_run(&self, service: &Declaration) -> bool {
        let NodeGroup { capacity, labels, .. } = self.group();
        capacity.fits(&service.demand)
            && service.demand.required_labels.iter().all(|it| labels.contains(it))
    }

    pub(super) fn to_yaml(&self, common: &Common<'_>, secrets: &str) -> Result<String> {
        let (pods, args) = (&self.pods, self.all_args());
        let is_first = pods.group.is_none();
        // A node of another group is of no use until it has found one of the first.
        let nodes = if is_first { pods.min() } else { 2 };
        let bounds = format!("{}..{}", pods.min(), pods.max());
        let bounds = pods.max_nodes.map(|_| (BOUNDS_ANNOTATION, bounds));
        let groups = common.groups.clone().filter(|_| is_first).map(|it| (GROUPS_ANNOTATION, it));
        let annotations: BTreeMap<_, _> = bounds.into_iter().chain(groups).collect();
        let start_s = trial_time(&self.services).as_secs();
        let (volumes, mounts) = secret_volumes(&common.secret_folders);
        Ok(format!(
            include_str!("../../../assets/kubernetes-pods.yaml.in"),
            name = common.name,
            set = self.name,
            secrets = secrets,
            numbers = json!({ "nodes": nodes.to_string(), "min": pods.min().to_string(), "max": pods.max().to_string() }),
            annotations = json!(annotations),
            // The pods set it themselves, and applying the manifest again must not reset it.
            replicas_field = line(pods.max_nodes.is_none(), format!("  replicas: {}", pods.min())),
            grace_period = common.grace_period.map_or_else(|| self.grace_period(&args), u64::from),
            selector = pods.selector(),
            tolerations = pods.tolerations().context(&self.name)?,
            shm_mib = pods.shm_mib(),
            image = json!(self.image),
            args = json!(args.iter().map(|arg| literal(arg)).collect::<Vec<_>>()),
            cpus = pods.cpus(),
            memory_mib = pods.memory_mib(),
            gpus_field =
                line(pods.gpus() > 0, format!("              nvidia.com/gpu: {}", pods.gpus())),
            http_fields = http_fields(if is_first { common.http_ports } else { &[] }),
            volumes = volumes,
            mounts = mounts,
            variables = self.variables(common),
            start_probes = (START_S + start_s) / START_PROBE_INTERVAL_S,
        ))
    }

    fn all_args(&self) -> Vec<String> {
        let drain = drain_seconds(&self.services)
            .filter(|_| values_of("--drain-timeout", &self.args).next().is_none());
        let drain = drain.map(|seconds| format!("--drain-timeout={seconds}"));
        self.args
            .iter()
            .cloned()
            .chain(self.services.iter().map(Declaration::to_argument))
            .chain(drain)
            .collect()
    }

    fn grace_period(&self, args: &[String]) -> u64 {
        let requests =
            self.services.iter().map(|it| it.closing_time().as_secs()).fold(REQUESTS_S, u64::max);
        requests + parsed::<u32>("--drain-timeout", args).map_or(DRAIN_S, u64::from) + STOP_S
    }

    fn variables(&self, common: &Common<'_>) -> String {
        let number = |name, key| json!({ "name": name, "valueFrom": { "configMapKeyRef": { "name": self.name, "key": key } } });
        let mut variables = vec![number("MOBULA_NODES", "nodes")];
        if self.pods.max_nodes.is_some() && self.pods.group.is_none() {
            variables
                .extend([number("MOBULA_NODES_MIN", "min"), number("MOBULA_NODES_MAX", "max")]);
        }
        // With an image that is based on one of NVIDIA's, a pod without GPUs would see all of its machine.
        let chooses_gpus = common.variables.iter().any(|entry| entry["name"] == VISIBLE_GPUS)
            || parsed::<u8>("--gpus", &self.args).is_some_and(|gpus| gpus > 0);
        if self.pods.gpus() == 0 && !chooses_gpus {
            variables.push(variable(VISIBLE_GPUS, "void"));
        }
        let labels = self.pods.node_labels();
        variables
            .extend((!labels.is_empty()).then(|| variable("MOBULA_LABELS", &labels.join(","))));
        variables
            .iter()
            .chain(&common.variables)
            .map(|entry| format!("            - {entry}\n"))
            .collect()
    }
}

/// Returns an entry of `env`.
pub(super) fn variable(name: &str, value: &str) -> Value {
    json!({ "name": name, "value": literal(value) })
}

/// Returns the entries of `volumes` and of `volumeMounts`. Only the node's user can read the files.
fn secret_volumes(folders: &BTreeMap<String, String>) -> (String, String) {
    let entries = folders.iter().enumerate().map(|(index, (folder, secret))| {
        let name = format!("secret-{index}");
        let volume =
            json!({ "name": name, "secret": { "secretName": secret, "defaultMode": 0o440 } });
        let mount = json!({ "name": name, "mountPath": folder, "readOnly": true });
        (format!("        - {volume}\n"), format!("            - {mount}\n"))
    });
    entries.unzip()
}

/// Kubernetes expands `$(NAME)`, and reduces `$$` to `$`.
fn literal(text: &str) -> String {
    text.replace('$', "$$")
}

fn line(is_wanted: bool, text: String) -> String {
    if is_wanted { text + "\n" } else { String::new() }
}

/// Kubernetes sends SIGTERM while it is still removing the pod from its Service, so the pod waits first.
fn http_fields(ports: &[(String, u16)]) -> String {
    let entry = |(name, port): &(String, u16)| {
        format!("            - name: {name}\n              containerPort: {port}\n")
    };
    let sleep = ["lifecycle:", "  preStop:", "    sleep:", "      seconds: 5"];
    let sleep =
        sleep.iter().filter(|_| !ports.is_empty()).map(|line| format!("          {line}\n"));
    ports.iter().map(entry).chain(sleep).collect()
}
