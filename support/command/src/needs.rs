//! What a process reserves on its node.

use std::collections::BTreeMap;

use clap::Args;
use clap::builder::TypedValueParser;
use mobula_actors::demand::{Demand, Within};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::values::{amount, gpu_share, size};

/// The flags that say what a job or a replica reserves. Python sends the same as JSON, also for tasks, actors and
/// bundles. An unknown field is an error there.
#[derive(Clone, Debug, Default, PartialEq, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Needs {
    /// The cores to reserve, such as 0.5.
    #[arg(long, value_name = "CORES", default_value_t = 0.0, value_parser = amount.map(f64::from))]
    cpus: f64,
    /// The GPUs to reserve: a share of one, such as 0.5, or a whole number. The process sees only these.
    #[arg(long, value_name = "GPUS", default_value_t = 0.0, value_parser = gpu_share.map(f64::from))]
    gpus: f64,
    /// The memory to reserve, such as 2GiB.
    #[arg(long, value_name = "SIZE", default_value_t = 0, value_parser = size)]
    memory: u64,
    /// A label that the node must have. May be repeated.
    #[arg(long = "label", value_name = "LABEL")]
    labels: Vec<String>,
    /// An amount to reserve of what a node offers with its own --resource. May be repeated.
    #[arg(long = "resource", value_name = "NAME=AMOUNT", value_parser = resource)]
    #[serde(default, serialize_with = "to_map", deserialize_with = "from_map")]
    resources: Vec<(String, f64)>,
    /// If there is no room, take it from actors and tasks with a lower priority.
    #[arg(long, value_name = "N", default_value_t = 0, allow_negative_numbers = true)]
    #[serde(default)]
    priority: i32,
    #[arg(skip)]
    #[serde(default)]
    within: Option<Within>,
}

impl Needs {
    /// Returns what a user has stated for this demand, without the labels that Mobula adds.
    #[must_use]
    pub fn of(demand: &Demand) -> Self {
        let labels = demand.required_labels.iter().filter(|label| !label.starts_with("mobula."));
        Self {
            cpus: f64::from(demand.cpu_milli) / 1e3,
            gpus: f64::from(demand.gpu_milli) / 1e3,
            memory: demand.memory_bytes,
            labels: labels.cloned().collect(),
            resources: demand.resources().map(|(name, amount)| (name.into(), amount)).collect(),
            priority: demand.priority_level(),
            within: demand.reservation(),
        }
    }

    /// Returns the demand of one such process.
    #[must_use]
    pub fn demand(&self) -> Demand {
        let demand =
            Demand::gpu_share(self.gpus as f32).cores(self.cpus as f32).memory(self.memory);
        let demand = self.within.into_iter().fold(demand.priority(self.priority), Demand::within);
        let demand = self.labels.iter().fold(demand, Demand::label);
        self.resources.iter().fold(demand, |demand, (name, amount)| demand.fraction(name, *amount))
    }
}

fn resource(text: &str) -> Result<(String, f64), &'static str> {
    let parts = text.rsplit_once('=').and_then(|(name, amount)| Some((name, amount.parse().ok()?)));
    let is_valid = |(name, amount): &(&str, f64)| {
        !name.is_empty() && !name.starts_with("mobula.") && (1e-4..1e18).contains(amount)
    };
    let (name, amount) = parts
        .filter(is_valid)
        .ok_or("expected a name and an amount from 0.0001 on, such as A100=1")?;
    Ok((name.to_owned(), amount))
}

fn to_map<S: Serializer>(pairs: &[(String, f64)], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_map(pairs.iter().map(|(name, amount)| (name, amount)))
}

fn from_map<'de, D: Deserializer<'de>>(map: D) -> Result<Vec<(String, f64)>, D::Error> {
    BTreeMap::<String, f64>::deserialize(map).map(Vec::from_iter)
}
