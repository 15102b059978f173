//! One activation's exclusive access to the rows of its actor.
//!
//! A run begins by replacing the fencing token of the actor, and only then reads the records. Each
//! commit compares the token inside its transaction. Whatever nodes believe about each other, the
//! commits of an actor therefore form one sequence in which each has seen all earlier ones.

mod messages;
mod records;

use std::sync::Arc;
use std::time::Duration;

use mobula_keyed::sharding::Inbox;
use serde::Serialize;

pub(crate) use self::messages::Stored;
pub(crate) use self::records::{Records, unreadable};
use crate::codec::{Name, Slot, encode_unbounded, random};
use crate::error::{JournalError, Result};
use crate::journal::queries;
use crate::runtime::Runtime;
use crate::status::{Condition, Status};
use crate::store::{Commit, FORMAT, Row, Statement, sql};

/// The pause before another attempt to take an actor that a living node still runs.
const HANDOVER_PAUSE: Duration = Duration::from_millis(100);

/// Why a run ends early.
pub(crate) enum Halt {
    /// A commit was refused.
    Fenced,
    /// The actor cannot continue, for this reason.
    Stuck(String),
}

impl From<JournalError> for Halt {
    fn from(error: JournalError) -> Self {
        Self::Stuck(error.to_string())
    }
}

pub(crate) struct Run {
    pub(crate) runtime: Arc<Runtime>,
    pub(crate) name: Name,
    pub(crate) id: i64,
    /// The number of the first record when the run began, or 1 if there was none.
    pub(crate) first: i64,
    /// The number of the latest record.
    pub(crate) sequence: i64,
    /// Whether there were stored messages when the run began.
    pub(crate) had_messages: bool,
    pub(crate) condition: Condition,
    token: i64,
    /// The statements that go with the next commit.
    staged: Vec<Statement>,
    receivers: Vec<Name>,
}

impl Run {
    /// Takes the actor over. If a living node runs it, waits until that node lets go, so that a
    /// planned move interrupts nothing. Returns `None` if the activation is evicted first.
    pub(crate) async fn begin<M>(
        runtime: &Arc<Runtime>,
        name: Name,
        inbox: &Inbox<M>,
    ) -> Option<Self> {
        while !inbox.is_evicted() {
            if let Some(run) = Self::try_begin(runtime, &name).await {
                return Some(run);
            }
            tokio::time::sleep(HANDOVER_PAUSE).await;
        }
        None
    }

    /// Takes the actor over, unless another living node runs it.
    pub(crate) async fn try_begin(runtime: &Arc<Runtime>, name: &Name) -> Option<Self> {
        let (token, mut dead) = (i64::from_le_bytes(random()), String::new());
        loop {
            let rows = runtime.committer.execute(claim(runtime, name, token, &dead)).await;
            let row = rows.first()?;
            if row.optional(1) == Some(token) {
                return Self::from_row(runtime, name.clone(), row).ok();
            }
            row.text(2).ok().filter(|holder| !runtime.is_living(holder))?.clone_into(&mut dead);
        }
    }

    /// Checks the fence without a commit.
    pub(crate) async fn check(&self) -> Result<(), Halt> {
        let query =
            sql!("SELECT id FROM mobula_actor WHERE id = $1 AND run = $2", self.id, self.token);
        if self.runtime.committer.read(query).await.is_empty() { Err(Halt::Fenced) } else { Ok(()) }
    }

    /// Turns being stuck into being fenced if another run has taken over, since that may have deleted the
    /// records which this run found missing.
    pub(crate) async fn unless_fenced<T>(&self, result: Result<T, Halt>) -> Result<T, Halt> {
        if let Err(Halt::Stuck(_)) = result {
            self.check().await?;
        }
        result
    }

    pub(crate) fn records(&self) -> Records<'_> {
        Records { runtime: &self.runtime, name: &self.name, id: self.id, sequence: self.sequence }
    }

    pub(crate) fn stage(&mut self, statement: Statement) {
        self.staged.push(statement);
    }

    pub(crate) fn has_staged(&self) -> bool {
        !self.staged.is_empty()
    }

    pub(crate) fn set_condition(&mut self, condition: Condition) {
        if condition == self.condition {
            return;
        }
        if condition.status == Status::Stuck {
            tracing::error!(target: "mobula::durable", kind = self.name.kind, name = self.name.name, reason = condition.reason, "stuck");
        }
        self.stage(sql!(
            "UPDATE mobula_actor SET status = $3, reason = $4, wake_at = $5, changed_at = $6 WHERE id = $1 AND run = $2",
            self.id, self.token, condition.status.as_str(), &*condition.reason, condition.wake_at, self.runtime.clock.now(),
        ));
        self.condition = condition;
    }

    /// Stores a record together with the staged statements.
    pub(crate) async fn commit(&mut self, record: &(impl Serialize + Sync)) -> Result<(), Halt> {
        let sequence = self.sequence + 1;
        let body = self.runtime.journal.sealer.seal(
            &self.name,
            Slot::Record(sequence),
            &encode_unbounded(record)?,
        );
        let effects = std::mem::take(&mut self.staged);
        if !self
            .runtime
            .committer
            .commit(Commit { actor: self.id, run: self.token, sequence, body, effects })
            .await
        {
            return Err(Halt::Fenced);
        }
        self.sequence = sequence;
        self.receivers.drain(..).for_each(|receiver| self.runtime.wake(receiver));
        Ok(())
    }

    /// Makes the record of the next commit the only one.
    pub(crate) fn forget_records(&mut self) {
        let delete = "DELETE FROM mobula_record WHERE actor = $1 AND sequence <= $2";
        self.stage(sql!(delete, self.id, self.sequence));
    }

    /// Runs the staged statements without a record, and so without the fence.
    pub(crate) async fn flush(&mut self) {
        if self.has_staged() {
            self.runtime.committer.execute(std::mem::take(&mut self.staged)).await;
            self.receivers.drain(..).for_each(|receiver| self.runtime.wake(receiver));
        }
    }

    /// Deletes the actor, unless this run is fenced.
    pub(crate) async fn erase(&mut self) -> Result<(), Halt> {
        self.staged = queries::erase(&self.name, FORMAT);
        self.notify_projections();
        self.commit(&()).await
    }

    /// Ends the run, so that another node need not wait for it.
    pub(crate) async fn end(mut self, result: Result<(), Halt>) {
        self.staged.clear();
        match result {
            Ok(()) => {}
            Err(Halt::Stuck(reason)) => {
                self.set_condition(Condition::new(Status::Stuck, &reason, None))
            }
            Err(Halt::Fenced) => self.report_fence().await,
        }
        // An actor that was only read leaves no row behind.
        let release = match (self.sequence, self.condition.status) {
            (0, Status::Idle) => "DELETE FROM mobula_actor WHERE id = $1 AND run = $2",
            _ => "UPDATE mobula_actor SET node = '' WHERE id = $1 AND run = $2",
        };
        self.stage(sql!(release, self.id, self.token));
        self.flush().await;
    }

    async fn report_fence(&self) {
        let latest = sql!("SELECT max(sequence) FROM mobula_record WHERE actor = $1", self.id);
        let latest =
            self.runtime.committer.read(latest).await.first().and_then(|row| row.optional(0));
        let (cause, why) = match latest.unwrap_or(0) {
            latest if latest < self.sequence => (
                "lost commits",
                format!(
                    "the journal has {latest} of its {} commits, after a failover, a restore or an erasure",
                    self.sequence
                ),
            ),
            _ => (
                "fenced",
                "another node had taken it over; look for a partition or a paused node".into(),
            ),
        };
        let detail =
            format!("node {} could not write to a {}: {why}", self.runtime.me, self.name.kind);
        self.runtime.report(cause, detail).await;
    }

    fn from_row(runtime: &Arc<Runtime>, name: Name, row: &Row) -> Result<Self> {
        Ok(Self {
            runtime: runtime.clone(),
            name,
            id: row.integer(0)?,
            token: row.integer(1)?,
            condition: Condition::new(Status::parse(row.text(3)?), row.text(4)?, row.optional(5)),
            sequence: row.optional(6).unwrap_or(0),
            first: row.optional(8).unwrap_or(1),
            had_messages: row.optional(7).is_some(),
            staged: Vec::new(),
            receivers: Vec::new(),
        })
    }
}

/// Sets the token unless a node other than `dead` runs the actor, and then selects its row.
fn claim(runtime: &Runtime, actor: &Name, token: i64, dead: &str) -> Vec<Statement> {
    let (kind, name) = (&*actor.kind, &*actor.name);
    vec![
        sql!(
            "INSERT INTO mobula_actor (kind, name, run, node, changed_at) VALUES ($1, $2, $3, $4, $5)
             ON CONFLICT (kind, name) DO UPDATE SET run = $3, node = $4 WHERE mobula_actor.node IN ('', $4, $6)",
            kind, name, token, &*runtime.me, runtime.clock.now(), dead,
        ),
        sql!(
            "SELECT id, run, node, status, reason, wake_at,
                (SELECT max(sequence) FROM mobula_record WHERE actor = a.id),
                (SELECT id FROM mobula_message WHERE kind = $1 AND name = $2 LIMIT 1),
                (SELECT min(sequence) FROM mobula_record WHERE actor = a.id)
             FROM mobula_actor a WHERE kind = $1 AND name = $2",
            kind, name,
        ),
    ]
}
