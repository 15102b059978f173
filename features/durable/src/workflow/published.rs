//! The values that a workflow publishes for its callers.

use std::collections::BTreeMap;

use serde::Serialize;
use serde_bytes::ByteBuf;

use super::execution::State;
use super::flow::Flow;
use super::format::Entry;
use crate::codec::encode;
use crate::error::JournalError;
use crate::limits::PUBLISHED_BYTES_MAX;

pub(crate) type Published = BTreeMap<String, ByteBuf>;

impl Flow {
    /// Sets a value that callers can [ask for](crate::WorkflowRef::published), also while the workflow sleeps
    /// and after its end. It is stored with the next step or wait, and replaces an earlier value of this
    /// name.
    ///
    /// # Errors
    /// Fails if the value cannot be stored, or if all values together would exceed 128 KiB.
    ///
    /// # Examples
    /// ```
    /// # async fn run(flow: &mut mobula_durable::Flow) -> Result<(), mobula_actors::Fault> {
    /// flow.publish("question", "Refund 500 cents?")?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn publish(&mut self, name: &str, value: impl Serialize) -> Result<(), JournalError> {
        let value = encode(&value)?;
        let others = self.published.iter().filter(|(other, _)| *other != name);
        let bytes = others.map(|(_, bytes)| bytes).sum::<usize>() + name.len() + value.len();
        if bytes > PUBLISHED_BYTES_MAX {
            return Err(JournalError::Invalid(format!(
                "the published values would have {bytes} bytes; the limit is {PUBLISHED_BYTES_MAX}: publish less"
            )));
        }
        self.published.insert(name.to_owned(), name.len() + value.len());
        self.execution.state().publishing.insert(name.to_owned(), value);
        Ok(())
    }
}

impl State {
    /// Records the values that the code has changed. A replay sets all earlier values again, so this is
    /// called only when the code waits, and ignores code that is stuck on its way.
    pub(super) fn record_published(&mut self) {
        for (name, value) in std::mem::take(&mut self.publishing) {
            if !self.awaits_other_code && self.history.published.get(&name) != Some(&value) {
                self.record(Entry::Published { name, value });
            }
        }
    }
}
