//! A replica, which answers the requests that arrive together with one search.

use mobula::device::Scored;
use mobula::prelude::*;
use mobula::serve::Failure;

use crate::search::search;
use crate::shard::ShardRef;
use crate::table::Table;

pub const BATCH_MAX: usize = 32;
/// The most items in a request and in an answer.
const ITEMS_MAX: usize = 100;

#[derive(Serialize, Deserialize)]
pub struct Query {
    /// The rows of the items that the user chose.
    pub chosen: Vec<u32>,
    /// How many other items to recommend (default 10).
    pub k: Option<usize>,
}

#[derive(Serialize, Deserialize)]
pub struct Recommend(pub Query, pub Reply<Result<Vec<Scored>, Failure>>);
protocol!(Recommend = "example.recommend/1");

#[derive(Clone)]
pub struct Recommender {
    pub table: Table,
    pub shards: Vec<ShardRef>,
}

impl Actor for Recommender {
    type Args = Self;
    type Msg = Recommend;

    async fn start(recommender: Self, _: &mut Context<Self>) -> Result<Self, Fault> {
        Ok(recommender)
    }

    async fn handle(&mut self, first: Recommend, ctx: &mut Context<Self>) -> Result<(), Fault> {
        let (mut requests, mut tastes) = (Vec::new(), Vec::new());
        for Recommend(query, reply) in ctx.fill(first, BATCH_MAX).await {
            match query.check(self.table.rows) {
                Ok(k) => {
                    tastes.extend(self.taste(&query.chosen)?);
                    requests.push((query.chosen, k, reply));
                }
                Err(failure) => reply.send(Err(failure)),
            }
        }
        // The chosen items are likely to be among the best, and are left out afterwards.
        let needed = requests.iter().map(|(chosen, k, _)| chosen.len() + k).max();
        let Some(needed) = needed else { return Ok(()) };
        let found = search(&self.shards, &tastes, needed.try_into()?).await?;
        for ((chosen, k, reply), best) in requests.into_iter().zip(found) {
            let others = best.into_iter().filter(|scored| !chosen.contains(&scored.row));
            reply.send(Ok(others.take(k).collect()));
        }
        Ok(())
    }
}

impl Recommender {
    /// Returns the sum of the embeddings of the items.
    fn taste(&self, items: &[u32]) -> Result<Vec<f32>, Fault> {
        let mut sum = vec![0.0; self.table.columns];
        for &item in items {
            let row = self.table.read(item as usize..item as usize + 1)?;
            sum.iter_mut().zip(row).for_each(|(sum, element)| *sum += element);
        }
        Ok(sum)
    }
}

impl Query {
    /// Returns the number of items to recommend.
    fn check(&self, rows: usize) -> Result<usize, Failure> {
        let are_known = self.chosen.iter().all(|&item| (item as usize) < rows);
        if !are_known || !(1..=ITEMS_MAX).contains(&self.chosen.len()) {
            let message = format!("choose 1 to {ITEMS_MAX} items, each below {rows}");
            return Err(Failure::invalid("chosen", message));
        }
        match self.k.unwrap_or(10) {
            k @ 1..=ITEMS_MAX => Ok(k),
            _ => Err(Failure::invalid("k", format!("k must be from 1 to {ITEMS_MAX}"))),
        }
    }
}
