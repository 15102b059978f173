//! The settings of a service, for `mobula serve`, `mobula llm` and the same in a script.

use std::io;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use axum::http::uri::PathAndQuery;
use clap::{Parser, value_parser};
use mobula_actors::{DEADLINE_MAX, Fault, Protocol};
use mobula_command::size;
use mobula_http::{Limits, Listener};
use serde::{Deserialize, Serialize};

use crate::control::version::Version;
use crate::limits::{
    HEALTH_GRACE, MODEL_HEALTH_TIMEOUT, QUEUE_DEFAULT, REPLICAS_MAX, TIMEOUT_DEFAULT,
};
use crate::service::ServiceBuilder;

/// A model may need minutes for an answer that is not streamed.
const MODEL_TIMEOUT: Duration = Duration::from_secs(600);
/// A burst is over long before another model has been loaded.
const MODEL_SCALE_UP: Duration = Duration::from_secs(10);

/// What the replicas of a service are.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Interface {
    Class,
    Asgi,
    Model,
}

// A script passes its keyword arguments as these flags, so both have the same names, defaults and checks.
#[derive(Clone, Debug, Parser, Serialize, Deserialize)]
pub(crate) struct Settings {
    /// The number of processes, or its range with both ends included. With 0, an idle service sleeps.
    #[arg(long, value_name = "N|MIN..MAX", default_value = "1", value_parser = replicas)]
    pub(crate) replicas: RangeInclusive<usize>,
    /// The port on loopback, or HOST:PORT.
    #[arg(long, value_name = "ADDRESS", default_value = "8000")]
    pub(crate) listen: String,
    /// Requests at a time for each process [default: 1, the size of a batch, 32 for async methods and
    /// applications, or the slots of a model server].
    #[arg(long, value_name = "N", value_parser = value_parser!(u16).range(1..=1024))]
    pub(crate) concurrency: Option<u16>,
    /// Requests that may wait for a process.
    #[arg(long, value_name = "N", default_value_t = QUEUE_DEFAULT)]
    queue: usize,
    /// The longest time for a request, or for each event of a stream [default: 60, or 600 for a model server].
    #[arg(long, value_name = "SECONDS", value_parser = seconds)]
    timeout: Option<Duration>,
    /// The longest time for the start of a process.
    #[arg(long, value_name = "SECONDS", default_value = "600", value_parser = seconds)]
    pub(crate) start_timeout: Duration,
    /// How long a process may fail to answer its health checks [default: 5 more than --timeout, or 300 for a
    /// model server].
    #[arg(long, value_name = "SECONDS", value_parser = seconds)]
    health_timeout: Option<Duration>,
    /// The path that a healthy model server answers [default: /health].
    #[arg(long, value_name = "PATH", value_parser = path)]
    #[serde(default)]
    pub(crate) health_path: Option<String>,
    /// How long a request waits for the process of its affinity key [default: 0.1, or 2 for a model server].
    #[arg(long, value_name = "SECONDS", value_parser = delay)]
    pub(crate) affinity_wait: Option<Duration>,
    /// How long another process must be needed before it is started [default: 0, or 10 for a model server].
    #[arg(long, value_name = "SECONDS", value_parser = delay)]
    scale_up_after: Option<Duration>,
    /// How long a process must be unnecessary before it is stopped.
    #[arg(long, value_name = "SECONDS", default_value = "60", value_parser = seconds)]
    scale_down_after: Duration,
    /// The largest body of a request, such as 500KiB. A bare number counts MiB.
    #[arg(long, value_name = "SIZE", default_value = "16MiB", value_parser = body_size)]
    max_body: usize,
    /// The memory for the bodies of all open requests. Further large ones get 503 [default: 256MiB].
    #[arg(long, value_name = "SIZE", value_parser = size)]
    max_body_memory: Option<u64>,
    /// The most open connections [default: 10000].
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..))]
    max_connections: Option<u32>,
    /// The certificate chain for HTTPS, in PEM format.
    #[arg(long, value_name = "FILE", requires = "tls_key")]
    tls_cert: Option<PathBuf>,
    /// The key for HTTPS, in PEM format.
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    tls_key: Option<PathBuf>,
    /// Require one of the bearer tokens in this file, which has one on each line.
    #[arg(long, value_name = "FILE")]
    tokens: Option<PathBuf>,
    /// The token that a script has made up for its clients.
    #[arg(skip)]
    pub(crate) token: Option<String>,
    /// Allow web pages of this origin, or * for all. May be given more than once.
    #[arg(long, value_name = "ORIGIN")]
    cors: Vec<String>,
    /// Without tokens, also answer under this host name, or * for all. May be given more than once.
    #[arg(long, value_name = "NAME")]
    allow_host: Vec<String>,
    /// Pass on what this proxy says in X-Forwarded-For and its relatives to a model server. It is an IP
    /// address or a network, and may be given more than once.
    #[arg(long, value_name = "ADDRESS")]
    #[serde(default)]
    trust_proxy: Vec<String>,
    /// How long to keep the port open after SIGTERM, so that a load balancer sees /readyz fail.
    #[arg(long, value_name = "SECONDS", default_value_t = 0)]
    drain_delay: u16,
    /// How long open requests may take after that [default: --timeout, and at least 30].
    #[arg(long, value_name = "SECONDS", value_parser = delay)]
    drain_timeout: Option<Duration>,
    /// Compress responses with gzip.
    #[arg(long)]
    compress: bool,
}

impl Settings {
    /// Reads the flags of a script. Errors name them as the script does.
    pub(crate) fn of_flags(flags: Vec<String>) -> Result<Self, Fault> {
        Self::try_parse_from([String::new()].into_iter().chain(flags)).map_err(|error| {
            let text = error.to_string();
            let cause = text.split("\n\n").next().unwrap_or_default();
            Fault::new(cause.trim_start_matches("error: ").replace("--", ""))
        })
    }

    /// Refuses the settings that would have no effect on this kind of replica.
    pub(crate) fn check(&self, interface: Interface) -> Result<(), Fault> {
        if interface != Interface::Model && self.health_path.is_some() {
            return Err(Fault::new(
                "--health-path is for model servers; give a class a method `check_health` instead",
            ));
        }
        if interface != Interface::Model && !self.trust_proxy.is_empty() {
            return Err(Fault::new(
                "--trust-proxy is for model servers; give an ASGI application the variable \
                 FORWARDED_ALLOW_IPS instead",
            ));
        }
        Ok(())
    }

    pub(crate) fn timeout(&self, interface: Interface) -> Duration {
        self.timeout.unwrap_or(if interface == Interface::Model {
            MODEL_TIMEOUT
        } else {
            TIMEOUT_DEFAULT
        })
    }

    pub(crate) fn health_timeout(&self, interface: Interface) -> Duration {
        self.health_timeout.unwrap_or_else(|| match interface {
            Interface::Model => MODEL_HEALTH_TIMEOUT,
            // Python answers no check while it computes an answer.
            Interface::Class | Interface::Asgi => self.timeout(interface) + HEALTH_GRACE,
        })
    }

    pub(crate) fn port(&self) -> &str {
        self.listen.rsplit(':').next().unwrap_or_default()
    }

    pub(crate) fn range(&self) -> (usize, usize) {
        (*self.replicas.start(), *self.replicas.end())
    }

    pub(crate) fn has_tls(&self) -> bool {
        self.tls_cert.is_some()
    }

    pub(crate) fn service<M: Protocol>(
        &self,
        name: &str,
        interface: Interface,
        version: Version,
    ) -> ServiceBuilder<M> {
        let up_after = if interface == Interface::Model { MODEL_SCALE_UP } else { Duration::ZERO };
        ServiceBuilder::new(name.to_owned(), version)
            .replicas(self.replicas.clone())
            .queue(self.queue)
            .timeout(self.timeout(interface))
            .scale_up_after(self.scale_up_after.unwrap_or(up_after))
            .scale_down_after(self.scale_down_after)
    }

    /// Returns the settings for a node with another working directory.
    pub(crate) fn with_absolute_paths(&self) -> io::Result<Self> {
        let mut settings = self.clone();
        let Self { tls_cert, tls_key, tokens, .. } = &mut settings;
        for file in [tls_cert, tls_key, tokens].into_iter().flatten() {
            *file = std::path::absolute(&file)?;
        }
        Ok(settings)
    }

    pub(crate) fn listener(&self, interface: Interface) -> Listener {
        let mut limits = Limits::default();
        limits.body_bytes_max = self.max_body;
        limits.drain_delay = Duration::from_secs(self.drain_delay.into());
        limits.drain_timeout =
            self.drain_timeout.unwrap_or_else(|| limits.drain_timeout.max(self.timeout(interface)));
        if let Some(bytes) = self.max_body_memory {
            limits.bodies_bytes_max = usize::try_from(bytes).unwrap_or(usize::MAX);
        }
        if let Some(connections) = self.max_connections {
            limits.connections_max = connections as usize;
        }
        let listener = Listener::new(&self.listen).limits(limits);
        let listener = self.token.iter().fold(listener, Listener::token);
        let listener = self.allow_host.iter().fold(listener, Listener::allow_host);
        let listener = self.trust_proxy.iter().fold(listener, Listener::trust_proxy);
        let mut listener = self.cors.iter().fold(listener, Listener::cors);
        if let (Some(certificates), Some(key)) = (&self.tls_cert, &self.tls_key) {
            listener = listener.tls(certificates, key);
        }
        if let Some(file) = &self.tokens {
            listener = listener.tokens(file);
        }
        if self.compress { listener.compression() } else { listener }
    }
}

pub(crate) fn replicas(text: &str) -> Result<RangeInclusive<usize>, String> {
    let (min, max) = text.split_once("..").unwrap_or((text, text));
    match (min.parse(), max.trim_start_matches('=').parse()) {
        (Ok(min), Ok(max @ 1..=REPLICAS_MAX)) if min <= max => Ok(min..=max),
        _ => Err(format!("expected a number from 1 to {REPLICAS_MAX}, or a range such as 0..16")),
    }
}

fn path(text: &str) -> Result<String, &'static str> {
    let is_path = text.starts_with('/') && text.parse::<PathAndQuery>().is_ok();
    is_path.then(|| text.to_owned()).ok_or("expected a path such as /health_generate")
}

fn body_size(text: &str) -> Result<usize, &'static str> {
    let bytes = text.parse().map(|mib: u32| u64::from(mib) << 20).or_else(|_| size(text))?;
    let bytes = usize::try_from(bytes).ok().filter(|bytes| (1..=1 << 30).contains(bytes));
    bytes.ok_or("expected a size above 0, and at most 1GiB")
}

fn seconds(text: &str) -> Result<Duration, &'static str> {
    let time = text.parse().ok().and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    time.filter(|time| !time.is_zero() && *time <= DEADLINE_MAX)
        .ok_or("expected a number of seconds above 0, and at most a week")
}

fn delay(text: &str) -> Result<Duration, &'static str> {
    if text.parse() == Ok(0.0) { Ok(Duration::ZERO) } else { seconds(text) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_size_of_a_body_has_a_unit_or_counts_mib() {
        assert_eq!(
            ["16", "16MiB", "500 KiB"].map(body_size),
            [16 << 20, 16 << 20, 500 << 10].map(Ok)
        );
        assert!(["0", "1025", "2GiB", "much"].into_iter().all(|text| body_size(text).is_err()));
    }
}
