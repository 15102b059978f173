//! Feeds bring the items of a replayable source to entities exactly once.

use std::collections::BTreeMap;
use std::marker::PhantomData;

use futures::{StreamExt, TryStreamExt, stream};
use mobula_actors::{CallError, Why};
use mobula_keyed::sharding;
use mobula_node::{Node, WeakNode};
use serde_bytes::ByteBuf;
use thiserror::Error;

use crate::codec::{Name, encode};
use crate::entity::Entity;
use crate::entity::client::EntityRef;
use crate::entity::input::Input;
use crate::error::JournalError;
use crate::journal::Journal;
use crate::limits::{BATCH_MESSAGES_MAX, VALUE_BYTES_MAX};
use crate::request;
use crate::store::sql;

/// The number of entities to which a batch is sent at the same time.
const CONCURRENT_KEYS_MAX: usize = 256;

/// Sends the items of a source, such as a file or a partition of a log, to entities of the type `E`.
///
/// An entity stores the offset of an item in the same transaction as its events and effects, and
/// skips offsets that it has seen. The source must yield the same items with the same keys whenever it
/// is read from [`position`](Self::position).
#[derive(Debug)]
pub struct Feed<E> {
    node: WeakNode,
    journal: Journal,
    name: String,
    position: u64,
    entity: PhantomData<E>,
}

/// A failed batch of a [`Feed`]. A part of it may have been handled; it is safe to send it again.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum FeedError {
    /// An item is invalid, or its entity has failed or is stuck.
    #[error(
        "the item at offset {offset} failed: {fault}; correct the cause, or leave the item out"
    )]
    Item {
        /// The offset of the item.
        offset: u64,
        /// The cause, such as the fault of the handler.
        fault: String,
    },
    /// The database has lost earlier batches, as after a failover. Nothing of this batch was sent.
    #[error("the journal has lost items: read the source again from offset {position}")]
    Rewound {
        /// The new [position](Feed::position).
        position: u64,
    },
    /// An entity could not be reached for 30 s.
    #[error(transparent)]
    Call(#[from] CallError),
    /// The batch is invalid, or the position could not be stored.
    #[error(transparent)]
    Journal(#[from] JournalError),
}

type Items = Vec<(u64, ByteBuf)>;

impl<E: Entity> Feed<E> {
    /// Opens the feed with this name. `journal` must be the one in which the entities are stored.
    ///
    /// # Errors
    /// Fails if the name is invalid or the journal cannot be read.
    pub async fn open(node: &Node, journal: &Journal, name: &str) -> Result<Self, JournalError> {
        let Name { kind, name } = Name::checked(E::KIND, name)?;
        let position = stored_position(journal, &kind, &name).await?;
        Ok(Self {
            node: node.downgrade(),
            journal: journal.clone(),
            name,
            position,
            entity: PhantomData,
        })
    }

    /// Returns the offset from which the source has to be read: one more than the last offset of the
    /// latest complete batch, or 0.
    #[must_use]
    pub fn position(&self) -> u64 {
        self.position
    }

    /// Sends a batch of offsets, keys and messages, and returns when all of it is on disk. Offsets
    /// must increase, but may have gaps.
    ///
    /// # Errors
    /// After a [`FeedError`], continue from [`position`](Self::position), not with the next batch.
    ///
    /// # Cancel safety
    /// Dropping the future has the same consequences as an error.
    pub async fn send(
        &mut self,
        batch: impl IntoIterator<Item = (u64, String, E::Msg)>,
    ) -> Result<(), FeedError> {
        let (by_key, next) = Self::group(batch)?;
        // An entity that sees a later offset would skip the items that the database has lost.
        self.check_position().await?;
        let sends: Vec<_> =
            by_key.into_iter().map(|(key, items)| self.send_to(key, items)).collect();
        stream::iter(sends).buffer_unordered(CONCURRENT_KEYS_MAX).try_collect::<()>().await?;
        let position = next.max(self.position);
        let store = sql!(
            "INSERT INTO mobula_feed AS f VALUES ($1, $2, $3) ON CONFLICT (kind, name)
             DO UPDATE SET next_offset = $3 WHERE f.next_offset >= $4 AND f.next_offset < $3",
            E::KIND,
            &*self.name,
            position.cast_signed(),
            self.position.cast_signed(),
        );
        self.journal.execute(vec![store]).await?;
        self.position = position;
        Ok(())
    }

    async fn check_position(&mut self) -> Result<(), FeedError> {
        let stored = stored_position(&self.journal, E::KIND, &self.name).await?;
        if stored < self.position {
            self.position = stored;
            return Err(FeedError::Rewound { position: stored });
        }
        Ok(())
    }

    pub(crate) fn group(
        batch: impl IntoIterator<Item = (u64, String, E::Msg)>,
    ) -> Result<(BTreeMap<String, Items>, u64), FeedError> {
        let (mut by_key, mut next) = (BTreeMap::<_, Items>::new(), 0);
        for (offset, key, message) in batch {
            if offset < next {
                let why = format!("offsets must increase, but {offset} follows {}", next - 1);
                return Err(JournalError::Invalid(why).into());
            }
            let invalid = |fault| FeedError::Item { offset, fault };
            sharding::check_key(&key).map_err(invalid)?;
            let message = encode(&message).map_err(|error| invalid(error.to_string()))?;
            by_key.entry(key).or_default().push((offset, message));
            next = offset.saturating_add(1);
        }
        Ok((by_key, next))
    }

    /// Sends one chunk at a time, so that an entity never sees an offset before an earlier offset.
    async fn send_to(&self, key: String, items: Items) -> Result<(), FeedError> {
        let entity = self.node.upgrade().map(|node| EntityRef::<E>::new(&node, &key).inputs);
        let entity = entity.ok_or(CallError::Rejected(Why::Stopped))?;
        let largest = items.iter().map(|(_, message)| message.len()).fold(1, usize::max);
        for chunk in items.chunks((VALUE_BYTES_MAX / largest).clamp(1, BATCH_MESSAGES_MAX)) {
            let input =
                |reply| Input::Feed { feed: self.name.clone(), items: chunk.to_vec(), reply };
            let (offset, fault) = match request::call(&entity, input).await {
                Ok(Ok(())) => continue,
                Ok(Err(failed)) => failed,
                Err(error @ CallError::Rejected(Why::Denied(_))) => {
                    (chunk[0].0, format!("the entity {key:?}: {error}"))
                }
                Err(error) => return Err(error.into()),
            };
            return Err(FeedError::Item { offset, fault });
        }
        Ok(())
    }
}

async fn stored_position(journal: &Journal, kind: &str, name: &str) -> Result<u64, JournalError> {
    let query =
        sql!("SELECT next_offset FROM mobula_feed WHERE kind = $1 AND name = $2", kind, name);
    let rows = journal.store.read(query).await?;
    Ok(rows.first().map_or(Ok(0), |row| row.integer(0))?.cast_unsigned())
}
