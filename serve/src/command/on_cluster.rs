//! `mobula serve` on a cluster. It becomes a Python program that joins as any script does.

use std::convert::Infallible;
use std::error::Error;
use std::os::unix::process::CommandExt;
use std::process::Command;

use mobula_environments::main_of;
use mobula_node::NodeConfig;
use serde_json::json;

use super::args::ServeArgs;

const ACCESS_LOG: &str = "warn,mobula::process=info,mobula::http::access=info";

/// Replaces this process, and so returns only an error.
pub(super) fn exec(args: &ServeArgs) -> Result<Infallible, Box<dyn Error>> {
    let service = json!({ "settings": args.settings.with_absolute_paths()?, "needs": args.needs });
    let (source, name) = &args.target;
    let request =
        json!({ "source": source, "name": name, "arguments": args.arguments, "service": service });
    let mut python = Command::new(args.python());
    python.args(["-c", &main_of("mobula._serving.command"), &request.to_string()]);
    python.env("MOBULA_BINARY", std::env::current_exe()?);
    if args.access_log {
        if NodeConfig::variable("MOBULA_SOCKET").is_some() {
            return Err("a job has no --access-log: the log of its node has the requests".into());
        }
        python.env("MOBULA_LOG", ACCESS_LOG);
    }
    Err(python.exec().into())
}
