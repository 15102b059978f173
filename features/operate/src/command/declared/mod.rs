//! The services that a node is told to run, with `--serve` and `--llm`, and its [`actor`]s.
//!
//! A declaration is the command line of `mobula serve` or `mobula llm`, which also parse it. Before a node joins, [`trial`]
//! shows that it can load the service. The [`extension`] then labels the node with the version, and after [`handing_over`],
//! `features/serve/src/python/declared` runs it.

pub(super) mod actor;
pub(super) mod extension;
mod handing_over;
pub(super) mod trial;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use clap::Parser;
use mobula_actors::demand::Demand;
use mobula_command::Needs;
use mobula_command::declared::service_label;
use mobula_node::NodeConfig;
use mobula_node::check::Rehearsal;
use serde::Serialize;
use tokio::process::Command;

use super::words::{parsed, values_of, without};
use crate::error::{Context, Result};

/// The variable by which a launcher tells one release of the files from another.
pub(super) const RELEASE_VARIABLE: &str = "MOBULA_RELEASE";
/// The flags that say what a replica reserves.
const NEEDS: [&str; 6] = ["--cpus", "--gpus", "--memory", "--label", "--resource", "--priority"];
/// The defaults of `--start-timeout`, and of `--timeout` for a class and for a model server.
const START_TIMEOUT_S: f64 = 600.0;
const TIMEOUT_S: f64 = 60.0;
const MODEL_TIMEOUT_S: f64 = 600.0;

/// One service.
#[derive(Clone, Debug)]
pub(super) struct Declaration {
    pub(super) name: String,
    /// `FILE.py:NAME`, or `None` for a model server.
    target: Option<String>,
    /// Without the name.
    flags: Vec<String>,
    /// The command of a model server.
    command: Vec<String>,
    pub(super) demand: Demand,
    pub(super) port: u16,
    /// Whether its node needs no further replica to show that it works. Clones share this.
    is_proven: Arc<AtomicBool>,
}

/// What tells one version of a declaration from another. The version is the hash of its JSON, so that must not change.
#[derive(Serialize)]
struct Fingerprint {
    /// The flags that are not among the other fields.
    settings: [u8; 32],
    /// Where a node reaches its own listener.
    address: String,
    replicas: String,
    code: [u8; 32],
}

#[derive(Parser)]
struct OnlyNeeds {
    #[command(flatten)]
    needs: Needs,
}

impl Declaration {
    /// Parses the value of `--serve`.
    pub(super) fn of_service(text: &str) -> Result<Self, String> {
        match split(text)?.split_first() {
            Some((target, flags)) if target.contains(':') && !target.starts_with('-') => {
                Self::new(Some(target.clone()), flags, Vec::new())
            }
            _ => {
                Err("begin with the class or application, as in 'chat.py:Chat --replicas 2'".into())
            }
        }
    }

    /// Parses the value of `--llm`.
    pub(super) fn of_model(text: &str) -> Result<Self, String> {
        let words = split(text)?;
        match words.iter().position(|word| word == "--").filter(|at| at + 1 < words.len()) {
            Some(at) => Self::new(None, &words[..at], words[at + 1..].to_vec()),
            None => {
                Err("put the server's command after --, as in '--gpus 1 -- vllm serve MODEL'"
                    .into())
            }
        }
    }

    /// Returns the declarations among the arguments of `mobula node`.
    pub(super) fn all_in(args: &[String]) -> Result<Vec<Self>, String> {
        let services = values_of("--serve", args).map(Self::of_service);
        let all: Vec<_> = services
            .chain(values_of("--llm", args).map(Self::of_model))
            .collect::<Result<_, _>>()?;
        Self::check_distinct(&all).map(|()| all)
    }

    pub(super) fn check_distinct(all: &[Self]) -> Result<(), String> {
        for (at, one) in all.iter().enumerate() {
            if let Some(other) =
                all[..at].iter().find(|it| it.name == one.name || it.port == one.port)
            {
                let (one, other) = (&one.name, &other.name);
                return Err(format!(
                    "the services {other} and {one} need a `name` and a port (`listen`) each"
                ));
            }
        }
        Ok(())
    }

    /// Returns the argument of `mobula node` that declares it.
    pub(super) fn to_argument(&self) -> String {
        let flag = if self.target.is_some() { "--serve" } else { "--llm" };
        let words = self.words(self.flags.clone());
        // The words were split from a text, so they can be joined again.
        format!(
            "{flag}={}",
            shlex::try_join(words[1..].iter().map(String::as_str)).unwrap_or_default()
        )
    }

    /// Returns the arguments of `mobula` that would serve it.
    pub(super) fn to_words(&self) -> Vec<String> {
        self.words(self.flags.clone())
    }

    /// The label of the nodes that have its files.
    pub(super) fn label(&self) -> String {
        service_label(&self.name)
    }

    /// Returns the host on which it listens, if it names one.
    pub(super) fn host(&self) -> Option<&str> {
        let (host, _) = values_of("--listen", &self.flags).next()?.rsplit_once(':')?;
        Some(host).filter(|host| !host.is_empty())
    }

    /// Makes a service that names no host listen on all addresses, instead of on loopback.
    pub(super) fn expose(&mut self) {
        if self.host().is_none() {
            self.flags = without(&["--listen"], &self.flags);
            self.flags.push(format!("--listen=0.0.0.0:{}", self.port));
        }
    }

    /// A manifest cannot know the family of its pods' addresses, and `0.0.0.0` is of no use if that is IPv6.
    fn adapt_to_ipv6(&mut self) {
        if self.host() == Some("0.0.0.0") {
            self.flags = without(&["--listen"], &self.flags);
            self.flags.push(format!("--listen=[::]:{}", self.port));
        }
    }

    pub(super) fn accept_as_proven(&self) {
        self.is_proven.store(true, Ordering::Relaxed);
    }

    pub(super) fn has_tokens(&self) -> bool {
        values_of("--tokens", &self.flags).next().is_some()
    }

    /// The longest time for the start of a replica.
    pub(super) fn start_timeout(&self) -> Duration {
        seconds(parsed("--start-timeout", &self.flags).unwrap_or(START_TIMEOUT_S))
    }

    /// The longest time for which its listener stays open after SIGTERM.
    pub(super) fn closing_time(&self) -> Duration {
        let timeout = if self.target.is_some() { TIMEOUT_S } else { MODEL_TIMEOUT_S };
        let requests =
            parsed("--drain-timeout", &self.flags).or_else(|| parsed("--timeout", &self.flags));
        seconds(requests.unwrap_or(timeout) + parsed("--drain-delay", &self.flags).unwrap_or(0.0))
    }

    fn new(target: Option<String>, flags: &[String], command: Vec<String>) -> Result<Self, String> {
        let refused = ["--detach", "--local", "--python", "--access-log"];
        if let Some(flag) =
            flags.iter().filter_map(|it| it.split('=').next()).find(|it| refused.contains(it))
        {
            return Err(format!(
                "a declared service runs on the cluster's nodes: leave out {flag}"
            ));
        }
        let listen = values_of("--listen", flags).next().unwrap_or("8000");
        let port =
            listen.rsplit(':').next().and_then(|port| port.parse().ok()).filter(|port| *port > 0);
        let needs = NEEDS
            .iter()
            .flat_map(|flag| values_of(flag, flags).map(move |it| format!("{flag}={it}")));
        let needs = OnlyNeeds::try_parse_from([String::new()].into_iter().chain(needs)).map_err(
            |error| error.to_string().lines().next().unwrap_or_default().replace("error: ", ""),
        )?;
        let name = values_of("--name", flags).next().map(str::to_owned);
        let name = name.unwrap_or_else(|| target.as_deref().map_or("llm", default_name).to_owned());
        if name.contains([',', '#']) {
            return Err(format!("the name {name:?} becomes a label, so leave out commas and #"));
        }
        Ok(Self {
            name,
            port: port.ok_or("a declared service needs a fixed port in --listen")?,
            demand: needs.needs.demand(),
            flags: without(&["--name"], flags),
            target,
            command,
            is_proven: Arc::default(),
        })
    }

    fn words(&self, flags: Vec<String>) -> Vec<String> {
        let mut words = match &self.target {
            Some(target) => vec!["serve".into(), target.clone()],
            None => vec!["llm".into()],
        };
        words.extend(flags);
        words.push(format!("--name={}", self.name));
        words.extend(self.target.is_none().then(|| "--".to_owned()));
        words.extend(self.command.iter().cloned());
        words
    }

    /// It covers the file of the target, from which the routes are made.
    fn fingerprint(&self) -> Fingerprint {
        let hash = |json: serde_json::Value| *blake3::hash(json.to_string().as_bytes()).as_bytes();
        let source =
            self.target.as_deref().and_then(|it| it.rsplit_once(':')).map_or("", |it| it.0);
        let file =
            if source.ends_with(".py") { source.into() } else { source.replace('.', "/") + ".py" };
        let text = blake3::hash(&std::fs::read(file).unwrap_or_default()).to_string();
        let given: Vec<_> =
            ["--arg", "--env"].iter().flat_map(|flag| values_of(flag, &self.flags)).collect();
        let host = match self.host() {
            None | Some("0.0.0.0") => "127.0.0.1",
            Some("[::]") => "[::1]",
            Some(host) => host,
        };
        let release = NodeConfig::variable(RELEASE_VARIABLE);
        Fingerprint {
            settings: hash(serde_json::json!([
                without(&["--arg", "--env", "--replicas"], &self.flags),
                self.target.is_some()
            ])),
            address: format!("{host}:{}", self.port),
            replicas: values_of("--replicas", &self.flags).next().unwrap_or("1").to_owned(),
            code: hash(serde_json::json!([self.target, self.command, given, text, release])),
        }
    }
}

/// Returns the seconds for which a node should wait in a drain, so that replicas can load elsewhere.
pub(super) fn drain_seconds(services: &[Declaration]) -> Option<u64> {
    services.iter().map(|service| service.start_timeout().as_secs()).max()
}

/// Returns the longest time for which a node loads services before it joins.
pub(super) fn trial_time(services: &[Declaration]) -> Duration {
    services.iter().map(Declaration::start_timeout).sum()
}

/// Returns the longest time that the declarations among the arguments of a node add to its start. Each may load on
/// trial, as a regular replica, and as a temporary one.
pub(super) fn time_to_ready(args: &[String]) -> Duration {
    let actors = values_of("--actor", args).map(|_| seconds(START_TIMEOUT_S)).sum::<Duration>();
    3 * trial_time(&Declaration::all_in(args).unwrap_or_default()) + actors
}

/// Returns this program as a command that cannot take the place of its node.
fn mobula(words: &[String]) -> Result<Command> {
    let mut command = Command::new(std::env::current_exe().context("cannot find this program")?);
    command.args(words);
    Ok(beside_the_node(command))
}

fn beside_the_node(mut command: Command) -> Command {
    NodeConfig::VARIABLES.iter().fold(&mut command, Command::env_remove);
    // Under `mobula check`, its own node would otherwise answer in place of this one.
    command.env_remove(Rehearsal::VARIABLE);
    command.stdin(std::process::Stdio::null()).kill_on_drop(true);
    command
}

/// The same as for `mobula serve`.
fn default_name(target: &str) -> &str {
    let (source, name) = target.rsplit_once(':').unwrap_or_default();
    if !["app", "application"].contains(&name) {
        return name;
    }
    let file = source.strip_suffix(".py").and_then(|path| Path::new(path).file_name()?.to_str());
    file.unwrap_or(source)
}

fn split(text: &str) -> Result<Vec<String>, String> {
    shlex::split(text).ok_or_else(|| format!("{text:?} has a quote that does not end"))
}

/// `mobula serve` refuses an invalid number.
fn seconds(number: f64) -> Duration {
    Duration::try_from_secs_f64(number.ceil()).unwrap_or_default().min(mobula_actors::DEADLINE_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_declaration_survives_being_an_argument() {
        let mut model =
            Declaration::of_model("--gpus=1 --listen 9000 -- vllm serve 'a b' --port {port}")
                .unwrap();
        model.expose();
        let again = Declaration::all_in(&[model.to_argument()]).unwrap().remove(0);
        let expected =
            "llm|--gpus=1|--listen=0.0.0.0:9000|--name=llm|--|vllm|serve|a b|--port|{port}";
        assert_eq!(again.to_words().join("|"), expected);
        assert_eq!((again.port, again.demand.gpu_milli), (9000, 1_000));
        model.adapt_to_ipv6();
        assert_eq!((model.host(), model.port), (Some("[::]"), 9000));
        assert_eq!(Declaration::of_service("web/shop.py:app").unwrap().name, "shop");
    }

    #[test]
    fn mistakes_are_named() {
        for (services, expected) in [
            (&["--replicas 2"][..], "begin with the class"),
            (&["a.py:A --listen 0"], "fixed port"),
            (&["a.py:A --detach"], "leave out --detach"),
            (&["a.py:A --gpus many"], "share of one GPU"),
            (&["a.py:A --arg 'x=1"], "quote"),
            (&["a.py:A", "b.py:B"], "A and B need"),
        ] {
            let args: Vec<_> = services.iter().map(|text| format!("--serve={text}")).collect();
            let error = Declaration::all_in(&args).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
}
