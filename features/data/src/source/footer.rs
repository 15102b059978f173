//! Reads the footer of a Parquet file, and mends two flaws that other readers overlook.
//!
//! Early versions of parquet-rs have left the file's count of rows at 0, and those of hyparquet have left out
//! that a column is required.

use std::sync::Arc;

use mobula_actors::Fault;
use parquet::arrow::arrow_reader::{ArrowReaderMetadata, ArrowReaderOptions};
use parquet::file::metadata::{FileMetaData, ParquetMetaData, ParquetMetaDataReader};
use parquet::file::reader::Length;

use crate::storage::OpenFile;

/// These are in the compact protocol of Thrift.
const STRUCT: u8 = 12;
const SCHEMA_FIELD: u64 = 2;
const REPETITION_FIELD: u64 = 3;
/// The type `i32`, the number of the field times two, and the value for a required column.
const REQUIRED: [u8; 3] = [5, 6, 0];
const DEPTH_MAX: usize = 8;

/// Also returns whether the footer had to be mended.
pub(super) fn load(file: &OpenFile) -> Result<(ArrowReaderMetadata, bool), Fault> {
    let refused = |cause| {
        Fault::new(format!(
            "{cause}; if it is truncated or not Parquet, replace it or leave it out"
        ))
    };
    let (mut footer, mut is_mended) = match ParquetMetaDataReader::new().parse_and_finish(file) {
        Ok(footer) => (footer, false),
        Err(cause) => (with_repetitions(file).ok_or_else(|| refused(cause))?, true),
    };
    let rows =
        footer.row_groups().iter().map(|group| group.num_rows()).fold(0, i64::saturating_add);
    if footer.file_metadata().num_rows() < rows {
        (footer, is_mended) = (with_rows(&footer, rows), true);
    }
    let footer = ArrowReaderMetadata::try_new(Arc::new(footer), ArrowReaderOptions::new());
    Ok((footer.map_err(refused)?, is_mended))
}

fn with_rows(footer: &ParquetMetaData, rows: i64) -> ParquetMetaData {
    let old = footer.file_metadata();
    let new = FileMetaData::new(
        old.version(),
        rows,
        old.created_by().map(str::to_owned),
        old.key_value_metadata().cloned(),
        old.schema_descr_ptr(),
        old.column_orders().cloned(),
    );
    ParquetMetaData::new(new, footer.row_groups().to_vec())
}

fn with_repetitions(file: &OpenFile) -> Option<ParquetMetaData> {
    let end = file.len().checked_sub(8)?;
    let tail = file.read_range(end..end + 8).ok()?;
    let length = u32::from_le_bytes(tail.strip_suffix(b"PAR1")?.try_into().ok()?);
    let footer = file.read_range(end.checked_sub(length.into())?..end).ok()?;
    let (mut mended, mut start) = (Vec::new(), 0);
    for place in (Thrift { bytes: &footer, at: 0 }).ends_without_repetition()? {
        mended.extend([footer.get(start..place)?, &REQUIRED].concat());
        start = place;
    }
    mended.extend(footer.get(start..)?);
    ParquetMetaDataReader::decode_metadata(&mended).ok()
}

/// Walks over a footer. The library has no way to read one without checking it.
struct Thrift<'a> {
    bytes: &'a [u8],
    at: usize,
}

impl Thrift<'_> {
    /// Returns where the elements of the schema end that lack their repetition, apart from the root.
    fn ends_without_repetition(mut self) -> Option<Vec<usize>> {
        let mut field = 0;
        while let kind = self.field(&mut field)?
            && field != SCHEMA_FIELD
        {
            self.skip(kind, 0)?;
        }
        let mut ends = Vec::new();
        for index in 0..self.list_of_structs()? {
            if !self.fields(0)?.contains(&REPETITION_FIELD) && index > 0 {
                ends.push(self.at - 1);
            }
        }
        Some(ends)
    }

    fn list_of_structs(&mut self) -> Option<u64> {
        match self.byte().filter(|header| header & 15 == STRUCT)? >> 4 {
            15 => self.varint(),
            length => Some(length.into()),
        }
    }

    /// Skips a struct, and returns the numbers of its fields.
    fn fields(&mut self, depth: usize) -> Option<Vec<u64>> {
        let (mut field, mut fields) = (0, Vec::new());
        while let kind @ 1.. = self.field(&mut field)? {
            self.skip(kind, depth)?;
            fields.push(field);
        }
        Some(fields)
    }

    /// Advances to the number of the next field and returns its type, which is 0 at the end of a struct.
    fn field(&mut self, number: &mut u64) -> Option<u8> {
        let header = self.byte()?;
        if header != 0 {
            *number = match header >> 4 {
                0 => self.varint()? / 2,
                step => number.checked_add(step.into())?,
            };
        }
        Some(header & 15)
    }

    /// Knows the types that a schema has: booleans, integers, text and structs.
    fn skip(&mut self, kind: u8, depth: usize) -> Option<()> {
        match kind {
            1 | 2 => Some(()),
            3 => self.byte().map(drop),
            4..=6 => self.varint().map(drop),
            8 => {
                let length = self.varint()?.try_into().ok()?;
                self.at.checked_add(length).map(|end| self.at = end)
            }
            STRUCT if depth < DEPTH_MAX => self.fields(depth + 1).map(drop),
            _ => None,
        }
    }

    fn varint(&mut self) -> Option<u64> {
        let mut number = 0;
        for shift in (0..64).step_by(7) {
            let byte = self.byte()?;
            number |= u64::from(byte & 127) << shift;
            if byte < 128 {
                return Some(number);
            }
        }
        None
    }

    fn byte(&mut self) -> Option<u8> {
        self.bytes.get(self.at).copied().inspect(|_| self.at += 1)
    }
}
