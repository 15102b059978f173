//! The settings of a served Python class, for `mobula serve` and for `mobula.serving.start`.

use std::io;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Parser, value_parser};
use mobula_actors::{Actor, DEADLINE_MAX, Fault, Spec};
use mobula_command::size;
use mobula_http::{Limits, Listener, Server};
use mobula_node::Node;
use serde::{Deserialize, Serialize};

use super::class::{Class, ClassMsg};
use crate::limits::{QUEUE_DEFAULT, REPLICAS_MAX};
use crate::service::{Service, ServiceBuilder};

// A script passes its keyword arguments as these flags, so both have the same names, defaults and checks.
#[derive(Clone, Debug, Parser, Serialize, Deserialize)]
pub(super) struct Settings {
    /// The number of processes, or its range with both ends included. With 0, an idle service sleeps.
    #[arg(long, value_name = "N|MIN..MAX", default_value = "1", value_parser = replicas)]
    pub(super) replicas: RangeInclusive<usize>,
    /// The port on loopback, or HOST:PORT.
    #[arg(long, value_name = "ADDRESS", default_value = "8000")]
    listen: String,
    /// Requests at a time for each process [default: the largest batch, 32 with async methods, or 1].
    #[arg(long, value_name = "N", value_parser = value_parser!(u16).range(1..=1024))]
    concurrency: Option<u16>,
    /// Requests that may wait for a process.
    #[arg(long, value_name = "N", default_value_t = QUEUE_DEFAULT)]
    queue: usize,
    /// The longest time for a request, or for each event of a stream.
    #[arg(long, value_name = "SECONDS", default_value = "60", value_parser = seconds)]
    timeout: Duration,
    /// The longest time for loading the class.
    #[arg(long, value_name = "SECONDS", default_value = "600", value_parser = seconds)]
    pub(super) start_timeout: Duration,
    /// How long a process must be unnecessary before it is stopped.
    #[arg(long, value_name = "SECONDS", default_value = "60", value_parser = seconds)]
    scale_down_after: Duration,
    /// The largest body of a request, such as 500KiB. A bare number counts MiB.
    #[arg(long, value_name = "SIZE", default_value = "16MiB", value_parser = body_size)]
    max_body: usize,
    /// The certificate chain for HTTPS, in PEM format.
    #[arg(long, alias = "tls-certificate", value_name = "FILE", requires = "tls_key")]
    tls_cert: Option<PathBuf>,
    /// The key for HTTPS, in PEM format.
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    tls_key: Option<PathBuf>,
    /// Require one of the bearer tokens in this file, which has one on each line.
    #[arg(long, value_name = "FILE")]
    tokens: Option<PathBuf>,
    /// Allow web pages of this origin, or * for all. May be given more than once.
    #[arg(long, value_name = "ORIGIN")]
    cors: Vec<String>,
    /// Without tokens, also answer under this host name, or * for all. May be given more than once.
    #[arg(long, value_name = "NAME")]
    allow_host: Vec<String>,
    /// How long to keep the port open after SIGTERM, so that a load balancer sees /readyz fail.
    #[arg(long, value_name = "SECONDS", default_value_t = 0)]
    drain_delay: u16,
    /// Compress responses with gzip.
    #[arg(long)]
    compress: bool,
}

impl Settings {
    /// Starts the replicas of a class, and a listener with a route for each of its methods.
    pub(super) async fn start(
        &self,
        node: &Node,
        service: ServiceBuilder<ClassMsg>,
        listener: Listener,
    ) -> Result<(Service<ClassMsg>, Server, Class), Fault> {
        let service = service.start(node).await?;
        let listening = async {
            let class = service.call(ClassMsg::Describe).await?;
            let concurrency = self.concurrency.map_or(class.concurrency, usize::from).max(1);
            service.balancer.change_policy(|policy| policy.concurrency = concurrency);
            Ok((class.routes(&service).listen(listener).start().await?, class))
        };
        match listening.await {
            Ok((server, class)) => Ok((service, server, class)),
            // The name becomes free for another attempt.
            Err(fault) => service.stop().await.map_err(Fault::from).and(Err(fault)),
        }
    }

    pub(super) fn service<A: Actor<Msg = ClassMsg, Args: Clone>>(
        &self,
        name: &str,
        spec: Spec<A>,
    ) -> ServiceBuilder<ClassMsg> {
        Service::new(name, spec)
            .replicas(self.replicas.clone())
            .queue(self.queue)
            .timeout(self.timeout)
            .scale_down_after(self.scale_down_after)
    }

    /// Returns the settings for a node with another working directory.
    pub(super) fn with_absolute_paths(&self) -> io::Result<Self> {
        let mut settings = self.clone();
        let Self { tls_cert, tls_key, tokens, .. } = &mut settings;
        for file in [tls_cert, tls_key, tokens].into_iter().flatten() {
            *file = std::path::absolute(&file)?;
        }
        Ok(settings)
    }

    pub(super) fn listener(&self) -> Listener {
        let mut limits = Limits::default();
        limits.body_bytes_max = self.max_body;
        limits.drain_delay = Duration::from_secs(self.drain_delay.into());
        let listener = Listener::new(&self.listen).limits(limits);
        let listener = self.allow_host.iter().fold(listener, Listener::allow_host);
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

fn replicas(text: &str) -> Result<RangeInclusive<usize>, String> {
    let (min, max) = text.split_once("..").unwrap_or((text, text));
    match (min.parse(), max.trim_start_matches('=').parse()) {
        (Ok(min), Ok(max @ 1..=REPLICAS_MAX)) if min <= max => Ok(min..=max),
        _ => Err(format!("expected a number from 1 to {REPLICAS_MAX}, or a range such as 0..16")),
    }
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
