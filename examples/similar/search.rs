//! Asks all shards, and merges what they have found.

use std::time::Duration;

use futures::future::try_join_all;
use mobula::actors::Retry;
use mobula::device::Best;
use mobula::prelude::*;

use crate::shard::{Found, ShardMethods, ShardRef};

/// How long a shard may take for one answer, and for all attempts if its node has died.
const ANSWER_WITHIN: Duration = Duration::from_secs(30);
const BACK_WITHIN: Duration = Duration::from_secs(60);
/// Searching twice does no harm.
const RETRY: Retry = Retry::retries(u32::MAX)
    .idempotent()
    .backoff(Duration::from_millis(5), Duration::from_millis(100));

/// Returns the best `k` rows of the whole table for each of the queries.
pub async fn search(shards: &[ShardRef], queries: &[f32], k: u16) -> Result<Found, Fault> {
    let found = try_join_all(shards.iter().map(|shard| ask(shard, queries, k))).await?;
    let count = found.iter().map(Vec::len).min().unwrap_or_default();
    let merge = |query: usize| {
        let mut best = Best::new(k.into());
        found.iter().flat_map(|of| &of[query]).for_each(|scored| best.offer(*scored));
        best.into_rows()
    };
    Ok((0..count).map(merge).collect())
}

async fn ask(shard: &ShardRef, queries: &[f32], k: u16) -> Result<Found, Fault> {
    let found = RETRY.run(|| shard.search(queries.to_vec(), k).timeout(ANSWER_WITHIN));
    let found = tokio::time::timeout(BACK_WITHIN, found).await;
    Ok(found.map_err(|_| format!("a shard did not answer within {BACK_WITHIN:?}"))???)
}
