//! The tests of the Python package, against the program `mobula` that Cargo has built.
//!
//! They install the package as a wheel into `target/venv`, with what `python/tests/requirements.txt` lists.

#[path = "python/interop.rs"]
mod interop;
#[path = "python/languages.rs"]
mod languages;

use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;
use std::{fs, io};

const PACKAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/python");

/// The interpreter that has the package; `None` if no Python can create a virtual environment.
static PYTHON: LazyLock<Option<PathBuf>> = LazyLock::new(install);

#[test]
fn actors_in_python_pass_their_tests() {
    unittest("tests");
}

#[test]
fn the_installed_package_passes_its_tests() {
    unittest("tests/installed");
}

fn unittest(folder: &str) {
    let Some(python) = python() else { return };
    let tests = Path::new(PACKAGE).join(folder);
    let mut command = Command::new(python);
    command.env_remove("MOBULA_BINARY").env_remove("PYTHONPATH");
    let broker = test_broker::Broker::start().unwrap();
    broker.create_topic("records", 2);
    command.env("MOBULA_TEST_BROKER", broker.address());
    run(command.args(["-m", "unittest", "discover", "-s"]).arg(tests));
}

fn python() -> Option<&'static Path> {
    if PYTHON.is_none() {
        // The test harness would hide the output of `eprintln`.
        io::stderr().write_all(b"SKIPPED: needs python3 with venv\n").unwrap();
    }
    PYTHON.as_deref()
}

fn install() -> Option<PathBuf> {
    let target = Path::new(env!("CARGO_TARGET_TMPDIR")).parent().unwrap();
    let (venv, wheels) = (target.join("venv"), target.join("test-wheel"));
    if !venv.join("bin/pip").exists() {
        let created = Command::new("python3").args(["-m", "venv"]).arg(&venv).status();
        created.ok().filter(|status| status.success())?;
    }
    let python = venv.join("bin/python");
    let pip = |action: &str| {
        let mut command = Command::new(&python);
        command.args(["-m", "pip", action, "--quiet", "--disable-pip-version-check"]);
        command
    };
    let wheel = build_wheel(pip("wheel"), &wheels);
    let requirements = Path::new(PACKAGE).join("tests/requirements.txt");
    // The tests start hundreds of interpreters, which may be told not to write bytecode themselves.
    run(pip("install").arg("--requirement").arg(requirements).arg(&wheel));
    // Its version is the same as in the last run.
    run(pip("install").args(["--force-reinstall", "--no-deps"]).arg(&wheel));
    Some(python)
}

fn build_wheel(mut pip: Command, folder: &Path) -> PathBuf {
    // It is missing in the first run.
    let _ = fs::remove_dir_all(folder);
    fs::create_dir_all(folder).unwrap();
    // Building leaves files beside the sources.
    let (sources, program) = (folder.join("source"), folder.join("mobula"));
    run(Command::new("cp").arg("-R").arg(PACKAGE).arg(&sources));
    // The unoptimised program would take longer to pack than to test.
    let quoted = env!("CARGO_BIN_EXE_mobula").replace('\'', r"'\''");
    fs::write(&program, format!("#!/bin/sh\nexec '{quoted}' \"$@\"\n")).unwrap();
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
    run(pip
        .env("MOBULA_BINARY", program)
        .args(["--no-deps", "--wheel-dir"])
        .arg(folder)
        .arg(sources));
    let mut files = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    files.find(|file| file.extension().is_some_and(|it| it == "whl")).unwrap()
}

fn run(command: &mut Command) {
    assert!(command.status().unwrap().success(), "{command:?} failed");
}
