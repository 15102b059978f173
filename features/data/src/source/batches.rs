//! Batches that the program already has in memory.

use std::ops::Range;
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use mobula_actors::Fault;

use super::{Block, BlockIndex, Chunk, Outline, Reader, Source};
use crate::batch::Batch;
use crate::error::Result;
use crate::limits::BATCH_ROWS_MAX;
use crate::rules::Rules;
use crate::{columns, transfer};

struct Batches {
    outline: Outline,
    index: BlockIndex,
    batches: Vec<RecordBatch>,
}

pub(super) fn open(given: &[Batch], rules: Rules) -> Result<Arc<dyn Source>, Fault> {
    let first = given.first().ok_or_else(|| Fault::new("give at least one, which may be empty"))?;
    let schema = columns::planned(first.arrow()?.schema_ref()).map_err(Fault::new)?;
    let (mut batches, mut blocks, mut digest) = (Vec::new(), Vec::new(), blake3::Hasher::new());
    for batch in given {
        let rows = columns::conform(batch.arrow()?, &schema).map_err(Fault::new)?;
        let encoded = transfer::to_ipc(&rows)?;
        digest.update(&encoded);
        blocks.push(Block { rows: rows.num_rows() as u64, bytes: encoded.len() as u64 });
        batches.push(rows);
    }
    let description =
        format!("batches with the digest {:.16}", digest.finalize().to_hex().as_str());
    let mut outline = Outline::new(description, schema, blocks);
    if rules >= Rules::FORMAT_3 {
        outline.metadata = first.arrow()?.schema_ref().metadata().clone();
    }
    Ok(Arc::new(Batches { index: BlockIndex::of(&outline.blocks), outline, batches }))
}

impl Source for Batches {
    fn outline(&self) -> &Outline {
        &self.outline
    }

    fn reader_of(&self, _: SchemaRef, _: usize) -> Box<dyn Reader + '_> {
        Box::new(self)
    }
}

impl Reader for &Batches {
    fn read(&mut self, rows: Range<u64>) -> Result<Chunk> {
        let (batch, Range { start, end }) = self.index.locate(&rows);
        let rows =
            self.batches[batch].slice(start as usize, BATCH_ROWS_MAX.min((end - start) as usize));
        // The rest of the batch is the caller's memory.
        let block = self.outline.blocks[batch];
        let bytes = (block.bytes / block.rows) as usize * rows.num_rows();
        let place = move |row| (format!("batch {}", batch + 1), start + row as u64 + 1);
        Ok(Chunk { bytes, ..Chunk::new(rows, place) })
    }
}
