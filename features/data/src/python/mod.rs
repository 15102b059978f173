//! Runs a job that `python/mobula/data.py` describes: on the node of its script, whose cluster runs the
//! stages, or as the subcommand `mobula pipeline` on a node of its own.

mod described;
mod pipe;
mod query;

use std::error::Error;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use arrow::array::RecordBatch;
use mobula_actors::Fault;
use mobula_actors::carrier::BoxFuture;
use mobula_decisions::placement::Device;
use mobula_environments::{DriverRequest, MemoryGuard, PythonCode, host_module};
use mobula_node::{Node, NodeBuilder, NodeConfig};
use mobula_resources::process::{offered_gpus, warn_of_missing_gpus};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::{oneshot, watch};
use tracing::Level;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::prelude::*;

use self::described::{Described, STAGE, STAGE_MODULE, Site, StageMsg};
use self::pipe::Pipe;
use crate::output::Layout;
use crate::{DataError, Job, Pipeline};

const JOIN_TIMEOUT: Duration = Duration::from_secs(5);
/// Stages share a GPU by its compute, so its memory is only nominal.
const NOMINAL_VRAM_BYTES: u64 = 1 << 30;

/// Reads a job as one line of JSON from standard input, and returns its report or error as JSON. The
/// job is stopped when standard input is closed.
///
/// # Errors
/// Fails if standard input cannot be read or no runtime can be started.
pub fn pipeline() -> Result<String, Box<dyn Error>> {
    let mut line = String::new();
    io::stdin().read_line(&mut line)?;
    // What stages print arrives as events of their processes.
    let targets = Targets::new()
        .with_target("mobula::data", Level::WARN)
        .with_target("mobula::device", Level::WARN)
        .with_target("mobula::process", Level::INFO);
    let lines = tracing_subscriber::fmt::layer()
        .with_writer(io::stderr)
        .with_ansi(false)
        .log_internal_errors(false);
    tracing_subscriber::registry().with(lines).with(targets).try_init()?;
    Ok(answer(tokio::runtime::Runtime::new()?.block_on(run(&line))) + "\n")
}

/// Lets members with the right to send code run the stages of their pipelines on this node.
///
/// Internals: no promise of stability.
#[doc(hidden)]
pub fn host_stages(builder: NodeBuilder) -> NodeBuilder {
    host_module::<StageMsg>(builder, STAGE, STAGE_MODULE)
}

/// Runs the job of a script on its node, and returns the report or error as JSON.
///
/// Internals: no promise of stability.
#[doc(hidden)]
// Boxed, so that it is compiled only in this crate.
#[inline(never)]
pub fn answer_driver(request: DriverRequest) -> BoxFuture<'static, Result<String, Fault>> {
    Box::pin(async move {
        Ok(answer(Request::parse(&request.json)?.perform(&request.node, &request.code).await))
    })
}

fn answer(result: Result<Value, Fault>) -> String {
    result.unwrap_or_else(|error| json!({ "error": error })).to_string()
}

async fn run(line: &str) -> Result<Value, Fault> {
    let request = Request::parse(line.as_bytes())?;
    let node = request.node.builder()?.start().await?;
    let _guard = MemoryGuard::start(&node)?;
    if !request.node.address.is_empty() {
        tokio::spawn(warn_if_alone(node.clone()));
    }
    let (sender, closed) = oneshot::channel();
    std::thread::spawn(move || sender.send(io::copy(&mut io::stdin(), &mut io::sink())));
    let result = tokio::select! {
        result = request.perform(&node, &[]) => result,
        _ = closed => Err(DataError::Stopped.into()),
    };
    node.stop().await;
    result
}

async fn warn_if_alone(node: Node) {
    if !node.until(JOIN_TIMEOUT, |members| members.len() > 1).await {
        tracing::warn!(
            target: "mobula::data",
            "no other node shares this job yet: check `address`, and give each script its own key"
        );
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Request {
    pipeline: Option<Described>,
    #[serde(default)]
    action: Action,
    /// The named pipe for rows or progress.
    pipe: Option<PathBuf>,
    #[serde(default)]
    folder: PathBuf,
    #[serde(default)]
    layout: Layout,
    memory: u64,
    bad_rows_max: Option<f64>,
    piece_rows: Option<u64>,
    #[serde(default)]
    overwrite: bool,
    #[serde(default)]
    mix_versions: bool,
    #[serde(default)]
    append: bool,
    #[serde(default)]
    retry_bad: bool,
    node: NodeOptions,
    /// The working directory and the script's variables for all clouds, which its node may not share.
    directory: Option<PathBuf>,
    #[serde(default)]
    #[cfg_attr(not(feature = "s3"), expect(dead_code))]
    aws: Vec<(String, String)>,
}

#[derive(Clone, Copy, Default, Deserialize)]
#[serde(deny_unknown_fields)]
enum Action {
    #[default]
    Write,
    Schema,
    Count,
    Head(u64),
    /// `start` is the number of rows that the script has already had.
    Rows {
        batch_rows: Option<usize>,
        start: u64,
    },
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NodeOptions {
    gpus: u8,
    /// Whether a stage needs a GPU.
    #[serde(default)]
    needs_gpus: bool,
    address: Vec<String>,
    listen: Option<String>,
    key: Option<PathBuf>,
    certificate: Option<PathBuf>,
}

impl Request {
    fn parse(json: &[u8]) -> Result<Self, Fault> {
        serde_json::from_slice(json).map_err(|cause| {
            Fault::new(format!("invalid pipeline: {cause}; check its arguments, and that `mobula` has the feature `full`"))
        })
    }

    async fn perform(mut self, node: &Node, code: &[PythonCode]) -> Result<Value, Fault> {
        let pipeline = self.take_pipeline(node, code)?;
        let Some(pipe) = self.pipe.as_deref().map(Pipe::open).transpose()? else {
            return match self.action {
                Action::Count => Ok(json!({ "count": pipeline.count(node).await? })),
                _ => write(self.job(pipeline), node).await,
            };
        };
        tokio::select! {
            result = self.send(pipeline, &pipe, node) => result,
            () = pipe.closed() => Err(DataError::Stopped.into()),
        }
    }

    async fn send(&self, pipeline: Pipeline, pipe: &Pipe, node: &Node) -> Result<Value, Fault> {
        match self.action {
            Action::Write => {
                let (sender, mut latest) = watch::channel(None);
                let job =
                    self.job(pipeline.on_progress(move |it| drop(sender.send(Some(it.clone())))));
                let show = async {
                    while latest.changed().await.is_ok() {
                        let Some(progress) = latest.borrow_and_update().clone() else { continue };
                        // A script that has stopped reading also stops the job.
                        let _ = pipe.send_progress(&progress).await;
                    }
                };
                return tokio::join!(write(job, node), show).0;
            }
            Action::Count => return Ok(json!({ "count": pipeline.count(node).await? })),
            Action::Schema => {
                pipe.send_rows(&RecordBatch::new_empty(pipeline.schema(node).await?)).await?
            }
            Action::Head(rows) => pipe.forward(pipeline.limit_output(rows).stream(node)).await?,
            Action::Rows { batch_rows, start } => {
                let rest = match self.bad_rows_max {
                    _ if start == 0 => pipeline,
                    // The position counts the good rows only.
                    Some(share) if share > 0.0 => pipeline.skip_output(start),
                    _ => pipeline.skip(start),
                };
                pipe.forward(
                    batch_rows
                        .map_or_else(|| rest.stream(node), |rows| rest.stream_batches(rows, node)),
                )
                .await?;
            }
        }
        Ok(json!({}))
    }

    fn take_pipeline(&mut self, node: &Node, code: &[PythonCode]) -> Result<Pipeline, Fault> {
        let described =
            self.pipeline.take().ok_or_else(|| Fault::new("the request has no pipeline"))?;
        let job = self.folder.file_name().and_then(|name| name.to_str());
        let pipeline =
            described.build(&Site { node, code, job })?.sample_types().memory(self.memory);
        let pipeline = self.piece_rows.into_iter().fold(pipeline, Pipeline::piece_rows);
        let pipeline = self.directory.take().into_iter().fold(pipeline, Pipeline::in_directory);
        #[cfg(feature = "s3")]
        let pipeline =
            (self.aws.iter().filter(|(name, _)| crate::storage::clouds::is_option(name)))
                .fold(pipeline, |pipeline, (name, value)| pipeline.s3_option(name, value));
        Ok(self.bad_rows_max.into_iter().fold(pipeline, Pipeline::bad_rows_max))
    }

    fn job(&self, pipeline: Pipeline) -> Job {
        let job = pipeline.write(&self.folder, self.layout.clone());
        let job = if self.overwrite { job.overwrite() } else { job };
        let job = if self.mix_versions { job.mix_versions() } else { job };
        let job = if self.append { job.append() } else { job };
        if self.retry_bad { job.retry_bad() } else { job }
    }
}

async fn write(job: Job, node: &Node) -> Result<Value, Fault> {
    let report = job.run(node).await?;
    Ok(json!({ "text": report.to_string(), "report": report }))
}

impl NodeOptions {
    fn builder(&self) -> Result<NodeBuilder, Fault> {
        let mut config = NodeConfig::default();
        (config.join, config.listen) = (self.address.clone(), self.listen.clone());
        (config.key_file, config.certificate_file) = (self.key.clone(), self.certificate.clone());
        let gpus = (0..self.gpu_count()?).map(|_| Device::whole(NOMINAL_VRAM_BYTES));
        Ok(gpus.fold(Node::builder().config(config), NodeBuilder::device))
    }

    /// Asking the driver takes time, so only a pipeline that needs GPUs detects them.
    fn gpu_count(&self) -> Result<usize, Fault> {
        if self.gpus > 0 {
            warn_of_missing_gpus(self.gpus.into());
        }
        if self.gpus > 0 || !self.needs_gpus {
            return Ok(self.gpus.into());
        }
        let cause = match offered_gpus() {
            Ok(gpus) if !gpus.is_empty() => return Ok(gpus.len()),
            Ok(_) => String::new(),
            Err(cause) => format!(" (the NVIDIA driver has failed: {cause})"),
        };
        Err(Fault::new(format!(
            "a stage needs a GPU, but none was detected{cause}: run `mobula check --gpus`, or pass the \
             number on this host, as in `write_parquet(gpus=1)`"
        )))
    }
}
