//! The several results of one task.
//!
//! The task stores each of them, and returns a value that has their tokens and no data.

use std::sync::Arc;

use super::Owner;
use super::cell::{Publisher, Source};
use super::handle::Handle;
use crate::error::TaskError;
use crate::protocol::Referent;

impl Owner {
    /// Returns the source of one result. If that is lost, the whole task runs again.
    pub(crate) fn part(self: &Arc<Self>, whole: Handle, index: usize) -> Arc<Source> {
        let owner = self.clone();
        Source::spawn(|result| async move {
            let Err(error) = owner.follow_part(&whole, index, &result).await;
            result.publish(Err(error));
        })
    }

    async fn follow_part(
        &self,
        whole: &Handle,
        index: usize,
        result: &Publisher,
    ) -> Result<!, TaskError> {
        let mut stale = 0;
        loop {
            let (version, referent) = self.resolve(whole, stale).await?;
            let token = match &referent {
                Referent::Value(value) if value.has_parts() => value.tokens.get(index),
                _ => None,
            };
            let missing = || TaskError::Encoding(format!("the task has no result {index}"));
            match self.resolve(&self.import(token.ok_or_else(missing)?), 0).await {
                Ok((_, part)) => {
                    result.publish(Ok(part));
                    result.lost().await;
                }
                Err(TaskError::Lost(_)) => {}
                Err(error) => return Err(error),
            }
            stale = version;
        }
    }
}
