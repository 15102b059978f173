//! The step that passes events through a model, waits while that fails, and finds an event that it cannot take.

use futures::{StreamExt, TryStreamExt, stream};
use mobula_actors::Wire;
use mobula_node::WeakNode;
use parking_lot::Mutex;

use super::{Remark, Scope, Step};
use crate::batch::{Batch, Event, Events, Place, Stamp, typed};
use crate::error::{Halt, Repair, Work};
use crate::limits::{ASK_EVENTS_MAX, ASKS_AT_ONCE, CRASHES_MAX};
use crate::time::{backoff, pause};

/// After so many failures, the events of the failing batch are asked one at a time.
const SEARCH_AFTER: u32 = 3;

/// A service in Rust or in Python. Its failures are [`Halt::Transient`].
pub(crate) trait Model: Send + Sync {
    type In: Wire + Clone + Sync;
    type Out: Wire;

    fn service(&self) -> &str;
    fn call<'a>(&'a self, node: &'a WeakNode, values: &'a [Self::In]) -> Work<'a, Vec<Self::Out>>;
    /// Prepares another attempt, and returns why the stream has to wait for it.
    fn recover<'a>(&'a self, reason: String, scope: &'a mut Scope) -> Work<'a, Option<String>>;
}

pub(crate) struct Ask<M: Model> {
    model: M,
    /// An event that the model has answered, with which it can be checked.
    known_good: Mutex<Option<M::In>>,
}

impl<M: Model> Step for Ask<M> {
    fn run<'a>(&'a self, batch: Batch, scope: &'a mut Scope) -> Work<'a, Batch> {
        let events =
            typed::<M::In>(batch).into_iter().filter(|event| !scope.skips(event, Place::Handler));
        let (stamps, values): (Vec<_>, Vec<_>) = events.map(|it| (it.stamp, it.value)).unzip();
        Box::pin(async move {
            let answers = self.answer_all(&stamps, &values, scope).await?;
            let events =
                stamps.into_iter().zip(answers).map(|(stamp, value)| Event { stamp, value });
            Ok(Box::new(events.collect::<Events<_>>()) as Batch)
        })
    }

    fn name(&self) -> Option<String> {
        Some(self.label())
    }
}

impl<M: Model> Ask<M> {
    pub(crate) fn new(model: M) -> Self {
        Self { model, known_good: Mutex::default() }
    }

    /// Returns one answer for each value. After a failure, it continues with the first that has none.
    async fn answer_all(
        &self,
        stamps: &[Stamp],
        values: &[M::In],
        scope: &mut Scope,
    ) -> Result<Vec<M::Out>, Halt> {
        let (mut answers, mut failures, node) =
            (Vec::with_capacity(values.len()), 0, scope.node.clone());
        while let Err(halt) = self.answer_rest(&node, values, &mut answers).await {
            let Halt::Transient(reason) = halt else { return Err(halt) };
            if let Some(reason) = self.model.recover(reason, scope).await? {
                (scope.tell)(Remark::Waits(format!("{}: {reason}", self.label()), None));
            }
            pause(backoff(failures)).await;
            failures += 1;
            if failures >= SEARCH_AFTER
                && let Some(why) = self.search(&node, values, &mut answers).await
            {
                let event = stamps[answers.len()].clone();
                let reason =
                    format!("{} fails, although it answers other events: {why}", self.label());
                return Err(Halt::Stuck { reason, repair: Some(Repair::SkipEvent(event)) });
            }
        }
        if failures > 0 {
            (scope.tell)(Remark::Continues);
        }
        Ok(answers)
    }

    async fn answer_rest(
        &self,
        node: &WeakNode,
        values: &[M::In],
        answers: &mut Vec<M::Out>,
    ) -> Result<(), Halt> {
        let batches = values[answers.len()..].chunks(ASK_EVENTS_MAX);
        let calls: Vec<_> = batches.map(|values| self.call(node, values)).collect();
        let mut calls = stream::iter(calls).buffered(ASKS_AT_ONCE);
        while let Some(more) = calls.try_next().await? {
            answers.extend(more);
        }
        Ok(())
    }

    /// Takes the next batch one event at a time, until one fails. Returns its error if that event is to blame.
    async fn search(
        &self,
        node: &WeakNode,
        values: &[M::In],
        answers: &mut Vec<M::Out>,
    ) -> Option<String> {
        for value in values[answers.len()..].chunks(1).take(ASK_EVENTS_MAX) {
            match self.call(node, value).await {
                Ok(answer) => answers.extend(answer),
                Err(halt) => {
                    let other =
                        [self.known_good.lock().as_ref().or_else(|| values.last())?.clone()];
                    for _ in 0..CRASHES_MAX {
                        self.call(node, &other).await.ok()?;
                        self.call(node, value).await.err()?;
                    }
                    return Some(halt.reason().to_owned());
                }
            }
        }
        None
    }

    async fn call(&self, node: &WeakNode, values: &[M::In]) -> Result<Vec<M::Out>, Halt> {
        let answers = self.model.call(node, values).await?;
        if answers.len() != values.len() {
            return Err(Halt::stuck(format!(
                "{} gave {} answers for {} events: it must return a list with one for each, in their order",
                self.label(),
                answers.len(),
                values.len()
            )));
        }
        *self.known_good.lock() = values.first().cloned();
        Ok(answers)
    }

    fn label(&self) -> String {
        format!("service:{}", self.model.service())
    }
}
