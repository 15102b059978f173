//! Answers the questions of callers from the journal.

use serde_bytes::ByteBuf;

use super::hostless::store;
use super::questions::{Filter, Question};
use super::{SignalOutcome, Wait, WaitOn, WorkflowInfo, WorkflowPage};
use crate::codec::{Name, decode, encode_unbounded};
use crate::error::{JournalError, Result};
use crate::inspect::{Summary, json, summary};
use crate::journal::Journal;
use crate::limits::{PAGE_WORKFLOWS_MAX, VALUE_BYTES_MAX};
use crate::runtime::Runtime;
use crate::status::Status;
use crate::store::sql;
use crate::workflow::format::{Command, Funds, Operation};
use crate::workflow::history::{History, StepState};
use crate::workflow::protocol::WorkflowError;
use crate::workflow::versions::{namesakes, unversioned, version};

const WAITS_MAX: usize = 100;

impl Question {
    pub(crate) async fn answer(
        runtime: &Runtime,
        question: &[u8],
    ) -> Result<ByteBuf, WorkflowError> {
        let journal = &runtime.journal;
        let answer = match decode(question)? {
            Self::Page { filter, after, size } => {
                encode_unbounded(&journal.page(&filter, after, size).await?)
            }
            Self::Info(workflow) => {
                let (summary, history) = journal.history(&journal.find(workflow).await?).await?;
                encode_unbounded(&WorkflowInfo::of(summary, &history))
            }
            Self::Published(workflow, name) => {
                let (_, history) = journal.history(&journal.find(workflow).await?).await?;
                encode_unbounded(&history.published.get(&name))
            }
            Self::SignalOutcome(workflow, key) => {
                let workflow = journal.find(workflow).await?;
                encode_unbounded(&journal.signal_outcome(&workflow, &key).await?)
            }
            Self::Fund(workflow, funds) => {
                let workflow = journal.find(workflow).await?;
                journal.fund(workflow.clone(), funds).await?;
                runtime.wake(workflow);
                encode_unbounded(&())
            }
            Self::HasKind(kind) => {
                let any = sql!(
                    "SELECT id FROM mobula_actor WHERE kind = $1 AND status <> 'idle' LIMIT 1",
                    kind
                );
                encode_unbounded(&!journal.store.read(any).await?.is_empty())
            }
            Self::Store(workflow, command) => encode_unbounded(
                &store(runtime, workflow, command.received_at(runtime.clock.now())).await?,
            ),
        };
        Ok(answer?.into())
    }
}

impl Journal {
    /// Returns the workflows, among the next `size` after the row `after`, that the filter selects.
    pub(crate) async fn page(
        &self,
        filter: &Filter,
        after: u64,
        size: u32,
    ) -> Result<WorkflowPage> {
        let size = size.clamp(1, PAGE_WORKFLOWS_MAX);
        // An entity or a sink that is stuck or failing has no time at which it is due.
        let query = sql!(
            "SELECT kind, name, status, reason, changed_at, wake_at, id FROM mobula_actor
             WHERE status <> 'idle' AND id > $1 AND ($2 = '' OR status = $2) AND substr(kind, 1, 7) <> 'mobula.'
             AND ($3 = '' OR kind = $3 OR substr(kind, 1, length($3) + 1) = $3 || '/')
             AND (status NOT IN ('stuck', 'failing') OR wake_at IS NOT NULL)
             AND ($4 = '' OR status IN ('waiting', 'running', 'failing', 'stuck'))
             ORDER BY id LIMIT $5",
            after.min(i64::MAX as u64) as i64,
            filter.status.map_or("", Status::as_str),
            filter.kind.as_deref().unwrap_or_default(),
            filter.waits_for.as_deref().unwrap_or_default(),
            i64::from(size),
        );
        let rows: Vec<_> = self.select(query, |row| Ok((summary(row)?, row.integer(6)?))).await?;
        let (mut page, mut bytes) = (WorkflowPage::default(), 0);
        let is_last = rows.len() < size as usize;
        for (listed, row) in rows {
            if bytes > VALUE_BYTES_MAX / 2 {
                return Ok(page);
            }
            page.next = Some(row.unsigned_abs());
            let (summary, history) = match self.history(&Name::new(&listed.kind, &listed.id)).await
            {
                Ok(found) => found,
                // It was deleted meanwhile.
                Err(JournalError::Invalid(_)) => continue,
                Err(JournalError::Unreadable(_)) => (listed, History::default()),
                Err(error) => return Err(error),
            };
            let info = WorkflowInfo::of(summary, &history);
            if filter.selects(&info) {
                bytes += encode_unbounded(&info)?.len();
                page.workflows.push(info);
            }
        }
        page.next.take_if(|_| is_last);
        Ok(page)
    }

    /// Stores an addition to the budget of a workflow that is open, or can continue after its failure.
    pub(crate) async fn fund(&self, workflow: Name, funds: Funds) -> Result<(), WorkflowError> {
        let (_, history) = self.history(&workflow).await?;
        let budget = &history.start.as_ref().ok_or(WorkflowError::NotFound)?.budget;
        if let Some(unit) = funds.amounts.keys().find(|unit| !budget.contains_key(*unit)) {
            let units = Vec::from_iter(budget.keys());
            let why = format!("its budget has no {unit:?}, but only {units:?}");
            return Err(WorkflowError::Invalid(why));
        }
        if !history.may_go_on() {
            return history.has_funds(&funds).ok_or(WorkflowError::Ended);
        }
        Ok(self.command(workflow, &Command::Fund(funds)).await?)
    }

    /// Returns the workflow with this id, under the version of its kind with which it was started.
    pub(super) async fn find(&self, workflow: Name) -> Result<Name, WorkflowError> {
        let Name { kind, name } = &workflow;
        let exact =
            "SELECT id FROM mobula_actor WHERE kind = $1 AND name = $2 AND status <> 'idle'";
        if !self.store.read(sql!(exact, &**kind, &**name)).await?.is_empty() {
            return Ok(workflow);
        }
        let rows = self.store.read(namesakes(&workflow)).await?;
        let mut versions = rows.iter().filter_map(|row| version(row, kind));
        let started = versions.find(|(_, status)| *status != "idle");
        started.map(|(other, _)| Name::new(other, name)).ok_or(WorkflowError::NotFound)
    }

    async fn signal_outcome(&self, workflow: &Name, key: &str) -> Result<SignalOutcome> {
        let outcome = |(summary, history)| outcome_of_signal(&summary, &history, key);
        match outcome(self.history(workflow).await?) {
            // The status was read before the entries, so it may predate the signal.
            SignalOutcome::Refused => Ok(outcome(self.history(workflow).await?)),
            certain => Ok(certain),
        }
    }
}

fn outcome_of_signal(summary: &Summary, history: &History, key: &str) -> SignalOutcome {
    let Some(id) = history.signal_with_key(key) else { return SignalOutcome::Unknown };
    let Some((_, signal)) = history.signals.iter().find(|(_, signal)| signal.id == *id) else {
        return SignalOutcome::Taken;
    };
    let mut open = history.steps.values().filter(|step| step.progress.result.is_none());
    let is_awaited = open.any(|step| step.site.awaits_signal(&signal.name));
    match summary.status {
        _ if history.end.is_some() => SignalOutcome::Dropped,
        // The workflow counts as running until each of its waits has looked at the signal.
        Status::Waiting if is_awaited => SignalOutcome::Refused,
        _ => SignalOutcome::Pending,
    }
}

impl Filter {
    fn selects(&self, info: &WorkflowInfo) -> bool {
        let awaits = |name: &String| {
            info.waits.iter().any(|wait| wait.on == WaitOn::Signal && wait.name == *name)
        };
        self.kind.as_deref().is_none_or(|kind| kind == info.kind || kind == unversioned(&info.kind))
            && self.status.is_none_or(|status| status == info.status)
            && self.waits_for.as_ref().is_none_or(awaits)
    }
}

impl WorkflowInfo {
    fn of(Summary { kind, id, status, reason, since_ms, .. }: Summary, history: &History) -> Self {
        let steps = history.steps.iter().filter(|_| history.end.is_none());
        let open = steps.filter(|(_, step)| step.progress.result.is_none());
        Self {
            kind,
            id,
            status,
            reason,
            since_ms,
            waits: open.flat_map(|(number, step)| waits(*number, step)).take(WAITS_MAX).collect(),
            published: history
                .published
                .iter()
                .map(|(name, it)| (name.clone(), json(it)))
                .collect(),
            warnings: history.warnings.clone(),
            budget: history.start.as_ref().map_or_default(|start| start.budget.clone()),
            used: history.used.clone(),
        }
    }
}

fn waits(step: u32, StepState { site, reached_at, .. }: &StepState) -> Vec<Wait> {
    let wait = |on, name: &str| Wait { step, on, name: name.to_owned(), since_ms: *reached_at };
    match site.operation {
        Operation::Step => vec![wait(WaitOn::Step, &site.name)],
        Operation::Sleep => vec![wait(WaitOn::Timer, "")],
        Operation::Signal => vec![wait(WaitOn::Signal, &site.name)],
        Operation::Child => vec![wait(WaitOn::Child, &site.name)],
        Operation::Now => Vec::new(),
        // Its children are open steps of their own.
        Operation::First => {
            let after_words = site.name.split("signal ").skip(1);
            let quoted =
                |text| serde_json::Deserializer::from_str(text).into_iter::<String>().next();
            after_words
                .filter_map(|text| Some(wait(WaitOn::Signal, &quoted(text)?.ok()?)))
                .collect()
        }
    }
}
