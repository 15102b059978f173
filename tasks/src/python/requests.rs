//! The requests of a Python process that concern no task: its status, and those to other features.

use std::sync::Arc;

use bytes::Bytes;
use mobula_actors::{ActorRef, Fault};
use mobula_environments::{DriverRequest, DriverState, PythonCode};
use mobula_net::Rights;
use mobula_node::{Member, Node, Standing};
use serde_json::json;

use super::job::environment_of;
use super::outbox::Loaded;
use crate::owner::Owner;
use crate::owner::handle::{Handle, read};
use crate::protocol::JobMsg;

/// A request to another feature, such as running a pipeline.
pub(super) struct Feature {
    /// The name of the request, a zero byte, and JSON.
    pub(super) data: Bytes,
    pub(super) code: Vec<Handle>,
    pub(super) job: ActorRef<JobMsg>,
    pub(super) state: DriverState,
}

impl Feature {
    pub(super) async fn serve(self, node: Node, owner: Arc<Owner>) -> Result<String, Fault> {
        let end = self.data.iter().position(|byte| *byte == 0).unwrap_or_default();
        let (name, json) = (String::from_utf8_lossy(&self.data[..end]), self.data.slice(end..));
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
        let json = json.slice(json.len().min(1)..);
        handler(DriverRequest { node, json, code, state: self.state }).await
    }
}

pub(crate) fn runs_python(member: &Member) -> bool {
    member.standing == Standing::Alive && member.kinds.iter().any(|kind| kind == Rights::CODE)
}

pub(super) fn status(node: &Node, owner: &Owner) -> Loaded {
    let describe = |mut member: Member| {
        member.labels.retain(|label| !label.starts_with("mobula."));
        json!({
            "id": member.node.to_string(),
            "address": member.address,
            "labels": member.labels,
            "kinds": member.kinds,
            "draining": member.draining,
            "cpus": member.cpu_milli.0 as f64 / 1e3,
            "free_cpus": member.cpu_milli.1 as f64 / 1e3,
            "memory": member.memory_bytes.0,
            "free_memory": member.memory_bytes.1,
        })
    };
    let nodes: Vec<_> = node.members().into_iter().filter(runs_python).map(describe).collect();
    let status =
        json!({"nodes": nodes, "tasks": owner.stats.status(), "store": owner.store.usage()});
    Loaded::new(status.to_string())
}
