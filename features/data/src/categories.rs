//! Ordered categories: dictionaries whose values are in an order that means something, such as sizes.
//!
//! When Arrow joins batches, it makes a new dictionary of the values that it meets, and keeps the claim that
//! they are ordered. So batches with the same categories are joined by their keys alone.

use std::collections::{BTreeMap, BTreeSet};

use arrow::array::{Array, ArrayRef, AsArray, RecordBatch, make_array};
use arrow::compute::{concat_batches, interleave_record_batch};
use arrow::datatypes::{DataType, Field, FieldRef, Fields, Schema, SchemaRef};
use arrow::error::ArrowError;

type Result<T> = std::result::Result<T, ArrowError>;

pub(crate) fn is_ordered(field: &Field) -> bool {
    field.dict_is_ordered() == Some(true)
}

/// Parquet keeps the order only of categories that are text.
pub(crate) fn is_ordered_text(field: &Field) -> bool {
    is_ordered(field) && matches!(field.data_type(), DataType::Dictionary(_, it) if it.is_string())
}

/// Withdraws the claim of an order from the columns that are not kept.
pub(crate) fn ordered_only_if(schema: &Schema, is_kept: impl Fn(&Field) -> bool) -> SchemaRef {
    let field =
        |it: &FieldRef| it.as_ref().clone().with_dict_is_ordered(is_ordered(it) && is_kept(it));
    let fields: Fields = schema.fields().iter().map(field).collect();
    Schema::new_with_metadata(fields, schema.metadata().clone()).into()
}

pub(crate) fn concat<'a>(
    schema: &SchemaRef,
    batches: impl IntoIterator<Item = &'a RecordBatch>,
) -> Result<RecordBatch> {
    join(schema, &Vec::from_iter(batches), &|schema, it| concat_batches(schema, it.iter().copied()))
}

/// Takes rows by their batch and their index there. There must be at least one batch.
pub(crate) fn interleave(batches: &[&RecordBatch], rows: &[(usize, usize)]) -> Result<RecordBatch> {
    join(batches[0].schema_ref(), batches, &|_, batches| interleave_record_batch(batches, rows))
}

/// Notices the columns whose batches have different categories, and so no certain order.
#[derive(Default)]
pub(crate) struct Watch {
    first: BTreeMap<String, ArrayRef>,
    differing: BTreeSet<String>,
}

impl Watch {
    pub(crate) fn observe(&mut self, rows: &RecordBatch) {
        let columns = rows.schema_ref().fields().iter().zip(rows.columns());
        for (field, column) in columns.filter(|(field, _)| is_ordered(field)) {
            let Some(categories) = categories_of(column) else { continue };
            if self.first.entry(field.name().clone()).or_insert_with(|| categories.clone())
                != categories
            {
                self.differing.insert(field.name().clone());
            }
        }
    }

    pub(crate) fn notes(&self) -> impl Iterator<Item = String> {
        self.differing.iter().map(|name| {
            format!("the categories of `{name}` differ between batches, so their order may be wrong; give all batches and files the same ones")
        })
    }
}

/// A batch that has only nulls may have none.
fn categories_of(column: &ArrayRef) -> Option<&ArrayRef> {
    Some(column.as_any_dictionary_opt()?.values()).filter(|values| !values.is_empty())
}

fn join(
    schema: &SchemaRef,
    batches: &[&RecordBatch],
    operation: &dyn Fn(&SchemaRef, &[&RecordBatch]) -> Result<RecordBatch>,
) -> Result<RecordBatch> {
    let shared = |at: usize| {
        let mut all = batches.iter().filter_map(|rows| categories_of(rows.columns().get(at)?));
        let first = all.next()?;
        all.all(|other| other == first).then_some((at, first))
    };
    let ordered = (0..schema.fields().len()).filter(|at| is_ordered(schema.field(*at)));
    let shared: BTreeMap<_, _> = ordered.filter_map(shared).collect();
    if shared.is_empty() {
        return operation(schema, batches);
    }
    let keys = batches.iter().map(|rows| with_keys(rows, &shared)).collect::<Result<Vec<_>>>()?;
    let mut columns = operation(keys[0].schema_ref(), &Vec::from_iter(&keys))?.columns().to_vec();
    for (at, categories) in shared {
        let keys = columns[at].to_data().into_builder();
        let dictionary = keys.data_type(schema.field(at).data_type().clone());
        columns[at] = make_array(dictionary.child_data(vec![categories.to_data()]).build()?);
    }
    RecordBatch::try_new(schema.clone(), columns)
}

/// Replaces some columns by their keys.
fn with_keys(rows: &RecordBatch, replaced: &BTreeMap<usize, &ArrayRef>) -> Result<RecordBatch> {
    let column = |(at, column): (usize, &ArrayRef)| {
        let dictionary = column.as_any_dictionary_opt().filter(|_| replaced.contains_key(&at));
        let column =
            dictionary.map_or_else(|| column.clone(), |it| make_array(it.keys().to_data()));
        (rows.schema_ref().field(at).name(), column, true)
    };
    RecordBatch::try_from_iter_with_nullable(rows.columns().iter().enumerate().map(column))
}
