//! DataFusion from its Python package, as an actor in a child process (`python/mobula/_data/query.py`).
//!
//! The wheel of Mobula uses it, because compiling DataFusion takes as long as all the rest. The process
//! opens no table. It asks for rows, so they are read exactly as in any other pipeline.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::path::PathBuf;
use std::sync::Arc;

use arrow::array::RecordBatch;
use mobula_actors::limits::DEADLINE_MAX;
use mobula_actors::{Reply, protocol};
use mobula_environments::ActorProcess;
use mobula_node::Node;
use mobula_platform::files::{PrivateFolder, private_folder};
use mobula_resources::process::Program;
use serde::{Deserialize, Serialize};

use crate::batch::Batch;
use crate::columns::indexes_of;
use crate::control::Control;
use crate::error::{DataError, Result};
use crate::source::query::engine::{Engine, Failure, Planner};
use crate::source::query::failed;
use crate::source::query::statement::{Attempt, Statement};
use crate::source::{Chunk, Source, read_all};

#[derive(Debug)]
pub(crate) struct InPython {
    pub(crate) node: Node,
    pub(crate) program: Program,
}

/// A process that reads a table with the package of its makers (`python/mobula/_data/scan.py`). It answers
/// like DataFusion for a query without tables.
#[derive(Debug)]
pub(crate) struct Scanning {
    pub(crate) name: PathBuf,
    pub(crate) process: InPython,
}

#[derive(Serialize, Deserialize)]
enum QueryMsg {
    /// Answered with the columns of the result, as a batch without rows.
    Plan(Request, Reply<Event>),
    Run(Request, Reply<Event>),
    /// Asks for the next event. After a `Read`, it brings the rows, or nothing at the end of the table.
    Resume(Option<Batch>, Reply<Event>),
}
protocol!(QueryMsg = "mobula.data.query/1", cold);

#[derive(Serialize, Deserialize)]
struct Request {
    text: String,
    tables: Vec<QueryTable>,
    settings: BTreeMap<String, String>,
    pool_bytes: usize,
    spill_folder: PathBuf,
}

#[derive(Serialize, Deserialize)]
struct QueryTable {
    name: String,
    rows: u64,
    /// A batch without rows.
    columns: Batch,
}

#[derive(Serialize, Deserialize)]
enum Event {
    /// Asks for the next rows of a scan. A query can scan a table several times at once.
    Read {
        scan: u32,
        table: usize,
        columns: Vec<usize>,
    },
    /// A part of the result.
    Rows(Batch),
    Done,
    OutOfMemory(String),
    Failed(String),
}

/// The process of one attempt, which is killed when this is dropped.
struct Process<'a> {
    process: ActorProcess<QueryMsg>,
    control: &'a Control,
    spills: PrivateFolder,
}

type Scan<'a> = Box<dyn Iterator<Item = Result<RecordBatch>> + 'a>;

impl Engine for InPython {
    fn planner<'a>(&'a self, control: &'a Control) -> Result<Planner<'a>, Failure> {
        let process = self.start(control)?;
        Ok(Box::new(move |statement| {
            let request = process.request(statement, Attempt::SortMergeJoins);
            match process.ask(|reply| QueryMsg::Plan(request, reply))? {
                Event::Rows(columns) => Ok(columns.arrow().map_err(failed)?.schema()),
                Event::OutOfMemory(cause) | Event::Failed(cause) => Err(Failure::Query(cause)),
                Event::Read { .. } | Event::Done => Err(failed("it has no columns").into()),
            }
        }))
    }

    fn execute(
        &self,
        statement: &Statement,
        attempt: Attempt,
        control: &Control,
        write: &mut dyn FnMut(&RecordBatch) -> Result<()>,
    ) -> Result<(), Failure> {
        let process = self.start(control)?;
        let request = process.request(statement, attempt);
        let mut event = process.ask(|reply| QueryMsg::Run(request, reply))?;
        let mut scans = BTreeMap::new();
        loop {
            let rows = match event {
                Event::Read { scan, table, columns } => {
                    let chunk_bytes = statement.batch_bytes(attempt);
                    let rows = match scans.entry(scan) {
                        Entry::Occupied(begun) => begun.into_mut(),
                        Entry::Vacant(new) => {
                            new.insert(open(statement, table, &columns, chunk_bytes)?)
                        }
                    };
                    let rows = rows.next().transpose()?;
                    if rows.is_none() {
                        // This closes its file: a recursive query scans a table in each round.
                        scans.remove(&scan);
                    }
                    rows.map(Batch::from)
                }
                Event::Rows(batch) => {
                    write(batch.arrow().map_err(failed)?)?;
                    None
                }
                Event::Done => return Ok(()),
                Event::OutOfMemory(cause) => return Err(Failure::OutOfMemory(cause)),
                Event::Failed(cause) => return Err(Failure::Query(cause)),
            };
            event = process.ask(|reply| QueryMsg::Resume(rows, reply))?;
        }
    }
}

impl Engine for Scanning {
    fn planner<'a>(&'a self, control: &'a Control) -> Result<Planner<'a>, Failure> {
        let plan = self.process.planner(control).map_err(|failure| self.unreadable(failure))?;
        Ok(Box::new(move |statement| plan(statement).map_err(|failure| self.unreadable(failure))))
    }

    fn execute(
        &self,
        statement: &Statement,
        attempt: Attempt,
        control: &Control,
        write: &mut dyn FnMut(&RecordBatch) -> Result<()>,
    ) -> Result<(), Failure> {
        self.process.execute(statement, attempt, control, write).map_err(|it| self.unreadable(it))
    }
}

impl Scanning {
    fn unreadable(&self, failure: Failure) -> Failure {
        match failure {
            Failure::OutOfMemory(cause)
            | Failure::Query(cause)
            | Failure::Job(DataError::Query(cause)) => DataError::input(&self.name, cause).into(),
            other @ Failure::Job(_) => other,
        }
    }
}

impl InPython {
    fn start<'a>(&self, control: &'a Control) -> Result<Process<'a>> {
        let spills = private_folder("mobula-query-")
            .map_err(|cause| failed(format!("{cause}; set TMPDIR to a folder for its spills")))?;
        // A sort keeps all its spilled files open. With huge pages, the allocator takes almost twice the memory.
        let program = self.program.clone().files(u64::MAX).env("MIMALLOC_ALLOW_THP", "0");
        // DataFusion forgets the folder of its request once another setting of its runtime is changed.
        let program = program.env("TMPDIR", spills.path());
        let process = control
            .block_on(ActorProcess::start(&self.node, program, ()))?
            .map_err(|cause| failed(format!("its process did not start: {cause}")))?;
        Ok(Process { process, control, spills })
    }
}

impl Process<'_> {
    fn request(&self, statement: &Statement, attempt: Attempt) -> Request {
        let table = |(name, source): &(String, Arc<dyn Source>)| QueryTable {
            name: name.clone(),
            rows: source.outline().rows(),
            columns: RecordBatch::new_empty(source.outline().schema.clone()).into(),
        };
        Request {
            text: statement.text.clone(),
            tables: statement.tables.iter().map(table).collect(),
            settings: statement.settings(attempt).map(|(name, value)| (name.into(), value)).into(),
            pool_bytes: statement.memory_bytes / 2,
            spill_folder: self.spills.path().into(),
        }
    }

    fn ask(&self, message: impl FnOnce(Reply<Event>) -> QueryMsg) -> Result<Event> {
        match self.control.block_on(self.process.actor().call(message).timeout(DEADLINE_MAX))? {
            Ok(event) => Ok(event),
            Err(error) => {
                let cause = self.control.block_on(self.process.explain(error))?;
                Err(DataError::Query(format!("its process did not answer: {cause}")))
            }
        }
    }
}

impl Drop for Process<'_> {
    fn drop(&mut self) {
        self.process.actor().kill();
    }
}

/// Starts to read some columns of a table.
fn open<'a>(
    statement: &'a Statement,
    table: usize,
    columns: &[usize],
    chunk_bytes: usize,
) -> Result<Scan<'a>> {
    let (_, source) = statement.tables.get(table).ok_or_else(|| failed("a table is unknown"))?;
    let columns = Arc::new(source.outline().schema.project(columns).map_err(failed)?);
    let reader = source.reader_of(columns.clone(), chunk_bytes);
    let select = move |chunk: Result<Chunk>| {
        let rows = chunk?.rows;
        rows.project(&indexes_of(rows.schema_ref(), &columns).map_err(failed)?).map_err(failed)
    };
    Ok(Box::new(read_all(reader, 0..source.outline().rows()).map(select)))
}
