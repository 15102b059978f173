//! The one way to skip a test. The harness counts such a test as passed, so it prints a line that
//! begins with `SKIPPED: ` and its name.

use std::cell::Cell;
use std::io::{self, Write};
use std::process::Command;

use crate::needs;
use crate::process::test_name;

thread_local! {
    /// Each test has a thread of its own.
    static IS_REPORTED: Cell<bool> = const { Cell::new(false) };
}

/// Reports that the calling test lacks `need`, which is one of [`needs`]. The test then returns.
///
/// Call it on the thread of the test. Only the first skip of a test is reported.
pub fn skip(need: &str) {
    report(&format!(" needs {need}"));
}

/// Like [`skip`], for a reason that no installation removes, such as the platform.
pub fn skip_because(reason: &str) {
    report(&format!(": {reason}"));
}

/// Returns whether `program` succeeds with `arguments`. If not, it [skips](skip) the calling test.
#[must_use]
pub fn has(need: &str, program: &str, arguments: &[&str]) -> bool {
    let output = Command::new(program).args(arguments).output();
    let works = output.is_ok_and(|output| output.status.success());
    if !works {
        skip(need);
    }
    works
}

/// Returns whether there is a `python3`. If not, it [skips](skip) the calling test.
#[must_use]
pub fn has_python() -> bool {
    has(needs::PYTHON, "python3", &["--version"])
}

fn report(why: &str) {
    if !IS_REPORTED.replace(true) {
        // The harness would hide the output of `eprintln`, and may have begun a line of its own.
        let line = format!("\nSKIPPED: {}{why}\n", test_name());
        io::stderr().write_all(line.as_bytes()).unwrap();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns what a copy of the calling test writes to standard error when it runs `skips`.
    fn reported(skips: fn()) -> Option<String> {
        const COPY: &str = "MOBULA_TEST_COPY";
        if std::env::var_os(COPY).is_some() {
            skips();
            return None;
        }
        let mut copy = Command::new(std::env::current_exe().unwrap());
        let output = copy.args(["--exact", &test_name()]).env(COPY, "1").output().unwrap();
        Some(String::from_utf8(output.stderr).unwrap())
    }

    #[test]
    fn a_need_is_reported_once() {
        let skips = || assert!(!has("this", "false", &[]) && !has("that", "no-such-program", &[]));
        let Some(text) = reported(skips) else { return };
        assert_eq!(text, "\nSKIPPED: skip::tests::a_need_is_reported_once needs this\n");
    }

    #[test]
    fn a_reason_is_no_need() {
        let Some(text) = reported(|| skip_because("it rains")) else { return };
        assert_eq!(text, "\nSKIPPED: skip::tests::a_reason_is_no_need: it rains\n");
    }
}
