//! Asks all shards, and merges what they found.

use std::time::Duration;

use futures::future::try_join_all;
use mobula::actors::Retry;
use mobula::device::{Best, Scored};
use mobula::prelude::*;

use crate::failure::Failure;
use crate::shard::{Asked, ShardMsg};

/// How long a shard may take for one answer, and for all attempts if its node has died.
const ANSWER_WITHIN: Duration = Duration::from_secs(30);
const BACK_WITHIN: Duration = Duration::from_secs(60);
/// Searching twice does no harm.
const RETRY: Retry = Retry::retries(u32::MAX)
    .idempotent()
    .backoff(Duration::from_millis(5), Duration::from_millis(100));

#[derive(Clone)]
pub struct Search {
    shards: Vec<ActorRef<ShardMsg>>,
    k: u16,
}

impl Search {
    pub fn new(shards: Vec<ActorRef<ShardMsg>>, k: u16) -> Self {
        Self { shards, k }
    }

    /// The names of the devices, each once.
    pub async fn device(&self) -> Result<String, Failure> {
        let asked = self.shards.iter().map(|shard| shard.call(ShardMsg::Device).into_future());
        let mut names = try_join_all(asked).await?;
        names.sort_unstable();
        names.dedup();
        Ok(names.join(", "))
    }

    /// The best rows of the table for each of the queries.
    pub async fn best(&self, queries: &[f32]) -> Result<Vec<Vec<Scored>>, Failure> {
        let found = try_join_all(self.shards.iter().map(|shard| self.ask(shard, queries))).await?;
        let count = found.iter().map(Vec::len).min().unwrap_or_default();
        let merge = |query: usize| {
            let mut best = Best::new(self.k.into());
            found.iter().flat_map(|of| &of[query]).for_each(|scored| best.offer(*scored));
            best.into_rows()
        };
        Ok((0..count).map(merge).collect())
    }

    async fn ask(
        &self,
        shard: &ActorRef<ShardMsg>,
        queries: &[f32],
    ) -> Result<Vec<Vec<Scored>>, Failure> {
        let search = |best| ShardMsg::Search(Asked { queries: queries.to_vec(), k: self.k, best });
        let found = RETRY.run(|| shard.call(search).timeout(ANSWER_WITHIN));
        let found = tokio::time::timeout(BACK_WITHIN, found).await;
        found.unwrap_or(Err(CallError::Unknown(Lost::Deadline)))?.map_err(Failure::Refused)
    }
}
