//! The command `retire`, which takes dead members out of the count of the majority.

use std::error::Error;

use clap::Args;
use mobula::Node;
use mobula::net::{Rights, Verb};
use mobula_command::{ConnectArgs, as_visitor, print};

#[derive(Debug, Args)]
pub(crate) struct RetireArgs {
    /// The names or ids of dead members, as `mobula status` prints them. Make sure that they have stopped: if they
    /// are only cut off, both sides may get a majority.
    #[arg(required = true, value_name = "NODE")]
    names: Vec<String>,
    #[command(flatten)]
    cluster: ConnectArgs,
}

pub(crate) fn retire(RetireArgs { names, cluster }: &RetireArgs) -> Result<String, Box<dyn Error>> {
    as_visitor(cluster, Rights::of([Verb::Members, Verb::End]), async |node: &Node| {
        for name in names {
            node.retire(name).await?;
            // This is said at once, since a later name may be refused.
            print(&format!("{name} is retired\n"))?;
        }
        Ok(String::new())
    })
}
