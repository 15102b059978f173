//! The stored messages, timers and effects that a run sends and receives.

use serde::de::DeserializeOwned;

use super::Run;
use crate::codec::{Name, Slot};
use crate::error::{Result, storable};
use crate::journal::Outgoing;
use crate::limits::BATCH_MESSAGES_MAX;
use crate::status::{Condition, Status};
use crate::store::{Row, sql};
use crate::time::Millis;

#[derive(Clone)]
pub(crate) struct Stored {
    pub(crate) id: i64,
    pub(crate) timer: String,
    pub(crate) due_at: Millis,
    body: Vec<u8>,
}

impl Stored {
    pub(crate) fn size(&self) -> usize {
        self.body.len()
    }
}

impl Run {
    /// Returns the first stored messages that are due now or soon.
    pub(crate) async fn messages(&self) -> Result<Vec<Stored>> {
        let query = sql!(
            "SELECT id, timer, due_at, body FROM mobula_message
             WHERE kind = $1 AND name = $2 AND due_at <= $3 ORDER BY due_at, id LIMIT $4",
            &*self.name.kind,
            &*self.name.name,
            self.runtime.clock.horizon(),
            BATCH_MESSAGES_MAX as i64,
        );
        let stored = |row: &Row| {
            let (timer, body) = (row.text(1)?.to_owned(), row.bytes(3)?.to_vec());
            Ok(Stored { id: row.integer(0)?, timer, due_at: row.integer(2)?, body })
        };
        self.runtime.committer.read(query).await.iter().map(stored).collect()
    }

    pub(crate) fn open<T: DeserializeOwned>(&self, message: &Stored) -> Result<T> {
        self.runtime.journal.sealer.open(&self.name, Slot::Message, &message.body)
    }

    pub(crate) fn send(&mut self, message: Outgoing) {
        self.stage(self.runtime.journal.insert(&message));
        if message.due_at <= self.runtime.clock.horizon() {
            self.receivers.push(message.to);
        }
    }

    /// Tells the projections of this entity that it has changed.
    pub(crate) fn notify_projections(&mut self) {
        let projections = self.runtime.projections.get(&*self.name.kind).cloned();
        for kind in projections.into_iter().flatten() {
            self.send(Outgoing::now(Name { kind, name: self.name.name.clone() }, Vec::new()));
        }
    }

    /// The body is compared because a restored database hands out ids again.
    pub(crate) fn consume(&mut self, message: &Stored) {
        self.stage(sql!(
            "DELETE FROM mobula_message WHERE id = $1 AND body = $2",
            message.id,
            message.body.clone()
        ));
    }

    /// Lists the actor as failing, and marks the message that holds it up for `mobula flows skip`.
    pub(crate) fn mark_failing(&mut self, message: &Stored, error: &str) {
        let condition = Condition::new(Status::Failing, error, None);
        // A timer would be overtaken by messages, which are due at 0.
        let mark = "UPDATE mobula_message SET error = $2, due_at = 0 WHERE id = $1";
        // An empty text would be no mark.
        self.stage(sql!(mark, message.id, format!("{} ", condition.reason)));
        self.set_condition(condition);
    }

    /// Keeps a message that cannot be handled until a node starts, or an operator retries or skips it.
    pub(crate) fn set_aside(&mut self, message: &Stored, error: &str) {
        tracing::error!(target: "mobula::durable", kind = self.name.kind, name = self.name.name, error, "a stored message is set aside");
        self.stage(sql!(
            "UPDATE mobula_message SET due_at = NULL, error = $2 WHERE id = $1",
            message.id,
            storable(error)
        ));
    }
}
