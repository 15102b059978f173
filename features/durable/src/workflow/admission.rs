//! How a step gets a place in a [`Queue`](crate::Queue), and gives it up.

use super::execution::State;
use super::format::Entry;
use super::history::{History, Place};
use super::step::Step;
use crate::codec::{Name, unique_id};
use crate::entity::Entity;
use crate::queue::{HostsQueues, Line, LineMsg, Queue, Ticket};
use crate::status::{Condition, Status};

impl Step<'_> {
    /// Returns once the next attempt may begin, or the step is cancelled.
    pub(super) async fn await_admission(&self, queue: &Queue) {
        let Self { execution, number: step, site, .. } = *self;
        execution.until(|state| (!state.is_halted()).then_some(())).await;
        if self.is_cancelled(&execution.state().history) {
            return;
        }
        if !execution.state().history.places.contains_key(&step) {
            self.ask(queue).await;
        }
        let reason = format!("{site}, for its turn in the queue {:?}", queue.name);
        let has_its_turn = |history: &History| {
            let is_admitted = history.places.get(&step).is_some_and(|place| place.is_admitted);
            (is_admitted || self.is_cancelled(history)).then_some(())
        };
        execution
            .wait(step, |_| Condition::new(Status::Waiting, &reason, None), has_its_turn)
            .await;
    }

    async fn ask(&self, Queue { name, limits }: &Queue) {
        let Self { execution, number: step, site, .. } = *self;
        self.check_limits().await;
        let problem = match Name::checked(Line::KIND, name) {
            Err(error) => Some(format!("with an invalid name: {error}\ncorrect it, and deploy")),
            Ok(_) if execution.runtime.context.state::<HostsQueues>().is_err() => {
                Some("and its node hosts none\nadd `Durable::queues`, and deploy".into())
            }
            Ok(_) => None,
        };
        if let Some(problem) = problem {
            let reason = format!("step {step}, {site}, has a queue {problem}");
            return execution.await_other_code(reason).await;
        }
        let (mut state, id) = (execution.state(), unique_id());
        state.record(Entry::Queued { step, queue: name.to_string(), ticket: id.clone() });
        let ticket = Ticket { id: id.clone(), workflow: execution.name.clone() };
        state.asks.push((id, LineMsg::Ask(ticket, *limits).to(name)));
    }
}

impl State {
    /// A queue must not hear of a ticket that a replay draws before it gets stuck again. Its admission
    /// would wake the workflow for the next such replay.
    pub(super) fn leave(&mut self, Place { queue, ticket, .. }: Place) {
        match self.asks.iter().position(|(id, _)| *id == ticket) {
            Some(position) => drop(self.asks.remove(position)),
            None => self.messages.push(LineMsg::Leave(ticket).to(&queue)),
        }
    }

    /// Gives up the places of all steps, none of which may be running.
    pub(super) fn leave_queues(&mut self) {
        for step in Vec::from_iter(self.history.places.keys().copied()) {
            self.record(Entry::Dequeued { step });
        }
    }
}
