//! The step that passes events through a service.

use futures::{StreamExt, TryStreamExt, stream};
use mobula_actors::{Protocol, Reply, Why, Wire};
use mobula_serve::{RequestError, RequestOptions, Service};
use tokio::time::sleep;

use super::{Scope, Step};
use crate::batch::{Batch, Event, Events, typed};
use crate::error::{Halt, Work};
use crate::limits::{ASK_EVENTS_MAX, ASKS_AT_ONCE, CALL_TIMEOUT};
use crate::time::backoff;

pub(crate) struct Ask<T, U, M> {
    pub(crate) service: String,
    pub(crate) request: Box<dyn Fn(Vec<T>, Reply<Vec<U>>) -> M + Send + Sync>,
}

impl<T: Wire + Clone + Sync, U: Wire, M: Protocol> Step for Ask<T, U, M> {
    fn run<'a>(&'a self, batch: Batch, scope: &'a mut Scope) -> Work<'a, Batch> {
        let events = typed::<T>(batch).into_iter().map(|event| (event.stamp, event.value));
        let (stamps, values): (Vec<_>, Vec<_>) = events.unzip();
        Box::pin(async move {
            let answers = self.answer_all(&values, scope).await?;
            let events =
                stamps.into_iter().zip(answers).map(|(stamp, value)| Event { stamp, value });
            Ok(Box::new(events.collect::<Events<U>>()) as Batch)
        })
    }

    fn name(&self) -> Option<String> {
        Some(self.label())
    }
}

impl<T: Wire + Clone + Sync, U: Wire, M: Protocol> Ask<T, U, M> {
    /// Returns one answer for each value. After a failure, it continues with the first that has none.
    async fn answer_all(&self, values: &[T], scope: &mut Scope) -> Result<Vec<U>, Halt> {
        let (mut answers, mut failures) = (Vec::with_capacity(values.len()), 0);
        while answers.len() < values.len() {
            match self.answer_rest(values, &mut answers, scope).await {
                Err(Halt::Passing(reason)) => {
                    // The service may have been stopped and started again.
                    scope.kept.remove(&self.label());
                    (scope.waits_for)(Some(format!("{}: {reason}", self.label())));
                    sleep(backoff(failures)).await;
                    failures += 1;
                }
                other => other?,
            }
        }
        if failures > 0 {
            (scope.waits_for)(None);
        }
        Ok(answers)
    }

    async fn answer_rest(
        &self,
        values: &[T],
        answers: &mut Vec<U>,
        scope: &mut Scope,
    ) -> Result<(), Halt> {
        let service = self.find(scope).await?;
        let batches = values[answers.len()..].chunks(ASK_EVENTS_MAX);
        let calls: Vec<_> = batches.map(|values| self.call(&service, values)).collect();
        let mut calls = stream::iter(calls).buffered(ASKS_AT_ONCE);
        while let Some(more) = calls.try_next().await? {
            answers.extend(more);
        }
        Ok(())
    }

    async fn find(&self, scope: &mut Scope) -> Result<Service<M>, Halt> {
        if let Some(service) = scope.kept.get(&self.label()).and_then(|kept| kept.downcast_ref()) {
            return Ok(Service::clone(service));
        }
        let node =
            scope.node.upgrade().ok_or_else(|| Halt::Passing("the node has ended".into()))?;
        let service = Service::find(&node, &self.service).await;
        let service = service.map_err(|error| Halt::Passing(error.to_string()))?;
        scope.kept.insert(self.label(), Box::new(service.clone()));
        Ok(service)
    }

    fn call<'a>(&'a self, service: &'a Service<M>, values: &'a [T]) -> Work<'a, Vec<U>> {
        Box::pin(async move {
            let options = RequestOptions::default().idempotent().timeout(CALL_TIMEOUT);
            match service.call_with(options, |reply| (self.request)(values.to_vec(), reply)).await {
                Ok(answers) if answers.len() == values.len() => Ok(answers),
                Ok(answers) => Err(Halt::stuck(format!(
                    "{} gave {} answers for {} events: it must give one for each, in their order",
                    self.label(),
                    answers.len(),
                    values.len()
                ))),
                Err(RequestError::Rejected(Why::TooLarge { .. })) if values.len() > 1 => {
                    let (first, second) = values.split_at(values.len() / 2);
                    let mut answers = self.call(service, first).await?;
                    answers.extend(self.call(service, second).await?);
                    Ok(answers)
                }
                Err(error) => Err(Halt::Passing(error.to_string())),
            }
        })
    }

    fn label(&self) -> String {
        format!("service:{}", self.service)
    }
}
