//! The options of Python tasks and actors.

use std::collections::BTreeMap;
use std::sync::Arc;

use mobula_actors::demand::Demand;
use mobula_environments::Python;
use mobula_net::Rights;
use serde::Deserialize;

use super::job::Jobs;
use crate::error::TaskError;
use crate::host::Role;
use crate::owner::Owner;
use crate::owner::placing::{Class, Plan};

#[derive(Deserialize)]
struct Options {
    name: String,
    role: Role,
    cpus: f32,
    gpus: f32,
    memory: u64,
    labels: Vec<String>,
    resources: BTreeMap<String, u64>,
    retries: u32,
    depth: u32,
    concurrency: usize,
    /// The id of an environment, or 0 for that of the process.
    environment: u64,
}

pub(super) fn plan(owner: &Owner, jobs: &Jobs, json: &[u8]) -> Result<Plan, TaskError> {
    let options: Options = serde_json::from_slice(json)
        .map_err(|why| TaskError::Encoding(format!("invalid options: {why}")))?;
    let Options {
        name,
        role,
        cpus,
        gpus,
        memory,
        labels,
        resources,
        retries,
        depth,
        concurrency,
        environment,
    } = options;
    let (job, has_environment) = jobs.get(environment)?;
    let demand = Demand { required_labels: labels, counters: resources, ..Demand::gpu_share(gpus) };
    let demand = demand.cores(cpus).memory(memory);
    let demand = if has_environment { demand.label(Python::LABEL) } else { demand };
    demand.check().map_err(|why| TaskError::rejected(&name, why))?;
    let class = Arc::new(Class { kind: Rights::CODE, job: Some(job.id()), node: None, demand });
    let stats = owner.stats.of(&name);
    Ok(Plan { name, class, role, job: Some(job), retries, depth, concurrency, stats })
}
