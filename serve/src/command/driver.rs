//! The services of a Python script. The listener is on its node, and the replicas run anywhere.

use std::sync::Arc;

use clap::Parser;
use mobula_actors::demand::Demand;
use mobula_actors::{Fault, SpawnBoxed, Spec};
use mobula_command::Needs;
use mobula_environments::{DriverRequest, PythonCode, host_module};
use mobula_http::Server;
use mobula_node::NodeBuilder;
use mobula_resources::process::Process;
use serde::Deserialize;
use serde_json::json;
use tokio::runtime::Handle;

use super::class::{Class, ClassMsg};
use super::settings::Settings;
use crate::service::Service;

const REPLICA: &str = "mobula.code.replica";

/// `python/mobula/_serving/deployment.py` is the other side.
#[derive(Deserialize)]
struct Request {
    name: String,
    action: Action,
}

#[derive(Deserialize)]
enum Action {
    Start {
        flags: Vec<String>,
        needs: Needs,
    },
    /// The same for `mobula serve`, whose flags have been parsed. The answer is what it prints.
    Serve {
        settings: Box<Settings>,
        needs: Needs,
    },
    Update,
    Status,
    Stop,
}

/// A service that stops, after its open requests, when this is dropped.
struct Deployment {
    service: Service<ClassMsg>,
    server: Server,
    settings: Settings,
    demand: Demand,
    runtime: Handle,
}

/// Lets members with the right to send code run the replicas of their classes on this node.
pub fn host_replicas(builder: NodeBuilder) -> NodeBuilder {
    host_module::<ClassMsg>(builder, REPLICA, "mobula._serving.sent")
}

/// Starts, changes or stops a service of a script, and returns the answer as JSON.
///
/// # Errors
/// Fails if a setting is invalid, or if the replicas or the listener cannot start.
pub async fn answer_driver(mut request: DriverRequest) -> Result<String, Fault> {
    let Request { name, action } = serde_json::from_slice(&request.json)?;
    let (key, code) = (key_of(&name), request.code.pop());
    let code = || code.ok_or_else(|| Fault::new("the request has no class"));
    let find = || {
        let state = request.state.lock();
        let found = state.get(&key).and_then(|value| value.downcast_ref::<Arc<Deployment>>());
        found.cloned().ok_or_else(|| Fault::new(format!("the service {name} has been stopped")))
    };
    let answer = match action {
        Action::Start { flags, needs } => {
            let (url, _) = start(&request, &name, code()?, parse(flags)?, &needs).await?;
            json!(url)
        }
        Action::Serve { settings, needs } => {
            let (url, class) = start(&request, &name, code()?, *settings, &needs).await?;
            json!(format!("listening on {url}\n{class}"))
        }
        Action::Update => {
            let Deployment { service, settings, demand, .. } = &*find()?;
            json!(service.update(spec(code()?, settings, demand)).await?)
        }
        Action::Status => {
            let status = find()?.service.status().stable;
            json!({
                "replicas": status.replicas, "open": status.open, "waiting": status.waiting,
                "answered": status.answered, "failed": status.failed, "refused": status.refused,
            })
        }
        Action::Stop => {
            let deployment = find()?;
            request.state.lock().remove(&key);
            deployment.server.handle().drain().await;
            json!(deployment.service.stop().await?)
        }
    };
    Ok(answer.to_string())
}

async fn start(
    request: &DriverRequest,
    name: &str,
    code: PythonCode,
    settings: Settings,
    needs: &Needs,
) -> Result<(String, Class), Fault> {
    let demand = needs.demand();
    let service = settings.service(name, spec(code, &settings, &demand));
    let (service, server, class) =
        settings.start(&request.node, service, settings.listener()).await?;
    let (url, runtime) = (server.url(), Handle::current());
    let deployment = Arc::new(Deployment { service, server, settings, demand, runtime });
    request.state.lock().insert(key_of(name), Box::new(deployment));
    Ok((url, class))
}

fn key_of(service: &str) -> String {
    format!("service {service}")
}

fn parse(flags: Vec<String>) -> Result<Settings, Fault> {
    Settings::try_parse_from([String::new()].into_iter().chain(flags)).map_err(|error| {
        let text = error.to_string();
        let cause = text.split("\n\n").next().unwrap_or_default();
        Fault::new(cause.trim_start_matches("error: ").replace("--", ""))
    })
}

fn spec(
    code: PythonCode,
    settings: &Settings,
    demand: &Demand,
) -> Spec<Process<ClassMsg, PythonCode>> {
    let mut demand = demand.clone();
    if *settings.replicas.end() > 1 {
        // Each version has a tag of its own, so that the replicas it replaces do not count.
        demand = demand.spread(format!("replica-{:08x}", fastrand::u32(..)));
    }
    Process::hosted(REPLICA, code).needs(demand).anywhere().start_timeout(settings.start_timeout)
}

impl Drop for Deployment {
    fn drop(&mut self) {
        let (server, service) = (self.server.handle(), self.service.clone());
        self.runtime.spawn_boxed(async move {
            server.drain().await;
            // It fails if the service has been stopped before.
            let _ = service.stop().await;
        });
    }
}
