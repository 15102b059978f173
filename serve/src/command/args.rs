//! The flags of `mobula serve`.

use std::path::PathBuf;
use std::process::Command;

use clap::Args;
use mobula_actors::Spec;
use mobula_command::{Needs, name_and_value, python_beside_program};
use mobula_node::NodeConfig;
use mobula_resources::process::{Process, Program};

use super::class::ClassMsg;
use super::settings::Settings;

/// The help text of `mobula serve`.
pub const SERVE_HELP: &str = "\
Each public method becomes POST /METHOD, and __call__ becomes POST /. The fields of the JSON body are
its arguments. A generator answers with server-sent events, and a method chat(messages) also serves
OpenAI's clients at /v1. SIGHUP loads the file again without losing a request; SIGTERM drains.
The replicas run on the cluster of `mobula node` that a Python script would find, if there is one.

  mobula serve chat.py:Chat --replicas 1..16
  curl localhost:8000/score -d '{\"text\": \"hello\"}'";

const FIND_CLUSTER: &str =
    "from mobula._tasks.finding import place_of; print(place_of((), may_search=True).is_cluster)";

/// The flags of `mobula serve`.
#[derive(Clone, Debug, Args)]
pub struct ServeArgs {
    /// The class, as FILE.py:CLASS or MODULE:CLASS.
    #[arg(value_name = "FILE.py:CLASS", value_parser = target)]
    pub(super) target: (String, String),
    /// An argument of the class's __init__. May be given more than once.
    #[arg(long = "arg", value_name = "NAME=VALUE", value_parser = name_and_value)]
    pub(super) arguments: Vec<(String, String)>,
    /// The interpreter, which needs the package `mobula`. By default the one beside this program, or
    /// else `python3`. Implies --local.
    #[arg(long, alias = "interpreter", value_name = "PROGRAM")]
    python: Option<PathBuf>,
    /// Run the replicas on this machine, even if there is a cluster.
    #[arg(long)]
    local: bool,
    #[command(flatten)]
    pub(super) settings: Settings,
    /// Log each request to standard error.
    #[arg(long)]
    pub(super) access_log: bool,
    #[command(flatten, next_help_heading = "What each replica reserves on a cluster")]
    pub(super) needs: Needs,
}

/// The file or module, the class, and its arguments.
type ClassArgs = (String, String, Vec<(String, String)>);

impl ServeArgs {
    /// Returns whether the replicas are to run on a cluster.
    pub(super) fn has_cluster(&self) -> Result<bool, String> {
        if NodeConfig::variable("MOBULA_DIR").is_some() && !self.local {
            return Err(
                "launch `mobula node` instead, and run `mobula serve` beside the launcher".into()
            );
        }
        let is_local = self.local || self.python.is_some();
        // Without the package, a process could not even report why it fails.
        self.run_python("import mobula.serving", "import mobula.serving").map_err(|why| {
            let python = self.python();
            let install = format!("{} -m pip install ./python", python.display());
            format!(
                "{why}; name another Python with --python, or run `{install}` in Mobula's sources"
            )
        })?;
        let has_cluster =
            !is_local && self.run_python(FIND_CLUSTER, "find the cluster")?.ends_with("True\n");
        if !has_cluster && self.needs != Needs::default() {
            return Err("--cpus, --gpus, --memory and --label need a cluster: start one with \
                `mobula run -- mobula node`, and leave out --local and --python"
                .into());
        }
        Ok(has_cluster)
    }

    fn run_python(&self, program: &str, purpose: &str) -> Result<String, String> {
        let interpreter = self.python();
        let python = interpreter.display();
        let output = Command::new(&interpreter).args(["-c", program]).output();
        let output = output.map_err(|error| format!("cannot run {python}: {error}"))?;
        if output.status.success() {
            return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
        }
        let stderr = String::from_utf8_lossy(&output.stderr);
        Err(format!("{python} cannot {purpose} ({})", stderr.lines().last().unwrap_or_default()))
    }

    pub(super) fn name(&self) -> &str {
        &self.target.1
    }

    pub(super) fn spec(&self) -> Spec<Process<ClassMsg, ClassArgs>> {
        let python = Program::new(self.python()).args(["-u", "-m", "mobula.serving"]);
        // The class gets the environment that it would have as a script.
        let python =
            std::env::vars_os().fold(python, |python, (name, value)| python.env(name, value));
        let (source, class) = self.target.clone();
        python
            .spec((source, class, self.arguments.clone()))
            .start_timeout(self.settings.start_timeout)
    }

    pub(super) fn python(&self) -> PathBuf {
        self.python.clone().unwrap_or_else(python_beside_program)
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
