//! CSV files.

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;
use std::sync::Arc;

use arrow::array::{BooleanArray, RecordBatch, RecordBatchOptions, StructArray, new_null_array};
use arrow::compute::filter_record_batch;
use arrow::datatypes::{DataType, Field, Fields, Schema, SchemaRef};
use mobula_actors::Fault;
use mobula_tables::{Cell, Grid, Notation, Options, Row, Segment, Segments, Table, TableError};

use super::cells::{self, Kinds};
use super::compression::Content;
use super::scan::{Counted, Inspector, Scanned, scan};
use super::{Converted, Rows, Syntax, TextOptions, bad_line, undecided};
use crate::columns;
use crate::error::{DataError, Result};
use crate::rules::Rules;
use crate::source::Source;
use crate::source::listing::Listing;

pub(in crate::source) fn open(
    mut listing: Listing,
    options: &TextOptions,
) -> Result<Arc<dyn Source>> {
    let rules = listing.rules;
    let typer = Typer { options: options.under(&listing), stated: options };
    let mut scanned = scan(&mut listing, &typer)?;
    let (schema, notes) = schema(&mut listing, &scanned, options)?;
    scanned[0].notes.extend(notes);
    scanned.iter_mut().for_each(|file| add_notes(file, &schema));
    let heads = scanned.iter_mut().map(|file| file.head.take()).collect();
    let mut stated = BTreeMap::from_iter(options.types.iter().cloned());
    stated.retain(|_, kind| !kind.is_string());
    Ok(super::source(listing, schema, scanned, options, Box::new(Csv { heads, stated, rules })))
}

struct Head {
    notation: Notation,
    /// The position of each column in this file.
    positions: HashMap<String, usize>,
}

#[derive(Default)]
struct Findings {
    kinds: Vec<Kinds>,
    empty_rows: u64,
    /// The cells of a row that has a space after each separator.
    spaced_row: Option<Vec<String>>,
}

struct Typer<'a> {
    options: Options,
    stated: &'a TextOptions,
}

impl Inspector for Typer<'_> {
    type Head = Head;
    type Findings = Findings;

    fn open(&self, text: Content) -> Result<(Head, Segments<Content>), Fault> {
        let table = Table::with_options(text, &[], &self.options)?;
        let found = table.layout().columns;
        let names = self.stated.names.as_ref().unwrap_or(&found);
        if names.len() != found.len() {
            return Err(Fault::new(format!(
                "it has {} columns, and `names` has {}",
                found.len(),
                names.len()
            )));
        }
        let mut positions = HashMap::new();
        for (position, name) in names.iter().enumerate() {
            // Empty and repeated names get the number of their column.
            let mut name =
                if name.is_empty() { format!("column_{}", position + 1) } else { name.clone() };
            while positions.contains_key(&name) {
                name = format!("{name}_{}", position + 1);
            }
            positions.insert(name, position);
        }
        let (notation, segments) = table.into_segments();
        Ok((Head { notation, positions }, segments))
    }

    fn inspect(
        &self,
        head: &Head,
        segment: Segment,
        found: &mut Findings,
    ) -> Result<Counted, Fault> {
        let mut grid = head.notation.split(segment);
        // After an unclosed quote, nobody can tell where the next row starts.
        if let Some(failure) = grid.take_failure() {
            return Err(failure.into());
        }
        let rows = grid.rows(0..grid.count());
        found.kinds.resize(head.positions.len(), Kinds::default());
        for (position, kinds) in found.kinds.iter_mut().enumerate() {
            kinds.add(grid.column(position, 0..grid.count()));
        }
        found.empty_rows += grid.empty_rows();
        if found.spaced_row.is_none() && !self.stated.states_trim && may_be_spaced(&grid, head) {
            let row = rows.clone().find(is_spaced);
            found.spaced_row = row.map(|row| row.cells().map(|it| it.raw().into()).collect());
        }
        Ok(Counted {
            rows: grid.count() as u64,
            has_bad_rows: rows.len() < grid.count(),
            needs_care: false,
            ..Counted::default()
        })
    }
}

/// The columns of the first file that has all, with the types that hold the cells of all, and notes about them.
fn schema(
    listing: &mut Listing,
    scanned: &[Scanned<Head, Findings>],
    options: &TextOptions,
) -> Result<(SchemaRef, Vec<String>)> {
    let columns = scanned.iter().map(|file| Some(file.head.as_ref()?.positions.keys().collect()));
    let widest = listing.widest(&Vec::from_iter(columns))?.and_then(|at| scanned[at].head.as_ref());
    let in_first = |cause| DataError::input(&listing.files[0].path, cause);
    let names: BTreeMap<_, _> =
        widest.iter().flat_map(|it| &it.positions).map(|(name, at)| (at, name)).collect();
    let mut all: Vec<_> = names.into_values().map(|name| (name, Kinds::default())).collect();
    for file in scanned {
        for (name, kinds) in &mut all {
            let Some(position) = file.head.as_ref().and_then(|it| it.positions.get(*name)) else {
                continue;
            };
            let found = file.findings.iter().filter_map(|it| it.kinds.get(*position));
            *kinds = found.copied().fold(*kinds, Kinds::merge);
        }
    }
    let field = |(name, kinds): &(&String, Kinds)| {
        let earlier = listing.earlier_types.get(*name).map_or_default(Kinds::of);
        let stated =
            options.types.iter().rfind(|(column, _)| column == *name).map(|it| it.1.clone());
        if options.keeps_cells && stated.is_none() {
            return undecided::field(name);
        }
        let found = kinds.merge(earlier).data_type(listing.rules);
        if options.spelled.contains(name) && stated.is_none() && !found.is_string() {
            let parts = [("$written", DataType::Utf8), ("$value", found)];
            let parts = Vec::from(parts.map(|(name, kind)| Field::new(name, kind, true)));
            return Field::new_struct(*name, parts, true);
        }
        Field::new(*name, stated.unwrap_or(found), true)
    };
    let is_kept = |(name, kinds): &&(&String, Kinds)| {
        listing.earlier_types.get(*name) == Some(&DataType::Utf8)
            && kinds.data_type(listing.rules) != DataType::Utf8
            && options.types.iter().all(|(column, _)| column != *name)
    };
    let notes = all.iter().filter(is_kept).map(|(name, _)| super::kept_as_text(name)).collect();
    let schema = Schema::new(all.iter().map(field).collect::<Fields>());
    for (name, _) in &options.types {
        columns::index_of(&schema, name).map_err(in_first)?;
    }
    Ok((columns::planned(&schema).map_err(in_first)?, notes))
}

/// Rules out most segments by their second column, which is far cheaper than a look at each row.
fn may_be_spaced(grid: &Grid, head: &Head) -> bool {
    let fits = |cell: Cell<'_>| cell.raw().bytes().next().is_none_or(|first| first == b' ');
    head.positions.len() > 1 && grid.column(1, 0..grid.count()).any(fits)
}

/// Whether each cell that follows a separator begins with a space, unless it is empty.
fn is_spaced(row: &Row<'_>) -> bool {
    let mut cells = row.cells().skip(1).map(|cell| cell.raw()).filter(|text| !text.is_empty());
    cells.next().is_some_and(|text| text.starts_with(' ')) && cells.all(|it| it.starts_with(' '))
}

/// Says so if a column of text keeps the spaces that follow the separators.
fn note_on_spaces(file: &Scanned<Head, Findings>, schema: &Schema) -> Option<String> {
    let row = file.findings.iter().find_map(|found| found.spaced_row.as_ref())?;
    schema.fields().iter().filter(|field| field.data_type().is_string()).find_map(|field| {
        let name = field.name();
        let cell = row.get(*file.head.as_ref()?.positions.get(name)?)?;
        cell.starts_with(' ').then(|| {
            format!("text keeps the space after a separator, as in the column `{name}`; set `trim`")
        })
    })
}

fn add_notes(file: &mut Scanned<Head, Findings>, schema: &Schema) {
    file.notes.extend(note_on_spaces(file, schema));
    file.notes.extend(file.head.iter().flat_map(|head| head.notation.guesses()).cloned());
    match file.findings.iter().map(|found| found.empty_rows).sum::<u64>() {
        0 => {}
        1 => file.notes.push("a row without any value is skipped".into()),
        rows => file.notes.push(format!("{rows} rows without any value are skipped")),
    }
}

struct Csv {
    heads: Vec<Option<Head>>,
    /// The columns whose type is stated, so that a cell may not fit.
    stated: BTreeMap<String, DataType>,
    rules: Rules,
}

impl Syntax for Csv {
    fn split(
        &self,
        file: usize,
        segment: Segment,
        _: Counted,
    ) -> Result<Box<dyn Rows + '_>, Fault> {
        let Some(head) = &self.heads[file] else { unreachable!("an empty file has no segments") };
        Ok(Box::new(CsvRows { csv: self, head, grid: head.notation.split(segment) }))
    }
}

struct CsvRows<'a> {
    csv: &'a Csv,
    head: &'a Head,
    grid: Grid,
}

impl Rows for CsvRows<'_> {
    fn count(&self) -> usize {
        self.grid.count()
    }

    fn memory_bytes(&self) -> usize {
        self.grid.memory_bytes()
    }

    fn convert(&self, range: Range<usize>, schema: &SchemaRef) -> Result<Converted, Fault> {
        let (rows, mut columns, mut unfit) =
            (self.grid.rows(range.clone()), Vec::new(), BTreeMap::new());
        let convert = |name: &String, kind| {
            let cells = self.grid.column(self.head.positions[name], range.clone());
            cells::convert(cells.clone(), kind, self.csv.rules).map(|column| (cells, column))
        };
        for field in schema.fields() {
            columns.push(if !self.head.positions.contains_key(field.name()) {
                new_null_array(field.data_type(), rows.len())
            } else if undecided::is_field(field) {
                undecided::column(
                    self.grid.column(self.head.positions[field.name()], range.clone()),
                )
            } else if let DataType::Struct(parts) = field.data_type() {
                let readings = parts.iter().map(|it| Ok(convert(field.name(), it.data_type())?.1));
                let readings = readings.collect::<Result<_, Fault>>()?;
                Arc::new(StructArray::try_new(parts.clone(), readings, None)?)
            } else {
                convert(field.name(), field.data_type())?.1
            });
        }
        // The same rows are bad whichever columns are wanted.
        for (name, kind) in
            self.csv.stated.iter().filter(|it| self.head.positions.contains_key(it.0))
        {
            let (cells, column) = match schema.fields().find(name) {
                Some((at, _)) => (
                    self.grid.column(self.head.positions[name], range.clone()),
                    columns[at].clone(),
                ),
                None => convert(name, kind)?,
            };
            for (index, cell) in cells::unfit(cells, &column) {
                let mut error =
                    cell.refused(format!("the stated type {kind}, or one of `missing`"));
                if let TableError::Cell { column, .. } = &mut error {
                    column.clone_from(name);
                }
                unfit.entry(index).or_insert(error);
            }
        }
        let length = RecordBatchOptions::new().with_row_count(Some(rows.len()));
        let mut batch = RecordBatch::try_new_with_options(schema.clone(), columns, &length)?;
        let mut lines: Vec<_> = rows.map(|row| row.line()).collect();
        if !unfit.is_empty() {
            let fits: Vec<_> = (0..lines.len()).map(|index| !unfit.contains_key(&index)).collect();
            lines = lines.into_iter().zip(&fits).filter(|it| *it.1).map(|it| it.0).collect();
            batch = filter_record_batch(&batch, &BooleanArray::from(fits))?;
        }
        let bad = self.grid.refused(range).chain(unfit.values()).map(bad_line).collect();
        Ok(Converted { rows: batch, lines, bad })
    }
}
