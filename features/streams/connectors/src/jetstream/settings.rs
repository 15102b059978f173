//! The options of a JetStream source, and connecting with them.

use std::collections::HashMap;
use std::fmt;
use std::time::Duration;

use async_nats::jetstream::consumer::{AckPolicy, DeliverPolicy, pull};
use async_nats::jetstream::context::GetStreamErrorKind;
use async_nats::jetstream::stream::{RetentionPolicy, Stream};
use async_nats::jetstream::{self, ErrorCode};
use async_nats::{ConnectOptions, ServerAddr};
use mobula_actors::Fault;

use crate::broker::Start;
use crate::unknown_option;

/// The server deletes a consumer that has not been used for this long.
const CONSUMER_LIFETIME: Duration = Duration::from_secs(60);
const OPTIONS: [&str; 9] = [
    "subject",
    "start",
    "user",
    "password",
    "token",
    "tls_ca",
    "tls_cert",
    "tls_key",
    "auto.offset.reset",
];

#[derive(Clone)]
pub(super) struct Settings {
    url: String,
    stream: String,
    options: HashMap<String, String>,
    pub(super) start: Start,
}

impl Settings {
    pub(super) fn new(url: &str, stream: &str) -> Self {
        Self {
            url: url.into(),
            stream: stream.into(),
            options: HashMap::new(),
            start: Start::Oldest,
        }
    }

    /// The name includes the filter, since the records after a position depend on it.
    pub(super) fn connector(&self) -> String {
        match self.get("subject") {
            Some(subject) => format!("jetstream:{}:{subject}", self.stream),
            None => format!("jetstream:{}", self.stream),
        }
    }

    pub(super) fn set(&mut self, option: &str, value: &str) -> Result<(), String> {
        let name = self.connector();
        match option {
            "auto.offset.reset" if !matches!(value, "earliest" | "error") => {
                Err(format!("the `{option}` of {name} must be `error` or `earliest`"))
            }
            "start" if value.starts_with("group:") => {
                Err(format!("{name} has no groups: its `start` is `oldest`, `end` or a time"))
            }
            "start" => Start::parse(&name, value).map(|start| self.start = start),
            "subject"
                if value.contains(char::is_whitespace) || value.split('.').any(str::is_empty) =>
            {
                Err(format!("the `subject` of {name} must be one subject, such as `orders.eu.>`"))
            }
            _ if OPTIONS.contains(&option) => {
                self.options.insert(option.into(), value.into());
                Ok(())
            }
            _ => Err(format!("{}, only {}", unknown_option(&name, option), OPTIONS.join(", "))),
        }
    }

    pub(super) fn get(&self, option: &str) -> Option<&str> {
        self.options.get(option).map(String::as_str)
    }

    pub(super) fn tolerates_loss(&self) -> bool {
        self.get("auto.offset.reset") == Some("earliest")
    }

    pub(super) async fn connect(&self) -> Result<Stream, Fault> {
        let client = Box::pin(self.credentials()?.connect(self.servers()?)).await;
        let client = client
            .map_err(|error| Fault::new(format!("it cannot connect to {}: {error}", self.url)))?;
        let stream = jetstream::new(client).get_stream(&self.stream).await;
        let stream = stream.map_err(|error| match error.kind() {
            GetStreamErrorKind::JetStream(it) if it.error_code() == ErrorCode::STREAM_NOT_FOUND => {
                Fault::new("the stream does not exist: create it, or correct its name")
            }
            GetStreamErrorKind::EmptyName | GetStreamErrorKind::InvalidStreamName => {
                Fault::permanent("give the name of a stream, and a subject as the option `subject`")
            }
            _ => Fault::new(format!("JetStream is not available: {error}")),
        })?;
        if stream.cached_info().config.retention != RetentionPolicy::Limits {
            return Err(Fault::permanent(
                "it deletes what was read, which is needed again after a crash: use a stream with the retention `limits`",
            ));
        }
        Ok(stream)
    }

    /// Describes a temporary consumer of the subject.
    pub(super) fn consumer(&self, deliver_policy: DeliverPolicy) -> pull::Config {
        pull::Config {
            deliver_policy,
            filter_subject: self.get("subject").unwrap_or_default().into(),
            ack_policy: AckPolicy::None,
            inactive_threshold: CONSUMER_LIFETIME,
            memory_storage: true,
            ..pull::Config::default()
        }
    }

    fn servers(&self) -> Result<Vec<ServerAddr>, Fault> {
        let servers: Option<_> = self.url.split(',').map(|url| url.trim().parse().ok()).collect();
        servers.filter(|_| !self.url.contains('@') && !self.url.trim().is_empty()).ok_or_else(
            || {
                Fault::permanent(
                    "give its servers as `nats://host:port`, and credentials as options",
                )
            },
        )
    }

    fn credentials(&self) -> Result<ConnectOptions, Fault> {
        let mut options = ConnectOptions::new().name("mobula");
        if let Some((user, password)) = self.pair("user", "password")? {
            options = options.user_and_password(user.into(), password.into());
        }
        if let Some(token) = self.get("token") {
            options = options.token(token.into());
        }
        if let Some(file) = self.get("tls_ca") {
            options = options.add_root_certificates(file.into()).require_tls(true);
        }
        if let Some((cert, key)) = self.pair("tls_cert", "tls_key")? {
            options = options.add_client_certificate(cert.into(), key.into()).require_tls(true);
        }
        Ok(options)
    }

    fn pair(&self, first: &str, second: &str) -> Result<Option<(&str, &str)>, Fault> {
        if self.get(first).is_some() != self.get(second).is_some() {
            return Err(Fault::permanent(format!("set both `{first}` and `{second}`, or neither")));
        }
        Ok(self.get(first).zip(self.get(second)))
    }
}

impl fmt::Debug for Settings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The options may hold passwords.
        f.write_str(&self.connector())
    }
}
