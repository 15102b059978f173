//! Runs a job that `python/mobula/data.py` describes: on the node of its script, whose cluster runs the
//! stages, or as the subcommand `mobula pipeline` on a node of its own.

use std::error::Error;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use std::{env, io};

use mobula_actors::demand::Demand;
use mobula_actors::{Fault, Reply, protocol};
use mobula_decisions::placement::Device;
use mobula_environments::{DriverRequest, PythonCode, host_module};
use mobula_node::{Node, NodeBuilder, NodeConfig, Standing};
use mobula_resources::process::{Process, Program};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::sync::oneshot;
use tracing::Level;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::prelude::*;

use crate::limits::{REPLICAS_MAX, START_TIMEOUT};
use crate::source::Format;
use crate::source::query::{Engine, InPython};
use crate::{Batch, DataError, Job, Pipeline, Report};

const STAGE: &str = "mobula.code.stage";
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
    Ok(answer(tokio::runtime::Runtime::new()?.block_on(run(&line))) + "\n")
}

/// Lets members with the right to send code run the stages of their pipelines on this node.
///
/// Internals: no promise of stability.
#[doc(hidden)]
pub fn host_stages(builder: NodeBuilder) -> NodeBuilder {
    host_module::<StageMsg>(builder, STAGE, "mobula._data.stage")
}

/// Runs the job of a script on its node, and returns the report or error as JSON.
///
/// Internals: no promise of stability.
#[doc(hidden)]
pub async fn answer_driver(request: DriverRequest) -> Result<String, Fault> {
    let job = Request::parse(&request.json)?.job(&request.node, &request.code)?;
    Ok(answer(job.run(&request.node).await.map_err(Fault::from)))
}

fn answer(result: Result<Report, Fault>) -> String {
    match result {
        Ok(report) => json!({ "text": report.to_string(), "report": report }).to_string(),
        Err(error) => json!({ "error": error }).to_string(),
    }
}

async fn run(line: &str) -> Result<Report, Fault> {
    let request = Request::parse(line.as_bytes())?;
    let node = request.node.builder().start().await?;
    if !request.node.address.is_empty() {
        tokio::spawn(warn_if_alone(node.clone()));
    }
    let (sender, closed) = oneshot::channel();
    std::thread::spawn(move || sender.send(io::copy(&mut io::stdin(), &mut io::sink())));
    let job = request.job(&node, &[])?;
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
    #[serde(default)]
    overwrite: bool,
    #[serde(default)]
    mix_versions: bool,
    node: NodeOptions,
    /// The working directory and the `AWS_` variables of the script, which its node may not share.
    directory: Option<PathBuf>,
    #[serde(default)]
    #[cfg_attr(not(feature = "s3"), expect(dead_code))]
    aws: Vec<(String, String)>,
}

/// What the parts of a description need to become a pipeline.
struct Site<'a> {
    node: &'a Node,
    /// The code of the stages, if they run in the cluster.
    code: &'a [PythonCode],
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
    /// A digest of its code and its arguments.
    #[serde(default)]
    version: String,
    interpreter: PathBuf,
    /// The file with the pickled code, unless it was sent with the request at the position `sent`.
    code: String,
    sent: Option<usize>,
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

impl Request {
    fn parse(json: &[u8]) -> Result<Self, Fault> {
        serde_json::from_slice(json).map_err(|cause| {
            Fault::new(format!("invalid pipeline: {cause}; check its arguments, and that `mobula` has the feature `full`"))
        })
    }

    fn job(self, node: &Node, code: &[PythonCode]) -> Result<Job, Fault> {
        let site = Site { node, code };
        let pipeline = self.pipeline.build(&site)?.sample_types().memory(self.memory);
        let pipeline = self.piece_rows.into_iter().fold(pipeline, Pipeline::piece_rows);
        let pipeline = self.directory.into_iter().fold(pipeline, Pipeline::in_directory);
        #[cfg(feature = "s3")]
        let pipeline =
            (self.aws.into_iter().filter(|(name, _)| crate::storage::s3::is_option(name)))
                .fold(pipeline, |pipeline, (name, value)| pipeline.s3_option(name, value));
        let job = pipeline.bad_rows_max(self.bad_rows_max).write_parquet(self.folder);
        let job = if self.overwrite { job.overwrite() } else { job };
        Ok(if self.mix_versions { job.mix_versions() } else { job })
    }
}

impl Site<'_> {
    /// Returns the cores of the nodes that run stages: of all together, and of the smallest one.
    fn cluster_cores(&self) -> (usize, usize) {
        let mut hosts = self.node.members();
        hosts.retain(|it| {
            it.standing == Standing::Alive && it.kinds.iter().any(|kind| kind == STAGE)
        });
        let cores = || hosts.iter().map(|host| host.cpu_milli.0.div_ceil(1_000) as usize);
        (cores().sum::<usize>().max(1), cores().min().unwrap_or(1))
    }
}

impl NodeOptions {
    fn builder(&self) -> NodeBuilder {
        let mut config = NodeConfig::default();
        (config.join, config.listen) = (self.address.clone(), self.listen.clone());
        (config.key_file, config.certificate_file) = (self.key.clone(), self.certificate.clone());
        let gpus = (0..self.gpus).map(|_| Device::whole(NOMINAL_VRAM_BYTES));
        gpus.fold(Node::builder().config(config), NodeBuilder::device)
    }
}

impl Described {
    fn build(self, site: &Site<'_>) -> Result<Pipeline, Fault> {
        let source = match self.source {
            Source::Files { format, path, keep_text } => {
                keep_text.into_iter().fold(Pipeline::read(format, path), Pipeline::keep_text)
            }
            Source::Sql { query, tables, interpreter } => {
                let build = |(name, table): (String, Self)| Ok((name, table.build(site)?));
                let tables = tables.into_iter().map(build).collect::<Result<_, Fault>>()?;
                Pipeline::query(&query, tables, query_engine(site.node, interpreter)?)
            }
        };
        Ok(self.stages.into_iter().fold(source, |pipeline, stage| match stage {
            Stage::Python(stage) => stage.append_to(pipeline, site),
            #[cfg(feature = "images")]
            Stage::Resize(width, height) => pipeline
                .map(move |images| images.resized(width, height))
                .named(format!("resize to {width} x {height}"))
                .version(1),
        }))
    }
}

impl PythonStage {
    fn append_to(self, pipeline: Pipeline, site: &Site<'_>) -> Pipeline {
        let code = self.sent.and_then(|position| site.code.get(position));
        let local = crate::control::cores();
        let (cores, cores_of_node) = code.map_or((local, local), |_| site.cluster_cores());
        let replicas = self.replicas.0..=self.replicas.1.unwrap_or_else(|| cores.min(REPLICAS_MAX));
        let threads = (cores / replicas.end().max(&1)).min(cores_of_node).max(1);
        let demand = Demand::gpu_share(self.gpus);
        let pipeline = match code {
            Some(code) => {
                let code = PythonCode { threads: Some(threads as u32), ..code.clone() };
                let spec = Process::<StageMsg, _>::hosted(STAGE, code).anywhere();
                pipeline.ask(
                    replicas,
                    spec.needs(demand).start_timeout(START_TIMEOUT),
                    StageMsg::Apply,
                )
            }
            None => {
                let spec = self.local_program(threads).spec::<StageMsg, _>(self.code);
                pipeline.ask(
                    replicas,
                    spec.needs(demand).start_timeout(START_TIMEOUT),
                    StageMsg::Apply,
                )
            }
        };
        pipeline
            .named(self.name)
            .having(format!("the code and the arguments {}", self.version))
            .rows(self.rows)
            .timeout(Duration::from_millis(self.timeout_ms))
    }

    /// The code gets the environment of its script, except that placement chooses its GPU.
    fn local_program(&self, threads: usize) -> Program {
        let inherited =
            env::vars_os().filter(|it| self.gpus == 0.0 || it.0 != "CUDA_VISIBLE_DEVICES");
        let python = python_module(self.interpreter.clone(), "mobula._data.stage")
            .env("OMP_NUM_THREADS", threads.to_string());
        inherited.fold(python, |python, (name, value)| python.env(name, value))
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
    let python = python_module(interpreter, "mobula._data.query");
    let program = env::vars_os().fold(python, |python, (name, value)| python.env(name, value));
    Ok(Arc::new(InPython { node: node.clone(), program }))
}

fn python_module(interpreter: PathBuf, module: &str) -> Program {
    Program::new(interpreter).args(["-u", "-m", module]).env("PYTHONSAFEPATH", "1")
}
