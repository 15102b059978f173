//! The requests of a Python script. `python/mobula/_serving/deployment.py` is the other side.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use mobula_actors::carrier::BoxFuture;
use mobula_actors::{CallError, DEADLINE_MAX, Fault, SpawnBoxed, Why};
use mobula_command::Needs;
use mobula_command::declared::Handover;
use mobula_environments::DriverRequest;
use mobula_node::{Node, NodeBuilder};
use serde::Deserialize;
use serde_json::json;
use tokio::runtime::Handle;

use super::calls::{self, Call};
use super::code::{self, Code};
use super::declared::declare;
use super::deployment::Plan;
use super::keeper::message::{KeeperMsg, Order};
use super::keeper::{KeptService, ServiceKeeper, nodes};
use super::overview::Overview;
use super::servers;
use super::settings::{Interface, Settings};
use crate::balance::hash;
use crate::limits::{SCALING_INTERVAL, TAKE_OVER_TIMEOUT};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Request {
    name: String,
    action: Action,
    /// The command of a model server, for an action that has code.
    #[serde(default)]
    command: Vec<String>,
    /// Secrets for the replicas of that code. As variables they reach only members with the right `code`,
    /// whereas the pickle becomes an object, which the right `objects` reads.
    #[serde(default)]
    variables: BTreeMap<String, String>,
    /// See [`Code::given`].
    #[serde(default)]
    given: Vec<String>,
}

#[derive(Deserialize)]
enum Action {
    Start(Box<Start>),
    Update,
    Canary(f64),
    CanaryShare(f64),
    Promote,
    Discard,
    Rollback,
    Scale(usize, usize),
    Status,
    /// Returns the names of all services.
    List,
    Overview,
    Stop,
    Call(Call),
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Start {
    interface: Interface,
    settings: Given,
    needs: Needs,
    is_detached: bool,
    #[serde(default)]
    token: Option<String>,
    /// Set if this node has declared the service.
    #[serde(default)]
    declared: Option<Handover>,
}

#[derive(Deserialize)]
enum Given {
    Flags(Vec<String>),
    /// From the command line.
    Parsed(Box<Settings>),
}

/// Stops a service, after its open requests, when its script ends.
struct Attached(Arc<KeptService>, Handle);

/// Lets a node keep the services of scripts.
pub fn add_keeper(builder: NodeBuilder) -> NodeBuilder {
    builder.with(ServiceKeeper::default())
}

/// Lets members with the right to send code run their replicas on this node.
pub fn host_replicas(builder: NodeBuilder) -> NodeBuilder {
    code::host(builder)
}

/// Starts, changes, calls or stops a service for a script, and returns the answer as JSON.
///
/// # Errors
/// Fails if a setting is invalid, or if the replicas or the listener cannot start.
// Boxed, so that it is compiled only in this crate.
#[inline(never)]
pub fn answer_driver(request: DriverRequest) -> BoxFuture<'static, Result<String, Fault>> {
    Box::pin(async move {
        let Request { name, action, command, variables, given } =
            serde_json::from_slice(&request.json)?;
        let code = || {
            let mut python = request
                .code
                .first()
                .cloned()
                .ok_or_else(|| Fault::new("the request has no code"))?
                .of_service(&name);
            for (name, value) in variables {
                python.environment.set_variable(name, value);
            }
            Ok::<_, Fault>(Code { id: fastrand::u64(..), python, command, given })
        };
        let order = match action {
            Action::Start(start) => {
                let code = code()?;
                return start.run(&request, name, code).await;
            }
            Action::Call(call) => return calls::answer(&request, &name, call).await,
            Action::Update => Order::Update(code()?),
            Action::Canary(share) => Order::Canary(code()?, share),
            Action::CanaryShare(share) => Order::CanaryShare(share),
            Action::Promote => Order::Promote,
            Action::Discard => Order::Discard,
            Action::Rollback => Order::Rollback,
            Action::Scale(min, max) => Order::Scale(min, max),
            Action::List => return Ok(json!(nodes::services(&request.node).await?).to_string()),
            Action::Overview => return Ok(json!(Overview::of(&request.node).await).to_string()),
            Action::Status => Order::Status,
            Action::Stop => Order::Stop,
        };
        deliver(&request.node, &name, order).await
    })
}

impl Start {
    async fn run(self, request: &DriverRequest, name: String, code: Code) -> Result<String, Fault> {
        let Self { interface, settings, needs, is_detached, token, declared } = self;
        let mut settings = match settings {
            Given::Flags(flags) => Settings::of_flags(flags)?,
            Given::Parsed(settings) => *settings,
        };
        settings.token = token;
        if interface == Interface::Model {
            settings
                .concurrency
                .get_or_insert_with(|| servers::slots(&code.command, &settings.replicas));
        }
        let (key, plan) =
            (format!("service {name}"), Plan { name, interface, settings, needs, is_detached });
        if let Some(handover) = declared {
            return declare(&request.node, plan, code, handover).await.map(|()| "null".into());
        }
        if is_detached {
            return start_detached(&request.node, &plan, code).await;
        }
        let kept = ServiceKeeper::of(&request.node)?.add(plan, Arc::new(code))?;
        // An interrupt drops this future, and then the service stops as soon as it has started.
        let attached = Attached(kept.clone(), Handle::current());
        let started = tokio::spawn(async move { kept.launch().await }).await??;
        request.state.lock().insert(key, Box::new(attached));
        Ok(started)
    }
}

impl Drop for Attached {
    fn drop(&mut self) {
        let kept = self.0.clone();
        // It fails if the service has been stopped before.
        self.1.spawn_boxed(async move { drop(kept.obey(Order::Stop).await) });
    }
}

async fn start_detached(node: &Node, plan: &Plan, code: Code) -> Result<String, Fault> {
    // The names of the services spread their controllers over the nodes.
    let founder = nodes::lasting(node).into_iter().max_by_key(|other| hash((&plan.name, other)));
    let keeper = founder
        .and_then(|founder| node.extension_on::<ServiceKeeper>(founder))
        .ok_or_else(|| {
            Fault::new(
                "a detached service needs a cluster: start one with `mobula run -- mobula node`",
            )
        })?;
    let start = keeper.call(|reply| KeeperMsg::Start(json!(plan).to_string(), code, reply));
    start.timeout(DEADLINE_MAX).await?.map_err(Fault::new)
}

/// Hands an order to the node that controls the service, and waits for a take-over if there is one.
pub(super) async fn deliver(node: &Node, name: &str, order: Order) -> Result<String, Fault> {
    if let Some(kept) = ServiceKeeper::of(node)?.get(name).filter(|kept| kept.is_in_control()) {
        // An interrupt must not leave the change half done.
        return tokio::spawn(async move { kept.obey(order).await }).await?;
    }
    let began = Instant::now();
    // A node that has just joined has no copy of the service yet, so it alone cannot say that there is none.
    let (unknown, mut unaware) = (nodes::no_such_service(name), Vec::new());
    while began.elapsed() < TAKE_OVER_TIMEOUT {
        let controller = nodes::controller_of(node, name).await;
        let host = controller
            .or_else(|| nodes::lasting(node).into_iter().rfind(|host| !unaware.contains(host)));
        let keeper = host.and_then(|host| node.extension_on::<ServiceKeeper>(host));
        let keeper = keeper.ok_or_else(|| Fault::new(unknown.clone()))?;
        let call = keeper.call(|reply| KeeperMsg::Order(name.to_owned(), order.clone(), reply));
        match call.timeout(DEADLINE_MAX).await {
            Ok(Some(Err(why))) if why == unknown && controller.is_none() => unaware.extend(host),
            Ok(Some(outcome)) => return outcome.map_err(Fault::new),
            Err(error @ CallError::Rejected(Why::Denied(_) | Why::Incompatible(_))) => {
                return Err(error.into());
            }
            Err(error @ CallError::Unknown(_)) if !matches!(order, Order::Status) => {
                return Err(Fault::new(format!(
                    "the change may or may not have been made: {error}"
                )));
            }
            _ => tokio::time::sleep(SCALING_INTERVAL).await,
        }
    }
    Err(Fault::new(format!(
        "no node controls the service {name} at the moment; it may still be starting"
    )))
}
