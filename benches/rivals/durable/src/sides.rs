//! Installs and starts the sides that are written in Python or JavaScript.

use std::env::consts::ARCH;
use std::env::{current_exe, var_os};
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::Command;

use rivals_harness::{Outcome, Sample, python_with, samples_of};

use crate::load::{STEPS, WORKFLOWS};

const PACKAGE: &str = env!("CARGO_MANIFEST_DIR");
const SLEEPERS: u32 = 100_000;
const UVLOOP: &str = "uvloop==0.24.0";

pub(crate) fn mobula_steps(database: &str) -> Outcome<Vec<Sample>> {
    let mut python = python_with_mobula()?;
    python.arg(script("mobula_steps.py")).args(load_on(database));
    samples_of(python)
}

pub(crate) fn mobula_sleepers(file: &str) -> Outcome<Vec<Sample>> {
    let mut python = python_with_mobula()?;
    python.arg(script("mobula_sleepers.py")).arg(file).arg(SLEEPERS.to_string());
    samples_of(python)
}

pub(crate) fn dbos(database: &str) -> Outcome<Vec<Sample>> {
    let mut python = Command::new(python_with("dbos", &["dbos==3.9.0"])?);
    python.arg(script("dbos_side.py")).args(load_on(database));
    samples_of(python)
}

pub(crate) fn restate_in_javascript(data: &str) -> Outcome<Vec<Sample>> {
    let folder = install_restate()?;
    std::fs::write(folder.join("side.mjs"), include_str!("restate_side.mjs"))?;
    let mut node = offline("node");
    node.current_dir(folder).arg("side.mjs").args(load_on(data));
    samples_of(node)
}

pub(crate) fn restate_in_python(data: &str) -> Outcome<Vec<Sample>> {
    let arch = if ARCH == "aarch64" { "arm64" } else { "x64" };
    let server = format!("node_modules/@restatedev/restate-server-linux-{arch}/bin/restate-server");
    let packages = ["restate-sdk==1.5.5", "granian==2.8.10", "aiohttp==3.14.5", UVLOOP];
    let mut python = offline(python_with("restate", &packages)?);
    python.arg(script("restate_steps.py")).args(load_on(data)).arg(install_restate()?.join(server));
    samples_of(python)
}

pub(crate) fn temporal(file: &str) -> Outcome<Vec<Sample>> {
    let mut python = offline(python_with("temporal", &["temporalio==1.38.0", UVLOOP])?);
    python.arg(script("temporal_steps.py")).args(load_on(file)).arg(install_temporal()?);
    samples_of(python)
}

fn script(name: &str) -> PathBuf {
    Path::new(PACKAGE).join("src").join(name)
}

/// Returns the arguments with which every side that counts steps begins.
fn load_on(location: &str) -> [String; 3] {
    [location.to_owned(), WORKFLOWS.to_string(), STEPS.to_string()]
}

/// Gives a program a network that has only loopback. Restate looks for updates even without telemetry.
fn offline(program: impl AsRef<OsStr>) -> Command {
    let mut unshare = Command::new("unshare");
    unshare.args(["--map-root-user", "--net", "sh", "-c", r#"ip link set lo up && exec "$@""#]);
    unshare.arg("sh").arg(program);
    unshare
}

fn python_with_mobula() -> Outcome<Command> {
    let mut python = Command::new(python_with("durable", &["cloudpickle==3.1.3"])?);
    python.env("PYTHONPATH", Path::new(PACKAGE).join("../../../python"));
    python.env("MOBULA_BINARY", mobula()?);
    Ok(python)
}

/// Returns the whole program `mobula`: the one in `MOBULA_BINARY`, or else a release build.
fn mobula() -> Outcome<PathBuf> {
    if let Some(binary) = var_os("MOBULA_BINARY") {
        return existing(Path::new(&binary));
    }
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["build", "--release", "--features", "full", "--bin", "mobula", "--manifest-path"]);
    cargo.arg(Path::new(PACKAGE).join("../../../Cargo.toml"));
    succeed(cargo, "cannot build `mobula`; name one with MOBULA_BINARY")?;
    existing(&current_exe()?.with_file_name("../release/mobula"))
}

/// Returns the folder with Restate's server and its SDK for JavaScript.
fn install_restate() -> Outcome<PathBuf> {
    let folder = current_exe()?.with_file_name("restate");
    std::fs::create_dir_all(&folder)?;
    if !folder.join("package-lock.json").exists() {
        // The only install script among these packages reports the installation.
        let mut npm = Command::new("npm");
        npm.args(["install", "--ignore-scripts", "--no-audit", "--no-fund", "--prefix", "."]);
        npm.args(["@restatedev/restate-server@1.8.1", "@restatedev/restate-sdk@1.17.2"]);
        npm.current_dir(&folder);
        succeed(npm, "cannot install Restate: this side needs Node.js and npm")?;
    }
    Ok(folder)
}

/// Returns the program that contains Temporal's development server.
fn install_temporal() -> Outcome<PathBuf> {
    let prefix = current_exe()?.with_file_name("temporal");
    let program = prefix.join("bin/temporal");
    if !program.exists() {
        let mut micromamba = Command::new("micromamba");
        micromamba.args(["create", "--yes", "--quiet", "--override-channels"]);
        micromamba.args(["--channel", "conda-forge", "--prefix"]).arg(prefix);
        micromamba.arg("temporalio-cli=1.7.0");
        succeed(micromamba, "cannot install Temporal: this side needs micromamba")?;
    }
    Ok(program)
}

fn succeed(mut command: Command, failure: &str) -> Outcome<()> {
    // Standard output is reserved for the JSON lines.
    let status = command.stdout(std::io::stderr()).status();
    if status.is_ok_and(|end| end.success()) { Ok(()) } else { Err(failure.into()) }
}

fn existing(file: &Path) -> Outcome<PathBuf> {
    file.canonicalize().map_err(|error| format!("cannot find {}: {error}", file.display()).into())
}
