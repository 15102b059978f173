//! How a server is started and checked.

use std::time::Duration;

use mobula_actors::Fault;
use serde::{Deserialize, Serialize};

use crate::limits::{MODEL_HEALTH_TIMEOUT, SERVER_HEALTH_TIMEOUT};

pub(super) const PORT: &str = "{port}";
pub(super) const SOCKET: &str = "{socket}";
pub(super) const KEY: &str = "{key}";
/// Lets vLLM answer a request for any model with its base model.
pub(super) const ANY_MODEL_NAME: &str = "VLLM_SKIP_MODEL_NAME_VALIDATION";

/// The command of an HTTP server. See [`Sidecar`](crate::Sidecar) for an example.
///
/// In its words and variables, `{port}` stands for a free port on loopback, or `{socket}` for the path
/// of a Unix socket. The server must listen at one of them. Like any child process, it inherits only a
/// few variables of its node, unless [`inherit_env`](Self::inherit_env) is set.
///
/// When the first process ends, the rest of its process group is killed. A shell ends at once on SIGTERM, so a
/// script must start the server with `exec` if the server needs time to end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[must_use]
pub struct ServerCommand {
    pub(super) words: Vec<String>,
    pub(super) variables: Vec<(String, String)>,
    pub(super) health_path: Option<String>,
    pub(super) health_timeout: Duration,
    pub(super) has_key: bool,
    pub(super) inherits_variables: bool,
}

impl ServerCommand {
    /// Describes a server by its program and its arguments. It is healthy while it accepts connections.
    pub fn new(words: impl IntoIterator<Item: Into<String>>) -> Self {
        Self {
            words: words.into_iter().map(Into::into).collect(),
            variables: Vec::new(),
            health_path: None,
            health_timeout: SERVER_HEALTH_TIMEOUT,
            has_key: false,
            inherits_variables: false,
        }
    }

    /// Describes a model server such as llama.cpp, vLLM or SGLang, which is checked at `/health`.
    ///
    /// It gets a random API key in `LLAMA_API_KEY`, `VLLM_API_KEY` and `{key}`, which replaces the token of
    /// each request. Other users of its host can read a key in the command, and reach the routes that need
    /// none. Only `{socket}` keeps them out.
    ///
    /// vLLM is told to accept any model name, so that clients need no change after an update, unless it has
    /// `--enable-lora`: then the name chooses an adapter. A server that leaves
    /// requests unanswered must show that it can generate one token, or it counts as unhealthy.
    pub fn model(words: impl IntoIterator<Item: Into<String>>) -> Self {
        let command = Self::new(words).env("LLAMA_API_KEY", KEY).env("VLLM_API_KEY", KEY);
        let has_adapters =
            command.words.iter().any(|it| it.replace('_', "-").contains("--enable-lora"));
        let command = if has_adapters { command } else { command.env(ANY_MODEL_NAME, "1") };
        Self { has_key: true, ..command }
            .health_path("/health")
            .health_timeout(MODEL_HEALTH_TIMEOUT)
    }

    /// Sets an environment variable.
    pub fn env(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.variables.push((name.into(), value.into()));
        self
    }

    /// Passes on all environment variables of the node.
    pub fn inherit_env(self) -> Self {
        Self { inherits_variables: true, ..self }
    }

    /// Counts the server as healthy only while a `GET` of this path succeeds. It is checked every 2 s,
    /// and gets no new requests while it is unhealthy.
    pub fn health_path(self, path: impl Into<String>) -> Self {
        Self { health_path: Some(path.into()), ..self }
    }

    /// Sets how long the server may be unhealthy before it is killed (default 30 s, or 300 s for a
    /// [model server](Self::model)).
    pub fn health_timeout(self, timeout: Duration) -> Self {
        Self { health_timeout: timeout, ..self }
    }

    /// Checks what would otherwise show only as a start that never ends.
    pub(crate) fn check(&self) -> Result<(), Fault> {
        if !self.mentions(PORT) && !self.mentions(SOCKET) {
            return Err(Fault::new(format!(
                "the command must say where the server listens, as in `--port {PORT}`"
            )));
        }
        let is_key_flag = |word: &String| word.starts_with("--api-key");
        if self.has_key
            && self.words.iter().any(is_key_flag)
            && !self.words.iter().any(|it| it.contains(KEY))
        {
            return Err(Fault::new(format!(
                "write `--api-key {KEY}`, since the server gets a random key; clients send the tokens \
                 of the listener"
            )));
        }
        Ok(())
    }

    /// Only model servers have a key. Earlier releases could not read a further field.
    pub(super) fn is_model(&self) -> bool {
        self.has_key
    }

    pub(super) fn mentions(&self, placeholder: &str) -> bool {
        let values = self.variables.iter().map(|(_, value)| value);
        self.words.iter().chain(values).any(|text| text.contains(placeholder))
    }
}
