//! How the code of a workflow states what it has changed, and what it needs to stay the same.

use futures::future::BoxFuture;
use serde::Serialize;

use super::execution::Execution;
use super::flow::Flow;
use super::format::StepError;
use crate::codec::encode_unbounded;
use crate::inspect::json;

impl Flow {
    /// Lets the code gain or lose steps without a new version. It is false for workflows that had passed
    /// this place before the patch existed, and true for all others. The first answer holds for the whole
    /// workflow. Once the old workflows have ended, delete the call together with the old branch.
    ///
    /// # Examples
    /// ```
    /// # async fn run(flow: &mut mobula_durable::Flow) -> Result<(), mobula_actors::Fault> {
    /// if flow.patched("screening") {
    ///     flow.step("screen", |_| async { Ok(()) }).await?;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn patched(&mut self, name: &str) -> bool {
        let (mut state, step) = (self.execution.state(), self.steps + 1);
        if state.history.patches.contains_key(name) {
            state.known_patches.insert(name.to_owned());
            return true;
        }
        if self.unpatched.contains(name) || state.history.steps.contains_key(&step) {
            self.unpatched.insert(name.to_owned());
            return false;
        }
        state.new_patches.insert(name.to_owned());
        true
    }

    /// Stands where the code had a step, a signal or a child with this name, or a `"sleep"` or `"now"`. A
    /// workflow whose history has that here goes past it, and for all others this does nothing. A retired step
    /// without a result does not run again, and a child is waited for. If an attempt has begun and its outcome is
    /// unknown, the workflow is stuck.
    ///
    /// # Examples
    /// ```
    /// # async fn run(flow: &mut mobula_durable::Flow) {
    /// flow.retired("send a fax").await;
    /// # }
    /// ```
    pub fn retired(&mut self, name: &str) -> BoxFuture<'_, ()> {
        // An older workflow can come here again with this code, and the next step is then a live one.
        let is_older = !self.patched(&format!("retired {name}"))
            && !self.patched(&format!("retired {name} at {}", self.steps + 1));
        let history = &self.execution.state().history.steps;
        let next = history.get(&(self.steps + 1));
        let is_recorded = is_older && next.is_some_and(|step| step.site.title() == name);
        let (execution, steps) = (&self.execution, &mut self.steps);
        Box::pin(async move {
            if is_recorded {
                *steps += 1;
                execution.retire(*steps).await;
            }
        })
    }

    /// States what the next step depends on, since a closure cannot be compared. A hash of it is recorded. If a
    /// replay gives another, the workflow gets a warning, or is stuck if it is [strict](crate::Workflow::STRICT).
    /// The value must be serialized alike each time, which a `HashMap` or a `HashSet` is not. If the step is ever in
    /// doubt, the value itself is recorded, for `mobula flows show`.
    ///
    /// # Examples
    /// ```
    /// # async fn run(flow: &mut mobula_durable::Flow, cents: u64) -> Result<(), mobula_actors::Fault> {
    /// flow.arguments(&cents).once().step("pay", |_| async move { Ok(cents) }).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn arguments(&mut self, arguments: &(impl Serialize + ?Sized)) -> &mut Self {
        match encode_unbounded(arguments) {
            Ok(encoded) => {
                let mut hash = [0; 8];
                blake3::Hasher::new().update(&encoded).finalize_xof().fill(&mut hash);
                self.options.arguments = Some(u64::from_le_bytes(hash));
                self.options.shown_arguments = Some(json(&encoded).to_string());
            }
            Err(error) => self.execution.warn(&format!("arguments are not compared: {error}")),
        }
        self
    }
}

impl Execution {
    /// Gives a recorded step that the code no longer has a result, without running it.
    pub(super) async fn retire(&self, step: u32) {
        let (site, progress) = match self.state().history.steps.get(&step) {
            Some(known) if known.progress.result.is_none() => {
                (known.site.clone(), known.progress.clone())
            }
            _ => return,
        };
        if progress.child.is_some() {
            self.state().dependent_children.push(step);
            return drop(self.child_result(step).await);
        }
        if progress.open.is_some() {
            // The code may go on to a step that replaces this one, and so repeat its effect.
            let remedy = "deploy the code that began it, and retire the step once it has ended or is settled";
            let reason = format!(
                "step {step}, {site}, is retired, but has begun and its outcome is unknown"
            );
            return self.await_other_code(format!("{reason}\n{remedy}")).await;
        }
        self.state().finish(step, Err(StepError::Cancelled));
    }
}
