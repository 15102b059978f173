//! Installs and starts the sides that are written in Python or JavaScript.

use std::env::consts::ARCH;
use std::env::current_exe;
use std::path::{Path, PathBuf};
use std::process::Command;

use rivals_harness::{Outcome, Sample, isolated, mobula, python_with, samples_of};

use crate::load::{STEPS, WORKFLOWS};

const PACKAGE: &str = env!("CARGO_MANIFEST_DIR");
const SLEEPERS: u32 = 100_000;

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
    let mut python = isolated(python_with("dbos", &["dbos==3.9.0"])?);
    python.arg(script("dbos_side.py")).args(load_on(database));
    samples_of(python)
}

pub(crate) fn restate_in_javascript(data: &str) -> Outcome<Vec<Sample>> {
    let folder = install_restate()?;
    std::fs::write(folder.join("side.mjs"), include_str!("restate_side.mjs"))?;
    let mut node = isolated("node");
    node.current_dir(folder).arg("side.mjs").args(load_on(data));
    samples_of(node)
}

pub(crate) fn restate_in_python(data: &str) -> Outcome<Vec<Sample>> {
    let arch = if ARCH == "aarch64" { "arm64" } else { "x64" };
    let server = format!("node_modules/@restatedev/restate-server-linux-{arch}/bin/restate-server");
    let packages = ["restate-sdk==1.5.5", "granian==3.0.0", "aiohttp==3.14.5", "uvloop==0.24.0"];
    let mut python = isolated(python_with("restate", &packages)?);
    python.arg(script("restate_steps.py")).args(load_on(data)).arg(install_restate()?.join(server));
    samples_of(python)
}

fn script(name: &str) -> PathBuf {
    Path::new(PACKAGE).join("src").join(name)
}

/// Returns the arguments with which every side that counts steps begins.
fn load_on(location: &str) -> [String; 3] {
    [location.to_owned(), WORKFLOWS.to_string(), STEPS.to_string()]
}

fn python_with_mobula() -> Outcome<Command> {
    let mut python = isolated(python_with("durable", &["cloudpickle==3.1.3"])?);
    python.env("MOBULA_BINARY", mobula()?);
    Ok(python)
}

/// Returns the folder with Restate's server and its SDK for JavaScript.
fn install_restate() -> Outcome<PathBuf> {
    let folder = current_exe()?.with_file_name("restate");
    std::fs::create_dir_all(&folder)?;
    if !folder.join("package-lock.json").exists() {
        // The only install script among these packages reports the installation.
        let mut npm = Command::new("npm");
        npm.args(["install", "--ignore-scripts", "--no-audit", "--no-fund", "--prefix", "."]);
        npm.args(["@restatedev/restate-server@1.8.1", "@restatedev/restate-sdk@1.18.4"]);
        // Standard output is reserved for the JSON lines.
        let status = npm.current_dir(&folder).stdout(std::io::stderr()).status();
        if !status.is_ok_and(|end| end.success()) {
            return Err("cannot install Restate: this side needs Node.js 26 and npm".into());
        }
    }
    Ok(folder)
}
