//! The tests of the Python package, against the program `mobula` that Cargo has built.
//!
//! They install the package as a wheel into `target/venv`, with what `python/tests/requirements.txt` lists.

#[path = "python/interop.rs"]
mod interop;
#[path = "python/languages.rs"]
mod languages;

use std::collections::BTreeSet;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{LazyLock, Mutex};
use std::time::Instant;
use std::{fs, io, iter, thread};

const PACKAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/python");
/// A module keeps less than one core busy.
const MODULES_AT_ONCE: usize = 2;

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
    let names = fs::read_dir(&tests)
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let modules: BTreeSet<_> =
        names.filter(|it| it.starts_with("test") && it.ends_with(".py")).collect();
    assert!(!modules.is_empty(), "{folder} has no tests");
    let waiting = Mutex::new(modules);
    let work = || {
        let taken = iter::from_fn(|| waiting.lock().unwrap().pop_first());
        taken.filter(|module| !passes(python, &tests, module)).collect::<Vec<_>>()
    };
    let failed: Vec<_> = thread::scope(|scope| {
        let threads = [(); MODULES_AT_ONCE].map(|()| scope.spawn(work));
        threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect()
    });
    assert!(failed.is_empty(), "these modules of {folder} failed: {failed:?}");
}

/// Runs a module in a process of its own, and prints its time, or all its output if it fails.
fn passes(python: &Path, folder: &Path, module: &str) -> bool {
    // A pipe would stay open as long as any process that a test has left behind.
    let (log, began) = (tempfile::NamedTempFile::new().unwrap(), Instant::now());
    let output = || log.as_file().try_clone().unwrap();
    let mut command = Command::new(python);
    let broker = test_broker::Broker::start().unwrap();
    broker.create_topic("records", 2);
    command.env("MOBULA_TEST_BROKER", broker.address());
    command.env_remove("MOBULA_BINARY").env_remove("PYTHONPATH").stdout(output()).stderr(output());
    command.args(["-m", "unittest", "discover", "-p", module, "-s"]).arg(folder);
    let status = command.status().unwrap();
    let log = String::from_utf8_lossy(&fs::read(&log).unwrap()).into_owned();
    // Python 3.12.1 has the status 5 if all tests were skipped.
    let has_passed = status.success() || (status.code() == Some(5) && log.contains("skipped="));
    let verdict = log.lines().rfind(|line| has_passed && line.starts_with("OK")).unwrap_or(&log);
    let line = format!("{module} ({} s): {verdict}\n", began.elapsed().as_secs());
    io::stderr().write_all(line.as_bytes()).unwrap();
    has_passed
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
