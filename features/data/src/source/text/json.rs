//! Files with one JSON object in each line.

use std::ops::Range;
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::{DataType, Fields, Schema, SchemaRef};
use arrow::json::reader::ReaderBuilder;
use mobula_actors::Fault;
use mobula_tables::{Options, Segment, SegmentLines, Segments};
use serde_json::{Map, Value};

use super::compression::Content;
use super::json_flat;
use super::json_kind::{FIELDS_MAX, Kind};
use super::scan::{Counted, Inspector, scan};
use super::{Converted, Rows, Syntax, TextOptions, bad_line};
use crate::error::{DataError, Result};
use crate::limits::LINE_BYTES_MAX;
use crate::rules::Rules;
use crate::source::Source;
use crate::source::listing::Listing;

const HUGE_INTEGERS: &str = "it has integers beyond 64 bits, which a column of numbers rounds to floats; write them in quotes";

pub(in crate::source) fn open(
    mut listing: Listing,
    options: &TextOptions,
) -> Result<Arc<dyn Source>> {
    let rules = listing.rules;
    let typer = Typer { options: options.under(&listing), rules };
    let mut scanned = scan(&mut listing, &typer)?;
    for file in &mut scanned {
        if file.segments.iter().any(|(_, counted)| counted.has_huge_integers) {
            file.notes.push(HUGE_INTEGERS.into());
        }
    }
    let mut kind = Kind::Null;
    scanned.iter_mut().flat_map(|file| file.findings.drain(..)).for_each(|found| kind.merge(found));
    if let Kind::Object(columns, _) = &mut kind {
        for column in columns {
            let Some(earlier) = listing.earlier_types.get(&column.name) else { continue };
            if *earlier == DataType::Utf8 && column.kind.data_type() != DataType::Utf8 {
                scanned[0].notes.push(super::kept_as_text(&column.name));
            }
            column.kind.merge(Kind::of_type(earlier));
        }
    }
    let (schema, json) = settle(kind, rules).ok_or_else(|| {
        let cause = format!(
            "expected one JSON object in each line, with 1 to {FIELDS_MAX} keys in all; `jq -c '.[]'` converts an array"
        );
        DataError::input(&listing.files[0].path, cause)
    })?;
    Ok(super::source(listing, schema, scanned, options, Box::new(json)))
}

/// Infers the types of some lines, and checks that each line converts alike with and without care.
#[cfg(feature = "fuzz")]
pub(crate) fn fuzz(bytes: &[u8]) {
    let typer = Typer { options: Options::default(), rules: Rules::LATEST };
    let segment =
        || Segments::of_lines(bytes, LINE_BYTES_MAX, &typer.options).ok()?.next_segment().ok()?;
    let mut kind = Kind::Null;
    let Some(counted) = segment().and_then(|it| typer.inspect(&(), it, &mut kind).ok()) else {
        return;
    };
    let Some((schema, json)) = settle(kind, typer.rules) else { return };
    let [usual, careful] = [counted.needs_care, true].map(|needs_care| {
        let rows = json.split(0, segment()?, Counted { needs_care, ..counted }).ok()?;
        let converted = rows.convert(0..rows.count(), &schema).unwrap_or_else(|it| panic!("{it}"));
        assert_eq!(converted.rows.num_rows() + converted.bad.len(), rows.count());
        Some((converted.rows, converted.lines))
    });
    assert_eq!(usual, careful);
}

/// The columns for rows of this kind, if they are objects.
fn settle(mut kind: Kind, rules: Rules) -> Option<(SchemaRef, Json)> {
    let Kind::Object(columns, _) = &mut kind else { return None };
    if rules >= Rules::FORMAT_2 {
        columns.iter_mut().for_each(|column| column.kind.keep_maps_as_text());
    }
    if rules >= Rules::FORMAT_3 {
        (columns.len() <= FIELDS_MAX).then_some(())?;
        let too_wide = columns.iter_mut().filter(|column| column.kind.leaves() > FIELDS_MAX);
        too_wide.for_each(|column| column.kind = Kind::Json);
    }
    let DataType::Struct(fields) = kind.data_type() else { return None };
    Some((Schema::new(fields).into(), Json { has_json: kind.has_json(), rules }))
}

struct Typer {
    options: Options,
    rules: Rules,
}

impl Inspector for Typer {
    type Head = ();
    type Findings = Kind;

    fn open(&self, text: Content) -> Result<((), Segments<Content>), Fault> {
        Ok(((), Segments::of_lines(text, LINE_BYTES_MAX, &self.options)?))
    }

    fn inspect(&self, (): &(), segment: Segment, kind: &mut Kind) -> Result<Counted, Fault> {
        let lines = segment.into_lines()?;
        let mut counted = Counted { rows: lines.count() as u64, ..Counted::default() };
        for line in lines.range(0..lines.count()) {
            let parsed = |text| (text, parse(text, self.rules));
            match line.map(|(_, text)| (!kind.covers(text)).then(|| parsed(text))) {
                Ok(None) => {}
                Ok(Some((text, Ok((object, replacement))))) => {
                    counted.needs_care |= replacement.is_some();
                    counted.has_huge_integers |= has_huge_integer(text);
                    kind.merge(Kind::of(Value::Object(object), self.rules));
                }
                _ => (counted.has_bad_rows, counted.needs_care) = (true, true),
            }
        }
        Ok(counted)
    }
}

/// Returns the object of a line, and the line as valid JSON if it has to be changed for that.
fn parse(text: &str, rules: Rules) -> Result<(Map<String, Value>, Option<String>), String> {
    let is_latest = rules >= Rules::FORMAT_3;
    let replacement = (is_latest && text.contains("NaN")).then(|| without_nan(text));
    let object: Map<_, _> =
        serde_json::from_str(replacement.as_deref().unwrap_or(text)).map_err(|cause| {
            let remedy = match text.contains("Infinity") || (!is_latest && text.contains("NaN")) {
                true => "write null instead of NaN and Infinity",
                false => "write one object in each line, as `jq -c '.[]'` does for an array",
            };
            format!("not a JSON object: {cause}; {remedy}")
        })?;
    if is_latest && object.len() > FIELDS_MAX {
        return Err(format!("the object has more than {FIELDS_MAX} keys; nest them under one key"));
    }
    if is_latest && object.keys().any(|key| key.contains('\0')) {
        return Err("a key has a null character, which no name of a column may have".into());
    }
    Ok((object, replacement))
}

fn has_huge_integer(text: &str) -> bool {
    let unquoted: String = with_quoting(text).filter(|it| !it.1).map(|it| it.0).collect();
    unquoted.split(|it: char| !it.is_alphanumeric() && !"+-.".contains(it)).any(|word| {
        let digits = word.trim_start_matches('-');
        let is_integer = !digits.is_empty() && digits.bytes().all(|it| it.is_ascii_digit());
        is_integer && word.parse::<i64>().is_err() && word.parse::<u64>().is_err()
    })
}

/// Yields each character, and whether it is within a string.
fn with_quoting(text: &str) -> impl Iterator<Item = (char, bool)> {
    let (mut is_quoted, mut is_escaped) = (false, false);
    text.chars().map(move |character| {
        is_quoted ^= character == '"' && !is_escaped;
        is_escaped = character == '\\' && !is_escaped;
        (character, is_quoted)
    })
}

/// Python writes `NaN` for a missing number.
fn without_nan(text: &str) -> String {
    let mut valid = String::with_capacity(text.len());
    for (character, is_quoted) in with_quoting(text) {
        valid.push(character);
        if !is_quoted && valid.ends_with("NaN") {
            valid.replace_range(valid.len() - 3.., "null");
        }
    }
    valid
}

struct Json {
    has_json: bool,
    rules: Rules,
}

impl Syntax for Json {
    fn split(
        &self,
        _: usize,
        segment: Segment,
        counted: Counted,
    ) -> Result<Box<dyn Rows + '_>, Fault> {
        let needs_care = counted.needs_care || self.has_json;
        Ok(Box::new(JsonRows { lines: segment.into_lines()?, needs_care, rules: self.rules }))
    }
}

struct JsonRows {
    lines: SegmentLines,
    needs_care: bool,
    rules: Rules,
}

impl Rows for JsonRows {
    fn count(&self) -> usize {
        self.lines.count()
    }

    fn memory_bytes(&self) -> usize {
        // The decoder keeps a copy of the values.
        2 * self.lines.memory_bytes()
    }

    fn convert(&self, rows: Range<usize>, schema: &SchemaRef) -> Result<Converted, Fault> {
        if !self.needs_care {
            let (lines, texts): (Vec<_>, Vec<_>) = self.lines.range(rows.clone()).flatten().unzip();
            let flat = json_flat::convert(texts.into_iter(), lines.len(), schema);
            if let Some(rows) = flat.filter(|_| lines.len() == rows.len()) {
                return Ok(Converted { rows, lines, bad: Vec::new() });
            }
        }
        let decoder = ReaderBuilder::new(schema.clone()).with_batch_size(rows.len() + 1);
        let mut decoder = decoder.with_coerce_primitive(true).build_decoder()?;
        let (mut lines, mut bad) = (Vec::with_capacity(rows.len()), Vec::new());
        for line in self.lines.range(rows) {
            let prepared = line.map_err(|error| bad_line(&error)).and_then(|(number, text)| {
                let changed =
                    self.prepare(text, schema.fields()).map_err(|reason| (number, reason))?;
                Ok((number, text, changed))
            });
            match prepared {
                Ok((number, text, changed)) => {
                    decoder.decode(changed.as_deref().unwrap_or(text).as_bytes())?;
                    lines.push(number);
                }
                Err(row) => bad.push(row),
            }
        }
        let rows = decoder.flush()?.unwrap_or_else(|| RecordBatch::new_empty(schema.clone()));
        Ok(Converted { rows, lines, bad })
    }
}

impl JsonRows {
    /// Returns the line for the decoder, if that is another one.
    fn prepare(&self, text: &str, fields: &Fields) -> Result<Option<String>, String> {
        if !self.needs_care {
            return Ok(None);
        }
        let (mut object, replacement) = parse(text, self.rules)?;
        Ok(match quote_fields(&mut object, fields) {
            0 => replacement,
            _ => Some(Value::Object(object).to_string()),
        })
    }
}

/// Replaces arrays and objects in columns of text by their JSON, and counts them.
fn quote_fields(object: &mut Map<String, Value>, fields: &Fields) -> usize {
    fields
        .iter()
        .filter_map(|field| Some(quote(object.get_mut(field.name())?, field.data_type())))
        .sum()
}

fn quote(value: &mut Value, kind: &DataType) -> usize {
    match (&mut *value, kind) {
        (Value::Object(object), DataType::Struct(fields)) => quote_fields(object, fields),
        (Value::Array(items), DataType::List(item)) => {
            items.iter_mut().map(|it| quote(it, item.data_type())).sum()
        }
        (Value::Object(_) | Value::Array(_), _) => {
            *value = value.to_string().into();
            1
        }
        _ => 0,
    }
}
