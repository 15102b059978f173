//! Tables without rows, such as a CSV file with only a header. Their columns count as text, but take the
//! types of the table with which they are united or joined.

use std::sync::Arc;

use arrow::datatypes::{DataType, FieldRef, Fields, Schema, SchemaRef};

use super::{Outline, Reader, Source};
use crate::widening;

/// If the table has no rows, gives each text column the type that `wanted` returns for its name, unless text
/// fits that type anyway.
pub(super) fn adapted(
    table: &Arc<dyn Source>,
    wanted: impl Fn(&str) -> Option<DataType>,
) -> Arc<dyn Source> {
    let own = table.outline();
    let adapt = |field: &FieldRef| {
        let is_open = *field.data_type() == DataType::Utf8 && own.rows() == 0;
        let other = wanted(field.name()).filter(|_| is_open)?;
        let other = field.as_ref().clone().with_data_type(other);
        let [text, typed] = [field.as_ref(), &other].map(|it| Schema::new(vec![it.clone()]));
        widening::widened(&text, &typed).is_err().then(|| Arc::new(other))
    };
    let fields =
        own.schema.fields().iter().map(|field| adapt(field).unwrap_or_else(|| field.clone()));
    let fields: Fields = fields.collect();
    if fields == *own.schema.fields() {
        return table.clone();
    }
    let outline = Outline { schema: Schema::new(fields).into(), ..own.clone() };
    Arc::new(Adapted { source: table.clone(), outline })
}

/// Returns the type of a column in a table that has rows.
pub(super) fn type_in(table: &dyn Source, name: &str) -> Option<DataType> {
    let outline = Some(table.outline()).filter(|outline| outline.rows() > 0)?;
    outline.schema.fields().find(name).map(|(_, field)| field.data_type().clone())
}

struct Adapted {
    source: Arc<dyn Source>,
    outline: Outline,
}

impl Source for Adapted {
    fn outline(&self) -> &Outline {
        &self.outline
    }

    /// It is never asked for a row.
    fn reader_of(&self, _: SchemaRef, chunk_bytes: usize) -> Box<dyn Reader + '_> {
        self.source.reader(chunk_bytes)
    }
}
