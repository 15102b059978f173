//! The rows of several sources, one source after the other.

use std::ops::Range;
use std::sync::Arc;

use arrow::datatypes::SchemaRef;

use super::{Block, BlockIndex, Chunk, Outline, Reader, Source, empty};
use crate::error::{DataError, Result};
use crate::memory::bytes_of;
use crate::rules::Rules;
use crate::widening;

/// Columns are matched by name, and are null in the rows of a source that lacks them.
pub(super) fn of(tables: Vec<(String, Arc<dyn Source>)>, rules: Rules) -> Result<Arc<dyn Source>> {
    let wanted = |name: &str| tables.iter().find_map(|(_, table)| empty::type_in(&**table, name));
    let tables = tables.iter().map(|(name, table)| (name.clone(), empty::adapted(table, wanted)));
    let tables = Vec::from_iter(tables);
    let outlines = || tables.iter().map(|(_, table)| table.outline());
    let mut schema = tables[0].1.outline().schema.clone();
    for other in outlines() {
        schema = widening::widened(&schema, &other.schema).map_err(cannot_unite)?;
    }
    let names: Vec<_> =
        tables.iter().map(|(name, it)| it.outline().as_table(name, rules)).collect();
    let outline = Outline {
        blocks: outlines().flat_map(|it| it.blocks.clone()).collect(),
        may_have_bad_rows: outlines().any(|it| it.may_have_bad_rows),
        sequential_bytes: outlines().map(|it| it.sequential_bytes).max().unwrap_or(0),
        ..Outline::over(describe(&names), schema, outlines())
    };
    let lengths: Vec<_> = outlines().map(|it| Block { rows: it.rows(), bytes: 0 }).collect();
    let sources = tables.into_iter().map(|(_, table)| table).collect();
    Ok(Arc::new(Union { outline, index: BlockIndex::of(&lengths), sources }))
}

pub(super) fn describe(tables: &[String]) -> String {
    format!("the union of {}", tables.join(", "))
}

struct Union {
    outline: Outline,
    /// Has one block for each source.
    index: BlockIndex,
    sources: Vec<Arc<dyn Source>>,
}

impl Source for Union {
    fn outline(&self) -> &Outline {
        &self.outline
    }

    fn reader_of(&self, columns: SchemaRef, chunk_bytes: usize) -> Box<dyn Reader + '_> {
        Box::new(UnionReader { union: self, columns, chunk_bytes, current: None })
    }
}

struct UnionReader<'a> {
    union: &'a Union,
    columns: SchemaRef,
    chunk_bytes: usize,
    /// The reader of the source with this index. Only one is kept, because each has a file open.
    current: Option<(usize, Box<dyn Reader + 'a>)>,
}

impl<'a> UnionReader<'a> {
    fn open(&self, index: usize) -> Box<dyn Reader + 'a> {
        let source = &self.union.sources[index];
        source.reader_of(source.outline().own_columns(&self.columns), self.chunk_bytes)
    }
}

impl Reader for UnionReader<'_> {
    fn read(&mut self, rows: Range<u64>) -> Result<Chunk> {
        let (index, rows) = self.union.index.locate(&rows);
        let kept = self.current.take().filter(|(open, _)| *open == index);
        let current = kept.unwrap_or_else(|| (index, self.open(index)));
        let chunk = self.current.insert(current).1.read(rows)?;
        let rows = widening::convert(&chunk.rows, &self.columns).map_err(cannot_unite)?;
        let added_bytes = bytes_of(&rows).saturating_sub(bytes_of(&chunk.rows));
        Ok(Chunk { bytes: chunk.bytes + added_bytes, rows, ..chunk })
    }

    fn chunk_bytes(&self, row: u64) -> Option<usize> {
        let (index, rows) = self.union.index.locate(&(row..row + 1));
        self.open(index).chunk_bytes(rows.start)
    }
}

fn cannot_unite(cause: String) -> DataError {
    DataError::Invalid(format!("the pipelines of a union differ: {cause}"))
}
