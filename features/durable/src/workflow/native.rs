//! Runs the code of a workflow that is written in Rust.

use std::sync::Arc;

use mobula_actors::Fault;

use super::driver::Workflows;
use super::execution::Execution;
use super::flow::{Flow, Workflow};
use super::format::StepError;
use crate::codec::{decode, encode_result};
use crate::error::{catch_panic, storable};
use crate::host::{Host, host};

pub(crate) fn host_workflow<W: Workflow>() -> Arc<dyn Host> {
    let code = Box::new(|execution| Box::pin(run_code::<W>(execution)) as _);
    host(W::KIND, Workflows { code, keep: W::KEEP, is_strict: W::STRICT })
}

/// Runs the code of a workflow from the top, and records how it ends.
async fn run_code<W: Workflow>(execution: Arc<Execution>) {
    let input = match decode(&execution.input().await) {
        Ok(input) => input,
        Err(error) => {
            let reason = format!("its input is {error}\ndeploy the code that began it");
            execution.await_other_code(reason).await
        }
    };
    let mut flow = Flow::new(execution.clone());
    let result = match catch_panic(W::run(&mut flow, input)).await {
        Ok(result) => result.and_then(|output| Ok(encode_result(&output)?)),
        Err(panic) => execution.code_failed(&panic).await,
    };
    execution.check_last(flow.steps, "ends before it").await;
    execution.end_children(&flow.spawned).await;
    let is_cancelled = execution.state().history.cancelled;
    execution.conclude(result.map_err(|fault| error_of(&fault, is_cancelled)), None);
}

/// A fault is only text, in which the code may have wrapped the cancellation that it has got.
fn error_of(fault: &Fault, is_cancelled: bool) -> StepError {
    let text = fault.to_string();
    if is_cancelled && text.contains(&StepError::Cancelled.to_string()) {
        return StepError::Cancelled;
    }
    StepError::Failed(storable(&text))
}
