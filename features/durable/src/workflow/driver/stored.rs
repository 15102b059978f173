//! How a workflow takes the messages that wait for it in the journal.

use std::ops::ControlFlow;

use mobula_actors::Fault;

use super::{IDLE_CHECK_INTERVAL, WorkflowDriver};
use crate::codec::{Name, encode_unbounded};
use crate::journal::Outgoing;
use crate::limits::{BATCH_MESSAGES_MAX, GROUP_BYTES};
use crate::queue::LineMsg;
use crate::run::{Halt, Stored};
use crate::workflow::format::{Command, Entry, GIVES_UP_DOUBT, Start, StepError};
use crate::workflow::protocol::WorkflowError;
use crate::workflow::settlement::Proposal;

impl WorkflowDriver<'_> {
    /// Applies all stored messages (DF-2).
    pub(super) async fn read_all_stored(&mut self) -> Result<(), Halt> {
        loop {
            // Staged statements may delete messages that have just been read, and reading again before the
            // commit would apply the messages twice.
            if self.run.has_staged() {
                self.save().await?;
            }
            self.read_stored().await?;
            if !self.has_messages {
                return Ok(());
            }
        }
    }

    /// Applies as many stored messages as fit into one commit.
    pub(super) async fn read_stored(&mut self) -> Result<(), Halt> {
        let messages = self.run.messages().await?;
        self.has_messages = messages.len() == BATCH_MESSAGES_MAX;
        let mut bytes = 0;
        for message in &messages {
            // The results of many children would not fit into one record.
            if bytes >= GROUP_BYTES {
                self.has_messages = true;
                break;
            }
            bytes += message.size();
            if self.receive_stored(message).await?.is_break() {
                break;
            }
        }
        Ok(())
    }

    /// Breaks if the stored messages have to be read again before the next one is taken.
    async fn receive_stored(&mut self, message: &Stored) -> Result<ControlFlow<()>, Halt> {
        let command = match self.run.open(message) {
            Ok(command) => command,
            Err(error) => {
                self.run.set_aside(message, &error.to_string());
                return Ok(ControlFlow::Continue(()));
            }
        };
        let is_signal = matches!(command, Command::Signal(_));
        let is_from_outside =
            is_signal || matches!(command, Command::Start(Start { parent: None, .. }));
        // The id belongs to another version of the kind. A signal follows it there, and a second
        // start has no effect.
        if is_from_outside && let Some(other) = self.other_version().await {
            if is_signal {
                self.run.send(Outgoing::now(other, encode_unbounded(&command)?));
            }
            self.run.consume(message);
            return Ok(ControlFlow::Continue(()));
        }
        self.report_lost_start(&command).await;
        match &command {
            // Code that is stuck does not resume, so this is left to the next activation.
            Command::Settle { .. } | Command::Cancel if self.execution.state().stuck.is_some() => {
                self.has_messages = false;
            }
            // Neither does code that has ended.
            Command::Retry { .. } if self.has_begun && self.has_stopped() => {
                self.has_messages = false
            }
            Command::Retry { parent } => {
                self.run.consume(message);
                self.retry(parent.clone());
            }
            // A crash test knows the output that the step has really had.
            Command::Settle { step, attempt, output: Some(output) }
                if self.execution.state().history.in_doubt() == Some((*step, *attempt))
                    && !self.run.runtime.is_crash_test() =>
            {
                self.propose(message, Proposal { step: *step, output: output.clone() });
            }
            // The start restores this signal (DF-3).
            Command::Signal(signal) if self.execution.state().history.start.is_none() => {
                let error = WorkflowError::NotFound;
                self.run
                    .set_aside(message, &format!("the signal {:?} waits: {error}", signal.name));
                self.run.had_messages = true;
            }
            // No step wants this place any more, so the queue gets it back.
            Command::Admit { queue, ticket }
                if self.execution.state().history.place_of(ticket).is_none() =>
            {
                self.run.send(LineMsg::Leave(ticket.clone()).to(queue));
                self.run.consume(message);
            }
            _ => {
                if matches!(command, Command::ChildEnded { .. }) {
                    self.deliver_signals().await;
                }
                if matches!(command, Command::Cancel) && !message.timer.is_empty() {
                    self.execution.note_cancellation_on_request();
                }
                self.execution.state().gives_up_doubt |= message.timer == GIVES_UP_DOUBT;
                self.run.consume(message);
                // The start restores the early signals, which go before the remaining messages.
                if self.apply(command) {
                    self.has_messages = true;
                    return Ok(ControlFlow::Break(()));
                }
            }
        }
        Ok(ControlFlow::Continue(()))
    }

    fn has_stopped(&self) -> bool {
        let state = self.execution.state();
        state.stuck.is_some() || state.history.end.is_some()
    }

    /// Continues this workflow and its children. A parent that asks for that waits for its end again.
    fn retry(&mut self, parent: Option<(Name, u32)>) {
        let had_ended = self.execution.state().history.end.is_some();
        self.apply(Command::Retry { parent: None });
        let (me, mut state) = (&self.run.name, self.execution.state());
        if state.history.start.is_none() || state.history.end.is_some() {
            let gone = StepError::Failed(Fault::unknown("the child was erased").to_string());
            let now = self.run.runtime.clock.now();
            let (result, at) = state.history.end.clone().unwrap_or((Err(gone), now));
            if let Some(parent) = parent {
                state.tell_parent(me, parent, result, at, None);
            }
            return;
        }
        for step in state.history.held_steps() {
            state.record(Entry::Settled { step, output: None });
        }
        // Otherwise the end of a child may be on its way here, and that child must not go on.
        if !had_ended {
            return;
        }
        for step in Vec::from_iter(state.history.steps.keys().copied()) {
            if let Some(child) = state.history.running_child(step) {
                state.outgoing.push((child, Command::Retry { parent: Some((me.clone(), step)) }));
            }
        }
    }

    /// Lets the code receive the signals that have been applied, since the result of a child would overtake them.
    async fn deliver_signals(&mut self) {
        if self.execution.state().history.signals.is_empty() {
            return;
        }
        (self.has_begun, self.execution.state().is_reading) = (true, true);
        self.finish_turn(IDLE_CHECK_INTERVAL).await;
        self.execution.state().is_reading = false;
        self.execution.changed.notify_waiters();
    }

    /// Hands an operator's output to the code. An output that has to wait stays in the journal.
    fn propose(&mut self, message: &Stored, proposal: Proposal) {
        let mut state = self.execution.state();
        let is_correction = state.history.progress(proposal.step).result.is_some();
        if self.settlement.is_some() || (is_correction && self.has_begun) {
            return;
        }
        if is_correction {
            state.history.reopen(proposal.step);
        }
        (state.proposal, self.settlement) = (Some(proposal), Some(message.clone()));
    }

    /// Reports a stored start whose id exists with another input. Its sender awaits no reply, so only an
    /// incident can make that known.
    async fn report_lost_start(&mut self, command: &Command) {
        let Command::Start(new) = command else { return };
        if self.execution.state().history.first_input().is_some_and(|input| *input != new.input) {
            let Name { kind, name } = &self.run.name;
            let detail =
                format!("{kind} {name:?} exists with another input, so a start had no effect");
            self.run.runtime.report("id taken", detail).await;
        }
    }
}
