//! The tests of the Python package, against the program `mobula` that Cargo has built.
//!
//! Each Python module is one test here. They use the package as a wheel in `target/venv`, which
//! `tests/run` installs.

#[path = "python/interop.rs"]
mod interop;
#[cfg(feature = "durable")]
#[path = "python/languages.rs"]
mod languages;
#[path = "python/rights.rs"]
mod rights;

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;
use std::{env, fs, io};

use test_support::{needs, skip};

const ROOT: &str = env!("CARGO_MANIFEST_DIR");
const FOLDERS: [&str; 2] = ["python/tests", "python/tests/installed"];

/// The interpreter that has the package; `None` if no Python can create a virtual environment.
static PYTHON: LazyLock<Option<PathBuf>> =
    LazyLock::new(|| env::var_os("MOBULA_TEST_PYTHON").map(PathBuf::from).or_else(install));

macro_rules! modules {
    ($($module:ident)*) => {$(
        #[test]
        fn $module() {
            super::run_module(stringify!($module));
        }
    )*};
}

/// Tasks and actors. Their packages are in `python/tests/requirements-quick.txt`.
mod quick {
    modules! {
        test_actor test_actor_states test_actors test_backend test_capacity test_changes test_cluster
        test_executor test_lending test_lifetimes test_pack test_programs
        test_gpus test_keyspaces test_segments test_supervised test_tasks test_topics test_wire
    }

    #[cfg(all(feature = "mdns", feature = "relay"))]
    #[cfg(not(any(feature = "durable", feature = "pipelines", feature = "serve")))]
    modules!(test_missing_features);

    #[test]
    fn every_module_is_a_test_here() {
        let listed = Vec::from_iter(include_str!("python.rs").split([' ', '\n', '(', ')']));
        for file in super::files() {
            let module = file.file_stem().unwrap().to_str().unwrap();
            assert!(listed.contains(&module), "add {module} to a list in tests/python.rs");
        }
    }
}

#[cfg(any(feature = "full", feature = "wheel"))]
mod features {
    modules! {
        test_agents_langgraph test_agents_langgraph_effects test_agents_langgraph_provider
        test_agents_langgraph_features
        test_agents_contexts test_agents_openai test_agents_pydantic test_asgi test_chat test_crash_test
        test_annotations test_attributes test_changed_classes test_generated_values
        test_combining test_dashboard test_dask test_data test_data_rows test_data_types test_declared
        test_declared_changes test_deploys
        test_channels test_task_channels test_drivers test_entities
        test_environments test_joblib test_launched test_libraries test_llama test_llm test_manual
        test_keyed_journal test_lakes
        test_manual_runner test_mcp test_mistakes test_operating test_placement test_post_training
        test_ray test_ray_actors test_ray_command test_ray_data test_ray_data_files test_ray_data_stages
        test_ray_scheduling test_ray_tasks test_ray_train
        test_ray_serve test_ray_tune test_ray_utilities test_sweeps
        test_research test_restart_limits test_served_classes test_served_types test_services_on_cluster test_serving
        test_s3_credentials test_shortcuts test_sql test_streams test_streams_declared test_streams_generated
        test_streams_failures test_streams_joins test_streams_kafka test_streams_keys test_streams_nodes test_streams_undo
        test_streams_generated_deploys test_streams_spaces
        test_streams_deploys test_streams_records test_streams_states test_streams_values test_surviving
        test_tensors test_training test_training_moves test_training_torch
        test_agents_stored test_stored test_stored_encodings test_traces test_tutorials test_types test_values test_windows
        test_exact_sql test_poison test_workers
        test_workflow_changes test_workflow_crashes test_workflow_differences test_workflow_inbox
        test_workflow_programs test_workflow_replays test_workflow_values test_workflows
        test_check_of_values test_reported_changes test_workflow_outcomes test_workflow_retries
    }
}

/// Runs a module in a process of its own, and prints its skips and its number of tests.
fn run_module(module: &str) {
    let Some(python) = python() else { return };
    let file = files().find(|file| file.file_stem().is_some_and(|stem| stem == module)).unwrap();
    // A pipe would stay open as long as any process that a test has left behind.
    let log = tempfile::NamedTempFile::new().unwrap();
    let output = || log.as_file().try_clone().unwrap();
    let broker = test_broker::Broker::start().unwrap();
    broker.create_topic("records", 2);
    let mut command = Command::new(python);
    command.arg(Path::new(ROOT).join("tests/python/run_module.py")).arg(file);
    command.env("MOBULA_TEST_BROKER", broker.address());
    command.env_remove("MOBULA_BINARY").env_remove("PYTHONPATH").stdout(output()).stderr(output());
    let status = command.status().unwrap();
    let log = String::from_utf8_lossy(&fs::read(&log).unwrap()).into_owned();
    assert!(status.success(), "{log}");
    // The harness would hide the output of `eprintln`.
    let summary = &log[log.rfind("\nRan ").unwrap()..];
    io::stderr().write_all(summary.as_bytes()).unwrap();
}

fn files() -> impl Iterator<Item = PathBuf> {
    let folders = FOLDERS.into_iter().map(|folder| Path::new(ROOT).join(folder));
    let entries = folders.flat_map(|folder| fs::read_dir(folder).unwrap());
    entries.map(|entry| entry.unwrap().path()).filter(|file| {
        let name = file.file_name().unwrap().to_string_lossy();
        name.starts_with("test") && name.ends_with(".py")
    })
}

fn python() -> Option<&'static Path> {
    if PYTHON.is_none() {
        skip(needs::PYTHON);
    }
    PYTHON.as_deref()
}

fn install() -> Option<PathBuf> {
    let has_venv = Command::new("python3").args(["-c", "import ensurepip"]).status();
    has_venv.ok().filter(|status| status.success())?;
    let target = Path::new(env!("CARGO_TARGET_TMPDIR")).parent().unwrap();
    let tier = if cfg!(any(feature = "full", feature = "wheel")) { "features" } else { "quick" };
    let mut command = Command::new(Path::new(ROOT).join("tests/run"));
    command.args([tier, "--install", env!("CARGO_BIN_EXE_mobula")]).env("CARGO_TARGET_DIR", target);
    assert!(command.status().unwrap().success(), "{command:?} failed");
    Some(target.join("venv/bin/python"))
}
