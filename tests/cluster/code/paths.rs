//! Every path on which bytes of another member reach `pickle.loads`, `exec` or a started program.
//!
//! The lists are compared with the sources, so that a new protocol, kind or loader fails here until somebody
//! has decided what guards it.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use mobula::extension::{Guard, REQUESTS};

/// The protocols that need the right `code`, and what their messages or answers reach.
pub const PROTOCOLS: [&str; 14] = [
    // The states and the files of Python actors.
    "mobula.code.actors/1",
    // The version of a declared service, which decides whether its code is started again.
    "mobula.code.declarations/1",
    // The files of a detached Python actor.
    "mobula.code.files/1",
    // The start of a detached Python actor.
    "mobula.code.founder/1",
    // The program of a job.
    "mobula.code.jobs/1",
    // The call of a keyed Python actor, with its class, and its result.
    "mobula.code.key/1",
    // The start of a detached reservation.
    "mobula.code.reserver/1",
    // The start and the versions of a detached service.
    "mobula.code.services/1",
    // A stage of a pipeline.
    "mobula.data.python/1",
    // SQL, which can read and write files.
    "mobula.data.query/1",
    // The checkpoints of LangGraph, which name classes and functions.
    "mobula.map/1",
    // The process of a stream, which loads a pickled script.
    "mobula.streams.worker/1",
    // A driver: its script, its variables, and the pickled questions of its workers.
    "mobula.tasks.job/1",
    // The process of Python workflows.
    "mobula.workflow.worker/1",
];

/// The kinds whose start needs the right `code`, and what they run.
pub const KINDS: [&str; 11] = [
    // Python tasks.
    "code",
    // Python actors.
    "mobula.code.actor",
    // Any program, in `mobula submit`.
    "mobula.code.job",
    "mobula.code.job-attempt",
    // Keyed Python actors. The protocol that copies their states has the same name.
    "mobula.code.keyed",
    "mobula.code.keyed-journal",
    // Replicas of services: an ASGI application, a class, and any HTTP server.
    "mobula.code.python-server",
    "mobula.code.replica",
    "mobula.code.server",
    // The keeper of a detached reservation.
    "mobula.code.reservation",
    // A stage of a pipeline.
    "mobula.code.stage",
];

/// The protocol of leases. It needs the right if the receiver has one of [`KINDS`].
pub const LEASE: &str = "mobula.tasks.lease/1";

/// The Python modules that unpickle or execute, by the way in which their input arrives.
const LOADERS: [(&str, &str); 7] = [
    ("the package's own files", "_aliases.py"),
    ("mobula.tasks.job/1", "_runtime/driver.py _runtime/session.py _tasks/worker.py"),
    (
        "the arguments, results and states of tasks and actors",
        "_tasks/calls.py _actors/handles.py _runtime/objects.py _runtime/pickling.py _runtime/raised.py \
         _actors/key_host.py _actors/script_classes.py _actors/state.py _actors/supervisors.py ray/_running.py \
         ray/data/_formats.py train/_attempt.py train/_relay.py train/_worker.py train/result.py \
         _sweeps/trials.py _sweeps/worker.py",
    ),
    (
        "the start of a stage, a replica or a stream",
        "_data/scan.py _serving/files.py _serving/applications.py _runtime/parcel.py ray/serve/_host.py",
    ),
    ("calls that are signed with a token from mobula.code.services/1", "_serving/internal.py"),
    ("the annotations of the user's own code", "_serving/methods.py _serving/typed.py"),
    (
        "the user's own storage of checkpoints",
        "train/_storage.py _sweeps/storage.py ray/tune/_folder.py ray/tune/_trial.py",
    ),
];

#[test]
fn every_protocol_of_mobula_is_listed_with_its_guard() {
    let is_code = |(_, rows): &&(_, &[_])| matches!(rows, [(_, Guard::Code, _)]);
    let code = REQUESTS.iter().filter(is_code).map(|(name, _)| *name);
    assert_eq!(BTreeSet::from_iter(code), BTreeSet::from(PROTOCOLS));
    let listed = BTreeSet::from_iter(REQUESTS.iter().map(|(name, _)| (*name).to_owned()));
    let has_version = |name: &String| name.contains('/');
    assert_eq!(BTreeSet::from_iter(names_in_rust().into_iter().filter(has_version)), listed);
}

/// RQ-1: a variant without a row would be refused, even if it is sent only once a year.
#[test]
fn every_request_of_a_listed_protocol_has_a_row() {
    let sources = files(Path::new(env!("CARGO_MANIFEST_DIR")), "rs");
    let texts = Vec::from_iter(sources.iter().map(|file| read(file)));
    for (protocol, rows) in REQUESTS {
        let paths = rows.iter().flat_map(|(paths, ..)| *paths);
        let listed = BTreeSet::from_iter(paths.map(|path| path.split('.').next().unwrap()));
        if listed.is_empty() || listed.contains("*") {
            continue;
        }
        // These rows describe the wrapper of every entity.
        let protocol = protocol.replace("entity.foreign", "entity");
        let enums = texts.iter().filter(|text| text.contains(&format!("\"{protocol}\"")));
        let enums =
            Vec::from_iter(enums.flat_map(|text| text.split("enum ").skip(1).map(variants)));
        assert!(enums.contains(&listed), "{protocol}: {listed:?} are not one of {enums:?}");
    }
}

#[test]
fn every_kind_that_runs_code_is_listed() {
    let prefix = "mobula.code.";
    let is_kind = |name: &String| name.starts_with(prefix) && name != prefix && !name.contains('/');
    let found = names_in_rust().into_iter().filter(is_kind).chain(["code".into()]);
    assert_eq!(BTreeSet::from_iter(found), BTreeSet::from(KINDS.map(String::from)));
}

#[test]
fn every_module_that_unpickles_or_executes_is_listed_with_its_input() {
    let package = Path::new(env!("CARGO_MANIFEST_DIR")).join("python/mobula");
    let calls = ["pickle.load", "pickling.loads", "Unpickler", " exec(", " eval("];
    let loads = |file: &PathBuf| calls.iter().any(|call| read(file).contains(call));
    let found = files(&package, "py").into_iter().filter(loads);
    let found = found.map(|file| file.strip_prefix(&package).unwrap().display().to_string());
    let listed = LOADERS.iter().flat_map(|(_, files)| files.split_whitespace()).map(String::from);
    assert_eq!(BTreeSet::from_iter(found), BTreeSet::from_iter(listed));
}

/// Returns the variants that can be sent of the enum at the start of a text that rustfmt has formatted.
fn variants(text: &str) -> BTreeSet<&str> {
    let lines = text.lines().skip(1).take_while(|line| *line != "}");
    let lines = lines.take_while(|line| line.trim() != "#[serde(skip)]");
    let names = lines.filter_map(|line| line.strip_prefix("    ")?.split([' ', '(', ',']).next());
    names.filter(|name| name.starts_with(char::is_uppercase)).collect()
}

/// Returns the strings that begin with `mobula.` in the sources of the crates.
fn names_in_rust() -> BTreeSet<String> {
    let sources = files(Path::new(env!("CARGO_MANIFEST_DIR")), "rs");
    let texts = Vec::from_iter(sources.iter().map(|file| read(file)));
    let names = texts.iter().flat_map(|text| text.split("\"mobula.").skip(1));
    let names = names.filter_map(|rest| Some(format!("mobula.{}", rest.split_once('"')?.0)));
    names.filter(|name| !name.contains([' ', '{'])).collect()
}

fn files(folder: &Path, extension: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for path in fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()) {
        let name = path.file_name().unwrap().to_str().unwrap();
        // The table itself proves nothing.
        if name.starts_with('.')
            || path.ends_with("access/requests.rs")
            || ["benches", "examples", "target", "tests"].contains(&name)
        {
            continue;
        }
        if path.is_dir() {
            found.extend(files(&path, extension));
        } else if path.extension().is_some_and(|it| it == extension) {
            found.push(path);
        }
    }
    found
}

fn read(file: &Path) -> String {
    fs::read_to_string(file).unwrap()
}
