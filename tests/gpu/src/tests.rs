//! Runs tests where they find this library in place of NVIDIA's.

use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::card::CARDS;
use crate::host;

/// Runs `body`, a closure in a test function, in a process that has the emulated GPUs and these variables.
/// A test can call this several times with different variables.
///
/// # Panics
/// If `body` does.
pub fn emulate<F: FnOnce()>(variables: &[(&str, &str)], body: F) {
    const CASE: &str = "EMULATED_CASE";
    let case = format!("{variables:?}");
    match std::env::var(CASE) {
        Ok(running) if running == case => body(),
        Ok(_) => {}
        Err(_) => {
            let path = std::any::type_name::<F>().trim_end_matches("::{{closure}}");
            let (_crate, test) = path.split_once("::").unwrap();
            run_tests(test, &[variables, &[(CASE, &case)]].concat());
        }
    }
}

/// Runs those tests of this program whose names begin with `names` once more, in a process that has the
/// emulated GPUs and these variables.
///
/// # Panics
/// If one of them fails, or there is none.
pub fn run_tests(names: &str, variables: &[(&str, &str)]) {
    let program = std::env::current_exe().unwrap();
    let library = library_for(&program);
    let folder = format!("mobula-gpu-{}-{:?}", std::process::id(), std::thread::current().id());
    let folder = std::env::temp_dir().join(folder);
    std::fs::create_dir_all(&folder).unwrap();
    for name in ["libcuda.so", "libcublas.so", "libnvrtc.so", "libnvidia-ml.so.1"] {
        symlink(&library, folder.join(name)).unwrap();
    }
    let tests = Command::new(program)
        // One after the other: each of them counts on what is free.
        .args([names, "--nocapture", "--test-threads=1"])
        .env("LD_LIBRARY_PATH", &folder)
        .env_remove("CUDA_VISIBLE_DEVICES")
        .env_remove("CUDA_DEVICE_ORDER")
        .envs(variables.iter().copied())
        .output();
    std::fs::remove_dir_all(&folder).unwrap();
    let tests = tests.unwrap();
    let said = String::from_utf8_lossy(&tests.stdout);
    let errors = String::from_utf8_lossy(&tests.stderr);
    assert!(tests.status.success(), "{said}\n{errors}");
    assert!(!said.contains("running 0 tests"), "{said}");
}

/// The UUIDs of the cards, in the order of the driver.
#[must_use]
pub fn uuids() -> [String; CARDS] {
    std::array::from_fn(host::uuid)
}

/// Cargo builds each library and program in a folder `build/PACKAGE/HASH/out`. The newest is of today's sources.
fn library_for(program: &Path) -> PathBuf {
    let builds = program.ancestors().nth(4).unwrap().join("emulated-gpus").read_dir().unwrap();
    let files = builds.map(|it| it.unwrap().path().join("out/libemulated_gpus.so"));
    let dated = files.filter_map(|file| Some((file.metadata().ok()?.modified().unwrap(), file)));
    dated.max().expect("the emulated GPUs are built with the tests").1
}
