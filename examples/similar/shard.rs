//! Some rows of the table, owned on a device.

use std::ops::Range;

use mobula::device::{Buffer, Queue, Scored};
use mobula::prelude::*;

use crate::table::Table;

/// The most callers that one search of the rows serves.
const CALLERS_MAX: usize = 64;
/// Rows that are read at a time.
const CHUNK: usize = 65_536;

/// The best rows for each query.
pub type Found = Vec<Vec<Scored>>;

pub struct Shard {
    queue: Queue,
    rows: Buffer,
    /// The number in the table of its first row.
    first: u32,
}

#[mobula::actor(kind = "similar.shard")]
impl Shard {
    /// This runs again on another node if the shard loses its own.
    fn new(table: Table, part: Range<usize>, ctx: &mut Context<Self>) -> Result<Self, Fault> {
        let mut queue = Queue::of(ctx)?;
        let mut rows = queue.zeros::<f32>([part.len(), table.columns])?;
        for from in part.clone().step_by(CHUNK) {
            let values = table.read(from..part.end.min(from + CHUNK))?;
            queue.write(&mut rows, from - part.start, &values)?;
        }
        Ok(Self { queue, rows, first: u32::try_from(part.start)? })
    }

    pub fn device(&self) -> String {
        self.queue.name()
    }

    /// Finds the best `k` rows for each of the queries, which lie one behind the other. The callers
    /// that are waiting by then are served by the same pass over the rows.
    pub async fn search(
        &mut self,
        queries: Vec<f32>,
        k: u16,
        reply: Reply<Result<Found, String>>,
        ctx: &mut Context<Self>,
    ) -> Result<(), Fault> {
        let (columns, mut all, mut callers) = (self.rows.shape()[1], Vec::new(), Vec::new());
        let first = ShardMsg::Search { queries, k, reply };
        for message in ctx.fill(first, CALLERS_MAX).await {
            match message {
                ShardMsg::Device { reply } => reply.send(self.device()),
                ShardMsg::Search { queries, k, reply } if queries.len() % columns == 0 => {
                    callers.push((queries.len() / columns, usize::from(k), reply));
                    all.extend(queries);
                }
                ShardMsg::Search { reply, .. } => {
                    reply.send(Err(format!("a query has {columns} elements")));
                }
            }
        }
        let Some(k_max) = callers.iter().map(|(_, k, _)| *k).max() else { return Ok(()) };
        let all = self.queue.upload([all.len() / columns, columns], &all)?;
        let mut found = self.queue.top_k(&self.rows, &all, k_max)?.into_iter();
        let in_table = |scored: &Scored| Scored { row: self.first + scored.row, ..*scored };
        for (count, k, reply) in callers {
            let best = |rows: Vec<Scored>| rows.iter().take(k).map(in_table).collect();
            reply.send(Ok(found.by_ref().take(count).map(best).collect()));
        }
        Ok(())
    }
}
