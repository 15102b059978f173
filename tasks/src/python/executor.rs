//! The executor for Python: passes the tasks of a lease to a worker process, and watches it.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesOrdered;
use mobula_actors::Reply;
use mobula_actors::carrier::BoxFuture;
use mobula_resources::store::Store;
use tokio::sync::SetOnce;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};

use super::frames::Notice;
use super::outbox::Loaded;
use super::pool::Pool;
use super::worker::{Event, Worker};
use crate::error::TaskError;
use crate::failures::Failure;
use crate::host::{ABANDONED_AFTER, Executor, Grant, Order, Role};
use crate::limits::{CANCEL_GRACE, RECALL_AFTER};
use crate::owner::Owner;
use crate::protocol::{Assignment, AttemptId, Report};
use crate::timeline::Lane;
use crate::value::Value;

pub(crate) fn executor(owner: Arc<SetOnce<Arc<Owner>>>) -> Executor {
    let pool = Arc::new(Pool::new(owner));
    Box::new(move |grant| Box::pin(serve(pool.clone(), grant)))
}

struct Python {
    grant: Grant,
    worker: Worker,
    lane: Lane,
    /// In the order in which the worker starts them.
    attempts: VecDeque<Attempt>,
    loading: FuturesOrdered<BoxFuture<'static, (AttemptId, Result<Vec<Loaded>, Box<Report>>)>>,
    /// When the first attempt became the first, or the last one ended.
    since: Instant,
    has_sent: bool,
    is_closed: bool,
}

struct Attempt {
    id: AttemptId,
    reply: Reply<Report>,
    /// The name of its task, as far as the worker has told.
    task: Option<Arc<str>>,
    is_sent: bool,
    cancelled: Option<Instant>,
}

/// The end of a worker: the report for what it ran, and the rest of a sentence about it.
struct Death(fn(String) -> Report, String);

/// The worker starts with the first task, so that a failure to start is that task's error.
async fn serve(pool: Arc<Pool>, mut grant: Grant) {
    let Some(first) = next_assignment(&mut grant).await else { return };
    let worker = match pool.take(&grant).await {
        Ok(worker) => worker,
        Err(why) => return refuse_all(grant, first, why).await,
    };
    let (attempts, loading) = Default::default();
    let (since, lane) = (Instant::now(), grant.timeline.lane_of_process(worker.pid));
    let mut python =
        Python { grant, worker, lane, attempts, loading, since, has_sent: false, is_closed: false };
    python.accept(first);
    match python.run().await {
        Ok(()) => pool.give_back(&python.grant, python.worker),
        Err(death) => python.report_death(death),
    }
}

async fn refuse_all(mut grant: Grant, first: Assignment, error: TaskError) {
    let text = error.to_string();
    let summary = text.lines().next().unwrap_or_default().into();
    grant.failures.record(Failure {
        task: "worker".into(),
        error: summary,
        output: text,
        ..Failure::default()
    });
    first.reply.send(Report::failed(error.clone()));
    while let Some(assignment) = next_assignment(&mut grant).await {
        assignment.reply.send(Report::failed(error.clone()));
    }
}

async fn next_assignment(grant: &mut Grant) -> Option<Assignment> {
    match timeout(ABANDONED_AFTER, grant.orders.recv()).await {
        Ok(Some(Order::Run(assignment))) => Some(assignment),
        _ => None,
    }
}

impl Python {
    async fn run(&mut self) -> Result<(), Death> {
        let mut checks = interval(RECALL_AFTER / 2);
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (group, limit) = (self.worker.group.clone(), self.grant.memory_bytes);
        let mut exceeded = pin!(group.exceeds(|| limit));
        while !(self.is_closed && self.attempts.is_empty()) {
            tokio::select! {
                biased;
                _ = checks.tick(), if self.runs_tasks() => self.check()?,
                () = &mut exceeded, if limit > 0 => {
                    group.kill();
                    let why = format!("exceeded its {} MiB of memory", limit >> 20);
                    self.record_failure(&why);
                    return Err(Death(Report::OutOfMemory, why));
                }
                Some(event) = self.worker.events.recv() => self.observe(event).await?,
                Some((id, inputs)) = self.loading.next() => self.send(id, inputs),
                Some(order) = self.grant.orders.recv() => self.obey(order)?,
                else => return Err(Death(Report::Crashed, "ended with its node".into())),
            }
        }
        Ok(())
    }

    fn obey(&mut self, order: Order) -> Result<(), Death> {
        match order {
            Order::Run(_) if self.is_closed => order.decline(),
            Order::Run(assignment) => self.accept(assignment),
            Order::Cancel(id) => self.cancel(id),
            Order::Close if self.runs_tasks() => self.is_closed = true,
            Order::Close => return Err(Death(Report::Crashed, "was killed".into())),
        }
        Ok(())
    }

    fn accept(&mut self, Assignment { id, inputs, reply }: Assignment) {
        if self.attempts.is_empty() {
            self.since = Instant::now();
        }
        let task = self.worker.task.clone();
        self.attempts.push_back(Attempt { id, reply, task, is_sent: false, cancelled: None });
        let store = self.grant.store.clone();
        self.loading.push_back(Box::pin(async move { (id, load(&store, inputs).await) }));
    }

    fn send(&mut self, id: AttemptId, inputs: Result<Vec<Loaded>, Box<Report>>) {
        match (self.attempts.iter_mut().rfind(|attempt| attempt.id == id), inputs) {
            (Some(attempt), Ok(inputs)) => {
                (attempt.is_sent, self.has_sent) = (true, true);
                self.worker.outbox.send(Notice::Run, id, inputs);
                self.show_running();
            }
            (Some(_), Err(report)) => self.finish(id, *report),
            (None, _) => {}
        }
    }

    fn cancel(&mut self, id: AttemptId) {
        let Some(attempt) = self.attempts.iter_mut().find(|attempt| attempt.id == id) else {
            return;
        };
        if !attempt.is_sent {
            self.finish(id, Report::Returned);
        } else if attempt.cancelled.is_none() {
            attempt.cancelled = Some(Instant::now());
            self.worker.outbox.send(Notice::Cancel, id, []);
        }
    }

    async fn observe(&mut self, event: Event) -> Result<(), Death> {
        match event {
            Event::Began(id, task) => self.name_from(id, task),
            Event::Finished(id, result, took) => {
                self.record_run(id, took, result.is_err());
                let report = self.grant.report(result, took).await;
                self.finish(id, report);
            }
            Event::Returned(id) => self.finish(id, Report::Returned),
            Event::Waiting(id) if self.attempts.front().is_some_and(|first| first.id == id) => {
                self.grant.yield_room();
                self.recall();
            }
            Event::Waiting(_) => {}
            Event::Dismissed(why) => return Err(Death(Report::Crashed, why.into())),
            Event::Ended(why) => {
                self.worker.events.close();
                self.record_failure(&why);
                return Err(Death(Report::Crashed, why));
            }
        }
        Ok(())
    }

    fn finish(&mut self, id: AttemptId, report: Report) {
        let index = self.attempts.iter().position(|attempt| attempt.id == id);
        if index == Some(0) {
            self.since = Instant::now();
        }
        if let Some(attempt) = index.and_then(|index| self.attempts.remove(index)) {
            attempt.reply.send(report);
        }
        self.show_running();
    }

    fn name_from(&mut self, id: AttemptId, task: Arc<str>) {
        for attempt in self.attempts.iter_mut().skip_while(|attempt| attempt.id != id) {
            attempt.task = Some(task.clone());
        }
        // The start of the process does not count as time of its first task.
        if self.worker.task.replace(task).is_none() {
            self.since = Instant::now();
        }
        self.show_running();
    }

    fn show_running(&self) {
        let first = self.attempts.front().filter(|first| first.is_sent);
        self.lane.set_running(first.and_then(|first| Some((first.task.clone()?, self.since))));
    }

    fn record_run(&self, id: AttemptId, took: Duration, has_failed: bool) {
        let attempt = self.attempts.iter().find(|attempt| attempt.id == id);
        if let Some(task) = attempt.and_then(|attempt| attempt.task.as_ref()) {
            let now = Instant::now();
            self.lane.record(task, now.checked_sub(took).unwrap_or(now), now, has_failed);
        }
    }

    fn check(&mut self) -> Result<(), Death> {
        match self.attempts.front() {
            None => self.is_closed |= self.since.elapsed() > ABANDONED_AFTER,
            Some(first) if first.cancelled.is_some_and(|at| at.elapsed() > CANCEL_GRACE) => {
                self.worker.group.kill();
                return Err(Death(Report::Crashed, "ignored the cancellation".into()));
            }
            Some(_) if self.since.elapsed() > RECALL_AFTER => self.recall(),
            Some(_) => {}
        }
        Ok(())
    }

    /// Takes back the tasks that wait in the worker, so that they can run elsewhere.
    fn recall(&self) {
        if self.runs_tasks() && self.attempts.len() > 1 {
            self.worker.outbox.send(Notice::Recall, self.attempts[0].id, []);
        }
    }

    fn record_failure(&self, why: &str) {
        self.grant.failures.record(self.worker.terminal.failure(format!("its process {why}")));
    }

    fn report_death(self, Death(report, why): Death) {
        if let Some(first) = self.attempts.front().filter(|first| first.is_sent) {
            self.record_run(first.id, self.since.elapsed(), true);
        }
        let cause = format!("process {} on node {} {why}", self.worker.pid, self.grant.node_name());
        let is_concurrent = self.grant.terms.role == Role::ConcurrentActor;
        // A process that is still alive can start further attempts until the kill takes effect.
        let is_alive = !self.worker.events.is_closed();
        drop(self.worker);
        self.grant.end(&cause);
        for (index, attempt) in self.attempts.into_iter().enumerate() {
            attempt.reply.send(match attempt.is_sent {
                is_sent if index == 0 && (is_sent || !self.has_sent) => report(cause.clone()),
                true if is_concurrent || is_alive => Report::Crashed(cause.clone()),
                _ => Report::Returned,
            });
        }
    }

    fn runs_tasks(&self) -> bool {
        self.grant.terms.role == Role::Tasks
    }
}

async fn load(store: &Store, inputs: Vec<Value>) -> Result<Vec<Loaded>, Box<Report>> {
    let mut loaded = Vec::with_capacity(inputs.len());
    for (index, input) in inputs.into_iter().enumerate() {
        loaded
            .push(Loaded::load(store, input).await.map_err(|why| Report::unreadable(index, why))?);
    }
    Ok(loaded)
}
