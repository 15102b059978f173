//! What operators and checks do with schedules through the journal, whether or not a node runs.

use super::scheduler::{Change, Scheduler, SchedulerMsg};
use super::times;
use crate::codec::{Name, encode_unbounded};
use crate::context::Context;
use crate::entity::state::State;
use crate::error::{JournalError, Result};
use crate::journal::{Journal, Outgoing};
use crate::run::Records;
use crate::runtime::{Runtime, SCHEDULE_KIND};
use crate::store::sql;
use crate::time::Clock;
use crate::workflow::format::Start;

impl Journal {
    /// Removes a [`Schedule`](super::Schedule). The workflows that it has started go on.
    ///
    /// # Errors
    /// Fails if there is no such schedule.
    pub async fn unschedule(&self, name: &str) -> Result<()> {
        let timer = "SELECT id FROM mobula_message WHERE kind = $1 AND name = $2 AND timer <> ''";
        if self.store.read(sql!(timer, SCHEDULE_KIND, name)).await?.is_empty() {
            return Err(unknown(name));
        }
        self.tell_schedule(name, &SchedulerMsg::Remove).await
    }

    /// Stores a change for a schedule, unless that would refuse it.
    #[cfg_attr(
        not(feature = "cli"),
        expect(dead_code, reason = "programs change a schedule through its node")
    )]
    pub(crate) async fn change_schedule(&self, name: &str, change: Change) -> Result<()> {
        let runtime = Runtime::new(self.clone(), Context::default(), Clock::System);
        let scheduler = load(&runtime, name).await.filter(|it| it.kind().is_some());
        let change = scheduler.ok_or_else(|| unknown(name))?.checked(change, runtime.clock.now());
        self.tell_schedule(name, &SchedulerMsg::Change(change.map_err(JournalError::Invalid)?))
            .await
    }

    async fn tell_schedule(&self, name: &str, message: &SchedulerMsg) -> Result<()> {
        let message = Outgoing::now(Name::new(SCHEDULE_KIND, name), encode_unbounded(message)?);
        self.intervene(vec![self.insert(&message)]).await.map(drop)
    }
}

/// Returns the name of each schedule with the workflow that it starts next.
pub(crate) async fn next_runs(runtime: &Runtime) -> Result<Vec<(String, Name, Start)>> {
    let names = sql!(
        "SELECT DISTINCT name FROM mobula_message WHERE kind = $1 AND timer <> '' ORDER BY name",
        SCHEDULE_KIND
    );
    let names: Vec<_> = runtime.journal.select(names, |row| Ok(row.text(0)?.to_owned())).await?;
    let mut planned = Vec::new();
    for name in names {
        if let Some(Scheduler { plan: Some(plan), due, .. }) = load(runtime, &name).await {
            let workflow = Name::new(&plan.kind, &times::id(&name, due));
            planned.push((name, workflow, Start::new(plan.input, plan.budget)));
        }
    }
    Ok(planned)
}

async fn load(runtime: &Runtime, name: &str) -> Option<Scheduler> {
    let name = Name::new(SCHEDULE_KIND, name);
    let records = Records::find(runtime, &name).await?;
    Some(State::<Scheduler>::load(records).await.ok()?.entity)
}

fn unknown(name: &str) -> JournalError {
    JournalError::Invalid(format!("no schedule has the name {name:?}; `mobula flows` lists them"))
}
