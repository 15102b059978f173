//! Plain lines of text.

use std::ops::Range;
use std::sync::Arc;

use arrow::array::{RecordBatch, StringArray, StringBuilder};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use mobula_actors::Fault;
use mobula_tables::{Options, Segment, SegmentLines, Segments};

use super::compression::Content;
use super::scan::{Counted, Inspector, scan};
use super::{Converted, Rows, Syntax, TextOptions, bad_line};
use crate::error::Result;
use crate::limits::LINE_BYTES_MAX;
use crate::source::Source;
use crate::source::listing::Listing;

pub(in crate::source) fn open(
    mut listing: Listing,
    options: &TextOptions,
) -> Result<Arc<dyn Source>> {
    let counter = Counter(options.under(&listing));
    let scanned = scan(&mut listing, &counter)?;
    let fields = ["path", "text"].map(|name| Field::new(name, DataType::Utf8, true));
    let schema = Arc::new(Schema::new(fields.to_vec()));
    let syntax =
        Plain { paths: listing.files.iter().map(|it| it.name()).collect(), schema: schema.clone() };
    Ok(super::source(listing, schema, scanned, options, Box::new(syntax)))
}

struct Counter(Options);

impl Inspector for Counter {
    type Head = ();
    type Findings = ();

    fn open(&self, text: Content) -> Result<((), Segments<Content>), Fault> {
        Ok(((), Segments::of_lines(text, LINE_BYTES_MAX, &self.0)?))
    }

    fn inspect(&self, (): &(), segment: Segment, (): &mut ()) -> Result<Counted, Fault> {
        let lines = segment.into_lines()?;
        let has_bad_rows = lines.range(0..lines.count()).any(|line| line.is_err());
        Ok(Counted { rows: lines.count() as u64, has_bad_rows, ..Counted::default() })
    }
}

struct Plain {
    paths: Vec<String>,
    schema: SchemaRef,
}

impl Syntax for Plain {
    fn split(
        &self,
        file: usize,
        segment: Segment,
        _: Counted,
    ) -> Result<Box<dyn Rows + '_>, Fault> {
        Ok(Box::new(PlainRows {
            lines: segment.into_lines()?,
            path: &self.paths[file],
            schema: &self.schema,
        }))
    }
}

struct PlainRows<'a> {
    lines: SegmentLines,
    path: &'a str,
    schema: &'a SchemaRef,
}

impl Rows for PlainRows<'_> {
    fn count(&self) -> usize {
        self.lines.count()
    }

    fn memory_bytes(&self) -> usize {
        self.lines.memory_bytes()
    }

    fn convert(&self, rows: Range<usize>, _: &SchemaRef) -> Result<Converted, Fault> {
        let (mut texts, mut lines, mut bad) = (StringBuilder::new(), Vec::new(), Vec::new());
        for line in self.lines.range(rows) {
            match line {
                Ok((number, text)) => {
                    texts.append_value(text);
                    lines.push(number);
                }
                Err(error) => bad.push(bad_line(&error)),
            }
        }
        let paths = StringArray::from_iter_values(lines.iter().map(|_| self.path));
        let rows = RecordBatch::try_new(
            self.schema.clone(),
            vec![Arc::new(paths), Arc::new(texts.finish())],
        )?;
        Ok(Converted { rows, lines, bad })
    }
}
