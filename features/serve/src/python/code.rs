//! The code of a version, and the replicas that run it on any node of a cluster.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use mobula_actors::demand::Demand;
use mobula_actors::{Actor, Context, Exit, Fault, Kind, Spec, kind};
use mobula_command::declared::service_label;
use mobula_environments::{CodeFiles, PythonCode};
use mobula_node::extension::engine;
use mobula_node::{Node, NodeBuilder};
use mobula_resources::process::{Prepared, Process, Program};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::class::ClassMsg;
use super::deployment::Plan;
use super::keeper::ServiceKeeper;
use super::settings::Interface;
use super::{declared, servers};
use crate::control::version::Version;
use crate::limits::{DRAIN_TIMEOUT, SCALING_INTERVAL, SERVER_STOP_TIMEOUT};
use crate::sidecar::{ProxyMsg, ServerCommand, Sidecar};

/// The kind of the replicas of a class. The nodes that host it run Python services.
pub(crate) const REPLICA: &str = "mobula.code.replica";
/// How long a replica waits until the code of its detached service has reached its node.
const COPY_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a server may take to end after it has been killed.
const KILL_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Code {
    pub(crate) id: u64,
    /// The class or the application. For a model server it has only the setup of the script.
    pub(crate) python: PythonCode,
    /// The command of a model server.
    pub(crate) command: Vec<String>,
    /// Names the arguments and variables that it was given, so that an update can report those that it drops.
    #[serde(default)]
    pub(crate) given: Vec<String>,
}

/// Where a replica finds its code.
#[derive(Clone, Serialize, Deserialize)]
enum Source {
    Sent(PythonCode),
    /// Each node has a copy, since the objects of one node would end with it.
    Copied(u64),
}

/// The copies of code on one node, for as long as a service has them.
#[derive(Default)]
struct Copies(Mutex<HashMap<u64, Weak<Code>>>);

/// A server that Python starts, after it has set up the environment of a script.
struct PythonServer {
    sidecar: Sidecar,
}
kind!(PythonServer = "mobula.code.python-server");

pub(crate) fn host(builder: NodeBuilder) -> NodeBuilder {
    builder.host::<PythonServer>().host_program_with::<ClassMsg, _, _>(
        REPLICA,
        async |node, source: Source| {
            let (program, files) = source.program(&node, "mobula._serving.sent").await?;
            Ok(Prepared::new(program, files))
        },
    )
}

impl Code {
    /// Returns the copy that this node has, and makes one if necessary.
    pub(crate) async fn copy_to(mut self, node: &Node) -> Result<Arc<Self>, Fault> {
        if let Some(copy) = Copies::get(node, self.id) {
            return Ok(copy);
        }
        self.python = self.python.copy_to(node).await?;
        let (copy, copies) = (Arc::new(self), engine(node).attached::<Copies>());
        let mut copies = copies.0.lock();
        copies.retain(|_, copy| copy.strong_count() > 0);
        copies.insert(copy.id, Arc::downgrade(&copy));
        Ok(copy)
    }

    /// Whether it stands for what each node has declared under this name.
    pub(crate) fn is_declared(&self, service: &str) -> bool {
        self.id == declared::code_id(service)
    }

    pub(crate) fn version(&self, node: &Node, plan: &Plan) -> Result<Version, Fault> {
        if !self.is_declared(&plan.name) {
            return self.version_on(plan, None);
        }
        Ok(self.version_on(plan, Some(service_label(&plan.name)))?.into_declared(node)?)
    }

    /// Returns the spec of its replicas, for the nodes with this label.
    pub(crate) fn version_on(&self, plan: &Plan, label: Option<String>) -> Result<Version, Fault> {
        let mut demand = label.into_iter().fold(plan.needs.demand(), Demand::label);
        if self.is_declared(&plan.name) {
            demand = demand.spread(format!("replica-{:08x}", self.id as u32));
        } else if *plan.settings.replicas.end() > 1 {
            // Each version has a tag of its own, so that the replicas it replaces do not count.
            demand = demand.spread(format!("replica-{:08x}", fastrand::u32(..)));
        }
        let source = if plan.is_detached {
            Source::Copied(self.id)
        } else {
            Source::Sent(self.python.clone())
        };
        let command = match plan.interface {
            Interface::Class => {
                return Ok(placed(Process::<ClassMsg, _>::hosted(REPLICA, source), demand, plan));
            }
            Interface::Asgi => servers::asgi(&plan.settings),
            Interface::Model => servers::model(&self.command, &plan.settings)?,
        };
        let spec = PythonServer::spec((source, plan.interface, command));
        Ok(placed(spec.shutdown(stop_timeout(plan.interface) + KILL_TIMEOUT), demand, plan))
    }
}

impl Copies {
    fn get(node: &Node, id: u64) -> Option<Arc<Code>> {
        engine(node).attached::<Self>().0.lock().get(&id)?.upgrade()
    }
}

impl Source {
    async fn program(self, node: &Node, module: &str) -> Result<(Program, CodeFiles), Fault> {
        let code = match self {
            Self::Sent(code) => code,
            Self::Copied(id) => {
                let arrival = tokio::time::timeout(COPY_TIMEOUT, copy_of(node, id)).await;
                arrival
                    .map_err(|_| Fault::new("the code of the service has not reached this node"))?
            }
        };
        code.program(node, module).await
    }
}

impl Actor for PythonServer {
    type Args = (Source, Interface, ServerCommand);
    type Msg = ProxyMsg;
    const IS_BOXED: bool = true;

    fn shown_as(_: &Self::Args) -> Option<&str> {
        Some("replica")
    }

    async fn start(
        (source, interface, command): Self::Args,
        ctx: &mut Context<Self>,
    ) -> Result<Self, Fault> {
        let module = if interface == Interface::Asgi {
            "mobula._serving.asgi"
        } else {
            "mobula._serving.launch"
        };
        let node = Node::of(ctx)?;
        let (program, files) = source.program(&node, module).await?;
        drop(node);
        let sidecar = Sidecar::launch(Some(program), files, &command, stop_timeout(interface), ctx);
        Ok(Self { sidecar: sidecar.await? })
    }

    async fn handle(&mut self, message: ProxyMsg, _: &mut Context<Self>) -> Result<(), Fault> {
        self.sidecar.take(message);
        Ok(())
    }

    async fn stop(self, exit: &Exit) {
        self.sidecar.stop(exit).await;
    }
}

fn placed<A: Kind<Args: Clone>>(spec: Spec<A>, demand: Demand, plan: &Plan) -> Version {
    Version::of(spec.needs(demand).anywhere().start_timeout(plan.settings.start_timeout))
}

/// An application finishes its background tasks, and then limits the rest of its end by itself.
fn stop_timeout(interface: Interface) -> Duration {
    if interface == Interface::Asgi { DRAIN_TIMEOUT } else { SERVER_STOP_TIMEOUT }
}

/// OWD-1. The copy that another node has sent of its own declaration is never run.
async fn copy_of(node: &Node, id: u64) -> PythonCode {
    let declared = declared::name_of_code(node, id);
    loop {
        let code = match &declared {
            Some(name) => ServiceKeeper::declared_on(node, name).map(|it| it.code.clone()),
            None => Copies::get(node, id),
        };
        if let Some(code) = code {
            return code.python.clone();
        }
        tokio::time::sleep(SCALING_INTERVAL).await;
    }
}
