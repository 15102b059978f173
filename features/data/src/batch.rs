//! The rows that pass through a pipeline.

use std::sync::{Arc, OnceLock};

use arrow::array::{
    Array, ArrayRef, AsArray, BooleanArray, LargeBinaryArray, PrimitiveArray, RecordBatch,
    StringArray,
};
use arrow::compute::{cast, filter_record_batch};
use arrow::datatypes::{ArrowPrimitiveType, DataType, Field, Schema};
use mobula_actors::{Fault, Payload};
use mobula_resources::store::ObjectError;
use serde::{Deserialize, Deserializer, Serialize, Serializer, ser};

use crate::columns;
use crate::transfer::Encoded;

/// An Arrow record batch that can be part of a message, or the reason why a stage has none.
///
/// Cloning copies no rows. A batch goes to a child process through shared memory, and to another node
/// through the object store; there, the first access blocks until the rows have arrived.
///
/// # Errors
/// All methods fail if the batch was made from an error, or if its rows cannot be fetched. The methods that
/// take the name of a column also fail if it is missing or has another type, and name the column.
///
/// # Examples
/// ```no_run
/// use mobula_actors::Fault;
/// use mobula_data::Batch;
/// use mobula_data::arrow::datatypes::{Float64Type, Int64Type};
///
/// fn add_cents(sales: Batch) -> Result<Batch, Fault> {
///     let amounts = sales.numbers::<Float64Type>("amount")?;
///     sales.with_column("cents", amounts.unary::<_, Int64Type>(|it| (it * 100.0).round() as i64))
/// }
/// ```
#[derive(Clone, Debug)]
pub struct Batch(Content);

#[derive(Clone, Debug)]
enum Content {
    Rows(RecordBatch),
    /// Decoded at the first access, so that a node forwards it untouched.
    Encoded(Encoded, Arc<OnceLock<Result<RecordBatch, Fault>>>),
}

impl Batch {
    /// Makes a batch with one column.
    pub fn from_column(name: &str, values: impl Array + 'static) -> Result<Self, Fault> {
        let column = (name, Arc::new(values) as ArrayRef, true);
        Ok(RecordBatch::try_from_iter_with_nullable([column])?.into())
    }

    /// Returns the rows.
    pub fn arrow(&self) -> Result<&RecordBatch, Fault> {
        match &self.0 {
            Content::Rows(rows) => Ok(rows),
            Content::Encoded(encoded, rows) => {
                rows.get_or_init(|| encoded.decode()).as_ref().map_err(Fault::clone)
            }
        }
    }

    /// Returns a column of any type.
    pub fn column(&self, name: &str) -> Result<&ArrayRef, Fault> {
        Ok(self.arrow()?.column(self.index_of(name)?))
    }

    /// Returns a column of text, whichever of Arrow's layouts it has.
    pub fn texts(&self, name: &str) -> Result<StringArray, Fault> {
        Ok(self.column_as(name, &DataType::Utf8)?.as_string().clone())
    }

    /// Returns a column of bytes, whichever of Arrow's layouts it has.
    pub fn bytes(&self, name: &str) -> Result<LargeBinaryArray, Fault> {
        Ok(self.column_as(name, &DataType::LargeBinary)?.as_binary().clone())
    }

    /// Returns a column of numbers. Narrower types are widened to `Int64Type` or `Float64Type`.
    pub fn numbers<T: ArrowPrimitiveType>(&self, name: &str) -> Result<PrimitiveArray<T>, Fault> {
        Ok(self.column_as(name, &T::DATA_TYPE)?.as_primitive().clone())
    }

    /// Keeps the rows in which a column of text equals `value`.
    pub fn filtered(&self, name: &str, value: &str) -> Result<Self, Fault> {
        self.filtered_by(&BooleanArray::from_unary(&self.texts(name)?, |text| text == value))
    }

    /// Keeps the rows for which `keep` is true. Fails unless it has a value for each row.
    pub fn filtered_by(&self, keep: &BooleanArray) -> Result<Self, Fault> {
        Ok(filter_record_batch(self.with_length("the filter", keep.len())?, keep)?.into())
    }

    /// Appends a column, or replaces the one of this name. Fails unless it has a value for each row.
    pub fn with_column(&self, name: &str, values: impl Array + 'static) -> Result<Self, Fault> {
        let rows = self.with_length(name, values.len())?;
        let (mut fields, mut columns) = (rows.schema().fields().to_vec(), rows.columns().to_vec());
        let place = rows
            .schema()
            .fields()
            .find(name)
            .map_or(fields.len()..fields.len(), |(at, _)| at..at + 1);
        fields.splice(place.clone(), [Field::new(name, values.data_type().clone(), true).into()]);
        columns.splice(place, [Arc::new(values) as ArrayRef]);
        Ok(RecordBatch::try_new(Schema::new(fields).into(), columns)?.into())
    }

    /// Keeps these columns, in this order.
    pub fn select(&self, names: &[&str]) -> Result<Self, Fault> {
        let indices = names.iter().map(|name| self.index_of(name));
        Ok(self.arrow()?.project(&indices.collect::<Result<Vec<_>, _>>()?)?.into())
    }

    /// Removes a column.
    pub fn without(&self, name: &str) -> Result<Self, Fault> {
        let mut rows = self.arrow()?.clone();
        rows.remove_column(self.index_of(name)?);
        Ok(rows.into())
    }

    /// Adds a column of bytes that are arrays, such as `uint8 224 224 3`, so that Python can see them as such.
    pub(crate) fn with_array(
        &self,
        name: &str,
        values: LargeBinaryArray,
        shape: &str,
    ) -> Result<Self, Fault> {
        self.with_column(name, values)?.with_metadata(name, "mobula.array", shape)
    }

    pub(crate) fn with_metadata(&self, name: &str, key: &str, value: &str) -> Result<Self, Fault> {
        let (rows, index) = (self.arrow()?, self.index_of(name)?);
        let mut fields = rows.schema().fields().to_vec();
        fields[index] = fields[index].as_ref().clone().with_metadata([(key, value)]).into();
        Ok(RecordBatch::try_new(Schema::new(fields).into(), rows.columns().to_vec())?.into())
    }

    /// Fetches rows from the object store without blocking.
    pub(crate) async fn fetched(self) -> Result<Self, ObjectError> {
        let Content::Encoded(Encoded::Object(object), _) = &self.0 else { return Ok(self) };
        Ok(Self::encoded(Encoded::Arrow(Payload(object.get().await?))))
    }

    fn encoded(encoded: Encoded) -> Self {
        Self(Content::Encoded(encoded, Arc::default()))
    }

    fn index_of(&self, name: &str) -> Result<usize, Fault> {
        columns::index_of(self.arrow()?.schema_ref(), name).map_err(Fault::new)
    }

    fn column_as(&self, name: &str, wanted: &DataType) -> Result<ArrayRef, Fault> {
        let column = self.column(name)?;
        columns::check_type(name, column.data_type(), wanted).map_err(Fault::new)?;
        Ok(cast(column, wanted)?)
    }

    fn with_length(&self, name: &str, length: usize) -> Result<&RecordBatch, Fault> {
        match self.arrow()? {
            rows if rows.num_rows() == length => Ok(rows),
            rows => {
                Err(Fault::new(format!("{name} has {length} values for {} rows", rows.num_rows())))
            }
        }
    }
}

impl From<RecordBatch> for Batch {
    fn from(rows: RecordBatch) -> Self {
        Self(Content::Rows(rows))
    }
}

/// An actor that answers with an error reports a bad row without being restarted.
impl From<Result<Self, Fault>> for Batch {
    fn from(result: Result<Self, Fault>) -> Self {
        result.unwrap_or_else(|fault| Self::encoded(Encoded::Failed(fault)))
    }
}

impl Serialize for Batch {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let encoded = match &self.0 {
            Content::Rows(rows) => Encoded::of(rows),
            Content::Encoded(encoded, _) => Ok(encoded.clone()),
        };
        encoded.and_then(Encoded::for_receiver).map_err(ser::Error::custom)?.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Batch {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Encoded::deserialize(deserializer).map(Self::encoded)
    }
}
