//! The description of a pipeline that `python/mobula/data.py` sends.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use arrow::datatypes::SchemaRef;
use mobula_actors::demand::{Demand, Within};
use mobula_actors::{Fault, Reply, protocol};
use mobula_environments::{Launch, PythonCode, Work};
use mobula_node::{Node, Standing};
use mobula_resources::process::Process;
use serde::{Deserialize, Serialize};

use super::query::{InPython, Scanning};
use crate::limits::{REPLICAS_MAX, START_TIMEOUT};
use crate::source::Format;
use crate::source::query::{Engine, Form};
use crate::stage::RowCount;
use crate::transfer::from_ipc;
use crate::{Batch, Pipeline};

pub(super) const STAGE: &str = "mobula.code.stage";
pub(super) const STAGE_MODULE: &str = "mobula._data.stage";

/// What the parts of a description need to become a pipeline.
pub(super) struct Site<'a> {
    pub(super) node: &'a Node,
    /// The code of the stages, if they run in the cluster.
    pub(super) code: &'a [PythonCode],
    /// The name of the output folder, if there is one. The output of the stages is logged under it too.
    pub(super) job: Option<&'a str>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Described {
    source: Source,
    stages: Vec<Stage>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
enum Source {
    Files {
        format: Format,
        path: PathBuf,
        /// The other paths of a list.
        #[serde(default)]
        also: Vec<PathBuf>,
        keep_text: Vec<String>,
        #[serde(default)]
        options: Box<TextOptions>,
    },
    /// A file with an Arrow stream.
    Arrow(PathBuf),
    Union(Vec<Described>),
    /// A table of Delta Lake, Iceberg or Lance, which `python/mobula/_data/lakes` reads.
    Snapshot {
        name: PathBuf,
        /// Names its version too.
        description: String,
        interpreter: PathBuf,
        /// The file with the pickled reader.
        code: String,
    },
    Query {
        form: Form,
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
    Columns(Vec<String>),
    Limit(u64),
    Skip(u64),
    Shuffle(u64),
    /// The index, the count, and whether the shards are equal.
    Shard(u64, u64, bool),
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct TextOptions {
    separator: Option<char>,
    /// Empty for none.
    quote: Option<String>,
    header: Option<bool>,
    names: Option<Vec<String>>,
    skip_lines: Option<u64>,
    decimal: Option<char>,
    missing: Option<Vec<String>>,
    encoding: Option<String>,
    trim: Option<bool>,
    /// A file with an Arrow stream that has the columns whose types are stated.
    types: Option<PathBuf>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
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
    #[serde(default)]
    priority: i32,
    #[serde(default)]
    within: Option<Within>,
    timeout_ms: u64,
    #[serde(default)]
    retries: u32,
    row_count: RowCount,
}

#[derive(Serialize, Deserialize)]
pub(super) enum StageMsg {
    Apply(Batch, Reply<Batch>),
}
protocol!(StageMsg = "mobula.data.python/1", cold);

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

impl Described {
    pub(super) fn build(self, site: &Site<'_>) -> Result<Pipeline, Fault> {
        let source = match self.source {
            Source::Files { format, path, also, keep_text, options } => keep_text
                .into_iter()
                .fold(options.apply(Pipeline::read(format, path).also(also))?, Pipeline::keep_text),
            Source::Arrow(file) => Pipeline::batches([from_ipc(fs::read(file)?.into())?]),
            Source::Union(all) => {
                let all =
                    all.into_iter().map(|it| it.build(site)).collect::<Result<Vec<_>, _>>()?;
                all.into_iter()
                    .reduce(Pipeline::union)
                    .ok_or_else(|| Fault::new("a union is empty"))?
            }
            Source::Snapshot { name, description, interpreter, code } => {
                let launch = Launch::new(&interpreter, "mobula._data.scan", Work::Stage, "read");
                let process =
                    InPython { node: site.node.clone(), program: launch.arg(&code).program() };
                let engine = Arc::new(Scanning { name, process });
                Pipeline::query(Form::Snapshot(description), Vec::new(), engine)
            }
            Source::Query { form, tables, interpreter } => {
                let build = |(name, table): (String, Self)| Ok((name, table.build(site)?));
                let tables = tables.into_iter().map(build).collect::<Result<_, Fault>>()?;
                Pipeline::query(form, tables, query_engine(site.node, interpreter)?)
            }
        };
        Ok(self.stages.into_iter().fold(source, |pipeline, stage| match stage {
            Stage::Python(stage) => stage.append_to(pipeline, site),
            #[cfg(feature = "images")]
            Stage::Resize(width, height) => pipeline
                .map(move |images| images.resized(width, height))
                .named(format!("resize to {width} x {height}"))
                .returning(RowCount::Same)
                .version(1),
            Stage::Columns(names) => pipeline.columns(names),
            Stage::Limit(rows) => pipeline.limit(rows),
            Stage::Skip(rows) => pipeline.skip(rows),
            Stage::Shuffle(seed) => pipeline.shuffle(seed),
            Stage::Shard(index, count, false) => pipeline.shard(index, count),
            Stage::Shard(index, count, true) => pipeline.equal_shard(index, count),
        }))
    }
}

impl TextOptions {
    fn apply(self, pipeline: Pipeline) -> Result<Pipeline, Fault> {
        let pipeline = self.separator.into_iter().fold(pipeline, Pipeline::separator);
        let pipeline =
            self.quote.map(|it| it.chars().next()).into_iter().fold(pipeline, Pipeline::quote);
        let pipeline = self.header.into_iter().fold(pipeline, Pipeline::header);
        let pipeline = self.names.into_iter().fold(pipeline, Pipeline::names);
        let pipeline = self.skip_lines.into_iter().fold(pipeline, Pipeline::skip_lines);
        let pipeline = self.decimal.into_iter().fold(pipeline, Pipeline::decimal);
        let pipeline = self.missing.into_iter().fold(pipeline, Pipeline::missing);
        let pipeline = self.encoding.as_deref().into_iter().fold(pipeline, Pipeline::encoding);
        let pipeline = self.trim.into_iter().fold(pipeline, Pipeline::trim);
        let types = self.types.as_deref().map(schema_in).transpose()?;
        let fields = types.iter().flat_map(|schema| schema.fields());
        Ok(fields
            .fold(pipeline, |all, field| all.column_type(field.name(), field.data_type().clone())))
    }
}

fn schema_in(file: &Path) -> Result<SchemaRef, Fault> {
    Ok(from_ipc(fs::read(file)?.into())?.schema())
}

impl PythonStage {
    fn append_to(self, pipeline: Pipeline, site: &Site<'_>) -> Pipeline {
        let code = self.sent.and_then(|position| site.code.get(position));
        let local = crate::control::cores();
        let (cores, cores_of_node) = code.map_or((local, local), |_| site.cluster_cores());
        let replicas = self.replicas.0..=self.replicas.1.unwrap_or_else(|| cores.min(REPLICAS_MAX));
        let threads = (cores / replicas.end().max(&1)).min(cores_of_node).max(1);
        let demand = Demand::gpu_share(self.gpus).priority(self.priority);
        let demand = self.within.into_iter().fold(demand, Demand::within);
        let owner =
            site.job.map_or_else(|| self.name.clone(), |job| format!("{job}/{}", self.name));
        let pipeline = match code {
            Some(code) => {
                let code = PythonCode { threads: Some(threads as u32), ..code.clone() };
                let spec = Process::<StageMsg, _>::hosted(STAGE, code.of_stage(&owner)).anywhere();
                pipeline.ask(
                    replicas,
                    spec.needs(demand).start_timeout(START_TIMEOUT),
                    StageMsg::Apply,
                )
            }
            // The node may share its job with other nodes, which must not get to run code on it. So it
            // does not host the kind.
            None => {
                let launch = Launch::new(&self.interpreter, STAGE_MODULE, Work::Stage, owner);
                let spec =
                    launch.arg(&self.code).threads(threads).program().spec::<StageMsg, _>(());
                pipeline.ask(
                    replicas,
                    spec.needs(demand).start_timeout(START_TIMEOUT),
                    StageMsg::Apply,
                )
            }
        };
        pipeline
            .returning(self.row_count)
            .retries(self.retries)
            .named(self.name)
            .having(format!("the code and the arguments {}", self.version))
            .rows(self.rows)
            .timeout(Duration::from_millis(self.timeout_ms))
    }
}

/// Prefers the DataFusion of Python, so that a script gets the same engine with every build of this program.
fn query_engine(node: &Node, interpreter: Option<PathBuf>) -> Result<Arc<dyn Engine>, Fault> {
    let Some(interpreter) = interpreter else {
        #[cfg(feature = "sql")]
        return Ok(Arc::new(crate::source::query::Embedded));
        #[cfg(not(feature = "sql"))]
        return Err(Fault::new("queries need DataFusion: run `pip install datafusion`"));
    };
    let program = Launch::new(&interpreter, "mobula._data.query", Work::Stage, "query").program();
    Ok(Arc::new(InPython { node: node.clone(), program }))
}
