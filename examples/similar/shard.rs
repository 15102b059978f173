//! Some rows of the table, owned on a device.
//!
//! A shard implements `Actor` by hand, because it takes its messages in batches with `ctx.fill`.

use std::ops::Range;

use mobula::device::{Buffer, Queue, Scored};
use mobula::prelude::*;

use crate::table::Table;

/// Callers that are served by one search of the rows.
const CALLERS_MAX: usize = 64;
/// Rows that are read at a time.
const CHUNK: usize = 65_536;
/// What queries and scores may take beside the rows.
const SCRATCH_BYTES: u64 = 64 << 20;

pub struct Shard {
    queue: Queue,
    rows: Buffer,
    /// The number in the table of its first row.
    first: u32,
}
kind!(Shard = "similar.shard");

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Args {
    pub table: Table,
    pub rows: Range<usize>,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum ShardMsg {
    Search(Asked),
    /// What the device calls itself.
    Device(Reply<String>),
}
protocol!(ShardMsg = "similar.shard/1");

/// Queries, one behind the other, and who waits for the best rows of each.
#[derive(Debug, Serialize, Deserialize)]
pub struct Asked {
    pub queries: Vec<f32>,
    pub k: u16,
    pub best: Reply<Result<Vec<Vec<Scored>>, String>>,
}

impl Args {
    /// What a shard takes of a device.
    pub fn vram_bytes(&self) -> u64 {
        (self.rows.len() * self.table.columns * size_of::<f32>()) as u64 + SCRATCH_BYTES
    }
}

impl Actor for Shard {
    type Args = Args;
    type Msg = ShardMsg;
    const RUN: Run = Run::Thread;

    async fn start(args: Args, ctx: &mut Context<Self>) -> Result<Self, Fault> {
        let Args { table, rows: Range { start, end } } = args;
        let mut queue = Queue::of(ctx)?;
        let mut rows = queue.zeros::<f32>([end - start, table.columns])?;
        for from in (start..end).step_by(CHUNK) {
            let values = table.read(from..end.min(from + CHUNK))?;
            queue.write(&mut rows, from - start, &values)?;
        }
        Ok(Self { queue, rows, first: u32::try_from(start)? })
    }

    async fn handle(&mut self, first: ShardMsg, ctx: &mut Context<Self>) -> Result<(), Fault> {
        let columns = self.rows.shape()[1];
        let mut asked = Vec::new();
        for message in ctx.fill(first, CALLERS_MAX).await {
            match message {
                ShardMsg::Device(reply) => reply.send(self.queue.name()),
                ShardMsg::Search(search) if search.queries.len() % columns == 0 => {
                    asked.push(search);
                }
                ShardMsg::Search(Asked { best, .. }) => {
                    best.send(Err(format!("a query has {columns} elements")));
                }
            }
        }
        if asked.is_empty() { Ok(()) } else { self.search(asked) }
    }
}

impl Shard {
    /// Searches the rows once for all that asked.
    fn search(&mut self, asked: Vec<Asked>) -> Result<(), Fault> {
        let columns = self.rows.shape()[1];
        let k = asked.iter().map(|search| search.k).max().unwrap_or_default();
        let queries: Vec<f32> = asked.iter().flat_map(|search| &search.queries).copied().collect();
        let queries = self.queue.upload([queries.len() / columns, columns], &queries)?;
        let mut found = self.queue.top_k(&self.rows, &queries, k.into())?.into_iter();
        for search in asked {
            let mine = found.by_ref().take(search.queries.len() / columns);
            let numbered = |best: Vec<Scored>| -> Vec<Scored> {
                let best = best.into_iter().take(search.k.into());
                best.map(|scored| Scored { row: self.first + scored.row, ..scored }).collect()
            };
            search.best.send(Ok(mine.map(numbered).collect()));
        }
        Ok(())
    }
}
