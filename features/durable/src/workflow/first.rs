//! Waits for the first of several things.

use std::fmt;
use std::time::Duration;

use futures::future::BoxFuture;
use mobula_actors::Wire;

use super::children::Child;
use super::flow::{Flow, Workflow};
use super::format::{Operation, Site, StepError, StepResult};
use super::options::Options;
use super::waits::Awaited;
use crate::codec::decode;
use crate::error::JournalError;
use crate::time::millis;

/// Names a child in the stored name of such a wait, from which a retry reads the child's step.
pub(super) const CHILD_OF_STEP: &str = "the child of step ";

/// A wait for the first of several things, from [`Flow::first`]. Await it for the outcome of the first thing, or
/// for `None` at the deadline. The others stay as they are: signals are kept, and children continue.
#[must_use = "nothing is waited for until it is awaited"]
pub struct First<'a, T> {
    flow: &'a mut Flow,
    site: Site,
    options: Options,
    timeout: Duration,
    awaited: Vec<Awaited>,
    outcomes: Vec<Box<dyn FnOnce(StepResult) -> Result<T, JournalError> + Send + 'a>>,
}

impl Flow {
    /// Waits up to `timeout` for the first of several signals and children. This is one step. What was
    /// stored first counts as first, also if it came before the wait.
    ///
    /// # Examples
    /// ```
    /// # use std::time::Duration;
    /// # use mobula_actors::Fault;
    /// # use mobula_durable::{Flow, Workflow};
    /// async fn decide<Screening: Workflow<Input = u64, Output = bool>>(flow: &mut Flow) -> Result<bool, Fault> {
    ///     let screening = flow.spawn::<Screening>(500).await?;
    ///     let decision = flow
    ///         .first(Duration::from_hours(72))
    ///         .signal("approve", |_clerk: String| true)
    ///         .signal("refuse", |()| false)
    ///         .child(&screening, |is_harmless| is_harmless.unwrap_or(false));
    ///     Ok(decision.await?.unwrap_or(false))
    /// }
    /// ```
    #[track_caller]
    pub fn first<T>(&mut self, timeout: Duration) -> First<'_, T> {
        let (site, options) = self.prepare(Operation::First, "");
        First { flow: self, site, options, timeout, awaited: Vec::new(), outcomes: Vec::new() }
    }

    /// Waits until a child has ended, also after a cancellation, and returns its output.
    #[track_caller]
    pub fn join<W: Workflow>(
        &mut self,
        child: &Child<W>,
    ) -> BoxFuture<'_, Result<W::Output, StepError>> {
        let first = self.despite_cancel().first(Duration::MAX).child(child, |result| result);
        Box::pin(async { first.await?.unwrap_or(Err(StepError::Cancelled)) })
    }
}

impl<'a, T> First<'a, T> {
    /// Also waits for a [signal](Flow::signal), whose value becomes the outcome.
    pub fn signal<S: Wire>(self, name: &str, outcome: impl FnOnce(S) -> T + Send + 'a) -> Self {
        let awaited = Awaited::signal::<S>(name);
        let outcome = |value: StepResult| decode(&value.unwrap_or_default()).map(outcome);
        self.or(&format!("signal {name:?}"), awaited, outcome)
    }

    /// Also waits for the end of a child, whose result becomes the outcome. A child that has ended ends every
    /// later wait for it at once.
    pub fn child<W: Workflow>(
        self,
        child: &Child<W>,
        outcome: impl FnOnce(Result<W::Output, StepError>) -> T + Send + 'a,
    ) -> Self {
        let outcome = |result: StepResult| match result {
            Ok(output) => decode(&output).map(|output| outcome(Ok(output))),
            Err(error) => Ok(outcome(Err(error))),
        };
        self.or(&format!("{CHILD_OF_STEP}{}", child.step), Awaited::Child(child.step), outcome)
    }

    fn or(
        mut self,
        name: &str,
        awaited: Awaited,
        outcome: impl FnOnce(StepResult) -> Result<T, JournalError> + Send + 'a,
    ) -> Self {
        self.site.name.extend([if self.awaited.is_empty() { "" } else { " or " }, name]);
        self.awaited.push(awaited);
        self.outcomes.push(Box::new(outcome));
        self
    }
}

impl<'a, T: Send + 'a> IntoFuture for First<'a, T> {
    type Output = Result<Option<T>, StepError>;
    type IntoFuture = BoxFuture<'a, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        let Self { flow, site, options, timeout, awaited, mut outcomes } = self;
        Box::pin(async move {
            flow.reach(&site, &options).await;
            let deadline = flow.execution.deadline(flow.steps, millis(timeout));
            let step = flow.numbered(flow.steps, &site, &options);
            let Some((position, value)) = step.wait_until(deadline, &awaited).await? else {
                return Ok(None);
            };
            let result = match awaited[position] {
                Awaited::Child(child) => {
                    flow.joined.insert(child);
                    flow.execution.state().history.progress(child).result
                }
                Awaited::Signal(..) => None,
            };
            match outcomes.swap_remove(position)(result.unwrap_or(Ok(value))) {
                Ok(outcome) => Ok(Some(outcome)),
                Err(error) => {
                    let difference = format!("has an outcome that is {error}");
                    flow.execution.code_changed(flow.steps, difference).await
                }
            }
        })
    }
}

impl<T> fmt::Debug for First<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "First({})", self.site.name)
    }
}
