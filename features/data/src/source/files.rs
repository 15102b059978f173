//! Whole files, one in each row.

use std::io::{self, ErrorKind, Read};
use std::ops::Range;
use std::sync::Arc;

use arrow::array::{LargeBinaryArray, RecordBatch, StringArray};
use arrow::buffer::OffsetBuffer;
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};

use super::listing::Listing;
use super::{Chunk, Format, Outline, Reader, Source};
use crate::bad::BadRow;
use crate::error::{DataError, Result};
#[cfg(feature = "images")]
use crate::images::decoding_bytes;
use crate::limits::BATCH_ROWS_MAX;
use crate::storage::{Entry, Storage};

/// A file needs room for itself, for what a stage makes of it, and for the writer's copies.
const BUDGET_PER_FILE_BYTE: u64 = 4;

struct Files {
    outline: Outline,
    storage: Arc<dyn Storage>,
    format: Format,
    memory_bytes: u64,
}

pub(super) fn open(listing: Listing, memory_bytes: u64) -> Result<Arc<dyn Source>> {
    let largest = listing.files.iter().max_by_key(|file| file.bytes);
    if let Some(file) = largest.filter(|file| file.bytes > memory_bytes / BUDGET_PER_FILE_BYTE) {
        let needed = file.bytes.div_ceil(1 << 20) * BUDGET_PER_FILE_BYTE;
        let cause = format!("it is too large for the budget; raise `memory` to {needed} MiB");
        return Err(DataError::input(&file.path, cause));
    }
    let fields = vec![
        Field::new("path", DataType::Utf8, true),
        Field::new("bytes", DataType::LargeBinary, true),
    ];
    let (storage, format, blocks) =
        (listing.storage.clone(), listing.format, listing.blocks(std::iter::repeat(1)));
    Ok(Arc::new(Files {
        outline: listing.outline(Schema::new(fields).into(), blocks),
        storage,
        format,
        memory_bytes,
    }))
}

impl Source for Files {
    fn outline(&self) -> &Outline {
        &self.outline
    }

    fn reader_of(&self, _: SchemaRef, chunk_bytes: usize) -> Box<dyn Reader + '_> {
        Box::new(FileReader { source: self, chunk_bytes })
    }
}

struct FileReader<'a> {
    source: &'a Files,
    chunk_bytes: usize,
}

impl Reader for FileReader<'_> {
    fn read(&mut self, rows: Range<u64>) -> Result<Chunk> {
        let files = self.next_files(rows);
        let mut content = Vec::with_capacity(files.iter().map(|file| file.bytes as usize).sum());
        let (mut good, mut bad) = (Vec::new(), Vec::new());
        for file in files {
            match self.append(file, &mut content) {
                Ok(()) => good.push(file),
                Err(cause)
                    if matches!(
                        cause.kind(),
                        ErrorKind::NotFound | ErrorKind::PermissionDenied | ErrorKind::OutOfMemory
                    ) =>
                {
                    bad.push(BadRow::unreadable(file.name(), 1, cause.to_string()));
                }
                Err(cause) => return Err(DataError::input(&file.path, cause)),
            }
        }
        let chunk =
            self.chunk(&good, content).map_err(|cause| DataError::input(&files[0].path, cause))?;
        Ok(Chunk { bad, ..chunk })
    }

    fn chunk_bytes(&self, row: u64) -> Option<usize> {
        Some(self.chunk_bytes.max(self.source.outline.files[row as usize].bytes as usize))
    }
}

impl FileReader<'_> {
    fn next_files(&self, rows: Range<u64>) -> &[Entry] {
        let files = &self.source.outline.files[rows.start as usize..rows.end as usize];
        let mut bytes = 0;
        let fitting = files.iter().take(BATCH_ROWS_MAX).take_while(|file| {
            bytes += file.bytes as usize;
            bytes <= self.chunk_bytes
        });
        &files[..fitting.count().max(1)]
    }

    fn append(&self, file: &Entry, content: &mut Vec<u8>) -> io::Result<()> {
        let (mut opened, start) = (self.source.storage.open(file)?, content.len());
        content.resize(start + file.bytes as usize, 0);
        let read =
            opened.read_exact(&mut content[start..]).and_then(|()| self.check(&content[start..]));
        read.inspect_err(|_| content.truncate(start))
    }

    /// A small file can hold a huge image.
    fn check(&self, file: &[u8]) -> io::Result<()> {
        let needed = if self.source.format == Format::Images { decoding_bytes(file) } else { 0 };
        if needed as u64 <= self.source.memory_bytes {
            return Ok(());
        }
        let cause = format!(
            "decoding it needs {} MiB; raise `memory`, or scale it down",
            needed.div_ceil(1 << 20)
        );
        Err(io::Error::new(ErrorKind::OutOfMemory, cause))
    }

    fn chunk(&self, files: &[&Entry], content: Vec<u8>) -> arrow::error::Result<Chunk> {
        let paths = StringArray::from_iter_values(files.iter().map(|file| file.name()));
        let offsets = OffsetBuffer::from_lengths(files.iter().map(|file| file.bytes as usize));
        let bytes = LargeBinaryArray::try_new(offsets, content.into(), None)?;
        // Images are decoded one at a time.
        let images = bytes.iter().flatten().filter(|_| self.source.format == Format::Images);
        let scratch_bytes = images.map(decoding_bytes).max().unwrap_or(0);
        let schema = self.source.outline.schema.clone();
        let rows = RecordBatch::try_new(schema, vec![Arc::new(paths.clone()), Arc::new(bytes)])?;
        Ok(Chunk { scratch_bytes, ..Chunk::new(rows, move |row| (paths.value(row).into(), 1)) })
    }
}

#[cfg(not(feature = "images"))]
fn decoding_bytes(_: &[u8]) -> usize {
    0
}
