//! `mobula check --gpus` on emulated GPUs. `python/tests/installed/test_gpus.py` has the checks with PyTorch.

use std::process::Command;

use emulated_gpus::{emulate, uuids};

fn assert_report(exit_code: i32, texts: &[&str]) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_mobula"));
    let output = command.args(["check", "--gpus", "--python=false"]).output().unwrap();
    let report = String::from_utf8(output.stdout).unwrap();
    assert_eq!(output.status.code(), Some(exit_code), "{report}");
    assert!(texts.iter().all(|text| report.contains(text)), "{report}");
}

#[test]
fn the_report_has_each_gpu_or_the_cause_of_its_absence() {
    emulate(&[], || {
        let [second, first] = uuids();
        let gpus = [format!("GPU 0: {first}"), format!("GPU 1: {second}")];
        assert_report(
            0,
            &[&gpus[0], &gpus[1], "for CUDA 12.0", "skipped: the checks with PyTorch"],
        );
    });
    emulate(&[("EMULATED_HOST", "broken")], || assert_report(1, &["FAILED", "mismatch"]));
    emulate(&[("EMULATED_HOST", "mixed")], || assert_report(1, &["MIG-", "GPU 0 is not offered"]));
    emulate(&[("CUDA_VISIBLE_DEVICES", "")], || {
        assert_report(1, &["CUDA_VISIBLE_DEVICES: \"\"", "shows no GPU"]);
    });
}
