//! Runs a test in a network namespace of its own, which no packet can leave.

use std::process::Command;

/// Tells the inner process which namespace it has left.
const OUTER: &str = "MOBULA_TEST_OUTER_NAMESPACE";
/// Two interfaces at the ends of a cable.
const SET_UP: &str = "ip link set lo up && ip link add lan1 type veth peer name lan2 \
    && ip addr add 10.97.0.1/24 dev lan1 && ip addr add 10.97.0.2/24 dev lan2 \
    && ip link set lan1 up && ip link set lan2 up";

/// Returns true inside the namespace. Outside, it runs the calling test there and returns false.
pub(crate) fn is_inside() -> bool {
    let own = std::fs::read_link("/proc/self/ns/net").unwrap_or_default();
    if let Some(outer) = std::env::var_os(OUTER) {
        assert_ne!(own.as_os_str(), outer);
        return true;
    }
    let trial =
        Command::new("unshare").args(["--net", "ip", "link", "add", "type", "veth"]).output();
    if !trial.is_ok_and(|output| output.status.success()) {
        println!("SKIPPED: needs `unshare`, `ip` and the right to make network namespaces");
        return false;
    }
    let (mut command, test) = (isolated(), std::thread::current());
    command.arg(std::env::current_exe().unwrap()).args(["--exact", test.name().unwrap()]);
    let output = command.env(OUTER, own).output().unwrap();
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success() && text.contains(" 1 passed"), "{text}");
    false
}

fn isolated() -> Command {
    let mut command = Command::new("unshare");
    command.args(["--net", "sh", "-c", &format!("{SET_UP} && exec \"$@\""), "sh"]);
    command
}
