//! The subcommand `mobula pipeline`, which runs a job that `python/mobula/data.py` describes.

use std::error::Error;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use std::{env, io};

use mobula_actors::demand::Demand;
use mobula_actors::{Fault, Reply, protocol};
use mobula_decisions::placement::Device;
use mobula_node::{Node, NodeBuilder};
use mobula_resources::process::Program;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::sync::oneshot;
use tracing::Level;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::prelude::*;

use crate::source::Format;
use crate::source::query::{Engine, InPython};
use crate::{Batch, DataError, Pipeline, Report};

/// The constructor of a stage may download a model.
const START_TIMEOUT: Duration = Duration::from_secs(30 * 60);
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
        .with_target("mobula::process", Level::INFO);
    let lines = tracing_subscriber::fmt::layer()
        .with_writer(io::stderr)
        .with_ansi(false)
        .log_internal_errors(false);
    tracing_subscriber::registry().with(lines).with(targets).try_init()?;
    let answer = match tokio::runtime::Runtime::new()?.block_on(run(&line)) {
        Ok(report) => json!({ "text": report.to_string(), "report": report }),
        Err(error) => json!({ "error": error }),
    };
    Ok(format!("{answer}\n"))
}

async fn run(line: &str) -> Result<Report, Fault> {
    let request: Request = serde_json::from_str(line).map_err(|cause| {
        Fault::new(format!("invalid pipeline: {cause}; check its arguments, and that `mobula` has the feature `full`"))
    })?;
    let node = request.node.builder().start().await?;
    if !request.node.address.is_empty() {
        tokio::spawn(warn_if_alone(node.clone()));
    }
    let (sender, closed) = oneshot::channel();
    std::thread::spawn(move || sender.send(io::copy(&mut io::stdin(), &mut io::sink())));
    let pipeline = request
        .pipeline
        .build(&node)?
        .sample_types()
        .memory(request.memory)
        .bad_rows_max(request.bad_rows_max);
    let job = request
        .piece_rows
        .into_iter()
        .fold(pipeline, Pipeline::piece_rows)
        .write_parquet(request.folder);
    let result = tokio::select! {
        result = job.run(&node) => result,
        _ = closed => Err(DataError::Stopped),
    };
    node.stop().await;
    Ok(result?)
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
struct Request {
    pipeline: Described,
    folder: PathBuf,
    memory: u64,
    bad_rows_max: f64,
    piece_rows: Option<u64>,
    node: NodeOptions,
}

#[derive(Deserialize)]
struct NodeOptions {
    gpus: u8,
    address: Vec<String>,
    listen: Option<String>,
    key: Option<PathBuf>,
    certificate: Option<PathBuf>,
}

#[derive(Deserialize)]
struct Described {
    source: Source,
    stages: Vec<Stage>,
}

#[derive(Deserialize)]
enum Source {
    Files {
        format: Format,
        path: PathBuf,
        keep_text: Vec<String>,
    },
    Sql {
        query: String,
        tables: Vec<(String, Described)>,
        /// A Python that has the package `datafusion`.
        interpreter: Option<PathBuf>,
    },
}

#[derive(Deserialize)]
enum Stage {
    Python(PythonStage),
    #[cfg(feature = "images")]
    Resize(u32, u32),
}

#[derive(Deserialize)]
struct PythonStage {
    name: String,
    interpreter: PathBuf,
    /// The file with the pickled code.
    code: String,
    replicas: (usize, Option<usize>),
    rows: usize,
    gpus: f32,
    timeout_ms: u64,
}

#[derive(Serialize, Deserialize)]
enum StageMsg {
    Apply(Batch, Reply<Batch>),
}
protocol!(StageMsg = "mobula.data.python/1");

impl NodeOptions {
    fn builder(&self) -> NodeBuilder {
        let mut node = Node::builder().join(&self.address);
        node = (0..self.gpus)
            .map(|_| Device::whole(NOMINAL_VRAM_BYTES))
            .fold(node, NodeBuilder::device);
        node = self.listen.iter().fold(node, NodeBuilder::listen);
        node = self.key.iter().fold(node, NodeBuilder::identity);
        self.certificate.iter().fold(node, NodeBuilder::certificate)
    }
}

impl Described {
    fn build(self, node: &Node) -> Result<Pipeline, Fault> {
        let source = match self.source {
            Source::Files { format, path, keep_text } => {
                keep_text.into_iter().fold(Pipeline::read(format, path), Pipeline::keep_text)
            }
            Source::Sql { query, tables, interpreter } => {
                let build = |(name, table): (String, Self)| Ok((name, table.build(node)?));
                let tables = tables.into_iter().map(build).collect::<Result<_, Fault>>()?;
                Pipeline::query(&query, tables, query_engine(node, interpreter)?)
            }
        };
        Ok(self.stages.into_iter().fold(source, |pipeline, stage| match stage {
            Stage::Python(stage) => stage.append_to(pipeline),
            #[cfg(feature = "images")]
            Stage::Resize(width, height) => pipeline
                .map(move |images| images.resized(width, height))
                .named(format!("resize to {width} x {height}")),
        }))
    }
}

impl PythonStage {
    fn append_to(self, pipeline: Pipeline) -> Pipeline {
        let cores = crate::control::cores();
        let replicas = self.replicas.0..=self.replicas.1.unwrap_or(cores);
        let threads = (cores / replicas.end().max(&1)).max(1);
        // The code gets the environment of its script, except that placement chooses its GPU.
        let inherited =
            env::vars_os().filter(|it| self.gpus == 0.0 || it.0 != "CUDA_VISIBLE_DEVICES");
        let python = python_module(self.interpreter, "mobula.data_stage")
            .env("OMP_NUM_THREADS", threads.to_string());
        let python = inherited.fold(python, |python, (name, value)| python.env(name, value));
        let demand =
            if self.gpus > 0.0 { Demand::gpu(self.gpus).vram(1) } else { Demand::default() };
        let spec = python.spec::<StageMsg, _>(self.code).needs(demand).start_within(START_TIMEOUT);
        pipeline
            .ask(replicas, spec, StageMsg::Apply)
            .named(self.name)
            .rows(self.rows)
            .timeout(Duration::from_millis(self.timeout_ms))
    }
}

/// Prefers the DataFusion of Python, so that a script gets the same one with every build of this program.
fn query_engine(node: &Node, interpreter: Option<PathBuf>) -> Result<Arc<dyn Engine>, Fault> {
    let Some(interpreter) = interpreter else {
        #[cfg(feature = "sql")]
        return Ok(Arc::new(crate::source::query::Embedded));
        #[cfg(not(feature = "sql"))]
        return Err(Fault::new("queries need DataFusion: run `pip install datafusion`"));
    };
    let python = python_module(interpreter, "mobula.data_query");
    let program = env::vars_os().fold(python, |python, (name, value)| python.env(name, value));
    Ok(Arc::new(InPython { node: node.clone(), program }))
}

fn python_module(interpreter: PathBuf, module: &str) -> Program {
    Program::new(interpreter).args(["-u", "-m", module]).env("PYTHONSAFEPATH", "1")
}
