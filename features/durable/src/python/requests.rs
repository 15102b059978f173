//! The requests of Python programs to workflows, schedules, entities and maps.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use mobula_actors::Fault;
use mobula_actors::carrier::BoxFuture;
use mobula_environments::DriverRequest;
use mobula_node::Node;
use serde::Deserialize;
use serde_bytes::ByteBuf;
use serde_json::{Value, json};

use super::map::{Map, MapMsg};
use crate::codec::{Name, decode_sent, encode_unbounded};
use crate::entity::client::{EntityRef, read_answer};
use crate::entity::input::{self, EntityError};
use crate::error::JournalError;
use crate::inbox::{Filter, WorkflowList};
use crate::runtime::is_hosted;
use crate::schedule::{Change, Overlap, Schedule};
use crate::service::DurableNode;
use crate::workflow::client::Client;
use crate::workflow::format::Amounts;
use crate::workflow::protocol::{WorkflowError, WorkflowStatus};
use crate::workflow::python::Invocation;
use crate::workflow::python::entities::{self, MethodAnswer};

/// Values are MessagePack, in Base64.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Request {
    kind: String,
    id: String,
    action: Action,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "snake_case")]
enum Action {
    Start {
        input: String,
        budget: Amounts,
    },
    Signal {
        name: String,
        value: String,
        key: Option<String>,
    },
    Cancel,
    Status,
    Result,
    Read {
        after: u64,
    },
    Schedule {
        pattern: String,
        zone: String,
        input: String,
        budget: Amounts,
        #[serde(default)]
        overlap: Overlap,
    },
    Unschedule,
    ChangeSchedule(Change),
    Call {
        method: String,
        arguments: String,
        key: Option<String>,
        /// What a repeat must have in common with the first call, unless that is the arguments themselves.
        identity: Option<String>,
        /// The other forms in which earlier releases sent these arguments.
        #[serde(default)]
        earlier: Vec<String>,
    },
    Change(String),
    Scan(String),
    Clear,
    Info,
    Published(String),
    SignalOutcome(String),
    AddBudget {
        amounts: Amounts,
        key: Option<String>,
    },
    List {
        filter: Filter,
        from: u64,
    },
}

/// Why a request has no value. Python raises the exception that belongs to the status.
struct Refusal {
    status: &'static str,
    error: String,
}

/// Answers a request of a Python program.
///
/// # Errors
/// Fails if the request is malformed. The errors of its receiver are part of the answer.
// Boxed, so that it is compiled only in this crate.
#[inline(never)]
pub fn answer_driver(request: DriverRequest) -> BoxFuture<'static, Result<String, Fault>> {
    Box::pin(async move {
        let answer = match carry_out(&request.node, serde_json::from_slice(&request.json)?).await {
            Ok(value) => json!({ "value": value }),
            Err(Refusal { status, error }) => json!({ "error": error, "status": status }),
        };
        Ok(answer.to_string())
    })
}

async fn carry_out(node: &Node, request: Request) -> Result<Value, Refusal> {
    let receiver = Name::checked(&request.kind, &request.id)?;
    let Name { kind, name } = &receiver;
    let (workflow, map) = (|| Client::new(node, kind, name), || EntityRef::<Map>::new(node, name));
    if let Err(unhosted) = check_hosted(node, kind) {
        // The journal is enough for these.
        match request.action {
            Action::List { .. } | Action::Info | Action::Published(_) => {}
            Action::Start { .. } | Action::Signal { .. } if workflow().has_lost_host().await => {}
            _ => return Err(unhosted.into()),
        }
    }
    Ok(match request.action {
        Action::Start { input, budget } => {
            json!(workflow().start(bytes(&input)?, budget).await?.map(text))
        }
        Action::Signal { name, value, key } => {
            json!(workflow().signal(key.map(Into::into), &name, bytes(&value)?).await?)
        }
        Action::Cancel => json!(workflow().cancel().await?),
        Action::Status => {
            let WorkflowStatus { status, reason, output } = workflow().status().await?;
            json!([status, reason, output.map(text)])
        }
        Action::Result => text(workflow().result().await?),
        Action::Read { after } => text(encode_unbounded(&workflow().read(after).await?)?),
        Action::Schedule { pattern, zone, input, budget, overlap } => {
            let schedule = Schedule::new(node, name).zone(&zone).overlap(overlap);
            let schedule = budget.iter().fold(schedule, |it, (unit, most)| it.budget(unit, *most));
            json!(schedule.set_encoded(kind, &pattern, bytes(&input)?).await?)
        }
        Action::Unschedule => json!(Schedule::new(node, name).remove().await?),
        Action::ChangeSchedule(change) => json!(Schedule::new(node, name).change(change).await?),
        Action::Call { method, arguments, key, identity, earlier } => {
            let mut request = call(&method, &arguments, key)?;
            if let Some(id) = &mut request.id {
                id.identity = Some(fingerprint(&method, &identity.unwrap_or(arguments))?);
                for form in earlier {
                    id.earlier.push(fingerprint(&method, &form)?);
                }
            }
            let answer = entities::ask(node, &receiver, &request).await?;
            let answer = read_answer::<MethodAnswer>(&answer)?;
            text(answer.map_err(|error| Refusal { status: "refused", error })?)
        }
        Action::Change(change) => {
            let change = decode_sent(&bytes(&change)?)?;
            // Repeating a change has no further effect.
            json!(map().query(|reply| MapMsg::Change(change, reply)).await?)
        }
        Action::Scan(scan) => {
            let scan = decode_sent(&bytes(&scan)?)?;
            text(encode_unbounded(&map().query(|reply| MapMsg::Scan(scan, reply)).await?)?)
        }
        Action::Info => json!(workflow().info().await?),
        Action::Published(name) => json!(workflow().published(&name).await?.map(text)),
        Action::SignalOutcome(key) => json!(workflow().signal_outcome(&key).await?),
        Action::AddBudget { amounts, key } => {
            json!(workflow().add_budget(key.as_deref(), amounts).await?)
        }
        Action::List { filter, from } => {
            let mut list = WorkflowList::new(node);
            list.filter = filter;
            json!(list.page(from).await?)
        }
        Action::Clear => json!(node.erase::<Map>(name).await.map_err(EntityError::Call)?),
    })
}

fn call(method: &str, arguments: &str, key: Option<String>) -> Result<input::Request, Refusal> {
    let invocation = Invocation { method: method.to_owned(), arguments: bytes(arguments)? };
    Ok(entities::request_for(invocation, key.map(Into::into))?)
}

fn fingerprint(method: &str, arguments: &str) -> Result<String, Refusal> {
    Ok(mobula_keyed::answers::text_of(blake3::hash(&call(method, arguments, None)?.message)))
}

fn check_hosted(node: &Node, kind: &str) -> Result<(), JournalError> {
    if is_hosted(node, kind) {
        return Ok(());
    }
    Err(JournalError::Invalid(format!(
        "no node hosts {kind:?}: declare it before `mobula.init(journal=...)`, or start a node with \
         `mobula node --journal LOCATION --app FILE`"
    )))
}

fn bytes(text: &str) -> Result<ByteBuf, JournalError> {
    let decoded = STANDARD.decode(text).map(ByteBuf::from);
    decoded.map_err(|error| JournalError::Invalid(error.to_string()))
}

fn text(bytes: impl AsRef<[u8]>) -> Value {
    STANDARD.encode(bytes).into()
}

impl From<WorkflowError> for Refusal {
    fn from(error: WorkflowError) -> Self {
        let status = match error {
            WorkflowError::Failed(_) => "failed",
            WorkflowError::Cancelled => "cancelled",
            WorkflowError::Stuck(_) => "stuck",
            WorkflowError::NotFound => "not found",
            WorkflowError::Ended => "ended",
            _ => "",
        };
        Self { status, error: error.to_string() }
    }
}

impl From<EntityError> for Refusal {
    fn from(error: EntityError) -> Self {
        match error {
            EntityError::Failed(error) => Self { status: "failed", error },
            error => Self { status: "", error: error.to_string() },
        }
    }
}

impl From<JournalError> for Refusal {
    fn from(error: JournalError) -> Self {
        Self { status: "", error: error.to_string() }
    }
}
