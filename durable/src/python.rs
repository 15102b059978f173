//! Workflows in Python: hosts their code on a node, and answers the requests of Python programs.
//!
//! Internals: no promise of stability. The other side is `python/mobula/_durable`.

use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use mobula_actors::Fault;
use mobula_environments::{DriverRequest, Installed, main_of};
use mobula_node::Node;
use mobula_resources::process::Program;
use serde::Deserialize;
use serde_bytes::ByteBuf;
use serde_json::{Value, json};

use crate::codec::Name;
use crate::runtime::label;
use crate::service::Durable;
use crate::workflow::client::Client;
use crate::workflow::foreign::{self, App, Workers};
use crate::workflow::format::Amounts;
use crate::workflow::protocol::{WorkflowError, WorkflowStatus};

/// Values are MessagePack, in Base64.
#[derive(Deserialize)]
struct Request {
    kind: String,
    id: String,
    action: Action,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Action {
    Start { input: String, budget: Amounts },
    Signal { name: String, value: String, key: Option<String> },
    Cancel,
    Status,
    Result,
}

/// Hosts the workflows that these Python files or modules declare. Imports look in `folders` first.
///
/// # Errors
/// Fails if the code cannot be imported, or declares no workflow.
pub async fn host_workflows(
    mut durable: Durable,
    interpreter: &Path,
    sources: Vec<String>,
    folders: Vec<String>,
) -> Result<Durable, Fault> {
    let program = Program::new(interpreter).args(["-u", "-c", &main_of("mobula._durable.worker")]);
    let program = Installed::inherited().fold(program, |it, (name, value)| it.env(name, value));
    // A replay must find the strings of a set in the same order.
    let program = program.env("PYTHONHASHSEED", "0");
    let hosts = foreign::hosts(Workers::new(program, App { sources, folders })).await;
    let hosts = hosts.map_err(|why| Fault::new(format!("cannot load the workflows: {why}")))?;
    durable.hosts.extend(hosts);
    Ok(durable)
}

/// Answers a request of a Python program to a workflow.
///
/// # Errors
/// Fails if the request is malformed. The errors of the workflow are part of the answer.
pub async fn answer_driver(request: DriverRequest) -> Result<String, Fault> {
    let answer = match carry_out(&request.node, serde_json::from_slice(&request.json)?).await {
        Ok(value) => json!({ "value": value }),
        Err(error) => {
            let status = match error {
                WorkflowError::Failed(_) => "failed",
                WorkflowError::Cancelled => "cancelled",
                WorkflowError::Stuck(_) => "stuck",
                _ => "",
            };
            json!({ "error": error.to_string(), "status": status })
        }
    };
    Ok(answer.to_string())
}

async fn carry_out(node: &Node, request: Request) -> Result<Value, WorkflowError> {
    let Name { kind, name } = Name::checked(&request.kind, &request.id)?;
    check_hosted(node, &kind)?;
    let client = Client::new(node, &kind, &name);
    Ok(match request.action {
        Action::Start { input, budget } => json!(client.start(bytes(&input)?, budget).await?),
        Action::Signal { name, value, key } => {
            json!(client.signal(key.map(Into::into), &name, bytes(&value)?).await?)
        }
        Action::Cancel => json!(client.cancel().await?),
        Action::Status => {
            let WorkflowStatus { status, reason, output } = client.status().await?;
            json!([status, reason, output.map(|output| STANDARD.encode(output))])
        }
        Action::Result => json!(STANDARD.encode(client.result().await?)),
    })
}

/// A host that has only just ended is still listed, and its requests wait for the next one.
fn check_hosted(node: &Node, kind: &str) -> Result<(), WorkflowError> {
    let label = label(kind);
    if node.members().iter().any(|member| member.labels.contains(&label)) {
        return Ok(());
    }
    Err(WorkflowError::Invalid(format!(
        "no node hosts the workflow {kind:?}: declare it before `mobula.init(journal=...)`, or start \
         a node with `mobula node --journal LOCATION --app FILE`"
    )))
}

fn bytes(text: &str) -> Result<ByteBuf, WorkflowError> {
    let decoded = STANDARD.decode(text).map(ByteBuf::from);
    decoded.map_err(|error| WorkflowError::Invalid(error.to_string()))
}
