//! The requests of a Python process that concern no task: its status, and those to other features.

use std::collections::BTreeMap;
use std::sync::Arc;

use mobula_actors::{ActorRef, Fault};
use mobula_decisions::placement::{Capacity, Dimension};
use mobula_environments::{DriverRequest, DriverState, PythonCode};
use mobula_net::Rights;
use mobula_node::{Member, Node, Standing};
use serde_json::json;

use super::job::environment_of;
use super::outbox::Loaded;
use super::{metrics, reservations};
use crate::actors::python::keyed;
use crate::owner::Owner;
use crate::owner::handle::{Handle, read};
use crate::protocol::JobMsg;
use crate::value::Value;

/// A request to another feature, such as running a pipeline.
pub(super) struct Feature {
    /// The name of the request, a zero byte, and JSON.
    pub(super) data: Value,
    pub(super) code: Vec<Handle>,
    pub(super) job: ActorRef<JobMsg>,
    pub(super) state: DriverState,
}

impl Feature {
    pub(super) async fn serve(self, node: Node, owner: Arc<Owner>) -> Result<String, Fault> {
        let data = self.data.read().await?;
        let end = data.iter().position(|byte| *byte == 0).unwrap_or_default();
        let (name, json) = (String::from_utf8_lossy(&data[..end]), data.slice(end..));
        let json = json.slice(json.len().min(1)..);
        match &*name {
            reservations::FEATURE => {
                return Ok(reservations::answer(node, self.job, &self.state, &json)
                    .await?
                    .to_string());
            }
            metrics::FEATURE => return metrics::record(&json).map(|()| "null".into()),
            keyed::FEATURE => return keyed::answer(&node, &json).await,
            "actors" => return Ok(serde_json::to_string(&owner.list_actors().await)?),
            "timeline" => return Ok(serde_json::to_string(&node.extension_timeline())?),
            _ => {}
        }
        let handler = owner.handlers.get(&*name).ok_or_else(|| {
            Fault::new(format!(
                "this node knows no {name}: start it with `mobula node` of a full build"
            ))
        })?;
        let (environment, mut code) = (environment_of(&self.job).await?, Vec::new());
        for handle in &self.code {
            let (value, _pinned) = read(|stale| owner.resolve(handle, stale)).await?;
            let pickle = match value.object() {
                Some(object) => object.clone(),
                None => node.put(value.read().await?).await?,
            };
            code.push(PythonCode { pickle, environment: environment.clone(), threads: None });
        }
        handler(DriverRequest { node, json, code, state: self.state }).await
    }
}

pub(crate) fn runs_python(member: &Member) -> bool {
    member.standing == Standing::Alive && member.kinds.iter().any(|kind| kind == Rights::CODE)
}

pub(super) fn status(node: &Node, owner: &Owner) -> Loaded {
    let offers: BTreeMap<_, _> = node.capacities().into_iter().map(|it| (it.node, it)).collect();
    let gpus = |capacity: &Capacity| capacity.of(&Dimension::Gpu) as f64 / 1e3;
    let nothing = Capacity::default();
    let describe = |mut member: Member| {
        let offer = offers.get(&member.node);
        let (total, free) = offer.map_or((&nothing, &nothing), |it| (&it.total, &it.free));
        member.labels.retain(|label| !label.trim_start_matches("keyed:").starts_with("mobula."));
        json!({
            "id": member.node.to_string(),
            "address": member.address,
            // An address has the form /ip4/HOST/tcp/PORT.
            "host": member.address.split('/').nth(2).unwrap_or("127.0.0.1"),
            "labels": member.labels,
            "kinds": member.kinds,
            "draining": member.draining,
            "cpus": member.cpu_milli.0 as f64 / 1e3,
            "free_cpus": member.cpu_milli.1 as f64 / 1e3,
            "memory": member.memory_bytes.0,
            "free_memory": member.memory_bytes.1,
            "gpus": gpus(total),
            "free_gpus": gpus(free),
            "resources": BTreeMap::from_iter(total.resources()),
            "free_resources": BTreeMap::from_iter(free.resources()),
        })
    };
    let members = node.members();
    let status = json!({
        "node": node.id().map(|id| id.to_string()),
        "nodes": Vec::from_iter(members.into_iter().filter(runs_python).map(describe)),
        "tasks": owner.stats.status(),
        "store": owner.store.usage(),
    });
    Loaded::new(status.to_string())
}
