//! Schedules, which start workflows at the times of a cron pattern. Each is an entity with a timer.

mod operating;
mod scheduler;
mod times;

use std::time::SystemTime;

use mobula_node::{Node, WeakNode};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

pub(crate) use self::operating::next_runs;
pub(crate) use self::scheduler::{Change, Scheduler};
use self::scheduler::{Plan, SchedulerMsg};
use crate::codec::{Name, encode};
use crate::entity::client::EntityRef;
use crate::entity::input::EntityError;
use crate::runtime::{SCHEDULE_KIND, is_hosted};
use crate::time::{Millis, duration, millis};
use crate::workflow::flow::Workflow;
use crate::workflow::format::Amounts;
use crate::workflow::versions::unversioned;

/// A handle of the schedule with a name, which starts a workflow at the times of a cron pattern.
///
/// Each run has the id `NAME/TIME`, such as `nightly/2027-03-01T02:00:00Z`, and starts once. After an outage
/// only the latest missed time runs, and runs may [overlap](Self::overlap). A schedule is stored until it is removed. Some node
/// needs [`Durable::schedules`](crate::Durable::schedules).
///
/// # Examples
/// ```
/// use mobula_durable::{EntityError, Schedule, Workflow};
///
/// async fn plan<Report: Workflow<Input = ()>>(node: &mobula_node::Node) -> Result<(), EntityError> {
///     Schedule::new(node, "nightly").zone("Europe/Berlin").set::<Report>("0 3 * * *", ()).await?;
///     Ok(())
/// }
/// ```
#[derive(Clone, Debug)]
pub struct Schedule {
    node: WeakNode,
    name: String,
    entity: EntityRef<Scheduler>,
    zone: String,
    budget: Amounts,
    overlap: Overlap,
}

/// What a [`Schedule`] does at a time at which one of its runs is still open.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Overlap {
    /// It starts the next run beside the open run.
    #[default]
    Allow,
    /// It leaves this time out.
    Skip,
    /// It starts one run, for the latest time, within 10 s after the open one has ended. It logs each
    /// earlier time that it leaves out.
    Wait,
    /// It runs every time, one after the other and in their order, also after an outage. If more than
    /// 1,000 times wait, it leaves out the oldest and logs them.
    Queue,
}

impl Schedule {
    /// Returns the handle of a schedule, which need not exist yet.
    ///
    /// # Panics
    /// Panics if the node was created by [`Node::local`].
    #[must_use]
    #[track_caller]
    pub fn new(node: &Node, name: &str) -> Self {
        let (entity, zone, budget) = (EntityRef::new(node, name), "UTC".into(), Amounts::new());
        Self {
            node: node.downgrade(),
            name: name.to_owned(),
            entity,
            zone,
            budget,
            overlap: Overlap::Allow,
        }
    }

    /// Sets the time zone of the pattern, by its IANA name (default UTC). A fixed time that summer time skips
    /// runs when the clocks have changed, and one that comes twice runs the first time.
    #[must_use]
    pub fn zone(self, zone: &str) -> Self {
        Self { zone: zone.to_owned(), ..self }
    }

    /// Gives each run a [budget](crate::WorkflowRef::budget).
    #[must_use]
    pub fn budget(mut self, unit: &str, amount: u64) -> Self {
        self.budget.insert(unit.to_owned(), amount);
        self
    }

    /// Chooses what happens if a run is still open at the next time (default [`Overlap::Allow`]). A run that is
    /// stuck counts as open.
    #[must_use]
    pub fn overlap(self, overlap: Overlap) -> Self {
        Self { overlap, ..self }
    }

    /// Stores the schedule in place of an earlier one, and returns its next time. Setting the same again
    /// changes nothing, and replacing the schedule of another workflow logs a warning. The pattern has the
    /// five fields of cron, or six with the seconds in front.
    ///
    /// # Errors
    /// Fails if the name, the pattern, the zone or the input is invalid, if the pattern has no further
    /// time, or if no node hosts schedules.
    pub async fn set<W: Workflow>(
        &self,
        pattern: &str,
        input: W::Input,
    ) -> Result<SystemTime, EntityError> {
        let input = encode(&input).map_err(invalid)?;
        let (next, warning) = self.set_encoded(W::KIND, pattern, input).await?;
        if let Some(warning) = warning {
            tracing::warn!(target: "mobula::durable", "{warning}");
        }
        Ok(SystemTime::UNIX_EPOCH + duration(next))
    }

    /// Removes the schedule, and returns whether it existed. The workflows that it has started go on.
    ///
    /// # Errors
    /// Fails if no node hosts schedules.
    pub async fn remove(&self) -> Result<bool, EntityError> {
        self.check_hosted()?;
        self.entity.query(SchedulerMsg::Unset).await
    }

    /// Starts no further runs until it is [resumed](Self::resume), even if it is set again.
    ///
    /// # Errors
    /// Fails if the schedule does not exist, or if no node hosts schedules.
    pub async fn pause(&self) -> Result<(), EntityError> {
        self.change(Change::Pause).await
    }

    /// Ends a pause. The times that have passed meanwhile run only with a [backfill](Self::backfill).
    ///
    /// # Errors
    /// As for [`pause`](Self::pause).
    pub async fn resume(&self) -> Result<(), EntityError> {
        self.change(Change::Resume).await
    }

    /// Starts a run for each of its past times from `from` up to `to`, unless the journal still has that run. If runs
    /// must not overlap, they go one after the other.
    ///
    /// # Errors
    /// As for [`pause`](Self::pause), and if the range has no past time of the schedule or more than 10,000.
    pub async fn backfill(&self, from: SystemTime, to: SystemTime) -> Result<(), EntityError> {
        let unix_ms = |time: SystemTime| {
            millis(time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default())
        };
        self.change(Change::Backfill { from: unix_ms(from), to: unix_ms(to) }).await
    }

    pub(crate) async fn change(&self, change: Change) -> Result<(), EntityError> {
        self.check_hosted()?;
        self.entity
            .query(|reply| SchedulerMsg::Ask(change, reply))
            .await?
            .map_err(EntityError::Invalid)
    }

    /// Returns the next time, and a warning for the caller.
    pub(crate) async fn set_encoded(
        &self,
        kind: &str,
        pattern: &str,
        input: ByteBuf,
    ) -> Result<(Millis, Option<String>), EntityError> {
        Name::checked(kind, &times::id(&self.name, 0)).map_err(invalid)?;
        self.check_hosted()?;
        let (pattern, zone, budget) = (pattern.to_owned(), self.zone.clone(), self.budget.clone());
        let is_queue = self.overlap == Overlap::Queue;
        let overlap = if is_queue { Overlap::Wait } else { self.overlap };
        let plan = Plan { pattern, zone, kind: kind.to_owned(), input, budget, overlap, is_queue };
        let name = &self.name;
        let earlier = self.entity.query(SchedulerMsg::Kind).await?;
        let replaced = earlier.filter(|earlier| unversioned(earlier) != unversioned(kind));
        let warning = replaced.map(|earlier| {
            format!(
                "the schedule {name:?} has started {earlier}, and now starts {kind} instead: if both are to run, give each schedule a name of its own"
            )
        });
        let next = self.entity.query(|reply| SchedulerMsg::Set(plan, reply)).await?;
        Ok((next.map_err(EntityError::Invalid)?, warning))
    }

    fn check_hosted(&self) -> Result<(), EntityError> {
        match self.node.upgrade().is_none_or(|node| is_hosted(&node, SCHEDULE_KIND)) {
            true => Ok(()),
            false => Err(invalid("no node hosts schedules: add `Durable::schedules` to one")),
        }
    }
}

fn invalid(why: impl ToString) -> EntityError {
    EntityError::Invalid(why.to_string())
}
