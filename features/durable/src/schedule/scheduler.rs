//! The entity of one schedule. The names of its fields, events, messages and timers are part of the format.

use std::ops::Range;
use std::time::Duration;

use mobula_actors::{Fault, Reply, protocol};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::Overlap;
use super::times::{self, Times};
use crate::codec::{Name, encode_unbounded};
use crate::entity::{Entity, Tx};
use crate::error::JournalError;
use crate::journal::Outgoing;
use crate::runtime::SCHEDULE_KIND;
use crate::service::Durable;
use crate::store::sql;
use crate::time::{Millis, duration};
use crate::workflow::format::{Amounts, Command, Start};

/// A schedule has one of these two timers, by which it is listed. The second never fires.
const NEXT: &str = "next";
const PAUSED: &str = "paused";
/// The timer with which backfills go on.
const BACKFILL: &str = "backfill";
/// How often a schedule that waits for an open run looks at it.
const OVERLAP_INTERVAL: Duration = Duration::from_secs(10);
/// A queue looks more often, since it starts one run each time and has to catch up.
const QUEUE_INTERVAL: Duration = Duration::from_secs(1);
const QUEUED_TIMES_MAX: usize = 1_000;
/// The times that get a line each in the log when they are left out together.
const LOGGED_TIMES_MAX: usize = 100;
const BACKFILL_RUNS_MAX: usize = 10_000;
/// The runs of a backfill that one commit starts. Their inputs have to fit into it.
const STARTS_AT_A_TIME: usize = 8;

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Scheduler {
    pub(super) plan: Option<Plan>,
    pub(super) due: Millis,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_paused: bool,
    /// The ranges of past times that have yet to run. They belong to the times of this plan.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    backfills: Vec<(Millis, Millis)>,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Plan {
    pub(super) pattern: String,
    pub(super) zone: String,
    pub(super) kind: String,
    pub(super) input: ByteBuf,
    pub(super) budget: Amounts,
    #[serde(default, skip_serializing_if = "is_allowed")]
    pub(super) overlap: Overlap,
    /// `Overlap::Queue` is stored as `Wait` with this.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_queue: bool,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum SchedulerMsg {
    Set(Plan, Reply<Result<Millis, String>>),
    Unset(Reply<bool>),
    Remove,
    Due,
    Ask(Change, Reply<Result<(), String>>),
    /// The same as a stored message, which has been checked.
    Change(Change),
    BackfillDue,
    Kind(Reply<Option<String>>),
}
protocol!(SchedulerMsg = "mobula.schedule/1", cold);

#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Change {
    Pause,
    Resume,
    /// Both ends count.
    Backfill {
        from: Millis,
        to: Millis,
    },
}

#[derive(Serialize, Deserialize)]
pub(crate) enum SchedulerEvent {
    Planned(Option<Plan>),
    Due(Millis),
    Paused(bool),
    Backfills(Vec<(Millis, Millis)>),
}

impl Entity for Scheduler {
    const KIND: &'static str = SCHEDULE_KIND;
    type Msg = SchedulerMsg;
    type Event = SchedulerEvent;

    fn apply(&mut self, event: SchedulerEvent) {
        match event {
            SchedulerEvent::Planned(plan) => {
                self.is_paused &= plan.is_some();
                if !plan.as_ref().is_some_and(|plan| self.has_times_of(plan)) {
                    self.backfills.clear();
                }
                self.plan = plan;
            }
            SchedulerEvent::Due(at) => self.due = at,
            SchedulerEvent::Paused(is_paused) => self.is_paused = is_paused,
            SchedulerEvent::Backfills(ranges) => self.backfills = ranges,
        }
    }

    async fn handle(&self, message: SchedulerMsg, tx: &mut Tx<Self>) -> Result<(), Fault> {
        match message {
            SchedulerMsg::Set(plan, reply) => {
                let due = self.due_with(&plan, tx.clock.now());
                if let Ok(due) = due
                    && self.plan.as_ref() != Some(&plan)
                {
                    if !self.has_times_of(&plan) {
                        self.log_waiting("its schedule has other times now", tx);
                    }
                    tx.persist(SchedulerEvent::Planned(Some(plan)));
                    if !self.is_paused {
                        wake_at(due, tx)?;
                    }
                }
                tx.reply(reply, due);
            }
            SchedulerMsg::Unset(reply) => {
                tx.reply(reply, self.plan.is_some());
                self.log_waiting("its schedule is removed", tx);
                self.remove(tx)?;
            }
            SchedulerMsg::Remove => {
                self.log_waiting("its schedule is removed", tx);
                self.remove(tx)?;
            }
            SchedulerMsg::Due => self.start_run(tx).await?,
            SchedulerMsg::Ask(change, reply) => {
                let checked = self.checked(change, tx.clock.now());
                if let Ok(change) = checked {
                    self.change(change, tx).await?;
                }
                tx.reply(reply, checked.map(drop));
            }
            SchedulerMsg::Change(change) => self.change(change, tx).await?,
            SchedulerMsg::BackfillDue => self.fill_in(self.backfills.clone(), tx).await?,
            SchedulerMsg::Kind(reply) => tx.reply(reply, self.kind().map(str::to_owned)),
        }
        Ok(())
    }
}

impl Scheduler {
    /// Returns the kind of its workflows, unless it has been removed.
    pub(super) fn kind(&self) -> Option<&str> {
        self.plan.as_ref().map(|plan| &*plan.kind)
    }

    /// Returns the change as it would be made, or why it is refused.
    pub(super) fn checked(&self, change: Change, now: Millis) -> Result<Change, String> {
        let plan = self.plan.as_ref().ok_or("there is no schedule with this name")?;
        let Change::Backfill { from, to } = change else { return Ok(change) };
        let to = to.min(now);
        match plan.times()?.between(from, to).take(BACKFILL_RUNS_MAX + 1).count() {
            0 => Err("the schedule has no past time in this range".into()),
            1..=BACKFILL_RUNS_MAX => Ok(Change::Backfill { from, to }),
            _ => Err(format!(
                "a backfill can start {BACKFILL_RUNS_MAX} runs: choose a shorter range"
            )),
        }
    }

    fn has_times_of(&self, plan: &Plan) -> bool {
        self.plan.as_ref().is_some_and(|it| (&it.pattern, &it.zone) == (&plan.pattern, &plan.zone))
    }

    /// A time that was missed still counts if the times stay the same.
    fn due_with(&self, plan: &Plan, now: Millis) -> Result<Millis, String> {
        if !self.is_paused && self.has_times_of(plan) {
            return Ok(self.due);
        }
        let next = plan.times()?.after(now);
        next.ok_or_else(|| format!("the pattern {:?} has no further time", plan.pattern))
    }

    async fn start_run(&self, tx: &mut Tx<Self>) -> Result<(), Fault> {
        let Some(plan) = &self.plan else { return Ok(()) };
        let (times, now) = (plan.times().map_err(Fault::permanent)?, tx.clock.now());
        let would_overlap = plan.would_overlap(tx).await?;
        if would_overlap && plan.overlap == Overlap::Wait {
            let pause = if plan.is_queue { QUEUE_INTERVAL } else { OVERLAP_INTERVAL };
            return Ok(tx.remind(NEXT, pause, SchedulerMsg::Due)?);
        }
        let kept = if plan.is_queue { QUEUED_TIMES_MAX } else { 1 };
        let waiting = times.back_from(now).take_while(|time| *time >= self.due);
        let time = waiting.take(kept).last().unwrap_or(self.due);
        log_left_out(tx.key(), &times, self.due..time, "later times are due");
        if would_overlap {
            log_left_out(tx.key(), &times, time..time + 1, "an earlier one is open");
        } else {
            plan.start(time, tx)?;
        }
        Ok(self.go_on(times.after(time), tx)?)
    }

    async fn change(&self, change: Change, tx: &mut Tx<Self>) -> Result<(), Fault> {
        let Some(plan) = &self.plan else { return Ok(()) };
        let times = plan.times().map_err(Fault::permanent)?;
        match change {
            Change::Pause if !self.is_paused => {
                self.log_waiting("its schedule is paused", tx);
                tx.persist(SchedulerEvent::Paused(true));
                tx.forget(NEXT)?;
                tx.remind(PAUSED, Duration::MAX, SchedulerMsg::Due)?;
            }
            Change::Resume if self.is_paused => {
                tx.persist(SchedulerEvent::Paused(false));
                tx.forget(PAUSED)?;
                self.go_on(times.after(tx.clock.now()), tx)?;
            }
            Change::Pause | Change::Resume => {}
            Change::Backfill { from, to } => {
                self.fill_in([&self.backfills[..], &[(from, to)]].concat(), tx).await?;
            }
        }
        Ok(())
    }

    /// Starts the next runs of the first range, and stores what is left.
    async fn fill_in(
        &self,
        mut ranges: Vec<(Millis, Millis)>,
        tx: &mut Tx<Self>,
    ) -> Result<(), Fault> {
        let (Some(plan), Some(&(from, to))) = (&self.plan, ranges.first()) else { return Ok(()) };
        let (starts, pause) = match plan.overlap {
            Overlap::Allow => (STARTS_AT_A_TIME, Duration::ZERO),
            _ => (usize::from(!plan.would_overlap(tx).await?), OVERLAP_INTERVAL),
        };
        let times = plan.times().map_err(Fault::permanent)?;
        let mut rest = times.between(from, to);
        rest.by_ref().take(starts).try_for_each(|time| plan.start(time, tx))?;
        ranges.splice(..1, rest.next().map(|from| (from, to)));
        if !ranges.is_empty() {
            tx.remind(BACKFILL, pause, SchedulerMsg::BackfillDue)?;
        }
        if ranges != self.backfills {
            tx.persist(SchedulerEvent::Backfills(ranges));
        }
        Ok(())
    }

    /// Logs the times that are due and have not run.
    fn log_waiting(&self, reason: &str, tx: &Tx<Self>) {
        if let Some(Ok(times)) = self.plan.as_ref().filter(|_| !self.is_paused).map(Plan::times) {
            log_left_out(tx.key(), &times, self.due..tx.clock.now(), reason);
        }
    }

    fn go_on(&self, next: Option<Millis>, tx: &mut Tx<Self>) -> Result<(), JournalError> {
        match next {
            Some(next) => wake_at(next, tx),
            None => self.remove(tx),
        }
    }

    fn remove(&self, tx: &mut Tx<Self>) -> Result<(), JournalError> {
        if self.plan.is_none() {
            return Ok(());
        }
        tx.persist(SchedulerEvent::Planned(None));
        [BACKFILL, PAUSED, NEXT].into_iter().try_for_each(|timer| tx.forget(timer))
    }
}

impl Plan {
    fn times(&self) -> Result<Times, String> {
        Times::parse(&self.pattern, &self.zone)
    }

    fn start(&self, time: Millis, tx: &mut Tx<Scheduler>) -> Result<(), JournalError> {
        let start = Command::Start(Start::new(self.input.clone(), self.budget.clone()));
        let workflow = Name::new(&self.kind, &times::id(tx.key(), time));
        tx.messages.push(Outgoing::now(workflow, encode_unbounded(&start)?));
        Ok(())
    }

    /// Whether runs must not overlap, and one of any version is open or about to start.
    async fn would_overlap(&self, tx: &mut Tx<Scheduler>) -> Result<bool, Fault> {
        if is_allowed(&self.overlap) {
            return Ok(false);
        }
        // All that a schedule sends is a start.
        if tx.follows_unsaved_message {
            return Ok(true);
        }
        let durable = tx
            .node()?
            .extension::<Durable>()
            .ok_or_else(|| Fault::new("its node has no journal"))?;
        // One statement sees a run either as a start that is due, or as open.
        let open = sql!(
            "SELECT name FROM mobula_actor WHERE status <> 'idle' AND status IN ('running', 'waiting', 'failing', 'stuck')
             AND substr(name, 1, length($1)) = $1 AND CAST(length(name) AS BIGINT) = $2
             UNION ALL SELECT name FROM mobula_message WHERE kind = $3 AND due_at IS NOT NULL
             AND substr(name, 1, length($1)) = $1 AND CAST(length(name) AS BIGINT) = $2 LIMIT 1",
            format!("{}/", tx.key()),
            times::id(tx.key(), 0).chars().count() as i64,
            &*self.kind,
        );
        Ok(!durable.journal.store.read(open).await?.is_empty())
    }
}

fn log_left_out(schedule: &str, times: &Times, range: Range<Millis>, reason: &str) {
    let mut runs = times.between(range.start, range.end - 1).map(|time| times::id(schedule, time));
    for run in runs.by_ref().take(LOGGED_TIMES_MAX) {
        tracing::warn!(target: "mobula::durable", run, "a scheduled run is left out, because {reason}");
    }
    if let Some((first, last)) = runs.next().zip(times.latest(range.end - 1)) {
        let last = times::id(schedule, last);
        tracing::warn!(target: "mobula::durable", first, last, "further scheduled runs are left out, because {reason}");
    }
}

fn is_allowed(overlap: &Overlap) -> bool {
    *overlap == Overlap::Allow
}

fn wake_at(time: Millis, tx: &mut Tx<Scheduler>) -> Result<(), JournalError> {
    tx.persist(SchedulerEvent::Due(time));
    tx.remind(NEXT, duration(time - tx.clock.now()), SchedulerMsg::Due)
}
