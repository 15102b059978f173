//! Runs the code of a workflow that is written in Rust.

use std::sync::Arc;

use mobula_actors::Fault;

use super::driver::Workflows;
use super::execution::Execution;
use super::flow::{Flow, Workflow};
use super::format::StepError;
use super::history::unjoined;
use crate::codec::{decode, encode_result, readable};
use crate::error::{catch_panic, storable};
use crate::host::{Host, host};

/// Begins a stored reason or warning about the input, as in `_durable/host.py`. A rehearsal looks for it.
pub(super) const ITS_INPUT: &str = "its input";

pub(crate) fn host_workflow<W: Workflow>() -> Arc<dyn Host> {
    let code = Box::new(|execution| Box::pin(run_code::<W>(execution)) as _);
    host(
        W::KIND,
        Workflows {
            code,
            keep: W::KEEP,
            is_strict: W::STRICT,
            waits_for_operator: W::WAITS_WHEN_OUT_OF_RETRIES,
        },
    )
}

/// Runs the code of a workflow from the top, and records how it ends.
async fn run_code<W: Workflow>(execution: Arc<Execution>) {
    let input = match decode(&execution.input().await) {
        Ok(input) => input,
        Err(error) => {
            let reason = format!("{ITS_INPUT} is {error}\ndeploy the code that began it");
            execution.await_other_code(reason).await
        }
    };
    let mut flow = Flow::new(execution.clone());
    let result = match catch_panic(W::run(&mut flow, input)).await {
        Ok(result) => result.and_then(|output| Ok(readable::<W::Output>(encode_result(&output)?)?)),
        Err(panic) => execution.code_failed(&panic).await,
    };
    flow.check_awaited().await;
    execution.check_last(flow.steps, "ends before it").await;
    execution.end_children(&flow.spawned).await;
    warn_of_unjoined(&flow);
    execution.conclude(result.map_err(|fault| error_of(&fault, &execution)), None);
}

/// A child that was not cancelled in time has had effects of which the code knows nothing.
fn warn_of_unjoined(flow: &Flow) {
    for step in flow.spawned.iter().filter(|step| !flow.joined.contains(step)) {
        let progress = flow.execution.state().history.progress(*step);
        let ending = match (progress.child, progress.result) {
            (Some(_), Some(Ok(_))) => "has completed",
            (Some(_), Some(Err(error))) if error != StepError::Cancelled => "has failed",
            _ => continue,
        };
        flow.execution.warn(&unjoined(*step, ending));
    }
}

/// A fault is only text, in which the code may have wrapped the cancellation that it has got. Whatever else that
/// text says stays as a warning.
fn error_of(fault: &Fault, execution: &Execution) -> StepError {
    let (text, cancellation) = (storable(&fault.to_string()), StepError::Cancelled.to_string());
    let is_cancelled = execution.state().history.cancelled;
    if !is_cancelled || !text.contains(&cancellation) {
        return StepError::Failed(text);
    }
    if text != cancellation {
        execution.warn(&format!("after the cancellation, its code has ended with: {text}"));
    }
    StepError::Cancelled
}
