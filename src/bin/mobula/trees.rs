//! The commands `retry` and `retained`, which look after the state of trees on the cluster.

use std::error::Error;
use std::time::Duration;

use clap::Args;
use mobula::Node;
use mobula::net::{Rights, Verb};
use mobula::node::{ClusterTreeError, RetainedState};
use mobula_command::{ConnectArgs, as_visitor, printable, table};
use serde_json::json;

#[derive(Debug, Args)]
pub(crate) struct RetryArgs {
    /// The name of the tree.
    tree: String,
    #[command(flatten)]
    cluster: ConnectArgs,
}

#[derive(Debug, Args)]
pub(crate) struct RetainedArgs {
    /// Delete the checkpoint of this child for good.
    #[arg(long, num_args = 2, value_names = ["TREE", "CHILD"], action = clap::ArgAction::Set)]
    delete: Vec<String>,
    /// Print the list as one JSON object.
    #[arg(long, conflicts_with = "delete")]
    json: bool,
    #[command(flatten)]
    cluster: ConnectArgs,
}

pub(crate) fn retry(RetryArgs { tree, cluster }: &RetryArgs) -> Result<String, Box<dyn Error>> {
    let retry = async |node: &Node| match node.cluster_tree(tree).retry().await {
        Err(error @ ClusterTreeError::NotFound(_)) => {
            Ok(node.cluster_tree(format!("python:{tree}")).retry().await.map_err(|_| error)?)
        }
        answer => Ok(answer?),
    };
    Ok(match as_visitor(cluster, Rights::of([Verb::Members, Verb::Start]), retry)? {
        true => format!("{tree} starts its children again\n"),
        false => format!("{tree} is not paused\n"),
    })
}

pub(crate) fn retained(flags: &RetainedArgs) -> Result<String, Box<dyn Error>> {
    if let [tree, child] = &flags.delete[..] {
        let rights = Rights::of([Verb::Members, Verb::Start, Verb::End]);
        return as_visitor(&flags.cluster, rights, async |node| delete(node, tree, child).await);
    }
    let list = async |node: &Node| Ok(node.retained_states().await?);
    let states = as_visitor(&flags.cluster, Rights::of([Verb::Members]), list)?;
    Ok(if flags.json { states_json(&states) } else { states_text(&states) })
}

async fn delete(node: &Node, tree: &str, child: &str) -> Result<String, Box<dyn Error>> {
    let states = node.retained_states().await?;
    if !states.iter().any(|state| state.tree == tree && state.child == child) {
        let remedy = "`mobula retained` lists what there is";
        return Err(format!("the tree {tree:?} retains no child {child:?}: {remedy}").into());
    }
    node.cluster_tree(tree).delete_retained(child).await?;
    Ok(format!("the retained state of {child} is deleted\n"))
}

fn states_text(states: &[RetainedState]) -> String {
    if states.is_empty() {
        return "nothing is retained\n".into();
    }
    let mut rows = vec![["tree", "child", "kind", "bytes", "deleted in"].map(String::from)];
    for RetainedState { tree, child, kind, bytes, time_left, .. } in states {
        let [tree, child, kind] = [tree, child, kind].map(|name| printable(name));
        rows.push([tree, child, kind, bytes.to_string(), hours_and_minutes(*time_left)]);
    }
    table(&rows)
}

fn states_json(states: &[RetainedState]) -> String {
    let states = states.iter().map(|state| {
        json!({
            "tree": state.tree,
            "child": state.child,
            "kind": state.kind,
            "bytes": state.bytes,
            "time_left_s": state.time_left.as_secs(),
        })
    });
    format!("{}\n", json!({ "retained": Vec::from_iter(states) }))
}

fn hours_and_minutes(time: Duration) -> String {
    let minutes = time.as_secs() / 60;
    format!("{} h {} min", minutes / 60, minutes % 60)
}
