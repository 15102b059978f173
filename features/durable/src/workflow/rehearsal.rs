//! Replays the open workflows of a journal against the code of this program, before it is deployed, and looks at its
//! schedules and entities.
//!
//! Invariant **WR-1**: a rehearsal runs the body of no step, and writes nothing to the journal.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use futures::stream::{self, StreamExt};
use mobula_node::Node;
use mobula_node::check::{Effect, Finding};

use super::driver::Workflows;
use super::execution::Execution;
use super::history::History;
#[cfg(feature = "schedules")]
use super::native::ITS_INPUT;
use crate::codec::Name;
use crate::context::Context;
use crate::error::JournalError;
use crate::runtime::Runtime;
use crate::service::Durable;
use crate::store::sql;
use crate::time::Clock;

/// The number of workflows that are replayed at a time.
const CONCURRENCY: usize = 32;

impl Durable {
    /// Replays the open workflows of the journal against the code of these kinds, and returns a finding for each
    /// that would be stuck, differ or get a new warning, and for each kind with open workflows or a schedule and no code.
    /// It also reads the input of each schedule, and up to 1,500 entities of each kind with their timers. No step or handler
    /// runs and nothing is written, so nodes may be using the journal. `mobula check` reports the same.
    ///
    /// # Errors
    /// Fails if the database cannot be read.
    ///
    /// # Examples
    /// ```
    /// # use mobula_durable::{Durable, Journal, JournalError, Workflow};
    /// async fn is_safe<Refund: Workflow>() -> Result<bool, JournalError> {
    ///     let journal = Journal::options().must_exist().open("shop.db").await?;
    ///     let findings = Durable::new(journal).workflow::<Refund>().check_workflows().await?;
    ///     Ok(findings.is_empty())
    /// }
    /// ```
    pub async fn check_workflows(&self) -> Result<Vec<Finding>, JournalError> {
        // An entity or a sink that is stuck or failing has no time at which it is due.
        let open = sql!(
            "SELECT kind, name FROM mobula_actor WHERE status <> 'idle'
             AND (status IN ('waiting', 'running') OR (status IN ('stuck', 'failing') AND wake_at IS NOT NULL))
             AND substr(kind, 1, 7) <> 'mobula.' ORDER BY id"
        );
        let open: Vec<_> =
            self.journal.select(open, |row| Ok(Name::new(row.text(0)?, row.text(1)?))).await?;
        // Code in Python needs a node for its processes.
        let node = Node::local();
        let context = Context::new(Some(&node), self.states.clone());
        let runtime = Arc::new(Runtime::new(self.journal.clone(), context, Clock::System));
        let hosts: BTreeMap<_, _> =
            self.hosts.iter().filter_map(|host| Some((host.kind(), host.workflows()?))).collect();
        let (mut replays, mut without_code) = (Vec::new(), BTreeMap::<_, Vec<_>>::new());
        for workflow in open {
            match hosts.get(&*workflow.kind) {
                Some(code) => replays.push(rehearse(code, &runtime, workflow)),
                None => without_code.entry(workflow.kind).or_default().push(workflow.name),
            }
        }
        let findings: Vec<_> = stream::iter(replays).buffered(CONCURRENCY).collect().await;
        let others = self.rehearse_others(&runtime).await;
        node.stop().await;
        let missing = without_code.into_iter().map(|(kind, ids)| {
            let (count, first) = (ids.len(), &ids[0]);
            let text = format!("the new program has no code for {count} open, such as {first:?}");
            Finding::new(Effect::Refused, format!("workflows of {kind}"), text)
        });
        Ok(missing.chain(findings.into_iter().flatten()).chain(others?).collect())
    }

    async fn rehearse_others(&self, runtime: &Arc<Runtime>) -> Result<Vec<Finding>, JournalError> {
        let mut findings = Vec::new();
        #[cfg(feature = "schedules")]
        for (schedule, workflow, start) in crate::schedule::next_runs(runtime).await? {
            let kind = workflow.kind.clone();
            let host = self.hosts.iter().find(|host| host.kind() == &*kind);
            if let Some(code) = host.and_then(|host| host.workflows()) {
                let mut history = History::default();
                history.apply(super::format::Entry::Started(start));
                // What its code does with that input may be different when its time has come.
                let found = replay(code, runtime, workflow, history).await;
                let found = found.filter(|(_, text)| text.contains(&format!(": {ITS_INPUT} ")));
                let subject = format!("the next run of the schedule {schedule:?}");
                findings.extend(found.map(|(effect, text)| Finding::new(effect, subject, text)));
            } else {
                let text = format!(
                    "the new program has no code for those that the schedule {schedule:?} starts"
                );
                findings.push(Finding::new(Effect::Refused, format!("workflows of {kind}"), text));
            }
        }
        for host in
            self.hosts.iter().filter(|it| it.is_entity() && !it.kind().starts_with("mobula."))
        {
            findings.extend(crate::entity::rehearsal::rehearse(runtime, &**host).await?);
        }
        Ok(findings)
    }
}

async fn rehearse(code: &Workflows, runtime: &Arc<Runtime>, workflow: Name) -> Option<Finding> {
    let subject = format!("workflow {:?} of {}", workflow.name, workflow.kind);
    let (effect, text) = match runtime.journal.history(&workflow).await {
        Ok((_, history)) => replay(code, runtime, workflow, history).await?,
        // It has ended and was deleted since the list was read.
        Err(JournalError::Invalid(_)) => return None,
        Err(error) => (Effect::Refused, format!("it cannot be read: {error}")),
    };
    Some(Finding::new(effect, subject, text))
}

/// Runs the code as far as the history takes it, and says what has gone wrong.
async fn replay(
    code: &Workflows,
    runtime: &Arc<Runtime>,
    workflow: Name,
    history: History,
) -> Option<(Effect, String)> {
    let known_warnings = history.warnings.len();
    let execution = Execution::new(runtime.clone(), workflow, history, code.is_strict);
    execution.state().is_rehearsal = true;
    let mut code = tokio::task::unconstrained(code.begin(&execution));
    poll_fn(|cx| {
        let _ = std::pin::Pin::new(&mut code).poll(cx);
        let state = execution.state();
        if state.is_in_turn && state.stuck.is_none() { Poll::Pending } else { Poll::Ready(()) }
    })
    .await;
    let state = execution.state();
    let stuck = state.stuck.as_ref().and_then(|reason| reason.lines().next());
    let mut differences = state.differences.iter().map(String::as_str);
    let difference = match stuck {
        // A check stops any code before it uses the network, whereas a node stops only a strict workflow.
        Some(reason) if differences.any(|it| it == reason) => Some(reason),
        Some(reason) => return Some((Effect::Refused, format!("it would be stuck: {reason}"))),
        None => differences.find(|it| !state.history.warnings.iter().any(|known| known == it)),
    };
    if let Some(difference) = difference {
        return Some((Effect::Refused, format!("it would differ: {difference}")));
    }
    let warnings = state.history.warnings.get(known_warnings..).filter(|it| !it.is_empty())?;
    Some((Effect::Changed, format!("it would be warned: {}", warnings.join("; "))))
}
