//! The flags of `mobula serve` and `mobula llm`.

use std::path::{Path, PathBuf};

use clap::Args;
use mobula_command::{Needs, name_and_value, python_beside_program};
use mobula_environments::script;
use mobula_node::NodeConfig;
use serde::Serialize;

use crate::python::settings::Settings;

/// The help text of `mobula serve`.
pub const SERVE_HELP: &str = "\
Each public method of a class becomes POST /METHOD, and __call__ becomes POST /. The fields of the JSON
body are its arguments. A generator answers with server-sent events, and a method chat(messages) also
serves OpenAI's clients at /v1. An ASGI application, such as one of FastAPI, keeps its own routes.
SIGHUP loads the files again without losing a request; SIGTERM drains. The replicas run on the cluster
of `mobula node` that a Python script would find, if there is one.

  mobula serve chat.py:Chat --replicas 1..16
  mobula serve shop.py:app --replicas 1..8
  curl localhost:8000/score -d '{\"text\": \"hello\"}'";

/// The help text of `mobula llm`.
pub const LLM_HELP: &str = "\
In the command, {port} stands for the port of a replica, or {socket} for its Unix socket, and {key} for
its API key. Requests to /v1 are passed on whole, and a conversation stays with the replica that has its
cache. SIGHUP replaces the replicas without losing a request; SIGTERM drains. They run on the cluster of
`mobula node` that a Python script would find, if there is one.

  mobula llm --replicas 2 -- llama-server -m model.gguf --port {port}
  mobula llm --replicas 1..4 --gpus 1 -- vllm serve MODEL --uds {socket}";

const CHECK_PACKAGE: &str = "mobula._serving.files:check_package";
const FIND_CLUSTER: &str = "mobula._runtime.finding:print_whether_cluster";

/// The flags of `mobula serve`.
#[derive(Clone, Debug, Args)]
pub struct ServeArgs {
    /// The class or the ASGI application, as FILE.py:NAME or MODULE:NAME.
    #[arg(value_name = "FILE.py:NAME", value_parser = source_and_name)]
    target: (String, String),
    /// An argument of the class's __init__. May be given more than once.
    #[arg(long = "arg", value_name = "NAME=VALUE", value_parser = name_and_value)]
    arguments: Vec<(String, String)>,
    #[command(flatten)]
    pub(super) host: HostArgs,
}

/// The flags of `mobula llm`.
#[derive(Clone, Debug, Args)]
pub struct LlmArgs {
    /// The command of a server with OpenAI's API and /health.
    #[arg(value_name = "COMMAND", last = true, required = true)]
    pub(super) command: Vec<String>,
    #[command(flatten)]
    pub(super) host: HostArgs,
}

/// The flags that both subcommands have.
#[derive(Clone, Debug, Args)]
pub(super) struct HostArgs {
    /// The name of the service in the cluster [default: that of the class or the file, or llm].
    #[arg(long)]
    name: Option<String>,
    /// An environment variable of the replicas. May be given more than once.
    #[arg(long = "env", value_name = "NAME=VALUE", value_parser = name_and_value)]
    pub(super) variables: Vec<(String, String)>,
    /// The interpreter, which needs the package `mobula`. By default the one beside this program, or
    /// else `python3`. Implies --local.
    #[arg(long, value_name = "PROGRAM")]
    python: Option<PathBuf>,
    /// Run the replicas on this machine, even if there is a cluster.
    #[arg(long)]
    local: bool,
    /// Hand the service to the cluster, whose nodes all listen for it, and exit.
    #[arg(long, conflicts_with_all = ["local", "python", "access_log"])]
    pub(super) detach: bool,
    #[command(flatten)]
    pub(super) settings: Settings,
    /// Log each request to standard error.
    #[arg(long)]
    pub(super) access_log: bool,
    #[command(flatten, next_help_heading = "What each replica reserves")]
    pub(super) needs: Needs,
}

/// What is to be served.
#[derive(Serialize)]
#[serde(untagged)]
pub(super) enum Target {
    Python { source: String, name: String, arguments: Vec<(String, String)> },
    Command(Vec<String>),
}

impl ServeArgs {
    pub(super) fn target(&self) -> Target {
        let (source, name) = self.target.clone();
        Target::Python { source, name, arguments: self.arguments.clone() }
    }
}

impl HostArgs {
    /// Returns whether a Python script has to start the service: on a cluster, or to keep account of
    /// what the replicas reserve.
    pub(super) fn needs_script(&self, target: &Target) -> Result<bool, String> {
        if NodeConfig::variable("MOBULA_DIR").is_some() && !self.local {
            return Err(
                "launch `mobula node` instead, and run this command beside the launcher".into()
            );
        }
        let reserves = self.needs != Needs::default();
        let is_local = self.is_local();
        // Without the package, a process could not even report why it fails.
        if let Err(why) = self.run_python(CHECK_PACKAGE, &[], "import mobula.serving") {
            if matches!(target, Target::Command(_)) && !reserves && !self.detach {
                return Ok(false);
            }
            let install = format!("{} -m pip install ./python", self.python().display());
            return Err(format!(
                "{why}; name another Python with --python, or run `{install}` in Mobula's sources"
            ));
        }
        let has_cluster = !is_local
            && self.run_python(FIND_CLUSTER, &[], "find the cluster")?.ends_with(b"True\n");
        if self.detach && !has_cluster {
            return Err(
                "--detach needs a cluster: start one with `mobula run -- mobula node`".into()
            );
        }
        Ok(has_cluster || reserves)
    }

    pub(super) fn is_local(&self) -> bool {
        self.local || self.python.is_some()
    }

    pub(super) fn name(&self, target: &Target) -> String {
        self.name.clone().unwrap_or_else(|| match target {
            Target::Command(_) => "llm".into(),
            // Nearly all applications have one of these names.
            Target::Python { source, name, .. }
                if ["app", "application"].contains(&name.as_str()) =>
            {
                let file = source.strip_suffix(".py").and_then(|path| Path::new(path).file_name());
                file.map_or_else(|| source.clone(), |name| name.to_string_lossy().into_owned())
            }
            Target::Python { name, .. } => name.clone(),
        })
    }

    pub(super) fn python(&self) -> PathBuf {
        self.python.clone().unwrap_or_else(python_beside_program)
    }

    /// Runs `MODULE` or `MODULE:FUNCTION`, and returns what it has printed.
    pub(super) fn run_python(
        &self,
        entry: &str,
        arguments: &[&str],
        purpose: &str,
    ) -> Result<Vec<u8>, String> {
        let interpreter = self.python();
        let python = interpreter.display();
        let output = script(&interpreter, entry).args(arguments).output();
        let output = output.map_err(|error| format!("cannot run {python}: {error}"))?;
        if output.status.success() {
            return Ok(output.stdout);
        }
        let stderr = String::from_utf8_lossy(&output.stderr);
        Err(format!("{python} cannot {purpose} ({})", stderr.lines().last().unwrap_or_default()))
    }
}

pub(super) fn source_and_name(text: &str) -> Result<(String, String), &'static str> {
    let parts = text.rsplit_once(':').filter(|(file, name)| !file.is_empty() && !name.is_empty());
    let (source, name) =
        parts.ok_or("name the file and the class or application, such as chat.py:Chat")?;
    if source.ends_with(".py") && !PathBuf::from(source).is_file() {
        return Err("there is no such file");
    }
    Ok((source.to_owned(), name.to_owned()))
}
