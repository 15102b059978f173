//! Assembles the nodes that run Python. Only this crate sees all the features that they consist of.

use std::error::Error;

use mobula::Node;
use mobula::actors::Fault;
use mobula::tasks::TasksBuilder;
use mobula::tasks::command::{PythonArgs, PythonNode};

use super::missing;
use super::workflows::WorkflowArgs;

#[cfg(feature = "operate")]
pub(crate) const NODE_HELP: &str = "\
Launchers set the key and the addresses, and MOBULA_INVITATION replaces them on another machine.

  mobula run -n 3 -- mobula node      a cluster and its dashboard
  python app.py                       in the same directory, it uses that cluster
  mobula run -n 3 -- mobula node --journal postgres://db/shop --app shop.py
  mobula run -n 3 -- mobula node --serve 'chat.py:Chat --replicas 3'
  mobula submit --lock uv.lock --folder . -- python train.py";

/// The flags of `mobula node`.
#[cfg(feature = "operate")]
#[derive(Debug, clap::Args)]
pub(crate) struct NodeArgs {
    /// Exit with an error if the cluster declares this node dead, instead of joining again.
    #[arg(long)]
    no_rejoin: bool,
    #[command(flatten)]
    python: PythonArgs,
    #[command(flatten)]
    workflows: WorkflowArgs,
    #[command(flatten)]
    operate: mobula::operate::command::OperateArgs,
}

/// The flags of `mobula python`.
#[derive(Debug, clap::Args)]
pub(crate) struct PythonNodeArgs {
    #[command(flatten)]
    python: PythonArgs,
    #[command(flatten)]
    workflows: WorkflowArgs,
}

#[cfg(feature = "operate")]
pub(crate) fn node(args: &NodeArgs) -> Result<String, Box<dyn Error>> {
    use mobula::cluster::OnFenced;

    for words in args.operate.service_commands() {
        let words = ["mobula".to_owned()].into_iter().chain(words);
        if let Err(error) = <super::Cli as clap::Parser>::try_parse_from(words) {
            let text = error.to_string();
            let cause = text.split("\n\n").next().unwrap_or_default().trim_start_matches("error: ");
            return Err(format!("a declared service is invalid: {cause}").into());
        }
    }
    args.python.run(async |node| {
        if let Some(python) = &node.interpreter {
            args.operate.try_services(python, &node.config).await?;
        }
        let start = async |node: PythonNode| {
            let stays_out = args.no_rejoin || node.is_driver;
            let on_fenced = if stays_out { OnFenced::StayOut } else { OnFenced::Rejoin };
            let builder = args.operate.apply(node.builder.on_fenced(on_fenced))?;
            #[cfg(feature = "serve")]
            let builder = match args.operate.service_commands().is_empty() {
                true => builder,
                false => mobula::serve::command::add_declarations(builder),
            };
            start(PythonNode { builder, ..node }).await
        };
        let node = with_pipelines_and_services(with_refusals(node));
        Box::pin(args.workflows.start(node, start)).await.map_err(missing::fault_with_remedy)
    })
}

/// `mobula python` has no pipelines and services, unless it is the node of a script.
pub(crate) fn python(args: &PythonNodeArgs) -> Result<String, Box<dyn Error>> {
    args.python.run(async |node| {
        let node = with_refusals(node);
        let node = if node.is_driver { with_pipelines_and_services(node) } else { node };
        Box::pin(args.workflows.start(node, start)).await.map_err(missing::fault_with_remedy)
    })
}

fn with_refusals(node: PythonNode) -> PythonNode {
    PythonNode { tasks: missing::refuse_requests(node.tasks), ..node }
}

#[cfg_attr(not(any(feature = "pipelines", feature = "serve")), expect(unused_mut))]
fn with_pipelines_and_services(mut node: PythonNode) -> PythonNode {
    #[cfg(feature = "pipelines")]
    {
        use mobula::data::{Pipelines, command};
        node.tasks = node.tasks.on_request("pipelines", command::answer_driver);
        node.builder = node.builder.with(Pipelines::default());
        if node.interpreter.is_some() {
            node.builder = command::host_stages(node.builder);
        }
    }
    #[cfg(feature = "serve")]
    {
        use mobula::serve::{Serving, command};
        node.tasks = node.tasks.on_request("services", command::answer_driver);
        node.builder = command::add_keeper(node.builder.with(Serving::default()));
        if node.interpreter.is_some() {
            node.builder = command::host_replicas(node.builder);
        }
    }
    node
}

#[cfg(feature = "operate")]
async fn start(node: PythonNode) -> Result<Node, Fault> {
    use mobula::node::NodeConfig;
    use mobula::operate::{Dashboard, command};

    let tasks = node.tasks.on_request("dashboard", |request| async move {
        let url = request.node.extension::<Dashboard>().and_then(|dashboard| dashboard.url());
        Ok(serde_json::json!(url).to_string())
    });
    let tasks = tasks.on_request("declared actors", |request| async move {
        Ok(command::declared_actors(&request.node))
    });
    let builder = node.builder.tasks(tasks);
    Ok(if !node.is_driver {
        command::start_member(builder, node.config).await?
    } else if node.has_cluster || node.has_log || NodeConfig::variable("MOBULA_DASHBOARD").is_some()
    {
        command::start_driver(builder.config(node.config)).await?
    } else {
        command::start_private(builder.config(node.config)).await?
    })
}

#[cfg(not(feature = "operate"))]
async fn start(node: PythonNode) -> Result<Node, Fault> {
    Ok(node.builder.tasks(node.tasks).config(node.config).start().await?)
}
