//! The command `inspect`, which shows the state of a running actor, and lists keys.

use std::error::Error;
use std::time::SystemTime;

use clap::{ArgGroup, Args};
use mobula::Node;
use mobula::net::{Rights, Verb};
use mobula_command::{ConnectArgs, as_visitor, printable};
use mobula_node::ActorState;
use mobula_node::keys::{Directory, ReminderStatus};

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("actor").required(true).args(["tree", "keyed"])))]
pub(crate) struct InspectArgs {
    /// The id of the child, or the key. Without it, `--keyed` lists the keys.
    name: Option<String>,
    /// The tree of a supervised actor, as `mobula tree` shows it.
    #[arg(long, requires = "name")]
    tree: Option<String>,
    /// The kind of a keyed actor.
    #[arg(long, value_name = "KIND")]
    keyed: Option<String>,
    /// Show the reminders of the key instead of its state.
    #[arg(long, requires = "name", conflicts_with = "tree")]
    reminders: bool,
    #[command(flatten)]
    cluster: ConnectArgs,
}

type Output = Result<String, Box<dyn Error>>;

pub(crate) fn inspect(flags: &InspectArgs) -> Output {
    let rights = Rights::of([Verb::Members, Verb::Checkpoint]);
    as_visitor(&flags.cluster, rights, async |node| match (&flags.tree, &flags.name) {
        (Some(tree), Some(child)) => child_state(node, tree, child).await,
        _ => keyed(node, flags).await,
    })
}

async fn child_state(node: &Node, tree: &str, child: &str) -> Output {
    let states = node.child_states(tree, child).await?;
    if states.is_empty() {
        let remedy = "`mobula tree` lists what there is";
        return Err(format!("no tree {tree:?} has a child {child:?}: {remedy}").into());
    }
    // Each node can have a tree of its own with that name.
    let shown = |(host, state): &(_, ActorState)| {
        let title = if states.len() > 1 { format!("on node {host}:\n") } else { String::new() };
        Ok(title + &json(child, state)?)
    };
    states.iter().map(shown).collect()
}

async fn keyed(node: &Node, flags: &InspectArgs) -> Output {
    let kind = flags.keyed.as_deref().unwrap_or_default();
    let hosts = Directory::of(node, &format!("keyed:{kind}"));
    let explained = |error| -> Box<dyn Error> {
        if hosts.view().hosts.is_empty() {
            format!("no node hosts keyed actors of the kind {kind:?}: `mobula top` lists the kinds")
                .into()
        } else {
            Box::new(error)
        }
    };
    match &flags.name {
        Some(key) if flags.reminders => {
            let reminders = hosts.reminders_of(key).await.map_err(explained)?;
            let shown = Vec::from_iter(reminders.iter().map(reminder_json));
            Ok(serde_json::to_string_pretty(&shown)? + "\n")
        }
        Some(key) => json(key, &hosts.state_of(key).await.map_err(explained)?),
        None => {
            let keys = hosts.list_keys().await.map_err(explained)?;
            Ok(keys.iter().map(|key| printable(key) + "\n").collect())
        }
    }
}

fn reminder_json(reminder: &ReminderStatus) -> serde_json::Value {
    let rest = reminder.due.duration_since(SystemTime::now()).unwrap_or_default();
    serde_json::json!({
        "name": reminder.name,
        "due_in_s": rest.as_secs(),
        "period_s": reminder.period.map(|period| period.as_secs_f64()),
        "failures": reminder.failures,
    })
}

fn json(name: &str, state: &ActorState) -> Output {
    match state {
        ActorState::Present(_) => {}
        ActorState::Stored(_) => {
            eprintln!("{name:?} sleeps or is busy, so this is its last checkpoint")
        }
        ActorState::Unavailable(why) => {
            return Err(format!("the state of {name:?} cannot be shown: {why}").into());
        }
    }
    let state = state.readable().ok_or("the state is malformed")?;
    Ok(serde_json::to_string_pretty(&state)? + "\n")
}
