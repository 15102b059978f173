//! A table as the short forms of queries need it.
//!
//! It has a further column, which ascends with its rows. Its NaNs are all alike, since DataFusion tells them apart by
//! their bits.

use std::ops::Range;
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, Int64Array, RecordBatch};
use arrow::datatypes::{DataType, Field, Float32Type, Float64Type, Schema, SchemaRef};

use super::{Chunk, Outline, Reader, Source};
use crate::error::{DataError, Result};

/// The name of the further column, which is the last one.
pub(super) const ROW: &str = "__mobula_row";

pub(super) fn of(source: Arc<dyn Source>) -> Arc<dyn Source> {
    let outline =
        Outline { schema: extended(&source.outline().schema), ..source.outline().clone() };
    Arc::new(Numbered { source, outline })
}

struct Numbered {
    source: Arc<dyn Source>,
    outline: Outline,
}

impl Source for Numbered {
    fn outline(&self) -> &Outline {
        &self.outline
    }

    fn reader_of(&self, columns: SchemaRef, chunk_bytes: usize) -> Box<dyn Reader + '_> {
        let stored = self.source.outline().own_columns(&columns);
        Box::new(NumberingReader(self.source.reader_of(stored, chunk_bytes)))
    }
}

struct NumberingReader<'a>(Box<dyn Reader + 'a>);

impl Reader for NumberingReader<'_> {
    fn read(&mut self, rows: Range<u64>) -> Result<Chunk> {
        let first = rows.start as i64;
        let chunk = self.0.read(rows)?;
        let numbers = Int64Array::from_iter_values(first..first + chunk.rows.num_rows() as i64);
        let bytes = chunk.bytes + numbers.values().inner().len();
        let columns = chunk.rows.columns().iter().map(with_one_nan);
        let columns = columns.chain([Arc::new(numbers) as ArrayRef]).collect();
        let rows = RecordBatch::try_new(extended(chunk.rows.schema_ref()), columns)
            .map_err(|cause| DataError::Query(cause.to_string()))?;
        Ok(Chunk { rows, bytes, ..chunk })
    }
}

fn with_one_nan(column: &ArrayRef) -> ArrayRef {
    if let Some(numbers) = column.as_primitive_opt::<Float64Type>() {
        Arc::new(numbers.unary::<_, Float64Type>(|it| if it.is_nan() { f64::NAN } else { it }))
    } else if let Some(numbers) = column.as_primitive_opt::<Float32Type>() {
        Arc::new(numbers.unary::<_, Float32Type>(|it| if it.is_nan() { f32::NAN } else { it }))
    } else {
        column.clone()
    }
}

fn extended(schema: &Schema) -> SchemaRef {
    let numbers = Arc::new(Field::new(ROW, DataType::Int64, true));
    Schema::new([&schema.fields()[..], &[numbers]].concat()).into()
}
