//! Checks the program `test-broker` with Python's client.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use test_support::{has, needs};

#[test]
fn pythons_confluent_kafka_commits_aborts_and_is_fenced() {
    if !has(needs::CONFLUENT_KAFKA, "python3", &["-c", "import confluent_kafka"]) {
        return;
    }
    let mut broker = Command::new(env!("CARGO_BIN_EXE_test-broker"))
        .arg("given:3")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let address = BufReader::new(broker.stdout.take().unwrap()).lines().next().unwrap().unwrap();
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/confluent.py");
    let output = Command::new("python3").args([script, &address]).output().unwrap();
    // Waiting closes the standard input.
    assert!(broker.wait().unwrap().success());
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}
