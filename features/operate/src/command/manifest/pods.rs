//! What the flags of `mobula manifest` and the tables `[[pods]]` of a file say about one group of pods.

use std::collections::BTreeMap;

use bytesize::ByteSize;
use clap::Args;
use mobula_command::{amount, name_and_value};
use mobula_decisions::placement::{Capacity, Device};
use serde::{Deserialize, Deserializer};
use serde_json::{Value, json};

use crate::command::words::{counters, parsed};

const NODES_MAX: u16 = 1_000;
const EFFECTS: [&str; 3] = ["NoSchedule", "PreferNoSchedule", "NoExecute"];

/// The flags set the first group.
#[derive(Clone, Debug, Default, Args, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(in crate::command) struct Pods {
    /// Each group but the first has one.
    #[arg(skip)]
    #[serde(rename = "name")]
    pub(super) group: Option<String>,
    #[arg(skip)]
    #[serde(rename = "image")]
    pub(super) own_image: Option<String>,
    /// Further arguments of the program, for this group alone.
    #[arg(skip)]
    #[serde(rename = "args")]
    pub(super) own_args: Vec<String>,
    #[arg(skip)]
    pub(super) labels: Vec<String>,
    /// The number of nodes [default: 3].
    #[arg(short = 'n', long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=1000))]
    pub(super) nodes: Option<u16>,
    /// Let the pods scale their own StatefulSet, up to this many nodes.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=1000))]
    pub(super) max_nodes: Option<u16>,
    /// The cores of each node [default: 1].
    #[arg(long, value_name = "CORES", value_parser = amount)]
    cpus: Option<f32>,
    /// The NVIDIA GPUs of each node [default: 0].
    #[arg(long, value_name = "N")]
    gpus: Option<u8>,
    /// The memory of each node [default: 2GiB].
    #[arg(long, value_name = "SIZE")]
    #[serde(deserialize_with = "size")]
    memory: Option<ByteSize>,
    /// The size of /dev/shm, whose contents count as memory [default: half of --memory].
    #[arg(long, value_name = "SIZE")]
    #[serde(deserialize_with = "size")]
    shm: Option<ByteSize>,
    /// A label that the machines must have. May be repeated.
    #[arg(long, value_name = "KEY=VALUE", value_parser = name_and_value)]
    #[serde(deserialize_with = "pairs")]
    selector: Vec<(String, String)>,
    /// A taint of the machines that the pods tolerate. May be repeated.
    #[arg(long = "toleration", value_name = "KEY[=VALUE][:EFFECT]")]
    tolerations: Vec<String>,
}

impl Pods {
    /// Takes what is missing here from `other`.
    pub(super) fn or(self, other: Self) -> Self {
        Self {
            nodes: self.nodes.or(other.nodes),
            max_nodes: self.max_nodes.or(other.max_nodes),
            cpus: self.cpus.or(other.cpus),
            gpus: self.gpus.or(other.gpus),
            memory: self.memory.or(other.memory),
            shm: self.shm.or(other.shm),
            selector: [other.selector, self.selector].concat(),
            tolerations: [other.tolerations, self.tolerations].concat(),
            ..other
        }
    }

    pub(super) fn check(&self, is_first: bool) -> Result<(), String> {
        let problems = [
            (
                is_first && self.group.is_some(),
                "the first group has the name of the cluster: leave out its `name`",
            ),
            (!is_first && self.group.is_none(), "each group but the first needs a `name`"),
            (is_first && self.min() == 0, "the first group needs at least one node"),
            (!is_first && self.max() == 0, "a group needs `nodes` or `max_nodes`"),
            (self.max() < self.min(), "--max-nodes must not be less than --nodes"),
            (self.max() > NODES_MAX, "a group can have up to 1000 nodes"),
            (!(0.0..1e6).contains(&self.cpus()), "`cpus` must be a number such as 2 or 0.5"),
            (
                self.shm_mib() > self.memory_mib(),
                "--shm counts as memory, so it must not exceed --memory",
            ),
            (
                self.labels.iter().any(|it| it.contains([',', '#'])),
                "a label cannot contain a comma or #",
            ),
        ];
        problems
            .into_iter()
            .find(|(applies, _)| *applies)
            .map_or(Ok(()), |(_, why)| Err(why.into()))
    }

    pub(super) fn min(&self) -> u16 {
        self.nodes.unwrap_or_else(|| if self.group.is_none() { 3 } else { 0 })
    }

    pub(super) fn max(&self) -> u16 {
        self.max_nodes.unwrap_or_else(|| self.min())
    }

    pub(super) fn cpus(&self) -> f32 {
        self.cpus.unwrap_or(1.0)
    }

    pub(super) fn gpus(&self) -> u8 {
        self.gpus.unwrap_or(0)
    }

    pub(super) fn memory_mib(&self) -> u64 {
        self.memory.map_or(2_048, |size| size.0.div_ceil(1 << 20))
    }

    pub(super) fn shm_mib(&self) -> u64 {
        self.shm.map_or_else(|| self.memory_mib().div_ceil(2), |size| size.0.div_ceil(1 << 20))
    }

    pub(super) fn selector(&self) -> Value {
        json!(self.selector.iter().cloned().collect::<BTreeMap<_, _>>())
    }

    /// They are written as the taints of `kubectl taint` are.
    pub(super) fn tolerations(&self) -> Result<Value, String> {
        let toleration = |text: &String| {
            let (taint, effect) =
                text.split_once(':').map_or((text.as_str(), None), |(a, b)| (a, Some(b)));
            let mut toleration = match taint.split_once('=') {
                Some((key, value)) => json!({ "key": key, "operator": "Equal", "value": value }),
                None => json!({ "key": taint, "operator": "Exists" }),
            };
            if toleration["key"] == "" || effect.is_some_and(|it| !EFFECTS.contains(&it)) {
                let effects = EFFECTS.join(", ");
                return Err(format!(
                    "{text:?} is no toleration: write KEY[=VALUE][:EFFECT], with one of {effects}"
                ));
            }
            effect.into_iter().for_each(|effect| toleration["effect"] = json!(effect));
            Ok(toleration)
        };
        self.tolerations.iter().map(toleration).collect()
    }

    /// The labels that the manifest gives to its nodes.
    pub(super) fn node_labels(&self) -> Vec<String> {
        self.group.iter().map(|name| format!("group={name}")).chain(self.labels.clone()).collect()
    }

    /// What a node with these arguments is expected to offer. It keeps 30 % of its memory for objects.
    pub(super) fn capacity(&self, args: &[String]) -> Capacity {
        let cores = parsed("--cpus", args).unwrap_or_else(|| self.cpus().max(1.0));
        let gpus = parsed("--gpus", args).unwrap_or_else(|| self.gpus());
        Capacity {
            cpu_milli: (cores * 1_000.0).round() as u32,
            memory_bytes: self.memory_mib().saturating_mul(1 << 20) / 10 * 7,
            // The memory of a GPU is not known before its node runs.
            devices: vec![Device::whole(1 << 40); gpus.into()],
            counters: counters(args),
            actors: 1,
        }
    }
}

fn size<'de, D: Deserializer<'de>>(text: D) -> Result<Option<ByteSize>, D::Error> {
    let size = mobula_command::size(&String::deserialize(text)?);
    size.map(|bytes| Some(ByteSize(bytes))).map_err(serde::de::Error::custom)
}

fn pairs<'de, D: Deserializer<'de>>(table: D) -> Result<Vec<(String, String)>, D::Error> {
    BTreeMap::<String, String>::deserialize(table).map(Vec::from_iter)
}
