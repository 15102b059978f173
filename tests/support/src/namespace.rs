//! Runs a test in a network namespace of its own, which no packet can leave.

use std::process::Command;

use crate::process::assert_passes;
use crate::{needs, skip, this_test};

/// Tells the inner process which namespace it has left.
const OUTER: &str = "MOBULA_TEST_OUTER_NAMESPACE";
/// Two interfaces at the ends of a cable.
const SET_UP: &str = "ip link set lo up && ip link add lan1 type veth peer name lan2 \
    && ip addr add 10.97.0.1/24 dev lan1 && ip addr add 10.97.0.2/24 dev lan2 \
    && ip link set lan1 up && ip link set lan2 up";
/// The flags of `unshare`, for root and for other users.
const FLAGS: [&[&str]; 2] = [&["--net"], &["--net", "--map-root-user"]];

/// Returns true inside the namespace. Outside, it runs the calling test there, or [skips](skip()) it,
/// and returns false.
///
/// # Panics
/// Panics if the test fails there.
#[must_use]
pub fn is_inside() -> bool {
    let own = std::fs::read_link("/proc/self/ns/net").unwrap_or_default();
    if let Some(outer) = std::env::var_os(OUTER) {
        assert_ne!(own.as_os_str(), outer);
        return true;
    }
    let Some(flags) = FLAGS.into_iter().find(|flags| is_permitted(flags)) else {
        skip(needs::NAMESPACES);
        return false;
    };
    let (mut command, test) = (Command::new("unshare"), this_test());
    command.args(flags).args(["sh", "-c", &format!("{SET_UP} && exec \"$@\""), "sh"]);
    assert_passes(command.arg(test.get_program()).args(test.get_args()).env(OUTER, own));
    false
}

fn is_permitted(flags: &[&str]) -> bool {
    let mut trial = Command::new("unshare");
    trial.args(flags).args(["ip", "link", "add", "type", "veth"]);
    trial.output().is_ok_and(|output| output.status.success())
}
