//! Runs tests where they find this library in place of NVIDIA's.

use std::os::unix::fs::symlink;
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
    let folders = std::env::var_os("LD_LIBRARY_PATH").unwrap_or_default();
    let mut libraries = std::env::split_paths(&folders).map(|it| it.join("libemulated_gpus.so"));
    let library = libraries.find(|it| it.exists()).expect("Cargo names the library's folder");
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
