//! The requests of Python programs. `python/mobula/_streams/running.py` is the other side.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use mobula_actors::carrier::BoxFuture;
use mobula_actors::{Fault, Payload};
use mobula_durable::{Durable, DurableBuilder, Journal, JournalOptions};
use mobula_environments::DriverRequest;
use mobula_node::Node;
use serde::Deserialize;
use serde_json::{Value, json};

use super::definition::Definition;
use super::process::{Code, Origin};
use super::{Declared, PythonStreams, fields, parse};
use crate::error::StreamError;
use crate::protocol::{Action, Rewind};
use crate::service::{StreamRef, StreamsNode};
use crate::steps::Form;

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "snake_case")]
enum Request {
    /// Returns the directory against which the node resolves relative paths.
    Directory,
    Run {
        interpreter: PathBuf,
        definition: Definition,
    },
    Start(Box<Start>),
    Stop(String),
    Status(String),
    Read {
        stream: String,
        kind: String,
        key: String,
        form: Form,
    },
    Repair(String, Action),
    /// The time is JSON.
    Rewind(String, String, Rewind),
    /// It has the stream, the source, and perhaps a time in JSON.
    Reset(String, String, Option<String>),
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Start {
    interpreter: PathBuf,
    stream: Declared,
    journal: String,
    journal_key: Option<PathBuf>,
}

/// Answers a request of a Python program.
///
/// # Errors
/// Fails if the request is malformed, or a stream cannot start. The errors of a stream that runs are part of
/// the answer.
// Boxed, so that it is compiled only in this crate.
#[inline(never)]
pub fn answer_driver(request: DriverRequest) -> BoxFuture<'static, Result<String, Fault>> {
    Box::pin(async move {
        let answer = match parse(&request.json)? {
            Request::Directory => {
                Ok(json!(std::env::current_dir().unwrap_or_default().to_string_lossy()))
            }
            Request::Run { interpreter, definition } => {
                // A run to the end of its input has no name.
                let stream = definition.build(&code_of(&request, &interpreter, "stream").await?);
                stream.run(&request.node).await.map(|status| json!(status))
            }
            Request::Start(start) => Ok(json!(Box::pin(start.run(&request)).await?)),
            Request::Stop(name) => {
                if let Some(node) = own_node(&request, &name) {
                    node.shut_down(Duration::ZERO).await;
                    request.state.lock().remove(&entry(&name));
                }
                Ok(Value::Null)
            }
            Request::Status(name) => {
                find(&request, &name).status().await.map(|status| json!(status))
            }
            Request::Read { stream, kind, key, form } => {
                let found = find(&request, &stream).find(&kind, &key, form).await;
                found.map(|it| {
                    json!(it.as_ref().map(|(time, json)| (time, String::from_utf8_lossy(json))))
                })
            }
            Request::Repair(name, action) => {
                find(&request, &name).repair(action).await.map(|()| Value::Null)
            }
            Request::Rewind(name, time, output) => match fields::time(&time, 1_000_000) {
                Ok(time) => find(&request, &name).rewind(time, output).await.map(|()| Value::Null),
                Err(why) => Err(StreamError::Invalid(why)),
            },
            Request::Reset(name, source, time) => {
                match time.map(|time| fields::time(&time, 1_000_000)).transpose() {
                    Ok(time) => {
                        find(&request, &name).reset(&source, time).await.map(|()| Value::Null)
                    }
                    Err(why) => Err(StreamError::Invalid(why)),
                }
            }
        };
        Ok(serde_json::to_string::<Result<Value, StreamError>>(&answer)?)
    })
}

impl Start {
    /// A running node can get neither a journal nor labels, so the stream has a second one in this process.
    async fn run(self, request: &DriverRequest) -> Result<Option<String>, Fault> {
        let name = self.stream.name.clone();
        if own_node(request, &name).is_some() {
            return Err(Fault::new(format!(
                "this program already runs a stream {name}: stop it first"
            )));
        }
        let streams =
            PythonStreams(vec![(self.stream, code_of(request, &self.interpreter, &name).await?)]);
        let options = self.journal_key.iter().fold(Journal::options(), JournalOptions::key_file);
        let builder = Node::builder().durable(Durable::new(options.open(self.journal).await?));
        let node = streams.add_to(builder).start().await?;
        let urls = streams.serve(&node).await;
        match urls {
            Ok(_) => drop(request.state.lock().insert(entry(&name), Box::new(node))),
            Err(_) => node.stop().await,
        }
        Ok(urls?.pop())
    }
}

async fn code_of(
    request: &DriverRequest,
    interpreter: &Path,
    stream: &str,
) -> Result<Arc<Code>, Fault> {
    let sent = request.code.first().ok_or_else(|| Fault::new("the request has no code"))?;
    let pickle = sent.pickle.get().await?.to_vec();
    let code = Code::new(interpreter, stream, Origin::Script(Payload(pickle.into())));
    code.run_on(&request.node);
    Ok(code)
}

fn find(request: &DriverRequest, name: &str) -> StreamRef {
    own_node(request, name).as_ref().unwrap_or(&request.node).stream(name)
}

fn own_node(request: &DriverRequest, name: &str) -> Option<Node> {
    request.state.lock().get(&entry(name))?.downcast_ref().cloned()
}

fn entry(name: &str) -> String {
    format!("node of the stream {name}")
}
