//! Installs and starts the sides that run in a process of their own, each of which prints a [`Run`].

use std::env::{current_exe, var_os};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use rivals_harness::{Outcome, python_with};

use crate::job::Run;
use crate::load::Load;
use crate::topic::Topic;

const PACKAGE: &str = env!("CARGO_MANIFEST_DIR");
const ORJSON: &str = "orjson==3.13.0";

pub(crate) fn mobula(load: &Load, folder: &Path) -> Outcome<Run> {
    run(Command::new(current_exe()?).arg("file").args(input(load)?).arg(folder))
}

pub(crate) fn flink(load: &Load, warm_up: &Load, folder: &Path) -> Outcome<Run> {
    let mut python = Command::new(python_with("flink", &["apache-flink-libraries==2.3.0"])?);
    let site = printed(python.args(["-c", "import site; print(site.getsitepackages()[0])"]))?;
    let classes = format!("{}/pyflink/lib/*:{}", site.trim(), folder.display());
    let source = Path::new(PACKAGE).join("FlinkSide.java");
    printed(
        Command::new("javac").args(["-proc:none", "-cp", &classes, "-d"]).arg(folder).arg(source),
    )?;
    let mut java = Command::new("java");
    java.args(["-Xms3g", "-Xmx3g", "-XX:+UseParallelGC", "-XX:+AlwaysPreTouch", "-cp", &classes]);
    java.arg(format!("-Djava.io.tmpdir={}", folder.display()));
    run(java.arg("FlinkSide").args(input(warm_up)?).args(input(load)?).arg(folder))
}

pub(crate) fn mobula_in_python(load: &Load, folder: &Path) -> Outcome<Run> {
    let mut python = script("mobula", &["cloudpickle==3.1.3", "msgspec==0.23.0"])?;
    python.env("PYTHONPATH", Path::new(PACKAGE).join("../../../python"));
    // The installed packages have their bytecode too.
    python.env_remove("PYTHONDONTWRITEBYTECODE");
    run(python.env("MOBULA_BINARY", program()?).args(input(load)?).arg(folder))
}

pub(crate) fn bytewax(load: &Load, folder: &Path) -> Outcome<Run> {
    run(script("bytewax", &["bytewax==0.21.1", ORJSON])?.arg(load.file()?).arg(folder))
}

pub(crate) fn quix(load: &Load, folder: &Path) -> Outcome<Run> {
    let mut python = script("quix", &["quixstreams==3.28.1", ORJSON])?;
    let topic = Topic::filled(load, 1)?;
    topic.reveal()?;
    run(python.arg(&topic.servers).arg(load.events.to_string()).arg(folder))
}

fn input(load: &Load) -> Outcome<[String; 2]> {
    Ok([load.file()?.display().to_string(), load.disorder_ms.to_string()])
}

fn script(side: &str, packages: &[&str]) -> Outcome<Command> {
    let mut python = Command::new(python_with(side, packages)?);
    python.arg(format!("{PACKAGE}/python/{side}_stream.py"));
    Ok(python)
}

/// Returns the whole program `mobula`: the one in `MOBULA_BINARY`, or else a release build.
fn program() -> Outcome<PathBuf> {
    if let Some(binary) = var_os("MOBULA_BINARY") {
        return Ok(std::path::absolute(binary)?);
    }
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["build", "--release", "--features", "full", "--bin", "mobula", "--manifest-path"]);
    printed(cargo.arg(Path::new(PACKAGE).join("../../../Cargo.toml")))?;
    Ok(current_exe()?.with_file_name("../release/mobula"))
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
