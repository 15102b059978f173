//! Child processes, and tests that run again in one.

use std::ops::{Deref, DerefMut};
use std::process::{Child, Command};
use std::{env, thread};

use rustix::process::{Pid, Signal, kill_process};

/// Is set in the process that [`is_alone`] starts.
const ALONE: &str = "MOBULA_TEST_ALONE";

/// A child process that is killed when this is dropped.
#[derive(Debug)]
pub struct ChildGuard(Child);

impl ChildGuard {
    /// Starts `command`.
    ///
    /// # Panics
    /// Panics if it cannot be started.
    #[track_caller]
    pub fn spawn(command: &mut Command) -> Self {
        Self(command.spawn().unwrap())
    }

    /// Sends a signal to the process.
    ///
    /// # Panics
    /// Panics if the process is gone.
    #[track_caller]
    pub fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.0), signal).unwrap();
    }

    /// Kills the process unless it has ended, and returns when it is gone.
    ///
    /// # Panics
    /// Panics if the system refuses that, unless the test has failed already.
    pub fn end(&mut self) {
        let status = self.0.kill().and_then(|()| self.0.wait());
        assert!(status.is_ok() || thread::panicking(), "{status:?}");
    }
}

impl Deref for ChildGuard {
    type Target = Child;

    fn deref(&self) -> &Child {
        &self.0
    }
}

impl DerefMut for ChildGuard {
    fn deref_mut(&mut self) -> &mut Child {
        &mut self.0
    }
}

impl Drop for ChildGuard {
    fn drop(&mut self) {
        self.end();
    }
}

/// Returns a command that runs one test of this program, without capturing what it prints. `name`
/// includes the modules.
#[must_use]
pub fn test_command(name: &str) -> Command {
    let mut command = Command::new(env::current_exe().unwrap());
    command.args(["--exact", name, "--nocapture"]);
    command
}

/// Returns the [command](test_command) for the calling test. Call it on the thread of the test.
#[must_use]
pub fn this_test() -> Command {
    test_command(&test_name())
}

/// Returns true in a process that runs no other test. Elsewhere, it runs the calling test in such a
/// process and returns false.
///
/// # Panics
/// Panics if the test fails there.
#[must_use]
pub fn is_alone() -> bool {
    if env::var_os(ALONE).is_some() {
        return true;
    }
    assert_passes(this_test().env(ALONE, "1"));
    false
}

/// The harness also succeeds if no test has the name, so this looks at the count.
pub(crate) fn assert_passes(test: &mut Command) {
    let output = test.output().unwrap();
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success() && text.contains(" 1 passed"), "{text}");
}

/// The harness gives the thread of a test its name.
pub(crate) fn test_name() -> String {
    thread::current().name().expect("this is not the thread of a test").to_owned()
}
