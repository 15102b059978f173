//! What operators can change in a journal. Running nodes notice it with their next scan.

use mobula_actors::Fault;
use serde::Serialize;
use serde_bytes::ByteBuf;

use crate::codec::{Name, Slot, encode, encode_result, encode_unbounded, unique_id};
use crate::error::{JournalError, Result};
use crate::journal::{Journal, Outgoing, queries};
use crate::runtime::projection_kind;
use crate::status::{IN_DOUBT, OUT_OF_RETRIES, Status};
use crate::store::{Statement, sql};
use crate::time::Clock;
use crate::workflow::format::{
    Command, Entry, GIVES_UP_DOUBT, ON_REQUEST, Operation, Signal, Start, StepError,
};

impl Journal {
    /// Stores a signal for a workflow.
    ///
    /// # Errors
    /// Fails if the workflow does not exist or has ended.
    pub async fn signal(
        &self,
        kind: &str,
        id: &str,
        name: &str,
        value: impl Serialize,
    ) -> Result<()> {
        let signal = Signal::new(name, encode(&value)?, Some(Clock::System.now()));
        self.command_open(Name::checked(kind, id)?, Command::Signal(signal)).await
    }

    /// Cancels a workflow and its children. If it is listed with a step in doubt, that step counts as
    /// cancelled, whatever its effect was.
    ///
    /// # Errors
    /// Fails if the workflow does not exist or has ended.
    pub async fn cancel(&self, kind: &str, id: &str) -> Result<()> {
        self.command_open(Name::checked(kind, id)?, Command::Cancel).await
    }

    /// States that the step in doubt has succeeded with `output`. Its code checks that before it is
    /// recorded. If it is no output of the step, the workflow stays in doubt, and its reason says why.
    ///
    /// # Errors
    /// Fails unless the workflow is stuck with a step in doubt.
    pub async fn settle(&self, kind: &str, id: &str, output: impl Serialize) -> Result<()> {
        let output = encode_result(&output)?;
        self.resolve(Name::checked(kind, id)?, Some(output)).await
    }

    /// Runs the step in doubt again.
    ///
    /// # Errors
    /// Fails unless the workflow is stuck with a step in doubt.
    pub async fn run_again(&self, kind: &str, id: &str) -> Result<()> {
        self.resolve(Name::checked(kind, id)?, None).await
    }

    /// Loads a stuck actor again, and delivers its messages that were set aside. A workflow that has failed
    /// or is out of retries continues from the step that failed, with its children and the same idempotency keys.
    /// It logs a warning if the workflow may have compensated such a step.
    ///
    /// # Errors
    /// Fails if the actor is not stuck and has no such messages. A failed workflow cannot continue if it or a
    /// child has reacted with further steps, or if it was cancelled. A child continues only with its parent.
    pub async fn retry(&self, kind: &str, id: &str) -> Result<()> {
        if let Some(warning) = self.retry_with_warning(kind, id).await? {
            tracing::warn!(target: "mobula::durable", kind, name = id, "{warning}");
        }
        Ok(())
    }

    pub(crate) async fn retry_with_warning(&self, kind: &str, id: &str) -> Result<Option<String>> {
        let failed = "SELECT id FROM mobula_actor WHERE kind = $1 AND name = $2
            AND (status = 'failed' OR (status = 'stuck' AND reason LIKE $3))";
        if !self.store.read(sql!(failed, kind, id, format!("{OUT_OF_RETRIES}%"))).await?.is_empty()
        {
            let workflow = Name::checked(kind, id)?;
            return match self.retry_of(&workflow).await {
                Ok((command, warning)) => self.command(workflow, &command).await.map(|()| warning),
                Err(JournalError::Invalid(why)) => Err(JournalError::Invalid(format!(
                    "{id:?} cannot continue, because {why}; `mobula flows fork` runs its steps again from one of \
                     them, with other keys, so that their effects are repeated"
                ))),
                Err(error) => Err(error),
            };
        }
        let restore = sql!(
            "UPDATE mobula_message SET due_at = 0, error = '' WHERE kind = $1 AND name = $2 AND due_at IS NULL RETURNING id",
            kind,
            id,
        );
        if self
            .intervene(vec![wake_stuck(&Name::checked(kind, id)?), restore])
            .await?
            .iter()
            .all(Vec::is_empty)
        {
            return Err(JournalError::Invalid(format!(
                "{id:?} is not stuck, so there is nothing to retry"
            )));
        }
        Ok(None)
    }

    /// Deletes one message or effect of an entity or a sink, and returns its error: the oldest that is
    /// being retried, or else the oldest that was set aside.
    ///
    /// # Errors
    /// Fails if the actor has no such message.
    pub async fn skip(&self, kind: &str, id: &str) -> Result<String> {
        let delete = sql!(
            "DELETE FROM mobula_message WHERE id = (
                 SELECT id FROM mobula_message WHERE kind = $1 AND name = $2 AND (error <> '' OR due_at IS NULL)
                 ORDER BY due_at IS NULL, id LIMIT 1
             ) RETURNING error",
            kind,
            id,
        );
        match self.intervene(vec![delete]).await?.iter().flatten().next() {
            Some(row) => Ok(row.text(0)?.trim_end().to_owned()),
            None => Err(JournalError::Invalid(format!(
                "no message of {id:?} is failing or was set aside"
            ))),
        }
    }

    /// Starts the workflow `new_id` with the input of `id` and the results of its steps before the
    /// number `from`. Later steps run again, with new idempotency keys. The original is not changed.
    ///
    /// # Errors
    /// Fails if an earlier step has not finished, or if `new_id` is taken.
    pub async fn fork(&self, kind: &str, id: &str, new_id: &str, from: u32) -> Result<()> {
        let (original, fork) = (Name::checked(kind, id)?, Name::checked(kind, new_id)?);
        let (_, history) = self.history(&original).await?;
        let has_finished = |step: &u32| {
            history.steps.get(step).is_some_and(|step| {
                step.progress.result.is_some() || step.site.operation == Operation::Now
            })
        };
        if let Some(step) = (1..from).find(|step| !has_finished(step)) {
            return Err(JournalError::Invalid(format!(
                "step {step} has not finished: fork from there or earlier"
            )));
        }
        if let Some(step) = history.cancelled_after(from) {
            let what = if history.progress(step).child.is_some() { "the child of " } else { "" };
            return Err(JournalError::Invalid(format!(
                "{what}step {step} was cancelled later: fork from step {step} or earlier"
            )));
        }
        if self.entries(&fork).await.is_ok() {
            return Err(JournalError::Invalid(format!("the id {new_id:?} is taken")));
        }
        // This includes what the original was given later.
        let budget = history.start.map_or_default(|start| start.budget);
        // The fork has no end to take back, only results.
        let again = |step| Entry::Settled { step, output: None };
        let entries = self.entries(&original).await?.1.into_iter().flat_map(|entry| match entry {
            Entry::Retried(retried) => retried.steps.into_iter().map(again).collect(),
            entry => vec![entry],
        });
        let entries = entries.filter_map(|entry| match entry {
            Entry::Started(start) => Some(Entry::Started(Start::new(start.input, budget.clone()))),
            entry if entry.is_incidental() => None,
            entry => entry.step().is_some_and(|step| step < from).then_some(entry),
        });
        let body =
            self.sealer.seal(&fork, Slot::Record(1), &encode_unbounded(&Vec::from_iter(entries))?);
        self.intervene(vec![
            sql!("INSERT INTO mobula_actor (kind, name, status, changed_at, wake_at) VALUES ($1, $2, 'running', $3, 0)", kind, new_id, Clock::System.now()),
            sql!("INSERT INTO mobula_record SELECT id, 1, $3 FROM mobula_actor WHERE kind = $1 AND name = $2", kind, new_id, body),
        ]).await.map(drop)
    }

    /// Deletes an entity or a workflow, and returns whether it existed. A node that has the entity in
    /// memory stops answering from there within a few seconds, or at once with
    /// [`DurableNode::erase`](crate::DurableNode::erase). For its parent, an open child fails with an unknown outcome.
    ///
    /// # Errors
    /// Fails if the database cannot be written.
    pub async fn erase(&self, kind: &str, id: &str) -> Result<bool> {
        let (actor, format) = (Name::checked(kind, id)?, self.format().await?);
        self.release_parent_of(&actor).await?;
        let rows = self.intervene(queries::erase(&actor, format)).await?;
        if format >= 3 {
            self.intervene(vec![queries::tell_late_projections(&actor), queries::count_erasure()])
                .await?;
        }
        Ok(rows.iter().any(|rows| !rows.is_empty()))
    }

    /// Makes the [projection](crate::Projection) with this name go through all entities again. Running
    /// nodes begin within a few seconds. Its table is not emptied; do that first if you need to.
    ///
    /// # Errors
    /// Fails if no node has ever had such a projection.
    pub async fn rebuild(&self, projection: &str) -> Result<()> {
        let renew = "UPDATE mobula_meta SET value = $2 WHERE name = $1 RETURNING name";
        let renew = sql!(renew, projection_kind(projection), unique_id());
        if self.intervene(vec![renew]).await?.iter().all(Vec::is_empty) {
            return Err(JournalError::Invalid(format!(
                "no node has had a projection with the name {projection:?}"
            )));
        }
        Ok(())
    }

    /// A parent waits for the outcome of its child, even if it is cancelled.
    async fn release_parent_of(&self, child: &Name) -> Result<()> {
        // Entities have no history, and what is unreadable can still be erased.
        let Ok((_, history)) = self.history(child).await else { return Ok(()) };
        let parent = history.start.and_then(|start| start.parent);
        let Some((parent, step)) = parent.filter(|_| history.end.is_none()) else { return Ok(()) };
        let ended = Command::ChildEnded {
            step,
            child: child.clone(),
            result: Err(StepError::Failed(Fault::unknown("the child was erased").to_string())),
            spent: history.used,
            at: Some(Clock::System.now()),
            exception: None,
        };
        self.command(parent, &ended).await
    }

    /// Returns the command that continues a workflow which has failed or is out of retries, and a warning.
    pub(crate) async fn retry_of(&self, workflow: &Name) -> Result<(Command, Option<String>)> {
        let history = self.history(workflow).await?.1;
        if history.end.is_none() {
            let warning = history.retry_warning(&history.held_steps());
            return Ok((Command::Retry { parent: None }, warning));
        }
        if let Some((parent, _)) = history.parent() {
            return Err(JournalError::Invalid(format!(
                "it continues only with its parent {:?}",
                parent.name
            )));
        }
        let retried = history.retried().map_err(|why| JournalError::Invalid(why.into()))?;
        let command = history.retry_command(&retried);
        let warning = history.retry_warning(&retried.steps);
        let mut unchecked = vec![(history, retried)];
        while let Some((history, retried)) = unchecked.pop() {
            for child in retried.steps.iter().filter_map(|step| history.progress(*step).child) {
                let history = self.history(&child).await?.1;
                let retried = history.retried().map_err(|why| {
                    JournalError::Invalid(format!("its child {:?} cannot: {why}", child.name))
                })?;
                unchecked.push((history, retried));
            }
        }
        Ok((command, warning))
    }

    pub(crate) async fn resolve(&self, workflow: Name, output: Option<ByteBuf>) -> Result<()> {
        let (summary, history) = self.history(&workflow).await?;
        let Some((step, attempt)) = history.in_doubt().filter(|_| summary.status == Status::Stuck)
        else {
            return Err(JournalError::Invalid(format!(
                "{:?} is {} and has no step in doubt",
                summary.id, summary.status
            )));
        };
        let reason = &summary.reason;
        if reason.starts_with(IN_DOUBT) && !reason.contains(&format!(" of step {step}, ")) {
            return Err(JournalError::Invalid(format!(
                "step {step} comes before the one that the status names: use `mobula flows retry`, and look again"
            )));
        }
        self.command(workflow, &Command::Settle { step, attempt, output }).await
    }

    pub(crate) async fn command(&self, workflow: Name, command: &Command) -> Result<()> {
        let message = Outgoing::now(workflow, encode_unbounded(command)?);
        self.intervene(vec![self.insert(&message)]).await.map(drop)
    }

    pub(crate) async fn command_open(&self, workflow: Name, command: Command) -> Result<()> {
        let (summary, history) = self.history(&workflow).await?;
        if history.end.is_some() {
            return Err(JournalError::Invalid(format!(
                "the workflow {:?} has already ended",
                workflow.name
            )));
        }
        match command {
            Command::Cancel => {
                let timer =
                    if summary.status == Status::Stuck { GIVES_UP_DOUBT } else { ON_REQUEST };
                let cancel = Outgoing::now(workflow, encode_unbounded(&command)?);
                let cancel = Outgoing { timer: timer.into(), ..cancel };
                self.intervene(vec![self.insert(&cancel)]).await.map(drop)
            }
            command => self.command(workflow, &command).await,
        }
    }
}

/// Makes the next scan load a stuck actor.
fn wake_stuck(actor: &Name) -> Statement {
    sql!(
        "UPDATE mobula_actor SET wake_at = 0 WHERE kind = $1 AND name = $2 AND status = 'stuck' RETURNING id",
        &*actor.kind,
        &*actor.name
    )
}
