//! The flags of `mobula serve`.

use std::path::PathBuf;
use std::process::Command;

use clap::Args;
use mobula_actors::Spec;
use mobula_command::python_beside_program;
use mobula_resources::process::{Process, Program};

use super::class::ClassMsg;
use super::settings::Settings;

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
    /// An argument of the class's __init__. May be given more than once.
    #[arg(long = "arg", value_name = "NAME=VALUE", value_parser = argument)]
    arguments: Vec<(String, String)>,
    /// The interpreter, which needs the package `mobula`. By default the one beside this program, or
    /// else `python3`.
    #[arg(long, alias = "interpreter", value_name = "PROGRAM")]
    python: Option<PathBuf>,
    #[command(flatten)]
    pub(super) settings: Settings,
    /// Log each request to standard error.
    #[arg(long)]
    pub(super) access_log: bool,
}

/// The file or module, the class, and its arguments.
type ClassArgs = (String, String, Vec<(String, String)>);

impl ServeArgs {
    /// Without the package, a process could not even report why it fails.
    pub(super) fn check_python(&self) -> Result<(), String> {
        let interpreter = self.python();
        let python = interpreter.display();
        let output = Command::new(&interpreter).args(["-c", "import mobula.serving"]).output();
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

    fn python(&self) -> PathBuf {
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

fn argument(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}
