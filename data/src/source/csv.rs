//! CSV files. A first pass over all rows finds the types, so that no late row contradicts them.

use std::io::BufRead;
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::{Field, Fields, Schema, SchemaRef};
use mobula_actors::Fault;
use mobula_tables::Table;

use super::Source;
use super::cells::{Builder, Kind};
use super::compression::{Content, content_of};
use super::listing::Listing;
use super::text::{self, Parsed, Parser, ended_early};
use crate::columns;
use crate::error::{DataError, Result};
use crate::rules::Rules;
use crate::storage::OpenFile;

type Columns = Vec<(String, Kind)>;

pub(super) fn open(listing: Listing, text_columns: &[String]) -> Result<Arc<dyn Source>> {
    let (rows, found): (Vec<_>, Vec<_>) =
        listing.scan(|file| scan(file, listing.rules))?.into_iter().unzip();
    let in_first = |cause| DataError::input(&listing.files[0].path, cause);
    let mut all = found.iter().find(|columns| !columns.is_empty()).cloned().unwrap_or_default();
    for (file, columns) in listing.files.iter().zip(&found).filter(|(_, it)| !it.is_empty()) {
        merge(&mut all, columns).map_err(|cause| DataError::input(&file.path, cause))?;
    }
    for name in text_columns {
        let index = columns::index_of(&schema(&all), name).map_err(in_first)?;
        all[index].1 = Kind::Text;
    }
    let schema = columns::planned(&schema(&all)).map_err(in_first)?;
    Ok(text::source(listing, schema, rows, |file, _, schema| {
        Ok(Box::new(CsvParser::open(file, schema)?))
    }))
}

fn scan(file: OpenFile, rules: Rules) -> Result<(u64, Columns), Fault> {
    let mut content = content_of(file)?;
    if content.fill_buf()?.is_empty() {
        return Ok((0, Vec::new()));
    }
    let mut table = Table::open(content, &[])?;
    let mut columns: Columns =
        names(&table).into_iter().map(|name| (name, Kind::Missing)).collect();
    let (mut rows, mut last_error) = (0, None);
    loop {
        match table.next_row() {
            Ok(None) => return Ok((rows, columns)),
            Ok(Some(row)) => {
                let typed =
                    columns.iter_mut().zip(row.cells()).filter(|(it, _)| it.1 != Kind::Text);
                typed.for_each(|((_, kind), cell)| *kind = kind.merge(Kind::of(&cell, rules)));
                last_error = None;
            }
            Err(error) if error.line().is_some() => last_error = Some(error),
            // After an unclosed quote, nobody can tell where the next row starts.
            Err(error) => return Err(last_error.unwrap_or(error).into()),
        }
        rows += 1;
    }
}

/// Empty and repeated names get the number of their column.
fn names(table: &Table<Content>) -> Vec<String> {
    let mut names = Vec::new();
    for (number, name) in (1..).zip(table.layout().columns) {
        names.push(match name {
            name if name.is_empty() => format!("column_{number}"),
            name if names.contains(&name) => format!("{name}_{number}"),
            name => name,
        });
    }
    names
}

fn merge(all: &mut Columns, more: &Columns) -> Result<(), String> {
    if let Some((extra, _)) = more.iter().find(|it| all.iter().all(|known| known.0 != it.0)) {
        return Err(format!("the files before it have no column `{extra}`"));
    }
    let schema = schema(more);
    for (name, kind) in all {
        *kind = kind.merge(more[columns::index_of(&schema, name)?].1);
    }
    Ok(())
}

fn schema(columns: &Columns) -> Schema {
    Schema::new(
        columns
            .iter()
            .map(|(name, kind)| Field::new(name, kind.data_type(), true))
            .collect::<Fields>(),
    )
}

struct CsvParser {
    table: Table<Content>,
    schema: SchemaRef,
    /// Each with the position of its column in this file.
    builders: Vec<(usize, Builder)>,
}

impl CsvParser {
    fn open(file: OpenFile, schema: SchemaRef) -> Result<Self, Fault> {
        let table = Table::open(content_of(file)?, &[])?;
        let names = names(&table);
        let builders = schema.fields().iter().map(|field| {
            Some((
                names.iter().position(|name| name == field.name())?,
                Builder::new(field.data_type()),
            ))
        });
        let builders = builders.collect::<Option<_>>().ok_or_else(ended_early)?;
        Ok(Self { table, schema, builders })
    }
}

impl Parser for CsvParser {
    fn skip(&mut self) -> Result<(), Fault> {
        self.table.next_row().map(drop).or_else(|error| Parsed::bad(error).map(drop))
    }

    fn parse(&mut self) -> Result<Parsed, Fault> {
        let row = match self.table.next_row() {
            Ok(row) => row.ok_or_else(ended_early)?,
            Err(error) => return Parsed::bad(error),
        };
        for (position, builder) in &mut self.builders {
            builder.append(&row.cell(*position))?;
        }
        Ok(Parsed::Row {
            line: row.line(),
            bytes: row.cells().map(|cell| cell.raw().len() + 8).sum(),
        })
    }

    fn take_batch(&mut self) -> Result<RecordBatch, Fault> {
        let columns = self.builders.iter_mut().map(|(_, builder)| builder.finish()).collect();
        Ok(RecordBatch::try_new(self.schema.clone(), columns)?)
    }
}
