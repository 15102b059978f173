//! The rows of a data pipeline as records.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use mobula_actors::Fault;
use mobula_data::{BadRow, DataError, Pipeline, RowRun, RowStream};
use mobula_node::Node;
use parking_lot::Mutex;

use super::parse_types;
use super::places::Places;
use super::rows::{self, Form};
use crate::{
    Fetched, Input, Locator, Outcome, Position, Reader, Record, Rest, flag, unknown_option,
};

const PIPELINE_BYTES: u64 = 128 << 20;
/// Unreadable rows are counted from here, because their place among the others depends on the batches.
const UNREADABLE: u64 = 1 << 62;

/// Parquet or CSV files. Their readers have no positions, and are meant for a [`Sorter`](crate::Sorter).
#[derive(Clone, Debug)]
pub struct TableInput {
    name: String,
    path: PathBuf,
    is_csv: bool,
    form: Form,
    pipeline: Pipeline,
}

#[derive(Default)]
struct TableReader {
    /// The pipeline with a node of its own, until it has ended.
    running: Option<(RowStream, Node)>,
    ready: VecDeque<Record>,
    form: Form,
    rows: u64,
    readable: Arc<Mutex<Places>>,
    unreadable: Arc<Mutex<Places>>,
    /// What the places count.
    unit: &'static str,
    warnings: Vec<String>,
}

impl TableInput {
    /// The option with which a stream asks for rows that lose nothing, because it knows the type of its
    /// events.
    pub const EXACT: &str = "mobula.exact";

    /// Describes the Parquet files that a path or a pattern names.
    pub fn parquet(path: &Path) -> Self {
        let name = format!("parquet:{}", path.display());
        Self {
            name,
            path: path.to_owned(),
            is_csv: false,
            form: Form::Plain,
            pipeline: Pipeline::parquet(path),
        }
    }

    /// Describes the CSV files that a path or a pattern names.
    pub fn csv(path: &Path) -> Self {
        Self {
            name: format!("csv:{}", path.display()),
            path: path.to_owned(),
            is_csv: true,
            form: Form::Plain,
            pipeline: Pipeline::csv(path),
        }
    }
}

impl Input for TableInput {
    fn name(&self) -> String {
        self.name.clone()
    }

    fn set(&mut self, option: &str, value: &str) -> Result<(), String> {
        let wrong = |wanted| format!("the option `{option}` is {wanted}, not {value:?}");
        let character = || value.parse::<char>().map_err(|_| wrong("one character"));
        let (pipeline, list) = (self.pipeline.clone(), value.split(',').map(str::trim));
        self.pipeline = match option {
            "columns" => pipeline.columns(list),
            Self::EXACT => {
                self.form = Form::Exact;
                if self.is_csv { pipeline.keep_cells() } else { pipeline }
            }
            _ if !self.is_csv => return Err(unknown_option(&self.name, option)),
            crate::SPELLED => pipeline.keep_spelling(value),
            "header" => pipeline.header(flag(option, value)?),
            "trim" => pipeline.trim(flag(option, value)?),
            "names" => pipeline.names(list),
            "separator" => pipeline.separator(character()?),
            "quote" => pipeline.quote((!value.is_empty()).then(character).transpose()?),
            "decimal" => pipeline.decimal(character()?),
            "missing" => pipeline.missing(list),
            "encoding" => pipeline.encoding(value),
            "skip_lines" => pipeline.skip_lines(value.parse().map_err(|_| wrong("a number"))?),
            "keep_text" => list.fold(pipeline, Pipeline::keep_text),
            "types" => parse_types(value)?
                .into_iter()
                .fold(pipeline, |pipeline, (column, kind)| pipeline.column_type(column, kind)),
            _ => return Err(unknown_option(&self.name, option)),
        };
        Ok(())
    }

    fn guessing_encoding(&self) -> Option<Box<dyn Input>> {
        Some(Box::new(Self { pipeline: self.pipeline.clone().guess_encoding(), ..self.clone() }))
    }

    fn ends(&self) -> bool {
        true
    }

    fn version(&self) -> Option<u64> {
        crate::files::content_version(&self.path)
    }

    fn columns(&self) -> Outcome<'_, Vec<String>> {
        Box::pin(async {
            let schema = self.pipeline.schema(&Node::local()).await?;
            Ok(schema.fields().iter().map(|field| field.name().clone()).collect())
        })
    }

    fn open<'a>(
        &'a self,
        _: &'a str,
        _: &'a [(u32, Option<Position>)],
    ) -> Outcome<'a, Box<dyn Reader>> {
        Box::pin(async {
            let node = Node::local();
            // The stream decides how many bad rows it tolerates.
            let pipeline = self.pipeline.clone().memory(PIPELINE_BYTES).bad_rows_max(1.0);
            let running = Some((pipeline.stream_with_places(&node), node));
            let (form, unit) = (self.form, if self.is_csv { "line" } else { "row" });
            Ok(Box::new(TableReader { running, form, unit, ..TableReader::default() }) as _)
        })
    }
}

impl Reader for TableReader {
    fn fetch(&mut self, _: u32, limit: usize) -> Outcome<'_, Fetched> {
        Box::pin(async move {
            if self.ready.is_empty() {
                self.read_batch().await?;
            }
            let records = self.ready.drain(..limit.min(self.ready.len())).collect();
            let has_ended = self.running.is_none() && self.ready.is_empty();
            let rest = if has_ended { Rest::Finished } else { Rest::More };
            Ok(Fetched { records, position: Position::new(), rest, lag: 0 })
        })
    }

    fn take_warnings(&mut self) -> Vec<String> {
        std::mem::take(&mut self.warnings)
    }

    fn locator(&self) -> Locator {
        let (readable, unreadable, unit) =
            (self.readable.clone(), self.unreadable.clone(), self.unit);
        Arc::new(move |_, offset| {
            let (places, number) = match offset.checked_sub(UNREADABLE) {
                Some(number) => (unreadable.lock(), number),
                None => (readable.lock(), offset),
            };
            match places.find(number) {
                Some((file, row)) => format!("{file}, {unit} {row}"),
                None => format!("row {offset} of all files together"),
            }
        })
    }
}

impl TableReader {
    async fn read_batch(&mut self) -> Result<(), Fault> {
        let Some((stream, _)) = &mut self.running else { return Ok(()) };
        let batch = stream.next_batch().await.map_err(|error| match error {
            DataError::Stopped => Fault::from(error),
            _ => Fault::permanent(error.to_string()),
        })?;
        self.warnings.extend(stream.take_notes());
        for run in stream.take_places() {
            self.readable.lock().add(run);
        }
        for BadRow { file, row, reason, .. } in stream.take_bad_rows() {
            let offset =
                UNREADABLE + self.unreadable.lock().add(RowRun { file, rows: row..row + 1 });
            let value = Err(reason.trim_start_matches(&format!("line {row}: ")).to_owned());
            self.ready.push_back(Record { offset, time: None, value });
        }
        let Some(batch) = batch else {
            self.running = None;
            return Ok(());
        };
        let objects = rows::to_json(batch.arrow()?, self.form).map_err(|error| {
            Fault::permanent(format!("{error}: name the other columns in the option `columns`"))
        })?;
        for object in objects {
            self.rows += 1;
            self.ready.push_back(Record { offset: self.rows, time: None, value: Ok(object) });
        }
        Ok(())
    }
}
