//! Finds a type that holds the values of two others, and converts columns to it.
//!
//! Code in Python infers types from values, so its batches differ: a column is null until its first text,
//! whole numbers turn into fractions, and objects gain keys.

use std::sync::Arc;

use arrow::array::{
    Array, ArrayRef, AsArray, FixedSizeListArray, GenericListArray, OffsetSizeTrait, RecordBatch,
    RecordBatchOptions, StructArray, new_null_array,
};
use arrow::compute::{CastOptions, cast_with_options};
use arrow::datatypes::{DataType, Field, FieldRef, Fields, Schema, SchemaRef};
use arrow::error::ArrowError;
use serde::Deserialize;

use crate::categories;
use crate::columns::check_exact;

const EXTENSION_KEY: &str = "ARROW:extension:name";
const PARAMETERS_KEY: &str = "ARROW:extension:metadata";
const DECIMAL_DIGITS_MAX: i16 = 38;

/// The schema for the rows of both. It equals the first, unless that is too narrow.
pub(crate) fn widened(first: &Schema, other: &Schema) -> Result<SchemaRef, String> {
    let fields = union(first.fields(), other.fields()).map_err(|name| {
        let [wanted, found] =
            [first, other].map(|it| it.fields().find(&name).map(|it| it.1.data_type().to_string()));
        format!(
            "the column `{name}` has the type {}, expected {}",
            found.unwrap_or_default(),
            wanted.unwrap_or_default()
        )
    })?;
    Ok(Schema::new_with_metadata(fields, first.metadata().clone()).into())
}

/// Converts rows to a schema that [`widened`] has made of theirs. Missing columns become null.
pub(crate) fn convert(rows: &RecordBatch, schema: &SchemaRef) -> Result<RecordBatch, String> {
    let columns = match rows.schema_ref().fields() {
        fields if fields == schema.fields() => Ok(rows.columns().to_vec()),
        fields => by_name(fields, rows.columns(), schema.fields(), rows.num_rows()),
    };
    let length = RecordBatchOptions::new().with_row_count(Some(rows.num_rows()));
    columns
        .and_then(|it| RecordBatch::try_new_with_options(schema.clone(), it, &length))
        .map_err(|it| it.to_string())
}

/// Joins batches whose types may differ. There must be at least one.
pub(crate) fn concat(batches: &[RecordBatch]) -> Result<RecordBatch, String> {
    let schema =
        batches.iter().try_fold(batches[0].schema(), |all, it| widened(&all, it.schema_ref()))?;
    let batches =
        batches.iter().map(|rows| convert(rows, &schema)).collect::<Result<Vec<_>, _>>()?;
    categories::concat(&schema, &batches).map_err(|cause| cause.to_string())
}

/// The error is the name of a field whose types have nothing in common.
fn union(first: &Fields, other: &Fields) -> Result<Fields, String> {
    if first == other {
        return Ok(first.clone());
    }
    let nullable = |field: &FieldRef| Arc::new(field.as_ref().clone().with_nullable(true));
    let shared = first.iter().map(|field| match other.find(field.name()) {
        Some((_, other)) => wider_field(field, other).ok_or_else(|| field.name().clone()),
        None => Ok(nullable(field)),
    });
    let added = other.iter().filter(|field| first.find(field.name()).is_none());
    shared.chain(added.map(|field| Ok(nullable(field)))).collect()
}

fn wider_field(first: &FieldRef, other: &FieldRef) -> Option<FieldRef> {
    let extension =
        |it: &Field| [EXTENSION_KEY, PARAMETERS_KEY].map(|key| it.metadata().get(key).cloned());
    let field = match (first.data_type(), other.data_type()) {
        (_, DataType::Null) => first.as_ref().clone(),
        (DataType::Null, _) => other.as_ref().clone().with_name(first.name()),
        (one, two) if extension(first) == extension(other) => {
            first.as_ref().clone().with_data_type(wider(one, two)?)
        }
        // Tensors of different shapes become nested lists.
        _ => Field::new(first.name(), wider(&nested_type(first), &nested_type(other))?, true),
    };
    Some(field.with_nullable(first.is_nullable() || other.is_nullable()).into())
}

fn wider(first: &DataType, other: &DataType) -> Option<DataType> {
    use DataType::*;
    Some(match (first, other) {
        _ if first == other => first.clone(),
        (Dictionary(keys, values), Dictionary(other_keys, other)) => {
            Dictionary(wider(keys, other_keys)?.into(), wider(values, other)?.into())
        }
        (Dictionary(_, values), other) | (other, Dictionary(_, values)) => wider(values, other)?,
        (Utf8 | LargeUtf8, Utf8 | LargeUtf8 | Utf8View) => first.clone(),
        (Utf8View, Utf8 | LargeUtf8) => first.clone(),
        (
            Binary | LargeBinary | BinaryView,
            Binary | LargeBinary | BinaryView | FixedSizeBinary(_),
        ) => first.clone(),
        (FixedSizeBinary(_), Binary | LargeBinary | BinaryView | FixedSizeBinary(_)) => LargeBinary,
        (FixedSizeList(item, length), FixedSizeList(other, same)) if length == same => {
            FixedSizeList(wider_field(item, other)?, *length)
        }
        (LargeList(item), List(other) | LargeList(other) | FixedSizeList(other, _)) => {
            LargeList(wider_field(item, other)?)
        }
        (
            List(item) | FixedSizeList(item, _),
            List(other) | LargeList(other) | FixedSizeList(other, _),
        ) => List(wider_field(item, other)?),
        (Struct(fields), Struct(other)) => Struct(union(fields, other).ok()?),
        (Map(..), Map(..)) if first.equals_datatype(other) => first.clone(),
        (Timestamp(unit, zone), Timestamp(other, other_zone))
            if zone.is_some() == other_zone.is_some() =>
        {
            Timestamp(*unit.max(other), zone.clone())
        }
        (Duration(unit), Duration(other)) => Duration(*unit.max(other)),
        (Time32(unit), Time32(other)) => Time32(*unit.max(other)),
        (Time64(unit), Time64(other)) => Time64(*unit.max(other)),
        (Date32 | Date64, Date32 | Date64) => Date32,
        _ if first.is_integer() && other.is_integer() => {
            match (first.is_signed_integer(), other.is_signed_integer()) {
                (true, false) if first.primitive_width() > other.primitive_width() => first.clone(),
                (false, true) if first.primitive_width() < other.primitive_width() => other.clone(),
                (one, two) if one != two => Int64,
                _ if first.primitive_width() >= other.primitive_width() => first.clone(),
                _ => other.clone(),
            }
        }
        _ if [first, other].iter().all(|it| it.is_integer() || it.is_floating()) => Float64,
        _ => wider_decimal(first, other)?,
    })
}

fn wider_decimal(first: &DataType, other: &DataType) -> Option<DataType> {
    let digits = |kind: &DataType| match *kind {
        DataType::Decimal128(all, scale) => Some((i16::from(all) - i16::from(scale), scale)),
        _ => kind.is_integer().then_some((20, 0)),
    };
    let (one, two) = (digits(first)?, digits(other)?);
    let scale = one.1.max(two.1);
    let all = one.0.max(two.0) + i16::from(scale);
    (all <= DECIMAL_DIGITS_MAX).then_some(DataType::Decimal128(all as u8, scale))
}

/// The shape of a column of Arrow's tensors, which are stored as flat lists.
fn tensor_shape(field: &Field) -> Option<Vec<i32>> {
    #[derive(Deserialize)]
    struct Parameters {
        shape: Vec<i32>,
    }
    field.metadata().get(EXTENSION_KEY).filter(|name| *name == "arrow.fixed_shape_tensor")?;
    let parameters: Parameters =
        serde_json::from_str(field.metadata().get(PARAMETERS_KEY)?).ok()?;
    Some(parameters.shape)
}

fn nested_type(field: &Field) -> DataType {
    match (tensor_shape(field), field.data_type()) {
        (Some(shape), DataType::FixedSizeList(item, _)) => {
            shape.iter().fold(item.data_type().clone(), |item, _| DataType::new_list(item, true))
        }
        (_, kind) => kind.clone(),
    }
}

fn nested_array(tensors: &FixedSizeListArray, shape: &[i32]) -> Result<ArrayRef, ArrowError> {
    let mut values = tensors.values().clone();
    for (level, length) in shape.iter().enumerate().rev() {
        let item = Field::new_list_field(values.data_type().clone(), true).into();
        let nulls = tensors.nulls().filter(|_| level == 0).cloned();
        values = Arc::new(FixedSizeListArray::try_new(item, *length, values, nulls)?);
    }
    Ok(values)
}

fn by_name(
    fields: &Fields,
    columns: &[ArrayRef],
    wanted: &Fields,
    rows: usize,
) -> Result<Vec<ArrayRef>, ArrowError> {
    let column = |to: &FieldRef| match fields.find(to.name()) {
        Some((at, from)) => convert_column(&columns[at], from, to),
        None => Ok(new_null_array(to.data_type(), rows)),
    };
    wanted.iter().map(column).collect()
}

fn convert_column(column: &ArrayRef, from: &Field, to: &FieldRef) -> Result<ArrayRef, ArrowError> {
    use DataType::*;
    let strict = CastOptions { safe: false, ..CastOptions::default() };
    let shape = tensor_shape(from).filter(|_| tensor_shape(to).is_none());
    let column = &match (shape, column.as_fixed_size_list_opt()) {
        (Some(shape), Some(tensors)) => nested_array(tensors, &shape)?,
        _ => column.clone(),
    };
    Ok(match (column.data_type(), to.data_type()) {
        (found, wanted) if found == wanted => column.clone(),
        (Null, wanted) => new_null_array(wanted, column.len()),
        (Struct(fields), Struct(wanted)) => {
            let columns = by_name(fields, column.as_struct().columns(), wanted, column.len())?;
            Arc::new(StructArray::try_new_with_length(
                wanted.clone(),
                columns,
                column.nulls().cloned(),
                column.len(),
            )?)
        }
        (FixedSizeList(item, _), FixedSizeList(wanted, length)) => {
            let values = convert_column(column.as_fixed_size_list().values(), item, wanted)?;
            Arc::new(FixedSizeListArray::try_new(
                wanted.clone(),
                *length,
                values,
                column.nulls().cloned(),
            )?)
        }
        (List(item) | LargeList(item) | FixedSizeList(item, _), List(wanted)) => {
            convert_items::<i32>(
                cast_with_options(column, &List(item.clone()), &strict)?.as_list(),
                item,
                wanted,
            )?
        }
        (List(item) | LargeList(item) | FixedSizeList(item, _), LargeList(wanted)) => {
            convert_items::<i64>(
                cast_with_options(column, &LargeList(item.clone()), &strict)?.as_list(),
                item,
                wanted,
            )?
        }
        (_, wanted) => {
            check_exact(to, column).map_err(ArrowError::CastError)?;
            cast_with_options(column, wanted, &strict)?
        }
    })
}

fn convert_items<O: OffsetSizeTrait>(
    lists: &GenericListArray<O>,
    from: &Field,
    to: &FieldRef,
) -> Result<ArrayRef, ArrowError> {
    let values = convert_column(lists.values(), from, to)?;
    Ok(Arc::new(GenericListArray::try_new(
        to.clone(),
        lists.offsets().clone(),
        values,
        lists.nulls().cloned(),
    )?))
}
