//! Asks all shards, and merges what they found.

use std::time::{Duration, Instant};

use futures::future::try_join_all;
use mobula::device::{Best, Scored};
use mobula::prelude::*;

use crate::failure::Failure;
use crate::shard::{Asked, ShardMsg};

/// How long a shard may take for an answer, and how long it may be away when its node has died.
const ANSWER_WITHIN: Duration = Duration::from_secs(30);
const BACK_WITHIN: Duration = Duration::from_secs(60);
/// The pace at which a shard without a node is asked again.
const AGAIN_AFTER: Duration = Duration::from_millis(5);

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

    /// Asks until there is an answer: to search twice does no harm.
    async fn ask(
        &self,
        shard: &ActorRef<ShardMsg>,
        queries: &[f32],
    ) -> Result<Vec<Vec<Scored>>, Failure> {
        let began = Instant::now();
        loop {
            let asked =
                |best| ShardMsg::Search(Asked { queries: queries.to_vec(), k: self.k, best });
            match shard.call(asked).timeout(ANSWER_WITHIN).await {
                Ok(found) => return found.map_err(Failure::Refused),
                Err(error) if began.elapsed() > BACK_WITHIN => return Err(error.into()),
                Err(_) => tokio::time::sleep(AGAIN_AFTER).await,
            }
        }
    }
}
