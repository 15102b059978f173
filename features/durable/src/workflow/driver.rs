//! Runs a workflow: polls its code, handles requests, and commits whenever the code waits.
//!
//! The code and the driver share an [`Execution`]. The code records entries there, and the driver
//! stores them. Code in another process works in *turns*: it is given the results of its steps, and
//! answers with its next steps.
//!
//! Invariants:
//! - **DF-1** A command is acknowledged only after the entry that it causes has been committed.
//! - **DF-2** A signal that is sent directly is applied after all stored messages.
//! - **DF-3** A stored signal for a workflow that has not started is set aside, and returns at the
//!   start.
//! - **DF-4** A cancellation ends a workflow that is stuck with a step in doubt only if it comes
//!   from an operator.

mod stored;

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures::future::BoxFuture;
use mobula_keyed::sharding::{Event, Inbox};
use tokio::time::{Instant, sleep_until, timeout};

use super::answers::{Callers, View};
use super::execution::Execution;
use super::format::{Command, Entry, Start, StepError};
use super::history::History;
use super::protocol::{FlowMsg, SentCommand, WorkflowError, admit};
use super::{settlement, versions};
use crate::codec::{Name, encode_unbounded};
use crate::host::Behaviour;
use crate::journal::{Outgoing, queries};
use crate::limits::BATCH_MESSAGES_MAX;
use crate::run::{Halt, Run, Stored, unreadable};
use crate::status::{Condition, Status};
use crate::store::FORMAT;

/// How often a waiting workflow checks whether it can leave memory.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// How long a commit waits for the turn of code in another process. The steps of that turn would
/// otherwise need a commit of their own. A busy process may have dozens of other turns to do first.
const TURN_TIMEOUT: Duration = Duration::from_millis(20);
/// How long a workflow that has ended waits for the request for the next part of its output or stream.
const NEXT_PART_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) type Code = Box<dyn Fn(Arc<Execution>) -> BoxFuture<'static, ()> + Send + Sync>;

/// The workflows of one kind.
pub(crate) struct Workflows {
    pub(super) code: Code,
    /// How long a workflow is kept after its end.
    pub(super) keep: Duration,
    /// Whether a replay that differs gets stuck.
    pub(super) is_strict: bool,
    /// Whether a step whose retries are spent waits for an operator.
    pub(super) waits_for_operator: bool,
}

impl Workflows {
    /// Returns the code as a fused future, because the driver also polls it after its end.
    pub(super) fn begin(&self, execution: &Arc<Execution>) -> BoxFuture<'static, ()> {
        Box::pin(futures::FutureExt::fuse((self.code)(execution.clone())))
    }
}

impl Behaviour for Workflows {
    type Msg = FlowMsg;

    fn workflows(&self) -> Option<&Workflows> {
        Some(self)
    }

    fn serve<'a>(
        &'a self,
        run: &'a mut Run,
        inbox: &'a Inbox<FlowMsg>,
    ) -> BoxFuture<'a, Result<(), Halt>> {
        Box::pin(async move {
            let history = load(run).await?;
            let age = history
                .end
                .as_ref()
                .map(|(_, at)| crate::time::duration(run.runtime.clock.now() - at));
            if age.is_some_and(|age| age >= self.keep) {
                history
                    .left_maps()
                    .flat_map(|map| queries::erase(&map, FORMAT))
                    .for_each(|it| run.stage(it));
                run.flush().await;
                return run.erase().await;
            }
            let execution =
                Execution::new(run.runtime.clone(), run.name.clone(), history, self.is_strict);
            execution.state().keep = self.keep;
            execution.state().waits_for_operator = self.waits_for_operator;
            execution.state().stored_reason.clone_from(&run.condition.reason);
            let code = self.begin(&execution);
            let has_messages = run.had_messages;
            let driver = WorkflowDriver {
                run,
                workflows: self,
                execution,
                code,
                acks: Vec::new(),
                callers: Callers::default(),
                has_messages,
                has_begun: false,
                settlement: None,
            };
            driver.drive(inbox).await
        })
    }

    fn refuse<'a>(
        &'a self,
        _: &'a mut Run,
        inbox: &'a Inbox<FlowMsg>,
        reason: &'a str,
    ) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            while let Some(message) = inbox.try_next() {
                message.refuse(WorkflowError::Stuck(reason.to_owned()));
            }
        })
    }
}

async fn load(run: &Run) -> Result<History, Halt> {
    let mut history = History::default();
    let apply = |entries: Vec<Entry>| {
        history.extend(entries);
        Ok(())
    };
    run.records().replay(run.first - 1, apply).await?;
    // Only continuing as new deletes the first records. Otherwise they have been lost.
    if run.first > 1 && history.continued == 0 {
        return Err(unreadable(1, &"it is missing"));
    }
    Ok(history)
}

struct WorkflowDriver<'a> {
    run: &'a mut Run,
    workflows: &'a Workflows,
    execution: Arc<Execution>,
    code: BoxFuture<'static, ()>,
    /// The answers to requests, which wait for the next commit (DF-1).
    acks: Vec<Box<dyn FnOnce(View<'_>) + Send + Sync>>,
    callers: Callers,
    /// Whether the journal may have stored messages that have not been read.
    has_messages: bool,
    /// Whether the code has been polled.
    has_begun: bool,
    /// The stored message whose output the code has yet to accept.
    settlement: Option<Stored>,
}

impl WorkflowDriver<'_> {
    async fn drive(mut self, inbox: &Inbox<FlowMsg>) -> Result<(), Halt> {
        let mut idle_at = Instant::now() + IDLE_CHECK_INTERVAL;
        loop {
            self.receive(inbox).await?;
            // An evicted inbox returns `Evicted` at once, which would make this loop spin while the
            // last attempts finish.
            let listens = !self.execution.state().evicted;
            tokio::select! {
                biased;
                () = self.advance() => {
                    self.await_turn().await;
                    self.save().await?;
                    if self.execution.state().is_over() && !self.has_messages {
                        return self.leave(inbox).await;
                    }
                }
                event = inbox.next(), if listens => match event {
                    Event::Message(message) => self.handle(message).await?,
                    Event::Woken => self.has_messages = true,
                    Event::Evicted => {}
                },
                () = sleep_until(idle_at) => {
                    // The workflow leaves memory unless somebody waits for it or it is due soon. A
                    // scan or a message brings it back.
                    let horizon = self.run.runtime.clock.horizon();
                    if self.callers.is_empty() && self.run.condition.wake_at.is_none_or(|at| at > horizon) {
                        return Ok(());
                    }
                }
            }
            if Instant::now() >= idle_at {
                self.callers.dismiss();
                idle_at = Instant::now() + IDLE_CHECK_INTERVAL;
            }
        }
    }

    /// Polls the code until there is something to save, or nothing left to do.
    async fn advance(&mut self) {
        self.has_begun = true;
        poll_fn(|cx| {
            // The end of the code shows in the state.
            let _ = self.code.as_mut().poll(cx);
            let mut state = self.execution.state();
            state.pass_cancellation_on();
            state.record_published();
            let has_entries = !state.unsaved.is_empty()
                || !state.outgoing.is_empty()
                || !state.statements.is_empty();
            let has_changes = has_entries || !self.acks.is_empty() || self.run.has_staged();
            let is_ready = has_changes
                || state.wants_messages
                || state.next_input.is_some()
                || state.is_over()
                || state.condition() != self.run.condition;
            if is_ready { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }

    /// Waits briefly for code in another process to reach its next steps. Code in this process needs no
    /// such wait, because it reaches them within the poll in `advance`.
    async fn await_turn(&mut self) {
        let turn_timeout = {
            let state = self.execution.state();
            if !state.is_in_turn {
                return;
            }
            // A workflow that is only loaded must not appear to be running during its replay.
            let is_replay = state.unsaved.is_empty()
                && !self.run.has_staged()
                && self.run.condition.status != Status::Running;
            if is_replay { IDLE_CHECK_INTERVAL } else { TURN_TIMEOUT }
        };
        self.finish_turn(turn_timeout).await;
    }

    async fn finish_turn(&mut self, turn_timeout: Duration) {
        let turn = poll_fn(|cx| {
            let _ = self.code.as_mut().poll(cx);
            if self.execution.state().is_in_turn { Poll::Pending } else { Poll::Ready(()) }
        });
        // The steps of a longer turn go into the next commit.
        let _ = timeout(turn_timeout, turn).await;
    }

    /// Takes the messages that have arrived. The `select!` in `drive` prefers the code, so code that
    /// always has something to save would otherwise never see them.
    async fn receive(&mut self, inbox: &Inbox<FlowMsg>) -> Result<(), Halt> {
        let is_wanted = self.execution.state().wants_messages;
        if inbox.take_wake() || self.has_messages || is_wanted {
            self.read_stored().await?;
        }
        if is_wanted && !self.has_messages {
            self.execution.state().wants_messages = false;
            self.execution.changed.notify_waiters();
        }
        for message in std::iter::from_fn(|| inbox.try_next()).take(BATCH_MESSAGES_MAX) {
            self.handle(message).await?;
        }
        self.execution.state().evicted = inbox.is_evicted();
        Ok(())
    }

    /// Returns the version of the kind under which this id has been started, if that is another one.
    async fn other_version(&mut self) -> Option<Name> {
        if self.execution.state().history.start.is_some() {
            return None;
        }
        versions::started_as(self.run).await
    }

    async fn handle(&mut self, message: FlowMsg) -> Result<(), Halt> {
        if let Some(other) = self.other_version().await {
            versions::pass_on(&self.run.runtime, other, message).await;
            return Ok(());
        }
        if matches!(message, FlowMsg::Command(SentCommand::Signal(_), _)) {
            self.read_all_stored().await?;
        }
        match message {
            FlowMsg::Watch(reply) => self.callers.watchers.push(reply),
            FlowMsg::Read(after, reply) => {
                self.callers.readers.push((after, reply));
                // Readers are answered after each commit, and this asks for one.
                self.acks.push(Box::new(|_| {}));
            }
            FlowMsg::Command(command, reply) => {
                let command = command.received_at(self.run.runtime.clock.now());
                let admitted = admit(&self.execution.state().history, &command);
                if matches!(command, Command::Cancel) {
                    self.execution.note_cancellation_on_request();
                }
                if admitted.is_ok() && self.apply(command) {
                    self.has_messages |= self.run.had_messages;
                }
                self.acks.push(Box::new(|_| reply.send(admitted)));
            }
            FlowMsg::Start(..) | FlowMsg::Status(_) | FlowMsg::Input(_) | FlowMsg::Output(..) => {
                if let FlowMsg::Start(start, _) = &message
                    && self.apply(Command::Start(Start { parent: None, ..start.clone() }))
                {
                    self.has_messages |= self.run.had_messages;
                }
                let now = self.run.runtime.clock.now();
                self.acks.push(Box::new(move |view| view.answer(message, now)));
            }
        }
        Ok(())
    }

    /// Records the entry that a command causes, if any. Returns whether that has started a workflow
    /// without a parent.
    fn apply(&mut self, command: Command) -> bool {
        let mut state = self.execution.state();
        let Some(entry) = state.history.decide(command) else { return false };
        let is_start = matches!(entry, Entry::Started(Start { parent: None, .. }));
        state.record(entry);
        // The workflow counts as running until its steps have seen the entry and wait again.
        state.waits.clear();
        self.execution.changed.notify_waiters();
        if is_start {
            self.run.stage(versions::restore_early_signals(&self.run.name));
        }
        is_start
    }

    /// Commits what the code has recorded, and then answers the requests that waited for it.
    async fn save(&mut self) -> Result<(), Halt> {
        // The code may have got stuck, or reached its children, since `advance` returned.
        self.execution.state().pass_cancellation_on();
        self.end_if_cancelled_while_stuck();
        if let Some(successor) = self.execution.successor() {
            self.run.forget_records();
            self.code = self.workflows.begin(&successor);
            self.execution = successor;
        }
        let entries = self.stage()?;
        if !entries.is_empty() || (self.run.has_staged() && self.run.sequence > 0) {
            self.run.commit(&entries).await?;
        }
        // Messages to a workflow that does not exist are deleted without creating it.
        self.run.flush().await;
        self.execution.state().commits += 1;
        self.execution.changed.notify_waiters();
        let state = self.execution.state();
        let view = view(&state.history, &self.run.condition);
        self.acks.drain(..).for_each(|answer| answer(view));
        self.callers.publish(view);
        Ok(())
    }

    /// Stages the outgoing messages and the status, and returns the entries of the next record.
    fn stage(&mut self) -> Result<Vec<Entry>, Halt> {
        let mut state = self.execution.state();
        state.record_published();
        settlement::dispose_of(&mut self.settlement, self.run, &mut state);
        // A workflow that will begin no further attempt must not hold places that others wait for.
        if state.history.end.is_some() || (state.stuck.is_some() && state.busy == 0) {
            state.leave_queues();
        }
        for (to, command) in state.outgoing.drain(..) {
            self.run.send(Outgoing::now(to, encode_unbounded(&command)?));
        }
        state.messages.drain(..).for_each(|message| self.run.send(message));
        state.statements.drain(..).for_each(|statement| self.run.stage(statement));
        state.asks.drain(..).for_each(|(_, ask)| self.run.send(ask));
        self.run.set_condition(state.condition());
        Ok(std::mem::take(&mut state.unsaved))
    }

    /// Ends a stuck workflow that was cancelled, since its code cannot react. If that would abandon a
    /// step in doubt or a cleanup, an operator has to ask for it (DF-4).
    fn end_if_cancelled_while_stuck(&self) {
        let mut state = self.execution.state();
        // Code that is stuck at an earlier step has not seen the attempt whose outcome is unknown.
        let has_doubt = state.history.open_attempt().is_some();
        let needs_operator = (has_doubt || state.awaits_other_code) && !state.gives_up_doubt;
        let is_stuck =
            state.stuck.is_some() && !state.must_be_settled && !needs_operator && state.busy == 0;
        if is_stuck && state.history.cancelled && state.history.end.is_none() {
            state.pass_cancellation_on();
            drop(state);
            self.execution.conclude(Err(StepError::Cancelled), None);
        }
    }

    /// Gives the waiting callers their last answers before the workflow leaves memory.
    async fn leave(mut self, inbox: &Inbox<FlowMsg>) -> Result<(), Halt> {
        // A workflow is not reported as stuck if an operator has just intervened.
        if self.run.condition.status == Status::Stuck && !self.run.messages().await?.is_empty() {
            self.callers.dismiss();
        }
        let (history, stuck) = {
            let mut state = self.execution.state();
            (std::mem::take(&mut state.history), state.stuck.clone())
        };
        let view = view(&history, &self.run.condition);
        self.callers.conclude(view, stuck.as_deref());
        // A large result is fetched in parts, and loading the history again for each would be slow.
        while view.has_several_parts()
            && let Ok(Event::Message(message)) = timeout(NEXT_PART_TIMEOUT, inbox.next()).await
        {
            view.answer(message, self.run.runtime.clock.now());
        }
        Ok(())
    }
}

fn view<'a>(history: &'a History, condition: &'a Condition) -> View<'a> {
    View { history, status: condition.status, reason: &condition.reason }
}
