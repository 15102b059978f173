//! Asks a replica whether it still handles its messages.

use std::sync::Arc;
use std::time::Duration;

use mobula_actors::{ActorRef, CallError, Lost, Reply, SpawnBoxed, Why};
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use crate::limits::{FAILED_CHECKS_MAX, HEALTH_INTERVAL};

/// The answer to a health check: nothing, or what is wrong.
pub(crate) type Verdict = Result<(), String>;

pub(crate) struct HealthCheck<M> {
    message: Arc<dyn Fn(Reply<Verdict>) -> M + Send + Sync>,
    /// The time for each regular check; `None` if there are none.
    pub(crate) timeout: Option<Duration>,
}

/// The regular checks of one replica.
pub(crate) struct Checks {
    running: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

/// Why a replica has to be replaced.
pub(crate) enum Ailment {
    Reported(String),
    Hung,
}

impl<M: Send + 'static> HealthCheck<M> {
    pub(crate) fn new(message: impl Fn(Reply<Verdict>) -> M + Send + Sync + 'static) -> Self {
        Self { message: Arc::new(message), timeout: None }
    }

    /// Checks a replica regularly, until the result is dropped. `report` learns of a hang at once, and of each failure
    /// from the [`FAILED_CHECKS_MAX`]th in a row on.
    pub(crate) fn watch(
        self,
        replica: ActorRef<M>,
        report: impl Fn(Ailment) + Send + 'static,
    ) -> Option<Checks> {
        let timeout = self.timeout?;
        let (running, mut stopped) = oneshot::channel::<()>();
        let task = Handle::current().spawn_boxed(async move {
            let mut failures = 0_u32;
            while tokio::time::timeout(HEALTH_INTERVAL, &mut stopped).await.is_err() {
                match self.run(&replica, timeout).await {
                    Ok(()) => failures = 0,
                    Err(Ailment::Hung) => return report(Ailment::Hung),
                    Err(_) if failures + 1 < FAILED_CHECKS_MAX => failures += 1,
                    Err(ailment) => report(ailment),
                }
            }
        });
        Some(Checks { running, task })
    }

    /// Returns once a new replica has passed a check. It has [`FAILED_CHECKS_MAX`] attempts, as it would later.
    pub(crate) async fn admit(&self, replica: &ActorRef<M>) -> Result<(), String> {
        let Some(timeout) = self.timeout else { return Ok(()) };
        let mut failures = 0;
        loop {
            failures += 1;
            match self.run(replica, timeout).await {
                Ok(()) => return Ok(()),
                Err(Ailment::Hung) => return Err("its first health check has not ended".into()),
                Err(Ailment::Reported(why)) if failures >= FAILED_CHECKS_MAX => {
                    return Err(format!("it has passed no health check: {why}"));
                }
                Err(Ailment::Reported(_)) => tokio::time::sleep(HEALTH_INTERVAL).await,
            }
        }
    }

    /// A replica that has ended or cannot be reached passes, since monitors report such replicas.
    pub(crate) async fn run(
        &self,
        replica: &ActorRef<M>,
        timeout: Duration,
    ) -> Result<(), Ailment> {
        match replica.call(|reply| (self.message)(reply)).timeout(timeout).await {
            Ok(verdict) => verdict.map_err(Ailment::Reported),
            Err(CallError::Unknown(Lost::Deadline) | CallError::Rejected(Why::Expired)) => {
                Err(Ailment::Hung)
            }
            Err(_) => Ok(()),
        }
    }
}

impl Checks {
    /// Waits briefly for a check that is under way, which a replica that stops would report as a dead letter.
    pub(crate) async fn finish(self) {
        drop(self.running);
        // A replica that hangs is stopped all the same.
        let _ = tokio::time::timeout(HEALTH_INTERVAL, self.task).await;
    }
}

impl<M> Clone for HealthCheck<M> {
    fn clone(&self) -> Self {
        Self { message: self.message.clone(), timeout: self.timeout }
    }
}
