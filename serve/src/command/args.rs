//! The flags of `mobula serve`.

use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use clap::{Args, value_parser};
use mobula_actors::{DEADLINE_MAX, Spec};
use mobula_http::{Limits, Listener};
use mobula_resources::process::{Process, Program};

use super::class::ClassMsg;
use crate::limits::{QUEUE_DEFAULT, REPLICAS_MAX};
use crate::service::{Service, ServiceBuilder};

/// The help text of `mobula serve`.
pub const SERVE_HELP: &str = "\
Each public method becomes POST /METHOD, and __call__ becomes POST /. The fields of the JSON body are
its arguments. A generator answers with server-sent events, and a method chat(messages) also serves
OpenAI's clients at /v1. SIGHUP loads the file again without losing a request; SIGTERM drains.

  mobula serve chat.py:Chat --replicas 1..16
  curl localhost:8000/score -d '{\"text\": \"hello\"}'";

/// The flags of `mobula serve`.
#[derive(Clone, Debug, Args)]
pub struct ServeArgs {
    /// The class, as FILE.py:CLASS or MODULE:CLASS.
    #[arg(value_name = "FILE.py:CLASS", value_parser = target)]
    target: (String, String),
    /// The number of processes, or its range with both ends included. With 0, an idle service sleeps.
    #[arg(long, value_name = "N|MIN..MAX", default_value = "1", value_parser = replicas)]
    replicas: RangeInclusive<usize>,
    /// The port on loopback, or HOST:PORT.
    #[arg(long, value_name = "ADDRESS", default_value = "8000")]
    listen: String,
    /// An argument of the class's __init__. May be given more than once.
    #[arg(long = "arg", value_name = "NAME=VALUE", value_parser = argument)]
    arguments: Vec<(String, String)>,
    /// The interpreter, which needs the package `mobula`.
    #[arg(long, value_name = "PROGRAM", default_value = "python3")]
    python: PathBuf,
    /// Requests at a time for each process [default: the largest batch, 32 with async methods, or 1].
    #[arg(long, value_name = "N", value_parser = value_parser!(u16).range(1..=1024))]
    pub(super) concurrency: Option<u16>,
    /// Requests that may wait for a process.
    #[arg(long, value_name = "N", default_value_t = QUEUE_DEFAULT)]
    queue: usize,
    /// The longest time for a request, or for each event of a stream.
    #[arg(long, value_name = "SECONDS", default_value = "60", value_parser = seconds)]
    timeout: Duration,
    /// The longest time for loading the class.
    #[arg(long, value_name = "SECONDS", default_value = "600", value_parser = seconds)]
    start_timeout: Duration,
    /// How long a process must be unnecessary before it is stopped.
    #[arg(long, value_name = "SECONDS", default_value = "60", value_parser = seconds)]
    scale_down_after: Duration,
    /// The largest body of a request, in MiB.
    #[arg(long, value_name = "MIB", default_value_t = 16, value_parser = value_parser!(u16).range(1..=1024))]
    max_body: u16,
    /// The certificate chain for HTTPS, in PEM format.
    #[arg(long, value_name = "FILE", requires = "tls_key")]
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
    /// Log each request to standard error.
    #[arg(long)]
    pub(super) access_log: bool,
}

/// The file or module, the class, and its arguments.
type ClassArgs = (String, String, Vec<(String, String)>);

impl ServeArgs {
    /// Without the package, a process could not even report why it fails.
    pub(super) fn check_python(&self) -> Result<(), String> {
        let python = self.python.display();
        let output = Command::new(&self.python).args(["-c", "import mobula.serving"]).output();
        let output = output
            .map_err(|error| format!("cannot run {python}: {error}; name one with --python"))?;
        if output.status.success() {
            return Ok(());
        }
        let stderr = String::from_utf8_lossy(&output.stderr);
        Err(format!(
            "{python} cannot import mobula.serving ({}); in Mobula's sources, run \
             `{python} -m pip install ./python`",
            stderr.lines().last().unwrap_or_default()
        ))
    }

    pub(super) fn service(&self) -> ServiceBuilder<ClassMsg> {
        Service::new(&self.target.1, self.spec())
            .replicas(self.replicas.clone())
            .queue(self.queue)
            .timeout(self.timeout)
            .scale_down_after(self.scale_down_after)
    }

    pub(super) fn spec(&self) -> Spec<Process<ClassMsg, ClassArgs>> {
        let python = Program::new(&self.python).args(["-u", "-m", "mobula.serving"]);
        // The class gets the environment that it would have as a script.
        let python =
            std::env::vars_os().fold(python, |python, (name, value)| python.env(name, value));
        let (source, class) = self.target.clone();
        python.spec((source, class, self.arguments.clone())).start_within(self.start_timeout)
    }

    pub(super) fn listener(&self) -> Listener {
        let mut limits = Limits::default();
        limits.body_bytes_max = usize::from(self.max_body) << 20;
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

fn target(text: &str) -> Result<(String, String), &'static str> {
    let parts = text.rsplit_once(':').filter(|(file, class)| !file.is_empty() && !class.is_empty());
    let (source, class) = parts.ok_or("name the file and the class, such as chat.py:Chat")?;
    if source.ends_with(".py") && !PathBuf::from(source).is_file() {
        return Err("there is no such file");
    }
    Ok((source.to_owned(), class.to_owned()))
}

fn argument(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}

fn replicas(text: &str) -> Result<RangeInclusive<usize>, String> {
    let (min, max) = text.split_once("..").unwrap_or((text, text));
    match (min.parse(), max.trim_start_matches('=').parse()) {
        (Ok(min), Ok(max @ 1..=REPLICAS_MAX)) if min <= max => Ok(min..=max),
        _ => Err(format!("expected a number from 1 to {REPLICAS_MAX}, or a range such as 0..16")),
    }
}

fn seconds(text: &str) -> Result<Duration, &'static str> {
    let time = text.parse().ok().and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    time.filter(|time| !time.is_zero() && *time <= DEADLINE_MAX)
        .ok_or("expected a number of seconds above 0, and at most a week")
}
