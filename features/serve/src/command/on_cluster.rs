//! `mobula serve` and `mobula llm` on a cluster. They become a Python program that joins as any script does.

use std::error::Error;
use std::os::unix::process::CommandExt;

use mobula_environments::script;
use mobula_node::NodeConfig;
use serde_json::json;

use super::args::{HostArgs, Target};

const ACCESS_LOG: &str = "warn,mobula::process=info,mobula::http::access=info";

/// Replaces this process, and so returns only an error.
pub(super) fn exec(args: &HostArgs, target: &Target) -> Result<!, Box<dyn Error>> {
    let request = json!({
        "target": target,
        "name": args.name(target),
        "variables": args.variables,
        "is_local": args.is_local(),
        "start": {
            "settings": { "Parsed": args.settings.with_absolute_paths()? },
            "needs": args.needs,
            "is_detached": args.detach,
        },
    });
    let mut python = script(&args.python(), "mobula._serving.command");
    python.arg(request.to_string());
    python.env("MOBULA_BINARY", std::env::current_exe()?);
    if args.access_log {
        if NodeConfig::variable("MOBULA_SOCKET").is_some() {
            return Err("a job has no --access-log: the log of its node has the requests".into());
        }
        python.env("MOBULA_LOG", ACCESS_LOG);
    }
    Err(python.exec().into())
}
