//! A query by DataFusion as a source.
//!
//! A query may return its rows in another order each time, so they cannot be numbered. The result is
//! therefore stored in the output folder first, and the pieces are cut from that file.
//!
//! An [`Engine`] runs the query: DataFusion is either part of this program (`embedded.rs`), or the
//! Python package of the same name in a child process (`python/query.rs`).

mod categories;
#[cfg(feature = "sql")]
mod embedded;
pub(crate) mod engine;
mod exact;
mod form;
#[cfg(feature = "sql")]
mod memory;
mod sites;
pub(crate) mod statement;
#[cfg(feature = "sql")]
mod table;

use std::fmt::Display;
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use tempfile::NamedTempFile;

#[cfg(feature = "sql")]
pub(crate) use self::embedded::Embedded;
pub(crate) use self::engine::Engine;
use self::engine::Failure;
use self::exact::Exact;
pub(crate) use self::form::Form;
#[cfg(feature = "sql")]
pub(crate) use self::form::{INPUT, OTHER};
pub use self::form::{Join, JoinKind};
use self::statement::{Attempt, Statement};
use super::Format;
use super::listing::Listing;
use super::{Outline, ReadOptions, Source, StoredPlan, chunks, numbered, parquet};
use crate::bad::{BadRow, Tolerance};
use crate::columns;
use crate::control::Control;
use crate::error::{DataError, Result};
use crate::output::{Output, ParquetWriter, QUERY_PREFIX};
use crate::rules::Rules;

type Tables = [(String, Arc<dyn Source>)];

pub(crate) struct Query {
    pub(super) outline: Outline,
    statement: Statement,
    exact: Option<Exact>,
    engine: Arc<dyn Engine>,
    bad_share: f64,
}

impl Query {
    pub(super) fn plan(
        form: &Form,
        mut tables: Vec<(String, Arc<dyn Source>)>,
        engine: Arc<dyn Engine>,
        options: &ReadOptions,
        control: &Control,
    ) -> Result<Self> {
        let names: Vec<_> =
            tables.iter().map(|(name, it)| it.outline().as_table(name, options.rules)).collect();
        form.adapt_empty_keys(&mut tables);
        if form.is_short() {
            tables.iter_mut().for_each(|(_, table)| *table = numbered::of(table.clone()));
        }
        let memory_bytes = options.memory_bytes as usize;
        let is_serial = matches!(form, Form::GroupBy { .. });
        let mut statement = Statement { text: form.sql(&tables)?, tables, memory_bytes, is_serial };
        let (schema, exact) = checked(form, &statement, &*engine, control)
            .map_err(|cause| refusal(&statement, cause))?;
        if let Some(exact) = &exact {
            statement.text.clone_from(&exact.text);
        }
        let tables = &statement.tables;
        let schema = columns::planned(&schema).map_err(failed)?;
        let mut outline = Outline::over(
            form.describe(&names),
            categories::of_result(&schema, tables),
            tables.iter().map(|(_, table)| table.outline()),
        );
        outline.notes.extend(categories::notes(&form.written_sql(), &schema, tables));
        Ok(Self { outline, statement, exact, engine, bad_share: options.bad_share })
    }

    /// The rows of the tables that cannot be read, and that the query leaves out.
    pub(super) fn bad_rows(&self) -> Result<Vec<BadRow>> {
        let mut all = Vec::new();
        for (_, source) in
            self.statement.tables.iter().filter(|it| it.1.outline().may_have_bad_rows)
        {
            let tolerance = Tolerance::new(source.outline().rows(), self.bad_share, 0);
            for chunk in chunks(&**source) {
                let bad = chunk?.bad;
                bad.iter().try_for_each(|row| tolerance.add(1, row))?;
                all.extend(bad);
            }
        }
        Ok(all)
    }

    /// Runs the query, unless an earlier run has stored its result.
    pub(super) fn result(
        &self,
        output: &Output,
        stored_plan: StoredPlan,
        control: &Control,
    ) -> Result<Arc<dyn Source>> {
        let name = self.result_name(&self.column_names());
        // A second execution could order the rows differently than the finished pieces assume.
        let may_execute = stored_plan == StoredPlan::Replaced || output.plan(0)?.is_none();
        if may_execute && output.find(&name)?.is_none() {
            output.publish(self.execute(output, control)?, &name)?;
        }
        let file = match output.find(&name)? {
            // Up to 0.4.0, the name did not depend on the columns.
            None => output.find(&self.result_name(""))?,
            found => found,
        };
        let file = file.ok_or_else(|| output.changed("some of its files were removed"))?;
        let storage = output.storage.clone();
        parquet::open(Listing::given(Format::Parquet, storage, vec![file], Rules::LATEST, control))
    }

    /// The description has only the types of the columns that were chosen.
    fn column_names(&self) -> String {
        let tables = self.statement.tables.iter().map(|(_, table)| &table.outline().schema);
        tables.flat_map(|it| it.fields()).flat_map(|field| ["\0", field.name()]).collect()
    }

    fn result_name(&self, columns: &str) -> String {
        let mut digest = blake3::Hasher::new();
        digest.update(self.outline.description.as_bytes()).update(columns.as_bytes());
        for file in &self.outline.files {
            digest.update(
                format!("\n{} {} {}", file.name(), file.bytes, file.modified_us).as_bytes(),
            );
        }
        format!("{QUERY_PREFIX}{:.16}", digest.finalize().to_hex().as_str())
    }

    /// Makes one attempt after the other, for as long as they run out of memory.
    fn execute(&self, output: &Output, control: &Control) -> Result<NamedTempFile> {
        let mut shortage = String::new();
        for attempt in self.statement.attempts() {
            match self.attempt(attempt, output, control) {
                Ok(result) => return Ok(result),
                Err(Failure::OutOfMemory(cause)) => shortage = cause,
                Err(Failure::Query(cause)) => return Err(failed(exact::explained(cause))),
                Err(Failure::Job(error)) => return Err(error),
            }
            tracing::debug!(target: "mobula::data", ?attempt, shortage, "a query ran out of memory");
        }
        Err(failed(format!("{shortage}; raise `memory`")))
    }

    fn attempt(
        &self,
        attempt: Attempt,
        output: &Output,
        control: &Control,
    ) -> Result<NamedTempFile, Failure> {
        let (schema, buffer_bytes) = (&self.outline.schema, self.statement.memory_bytes / 32);
        let mut writer =
            ParquetWriter::new(output.draft()?, schema, buffer_bytes).map_err(failed)?;
        for sample in categories::samples(schema, &self.statement.tables).map_err(Failure::Job)? {
            writer.write(&sample).map_err(failed)?;
        }
        let mut write = |rows: &RecordBatch| {
            let restored = self.exact.as_ref().map(|exact| exact.restored(rows));
            let rows = &restored.unwrap_or_else(|| Ok(rows.clone())).map_err(failed)?;
            writer.write(&columns::conform(rows, schema).map_err(failed)?).map_err(failed)
        };
        self.engine.execute(&self.statement, attempt, control, &mut write)?;
        Ok(writer.finish(None).map_err(failed)?)
    }
}

/// Returns the columns of a query, and the rewrite of the SQL in it that the user has written.
fn checked(
    form: &Form,
    statement: &Statement,
    engine: &dyn Engine,
    control: &Control,
) -> Result<(SchemaRef, Option<Exact>), Failure> {
    let plan = engine.planner(control)?;
    let columns = plan(statement)?;
    if form.written_sql().is_empty() {
        return Ok((columns, None));
    }
    let mut try_out = |text: &str| match plan(&Statement { text: text.into(), ..statement.clone() })
    {
        Err(Failure::Job(error)) => Err(error),
        planned => Ok(planned.ok()),
    };
    let exact = Exact::of(&statement.text, &columns, &statement.tables, &mut try_out)?;
    Ok((columns, exact))
}

/// Adds the names of the tables, and leaves out advice about a setting that users cannot change.
fn refusal(statement: &Statement, failure: Failure) -> DataError {
    const SETTING: &str =
        " or disable the datafusion.sql_parser.enable_ident_normalization configuration";
    let cause = match failure {
        Failure::OutOfMemory(cause) | Failure::Query(cause) => cause.replace(SETTING, ""),
        Failure::Job(error) => return error,
    };
    let names: Vec<_> = statement.tables.iter().map(|(name, _)| name.as_str()).collect();
    failed(format!("{cause} (tables: {})", names.join(", ")))
}

pub(crate) fn failed(cause: impl Display) -> DataError {
    DataError::Query(cause.to_string())
}
