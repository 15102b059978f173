//! Virtual environments for rivals written in Python.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use crate::Outcome;

/// Installs `packages` into the virtual environment `name` beside this program, and returns its interpreter.
pub fn python_with(name: &str, packages: &[&str]) -> Outcome<PathBuf> {
    let venv = std::env::current_exe()?.with_file_name(format!("venv-{name}"));
    let python = venv.join("bin/python");
    if !python.exists() {
        run(Command::new("python3").args(["-m", "venv"]).arg(&venv))?;
    }
    // Each turn asks again, and pip takes seconds to find that it has nothing to do.
    let (record, wanted) = (venv.join("packages.txt"), packages.join("\n"));
    if !fs::read_to_string(&record).is_ok_and(|installed| installed == wanted) {
        let install = ["-m", "pip", "install", "--quiet", "--disable-pip-version-check"];
        run(Command::new(&python).args(install).args(packages))?;
        fs::write(record, wanted)?;
    }
    Ok(python)
}

fn run(command: &mut Command) -> Outcome<()> {
    // Standard output is reserved for the JSON lines.
    match command.stdout(std::io::stderr()).status() {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => Err(format!("{command:?} ended with {status}").into()),
        Err(error) => Err(format!("cannot run {command:?}: {error}").into()),
    }
}
