//! A running service of the command line or of a script: its replicas, and a listener on this node.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use axum::Router;
use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::IntoResponse;
use mobula_actors::id::{ActorId, NodeId};
use mobula_actors::{Fault, NameError, Protocol};
use mobula_command::Needs;
use mobula_command::declared::service_label;
use mobula_http::{HttpError, Listener, Metrics, Server};
use mobula_node::Node;
use serde::{Deserialize, Serialize};
use tokio::sync::SetOnce;
use tower_service::Service as _;

use super::class::{Class, ClassMsg, Handles};
use super::settings::{Interface, Settings};
use crate::balance::STABLE;
use crate::balance::listing::Listing;
use crate::balance::status::ServiceStatus;
use crate::control::orders::Change;
use crate::control::replica::node_of;
use crate::control::version::Version;
use crate::error::ServiceError;
use crate::http::Http;
use crate::service::{Service, ServiceBuilder};
use crate::sidecar::ProxyMsg;

/// The requests that a process of an ASGI application has at a time, by default.
const ASGI_CONCURRENCY: usize = 32;
/// How often a start that takes long says so.
const LOADING_INTERVAL: Duration = Duration::from_secs(30);

/// What stays the same in all versions of a service.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Plan {
    pub(crate) name: String,
    pub(crate) interface: Interface,
    pub(crate) settings: Settings,
    pub(crate) needs: Needs,
    /// Whether all nodes have a listener, and take over from each other.
    pub(crate) is_detached: bool,
}

impl Plan {
    /// Whether some node has declared it, and only such nodes run it.
    pub(crate) fn is_declared(&self) -> bool {
        self.is_detached && self.needs.demand().required_labels.contains(&service_label(&self.name))
    }
}

pub(crate) struct Deployment {
    pub(crate) server: Server,
    plan: Plan,
    replicas: Replicas,
    has_tokens: bool,
    /// The first routes, for the requests that have arrived before them.
    first_routes: Arc<SetOnce<Router>>,
}

#[derive(Clone)]
enum Replicas {
    Class(Arc<Service<ClassMsg>>),
    Server(Service<ProxyMsg>),
}

macro_rules! with_service {
    ($replicas:expr, $service:ident => $body:expr) => {
        match $replicas {
            Replicas::Class($service) => $body,
            Replicas::Server($service) => $body,
        }
    };
}

impl Deployment {
    /// Opens the port, and starts the replicas or joins those of a detached service. Requests wait
    /// until there are [routes](Self::set_routes).
    pub(crate) async fn start(node: &Node, plan: &Plan, version: Version) -> Result<Self, Fault> {
        plan.settings.check(plan.interface)?;
        let (first_routes, started) =
            (Arc::new(SetOnce::new()), Arc::new(OnceLock::<Replicas>::new()));
        let is_ready = {
            let (routes, started) = (first_routes.clone(), started.clone());
            move || {
                routes.initialized()
                    && started
                        .get()
                        .is_some_and(|it| with_service!(it, service => service.is_ready()))
            }
        };
        let mut listener = plan.settings.listener(plan.interface).ready_when(is_ready);
        if plan.is_detached {
            super::port::claim(node, &plan.settings.listen).await?;
            listener = listener.share_port();
        }
        if plan.interface == Interface::Class {
            // No method has this path, unlike `/docs`.
            listener = listener.public("/docs/");
        }
        let listener = Metrics::installed().into_iter().fold(listener, Listener::metrics);
        let has_tokens = listener.has_tokens();
        let early = early_routes(first_routes.clone(), plan.settings.timeout(plan.interface));
        let server = Http::new().on(node).listen(listener).start_with(early, false).await?;
        let replicas = tokio::select! {
            replicas = Replicas::start(node, plan, version) => replicas,
            never = log_loading(&plan.name) => match never {},
        };
        match replicas {
            Ok(replicas) => {
                started.get_or_init(|| replicas.clone());
                Ok(Self { server, plan: plan.clone(), replicas, has_tokens, first_routes })
            }
            Err(error) => {
                // Waiting requests get an answer, and the port becomes free for another attempt.
                let _ = first_routes.set(Router::new().fallback(async || not_started()));
                server.drain().await;
                Err(match error {
                    ServiceError::Name(NameError::Taken(_) | NameError::OtherProtocol(_))
                        if plan.is_declared() =>
                    {
                        other_kind(&plan.name)
                    }
                    ServiceError::Name(NameError::Taken(_)) => name_taken(&plan.name),
                    error => error.into(),
                })
            }
        }
    }

    /// Returns what the routes are made of: the methods of a class, or nothing.
    pub(crate) async fn describe(&self) -> Result<String, Fault> {
        match &self.replicas {
            Replicas::Class(service) => Ok(Class::describe(service).await?),
            Replicas::Server(_) => Ok(String::new()),
        }
    }

    /// Like [`describe`](Self::describe), for one of the [replicas](Self::replicas). Returns `None` if that does not answer.
    pub(crate) async fn describe_replica(&self, replica: ActorId) -> Option<String> {
        let Replicas::Class(service) = &self.replicas else { return Some(String::new()) };
        let actors = service.balancer.pools[STABLE].actors();
        let call = actors.iter().find(|actor| actor.id() == replica)?.call(ClassMsg::Describe);
        call.timeout(self.plan.settings.timeout(self.plan.interface)).await.ok()
    }

    /// Returns the regular replicas that take requests, each with its node.
    pub(crate) fn replicas(&self) -> Vec<(ActorId, NodeId)> {
        with_service!(&self.replicas, service => {
            let actors = service.balancer.pools[STABLE].actors();
            actors.iter().filter_map(|it| Some((it.id(), node_of(&service.node, it)?))).collect()
        })
    }

    /// Serves the routes of a description, and returns them as lines for a terminal.
    pub(crate) fn set_routes(&self, description: &str) -> Result<String, Fault> {
        let (mut http, listing) = match &self.replicas {
            Replicas::Class(service) => {
                let class: Class = serde_json::from_str(description)?;
                let concurrency =
                    self.plan.settings.concurrency.map_or(class.concurrency, usize::from);
                service.balancer.change_policy(|policy| policy.concurrency = concurrency.max(1));
                (class.routes(service), class.listing())
            }
            Replicas::Server(service) if self.plan.interface == Interface::Asgi => {
                (Http::new().asgi(service), String::new())
            }
            Replicas::Server(service) => (
                Http::new().openai_proxy(service),
                format!("  OpenAI's API at {}/v1\n", self.server.url()),
            ),
        };
        let router = http.take_router(self.has_tokens);
        self.server.handle().set_router(router.clone());
        // Later routes are not the first.
        let _ = self.first_routes.set(router);
        Ok(listing)
    }

    /// Serves the routes of the version that has just been deployed, and returns their description.
    pub(crate) async fn refresh_routes(&self) -> Option<String> {
        let described = self.describe().await.and_then(|it| self.set_routes(&it).map(|_| it));
        let service = &self.plan.name;
        described.inspect_err(|error| {
            tracing::warn!(target: "mobula::serve", service, %error, "the new version keeps the old routes");
        }).ok()
    }

    pub(crate) async fn change(&self, change: Change) -> Result<(), ServiceError> {
        with_service!(&self.replicas, service => service.change(change).await)
    }

    /// Closes the port, lets open requests finish, and ends the replicas.
    pub(crate) async fn stop(&self) -> Result<(), ServiceError> {
        self.server.handle().drain().await;
        self.change(Change::Stop).await
    }

    pub(crate) fn status(&self) -> ServiceStatus {
        with_service!(&self.replicas, service => service.status())
    }

    /// Returns what the controller has published, and the share of the canary.
    pub(crate) fn listing(&self) -> (Listing, Option<f64>) {
        with_service!(&self.replicas, service => {
            (service.balancer.listing.lock().clone(), service.balancer.policy().canary_share)
        })
    }

    pub(crate) fn has_ended(&self) -> bool {
        with_service!(&self.replicas, service => !service.balancer.pools[STABLE].is_open())
    }

    /// Whether this node runs the controller, which alone lists the versions.
    pub(crate) fn is_in_control(&self) -> bool {
        with_service!(&self.replicas, service => !service.balancer.listing.lock().versions.is_empty())
    }
}

impl Replicas {
    async fn start(node: &Node, plan: &Plan, version: Version) -> Result<Self, ServiceError> {
        let Plan { name, interface, settings, .. } = plan;
        if *interface == Interface::Class {
            let service =
                settings.service(name, *interface, version).health_check(ClassMsg::Health);
            let service = service.health_timeout(settings.health_timeout(*interface));
            return Ok(Self::Class(Handles::share(node, start(node, plan, service).await?)));
        }
        let concurrency = settings.concurrency.map_or(ASGI_CONCURRENCY, usize::from);
        let service = settings.service(name, *interface, version).concurrency(concurrency);
        start(node, plan, service).await.map(Self::Server)
    }
}

async fn start<M: Protocol>(
    node: &Node,
    plan: &Plan,
    service: ServiceBuilder<M>,
) -> Result<Service<M>, ServiceError> {
    let service = match plan {
        plan if plan.is_declared() => service.declared(),
        Plan { is_detached: true, .. } => service.on_cluster(),
        _ => service,
    };
    let mut service = service.start(node).await?;
    service.options.affinity_wait = plan.settings.affinity_wait;
    Ok(service)
}

/// Lets requests wait for the first replicas, as they do when a service wakes up.
fn early_routes(routes: Arc<SetOnce<Router>>, timeout: Duration) -> Router {
    Router::new().fallback(async move |request: Request| {
        match tokio::time::timeout(timeout, routes.wait()).await {
            Ok(router) => router.clone().call(request).await.into_response(),
            Err(_) => not_started().into_response(),
        }
    })
}

pub(crate) fn name_taken(name: &str) -> Fault {
    let remedy =
        "choose another with `name` or --name, or update or stop it with `mobula services`";
    Fault::new(format!("a service with the name {name} runs already: {remedy}"))
}

fn other_kind(name: &str) -> Fault {
    Fault::new(format!(
        "another kind of service with the name {name} runs already, and a class cannot turn into an application \
         or back: declare it with another `name`, or stop that one"
    ))
}

fn not_started() -> HttpError {
    let message = "no replica has started yet; the log of the service says more";
    HttpError::new(StatusCode::SERVICE_UNAVAILABLE, message).retry_after(Duration::from_secs(5))
}

async fn log_loading(service: &str) -> ! {
    let began = Instant::now();
    loop {
        let seconds = began.elapsed().as_secs();
        tracing::info!(target: "mobula::serve", service, seconds, "waiting for the first replicas to load");
        tokio::time::sleep(LOADING_INTERVAL).await;
    }
}
