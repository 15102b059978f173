//! Installs and starts the sides that run in a process of their own, each of which prints a [`Run`].

use std::env::current_exe;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use rivals_harness::{Outcome, isolated, python_with};

use crate::job::Run;
use crate::load::Load;
use crate::topic::Topic;

const PACKAGE: &str = env!("CARGO_MANIFEST_DIR");
const MOBULA_PACKAGES: [&str; 2] = ["cloudpickle==3.1.3", "msgspec==0.23.0"];
const ORJSON: &str = "orjson==3.13.0";

pub(crate) fn mobula(load: &Load, folder: &Path) -> Outcome<Run> {
    run(Command::new(current_exe()?).arg("file").args(input(load)?).arg(folder))
}

pub(crate) fn flink(load: &Load, warm_up: &Load, folder: &Path) -> Outcome<Run> {
    let mut java = java(folder)?;
    java.args(["-Xms3g", "-Xmx3g", "-XX:+AlwaysPreTouch", "FlinkSide"]);
    run(java.args(input(warm_up)?).args(input(load)?).arg(folder))
}

pub(crate) fn mobula_with_keys() -> Outcome<Command> {
    let mut python = isolated(python_with("mobula", &MOBULA_PACKAGES)?);
    python.env("MOBULA_BINARY", rivals_harness::mobula()?);
    python.arg(format!("{PACKAGE}/python/mobula_keys.py"));
    Ok(python)
}

pub(crate) fn flink_with_keys(folder: &Path) -> Outcome<Command> {
    let mut java = java(folder)?;
    java.args(["-Xmx3g", "FlinkKeys"]);
    Ok(java)
}

/// Compiles Flink's sides into a folder, and returns a command that finds them.
fn java(folder: &Path) -> Outcome<Command> {
    let mut python = Command::new(python_with("flink", &["apache-flink-libraries==2.4.0"])?);
    let site = printed(python.args(["-c", "import site; print(site.getsitepackages()[0])"]))?;
    let classes = format!("{}/pyflink/lib/*:{}", site.trim(), folder.display());
    let sources = ["FlinkSide.java", "FlinkKeys.java"].map(|it| Path::new(PACKAGE).join(it));
    printed(
        Command::new("javac").args(["-proc:none", "-cp", &classes, "-d"]).arg(folder).args(sources),
    )?;
    let mut java = isolated("java");
    java.args(["-XX:+UseParallelGC", "-cp", &classes]);
    java.arg(format!("-Djava.io.tmpdir={}", folder.display()));
    Ok(java)
}

pub(crate) fn mobula_in_python(load: &Load, folder: &Path) -> Outcome<Run> {
    let mut python = isolated(python_with("mobula", &MOBULA_PACKAGES)?);
    python.env("MOBULA_BINARY", rivals_harness::mobula()?).arg(script("mobula"));
    run(python.arg("file").args(input(load)?).arg(folder))
}

pub(crate) fn bytewax(load: &Load, folder: &Path) -> Outcome<Run> {
    let mut python = isolated(python_with("bytewax", &["bytewax==0.21.1", ORJSON])?);
    run(python.arg(script("bytewax")).arg(load.file()?).arg(folder))
}

pub(crate) fn mobula_from_topic(load: &Load, folder: &Path) -> Outcome<Run> {
    let mut python = with_topic(load, folder)?;
    python.env("MOBULA_BINARY", rivals_harness::mobula()?);
    run(python.arg(python_with("mobula", &MOBULA_PACKAGES)?).arg(script("mobula")).arg("topic"))
}

pub(crate) fn quix(load: &Load, folder: &Path) -> Outcome<Run> {
    let python = python_with("quix", &["quixstreams==3.28.2", ORJSON])?;
    run(with_topic(load, folder)?.arg(python).arg(script("quix")))
}

/// Runs `program` beside a broker with a sorted load, and adds the broker, the events and the folder to its arguments.
pub(crate) fn beside_topic(scale: f64, folder: &Path, program: &[PathBuf]) -> Outcome<()> {
    let (program, arguments) = program.split_first().ok_or("name a program")?;
    let load = Load::sorted(scale);
    let topic = Topic::filled(&load, 1)?;
    topic.reveal()?;
    let mut side = Command::new(program);
    side.args(arguments).arg(&topic.servers).arg(load.events.to_string()).arg(folder);
    print!("{}", printed(&mut side)?);
    Ok(())
}

/// Returns a command that leads to [`beside_topic`], because the broker must share the network of its side.
fn with_topic(load: &Load, folder: &Path) -> Outcome<Command> {
    let mut command = isolated(current_exe()?);
    command.args(["topic", &load.scale.to_string()]).arg(folder);
    Ok(command)
}

fn input(load: &Load) -> Outcome<[String; 2]> {
    Ok([load.file()?.display().to_string(), load.disorder_ms.to_string()])
}

fn script(side: &str) -> String {
    format!("{PACKAGE}/python/{side}_stream.py")
}

fn run(command: &mut Command) -> Outcome<Run> {
    let text = printed(command)?;
    serde_json::from_str(&text).map_err(|_| format!("it has printed {text:?}").into())
}

fn printed(command: &mut Command) -> Outcome<String> {
    match command.stderr(Stdio::inherit()).output() {
        Ok(output) if output.status.success() => Ok(String::from_utf8(output.stdout)?),
        Ok(output) => Err(format!("{command:?} ended with {}", output.status).into()),
        Err(error) => Err(format!("cannot run {command:?}: {error}").into()),
    }
}
