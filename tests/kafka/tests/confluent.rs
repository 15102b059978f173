//! Checks the program `test-broker` with Python's client.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

#[test]
fn pythons_confluent_kafka_commits_aborts_and_is_fenced() {
    let import = Command::new("python3").args(["-c", "import confluent_kafka"]).output();
    if !import.is_ok_and(|output| output.status.success()) {
        return eprintln!("SKIPPED: python3 lacks confluent-kafka");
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
