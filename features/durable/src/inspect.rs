//! What operators can read in a journal.

use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::Value;

use crate::codec::{Name, Slot};
use crate::entity::Entity;
use crate::error::{JournalError, Result};
use crate::journal::{Journal, queries};
use crate::runtime::SCHEDULE_KIND;
use crate::status::Status;
use crate::store::{Row, Statement, sql};
use crate::workflow::format::Entry;
use crate::workflow::history::{History, StepState};

const HELD_UP: &str = "it is retried, and later messages wait; correct the cause, or drop it with `mobula flows skip`";

/// The workflows of a journal, and everything else in it that needs attention.
#[derive(Clone, Debug, Default, Serialize)]
#[non_exhaustive]
pub struct Overview {
    /// The number of actors with each status, except idle.
    pub counts: BTreeMap<Status, i64>,
    /// The actors with each status, most urgent first: the oldest open and the latest ended ones.
    pub actors: Vec<Summary>,
    /// The number of stored messages and effects that are due, by the kind of their receiver.
    pub backlog: BTreeMap<String, i64>,
    /// What has gone wrong between nodes and the database.
    pub incidents: Vec<Incident>,
    /// The schedules, by their next times.
    pub schedules: Vec<ScheduleSummary>,
}

/// A schedule in an [`Overview`].
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct ScheduleSummary {
    /// Its name.
    pub name: String,
    /// When it next starts a workflow, in Unix milliseconds; the largest number during a pause.
    pub next_ms: i64,
    /// Whether it is paused.
    pub is_paused: bool,
}

/// The status of one workflow, entity or sink.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct Summary {
    /// Its kind.
    pub kind: String,
    /// Its id or key.
    pub id: String,
    /// Its status. An actor with messages that were set aside is listed as stuck.
    pub status: Status,
    /// What it waits for, or what went wrong.
    pub reason: String,
    /// What an operator can do if it is stuck, or held up by a message.
    pub remedy: Option<String>,
    /// When the status was set, in Unix milliseconds.
    pub since_ms: Option<i64>,
    /// When its wait ends or it is deleted, in Unix milliseconds.
    pub until_ms: Option<i64>,
}

/// Something that went wrong between nodes and the database.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct Incident {
    /// `"fenced"`, `"lost commits"`, `"lease lost"`, `"clock set back"`, `"child not restored"` or
    /// `"unknown unit"`.
    pub cause: String,
    /// How often it has happened.
    pub times: i64,
    /// When it last happened, in Unix milliseconds.
    pub last_ms: i64,
    /// A description of that case.
    pub detail: String,
}

/// The history of a workflow.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct WorkflowReport {
    /// Its status.
    pub summary: Summary,
    /// Its input.
    pub input: Value,
    /// Its output, if it has completed.
    pub output: Option<Value>,
    /// Its budget, by unit.
    pub budget: BTreeMap<String, u64>,
    /// The amounts that are spent or reserved, by unit.
    pub used: BTreeMap<String, u64>,
    /// The steps that it has reached.
    pub steps: Vec<StepReport>,
    /// The names of the signals that no step has received, oldest first.
    pub unreceived: Vec<String>,
    /// How often it has continued as new. The input and the steps are those since the last time.
    pub continued: u64,
    /// The values that it has published.
    pub published: BTreeMap<String, Value>,
    /// What may be wrong although it has gone on.
    pub warnings: Vec<String>,
}

/// One step in a [`WorkflowReport`].
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct StepReport {
    /// Its number, from 1.
    pub number: u32,
    /// Its name and its place in the code.
    pub description: String,
    /// When it was reached, in Unix milliseconds.
    pub reached_ms: i64,
    /// The number of attempts that have begun.
    pub attempts: u32,
    /// What they have spent or reserved, by unit.
    pub used: BTreeMap<String, u64>,
    /// Its output, if it has succeeded.
    pub output: Option<Value>,
    /// Its latest error, unless it has succeeded.
    pub error: Option<String>,
    /// For a wait for several things, the position of the thing that has ended it, from 1.
    pub chosen: Option<u32>,
    /// Its arguments as text, if it has been in doubt.
    pub arguments: Option<String>,
}

impl Journal {
    /// Returns an overview with up to `limit` actors of each status.
    ///
    /// # Errors
    /// Fails if the database cannot be read.
    pub async fn overview(&self, limit: u32) -> Result<Overview> {
        let counts = sql!(
            "SELECT status, count(*) FROM mobula_actor WHERE status <> 'idle' GROUP BY status"
        );
        let counts: BTreeMap<_, _> =
            self.select(counts, |row| Ok((Status::parse(row.text(0)?), row.integer(1)?))).await?;
        let mut actors: Vec<_> = self.select(set_aside(limit), summary).await?;
        for status in counts.keys() {
            actors.extend(self.select::<_, Vec<_>>(with_status(*status, limit), summary).await?);
        }
        let backlog = sql!(
            "SELECT kind, count(*) FROM mobula_message WHERE due_at <= $1 GROUP BY kind",
            crate::time::Clock::System.now()
        );
        let backlog =
            self.select(backlog, |row| Ok((row.text(0)?.to_owned(), row.integer(1)?))).await?;
        let incidents = self
            .select(sql!("SELECT cause, times, last_at, detail FROM mobula_incident"), incident)
            .await?;
        let schedules = self.select(schedules(limit), schedule).await?;
        Ok(Overview { counts, actors, backlog, incidents, schedules })
    }

    /// Returns the keys of up to `limit` entities of the type `E` that have stored something, in the
    /// order of the database. `after` is `None` for the first page, and its last key for the next.
    ///
    /// # Errors
    /// Fails if the database cannot be read.
    pub async fn entities<E: Entity>(
        &self,
        after: Option<&str>,
        limit: u32,
    ) -> Result<Vec<String>> {
        let keys = sql!(
            "SELECT name FROM mobula_actor a WHERE kind = $1 AND name >= $2 AND (name > $2 OR $3 = CAST(1 AS BIGINT))
             AND EXISTS (SELECT 1 FROM mobula_record WHERE actor = a.id) ORDER BY name LIMIT $4",
            E::KIND,
            after.unwrap_or_default(),
            i64::from(after.is_none()),
            i64::from(limit),
        );
        self.select(keys, |row| Ok(row.text(0)?.to_owned())).await
    }

    /// Returns the history of a workflow.
    ///
    /// # Errors
    /// Fails if there is no such workflow, or if it cannot be read.
    pub async fn report(&self, kind: &str, id: &str) -> Result<WorkflowReport> {
        let (summary, history) = self.history(&Name::checked(kind, id)?).await?;
        Ok(WorkflowReport {
            summary,
            budget: history.start.as_ref().map_or_default(|start| start.budget.clone()),
            input: history.start.map_or_default(|start| json(&start.input)),
            output: history.end.and_then(|(result, _)| result.ok()).map(|output| json(&output)),
            used: history.used,
            continued: history.continued,
            published: history.published.into_iter().map(|(name, it)| (name, json(&it))).collect(),
            warnings: history.warnings,
            steps: history.steps.into_iter().map(step_report).collect(),
            unreceived: history.signals.into_iter().map(|(_, signal)| signal.name).collect(),
        })
    }

    /// Returns how many actors an overview without a limit would list as stuck.
    pub(crate) async fn count_stuck(&self) -> Result<u64> {
        let count = sql!(
            "SELECT count(*) FROM (SELECT kind, name FROM mobula_actor WHERE status <> 'idle' AND status = 'stuck'
             UNION SELECT kind, name FROM mobula_message WHERE due_at IS NULL) AS stuck"
        );
        let counts: Vec<i64> = self.select(count, |row| row.integer(0)).await?;
        Ok(counts.first().map_or(0, |count| count.unsigned_abs()))
    }

    pub(crate) async fn history(&self, workflow: &Name) -> Result<(Summary, History)> {
        let (summary, entries) = self.entries(workflow).await?;
        let mut history = History::default();
        history.extend(entries);
        Ok((summary, history))
    }

    pub(crate) async fn entries(&self, workflow: &Name) -> Result<(Summary, Vec<Entry>)> {
        let Name { kind, name } = workflow;
        let rows = self
            .store
            .read(sql!(
                "SELECT kind, name, status, reason, changed_at, wake_at, id FROM mobula_actor
             WHERE kind = $1 AND name = $2 AND status <> 'idle'",
                &**kind,
                &**name,
            ))
            .await?;
        let actor = rows.first().ok_or_else(|| {
            JournalError::Invalid(format!("there is no workflow {name:?} of the kind {kind}"))
        })?;
        let (mut entries, mut sequence) = (Vec::new(), 0);
        loop {
            let records = self.store.read(queries::records(actor.integer(6)?, sequence)).await?;
            if records.is_empty() {
                return Ok((summary(actor)?, entries));
            }
            for record in records {
                // The records before a continuation are deleted, perhaps while this reads.
                let follows_gap = record.integer(0)? != sequence + 1;
                sequence = record.integer(0)?;
                let read = self.sealer.open::<Vec<Entry>>(
                    workflow,
                    Slot::Record(sequence),
                    record.bytes(1)?,
                );
                let read = read.map_err(|error| {
                    JournalError::Unreadable(format!(
                        "record {sequence} is not that of a workflow: {error}"
                    ))
                })?;
                if matches!(read.get(1), Some(Entry::Continued(_))) {
                    entries.clear();
                } else if follows_gap {
                    let missing = format!("record {} is missing", sequence - 1);
                    return Err(JournalError::Unreadable(missing));
                }
                entries.extend(read);
            }
        }
    }

    pub(crate) async fn select<T, C: FromIterator<T>>(
        &self,
        query: Statement,
        convert: fn(&Row) -> Result<T>,
    ) -> Result<C> {
        self.store.read(query).await?.iter().map(convert).collect()
    }
}

fn with_status(status: Status, limit: u32) -> Statement {
    let direction: i64 = if status <= Status::Running { 1 } else { -1 };
    sql!(
        "SELECT kind, name, status, reason, changed_at, wake_at FROM mobula_actor
         WHERE status <> 'idle' AND status = $1 ORDER BY changed_at * $2 LIMIT $3",
        status.as_str(),
        direction,
        i64::from(limit),
    )
}

fn set_aside(limit: u32) -> Statement {
    sql!(
        "SELECT kind, name, 'stuck', 'messages set aside (' || count(*) || '): ' || min(error) || $1
         FROM mobula_message WHERE due_at IS NULL GROUP BY kind, name LIMIT $2",
        "\ncorrect the cause, then use `mobula flows retry`; or drop them with `mobula flows skip`", i64::from(limit),
    )
}

fn schedules(limit: u32) -> Statement {
    sql!(
        "SELECT name, due_at, timer FROM mobula_message WHERE kind = $1 AND timer IN ('next', 'paused') AND due_at IS NOT NULL
         ORDER BY due_at LIMIT $2",
        SCHEDULE_KIND,
        i64::from(limit),
    )
}

fn schedule(row: &Row) -> Result<ScheduleSummary> {
    Ok(ScheduleSummary {
        name: row.text(0)?.to_owned(),
        next_ms: row.integer(1)?,
        is_paused: row.text(2)? == "paused",
    })
}

pub(crate) fn summary(row: &Row) -> Result<Summary> {
    let (status, text) = (Status::parse(row.text(2)?), row.text(3)?);
    let parts = text.rsplit_once('\n').filter(|_| status == Status::Stuck);
    // A workflow that is failing has a time for its next attempt.
    let is_held_up = status == Status::Failing && row.optional(5).is_none();
    Ok(Summary {
        kind: row.text(0)?.to_owned(),
        id: row.text(1)?.to_owned(),
        status,
        reason: parts.map_or(text, |(reason, _)| reason).to_owned(),
        remedy: parts
            .map(|(_, remedy)| remedy)
            .or_else(|| is_held_up.then_some(HELD_UP))
            .map(str::to_owned),
        since_ms: row.optional(4),
        until_ms: row.optional(5).filter(|at| (1..i64::MAX).contains(at)),
    })
}

fn incident(row: &Row) -> Result<Incident> {
    Ok(Incident {
        cause: row.text(0)?.to_owned(),
        times: row.integer(1)?,
        last_ms: row.integer(2)?,
        detail: row.text(3)?.to_owned(),
    })
}

fn step_report(
    (number, StepState { site, reached_at, shown_arguments, progress, .. }): (u32, StepState),
) -> StepReport {
    let (output, error) = match progress.result {
        Some(Ok(output)) => (Some(json(&output)), None),
        Some(Err(error)) => (None, Some(error.to_string())),
        None => (None, progress.retry.map(|(error, _)| error)),
    };
    StepReport {
        number,
        description: site.to_string(),
        reached_ms: reached_at,
        attempts: progress.attempts,
        used: progress.used,
        output,
        error,
        chosen: progress.chosen.map(|position| position + 1),
        arguments: shown_arguments,
    }
}

pub(crate) fn json(value: &[u8]) -> Value {
    if value.is_empty() {
        return Value::Null;
    }
    let read = rmpv::decode::read_value(&mut &*value);
    read.map_or_else(|_| unshown(value), |value| json_of(&value))
}

fn json_of(value: &rmpv::Value) -> Value {
    use rmpv::Value::{Array, Binary, Boolean, Ext, F32, F64, Integer, Map, Nil, String};
    match value {
        Nil => Value::Null,
        Boolean(value) => (*value).into(),
        Integer(number) => number.as_i64().map_or_else(|| number.as_u64().into(), Value::from),
        F32(number) => (*number).into(),
        F64(number) => (*number).into(),
        String(text) => text.as_str().map_or_else(|| unshown(text.as_bytes()), Value::from),
        Binary(bytes) | Ext(_, bytes) => unshown(bytes),
        Array(items) => items.iter().map(json_of).collect(),
        Map(entries) => {
            let name =
                |key: &rmpv::Value| key.as_str().map_or_else(|| key.to_string(), str::to_owned);
            entries.iter().map(|(key, value)| (name(key), json_of(value))).collect()
        }
    }
}

fn unshown(bytes: &[u8]) -> Value {
    format!("({} bytes that JSON cannot show)", bytes.len()).into()
}
