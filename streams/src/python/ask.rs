//! The step that passes events through a served Python class, as `mobula.service` calls it.

use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use mobula_environments::{DriverRequest, DriverState};
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};
use tokio::runtime::Handle;
use tokio::time::sleep;

use super::Json;
use super::process::{Code, decode, encode, list};
use super::steps::outcome;
use crate::batch::{Batch, Events, typed};
use crate::error::{Halt, Work};
use crate::limits::{ASK_EVENTS_MAX, ASKS_AT_ONCE, CALL_TIMEOUT};
use crate::steps::{Scope, Step};
use crate::time::backoff;

#[derive(Clone, Deserialize)]
pub(super) struct Target {
    service: String,
    method: String,
    /// The number of the class, if workers are to start the service.
    model: Option<usize>,
}

struct Ask {
    target: Target,
    code: Arc<Code>,
    /// What `serve` remembers of the service.
    state: DriverState,
    /// That of the node, since the handle of a service outlives the thread of a worker.
    runtime: Handle,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Answer<'a> {
    #[serde(borrow)]
    ok: Option<&'a RawValue>,
    err: Option<Value>,
}

impl Target {
    pub(super) fn step(&self, code: &Arc<Code>) -> Box<dyn Step> {
        let (state, runtime) = (DriverState::default(), Handle::current());
        Box::new(Ask { target: self.clone(), code: code.clone(), state, runtime })
    }
}

impl Step for Ask {
    fn run<'a>(&'a self, batch: Batch, scope: &'a mut Scope) -> Work<'a, Batch> {
        Box::pin(async move {
            let mut events: Events<Json> = typed(batch);
            let values: Vec<_> = events.iter().map(|event| event.value.text.clone()).collect();
            let answers = self.answer_all(&values, scope).await?;
            events.iter_mut().zip(answers).for_each(|(event, text)| event.value = Json::of(text));
            Ok(Box::new(events) as Batch)
        })
    }

    fn name(&self) -> Option<String> {
        Some(self.label())
    }
}

impl Ask {
    /// Returns one answer for each value. After a failure, it continues with the first that has none.
    async fn answer_all(&self, values: &[Bytes], scope: &mut Scope) -> Result<Vec<Bytes>, Halt> {
        let (mut answers, mut failures) = (Vec::with_capacity(values.len()), 0);
        while let Err(halt) = self.answer_rest(values, &mut answers).await {
            let Halt::Passing(reason) = halt else { return Err(halt) };
            // The service may have been stopped and started again.
            self.state.lock().clear();
            if let Some(reason) = self.start_if_missing(reason, scope).await? {
                (scope.waits_for)(Some(format!("{}: {reason}", self.label())));
            }
            sleep(backoff(failures)).await;
            failures += 1;
        }
        if failures > 0 {
            (scope.waits_for)(None);
        }
        Ok(answers)
    }

    async fn answer_rest(&self, values: &[Bytes], answers: &mut Vec<Bytes>) -> Result<(), Halt> {
        let batches = values[answers.len()..].chunks(ASK_EVENTS_MAX);
        let calls: Vec<_> = batches.map(|values| self.call(values)).collect();
        let mut calls = stream::iter(calls).buffered(ASKS_AT_ONCE);
        while let Some(more) = calls.try_next().await? {
            answers.extend(more);
        }
        Ok(())
    }

    /// The service of an app ends with the worker that has started it, so a deploy leaves no old model
    /// behind. Returns why the stream still has to wait.
    async fn start_if_missing(
        &self,
        reason: String,
        scope: &mut Scope,
    ) -> Result<Option<String>, Halt> {
        let Some(model) = self.target.model else { return Ok(Some(reason)) };
        let process = self.code.process(scope).await?;
        let mut lines =
            process.call(model, "start_if_missing", list([]), &json!({"reason": reason})).await?;
        Ok(outcome(lines.pop().unwrap_or_default())?.err())
    }

    async fn call(&self, values: &[Bytes]) -> Result<Vec<Bytes>, Halt> {
        let Target { service, method, .. } = &self.target;
        let arguments = format!("[[{}],{{}}]", String::from_utf8_lossy(&list(values)));
        let call =
            json!({"method": method, "arguments": arguments, "timeout_s": CALL_TIMEOUT.as_secs()});
        let json = encode(&json!({"name": service, "action": {"Call": {"Method": call}}}));
        let (node, state) = (self.code.node().await?, self.state.clone());
        let request = DriverRequest { node, json, code: Vec::new(), state };
        let call = self.runtime.spawn(mobula_serve::command::answer_driver(request));
        let answer = call.await.map_err(|_| Halt::Passing("the node has ended".into()))?;
        self.split(&answer.map_err(|fault| Halt::Passing(fault.to_string()))?.into(), values.len())
    }

    fn split(&self, answer: &Bytes, count: usize) -> Result<Vec<Bytes>, Halt> {
        let Answer { ok, err } = decode(answer)?;
        if let Some(error) = err {
            return Err(Halt::Passing(
                error["error"]["message"].as_str().unwrap_or_default().into(),
            ));
        }
        let answers = ok.and_then(|it| serde_json::from_str::<Vec<&RawValue>>(it.get()).ok());
        let answers = answers.unwrap_or_default();
        if answers.len() != count {
            return Err(Halt::stuck(format!(
                "{} gave {} answers for {count} events: it must return a list with one for each, in their order",
                self.label(),
                answers.len(),
            )));
        }
        Ok(answers.iter().map(|it| answer.slice_ref(it.get().as_bytes())).collect())
    }

    fn label(&self) -> String {
        format!("service:{}", self.target.service)
    }
}
