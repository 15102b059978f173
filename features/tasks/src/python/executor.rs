//! The executor for Python: passes the tasks of a lease, or the calls of an actor, to a worker process, and watches it.

mod death;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::OptionFuture;
use futures::stream::FuturesOrdered;
use metrics::counter;
use mobula_actors::carrier::BoxFuture;
use mobula_actors::{Exit, Fault};
use mobula_environments::Work;
use mobula_node::topics::internals::Publication;
use mobula_resources::store::Store;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};

use self::death::Death;
use super::attempts::{Attempt, Attempts, State};
use super::frames::Notice;
use super::outbox::Loaded;
use super::pool::Pool;
use super::worker::{Event, Worker};
use crate::actors::python::checkpoints::Checkpoints;
use crate::error::TaskError;
use crate::failures::Failure;
use crate::host::{ABANDONED_AFTER, Executor, Grant, Order, Role};
use crate::limits::{CANCEL_GRACE, RECALL_AFTER};
use crate::line::BrokenLines;
use crate::owner::caller::Farewell;
use crate::owner::handle::Handle;
use crate::protocol::{Assignment, AttemptId, CancelMode, Change, Report, WAS_KILLED};
use crate::timeline::Lane;
use crate::value::Value;

/// How long the answers of a process that has ended still wait for their state to be stored.
const LAST_STATE_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) fn executor(pool: Arc<Pool>) -> Executor {
    Box::new(move |grant| Box::pin(serve(pool.clone(), grant)))
}

pub(crate) struct Python {
    grant: Grant,
    worker: Worker,
    lane: Lane,
    attempts: Attempts,
    loading: FuturesOrdered<BoxFuture<'static, (AttemptId, Result<Vec<Loaded>, Box<Report>>)>>,
    broken_lines: BrokenLines,
    /// When the first attempt became the first, or the last one ended.
    since: Instant,
    has_sent: bool,
    is_closed: bool,
    /// The checkpoints of an actor.
    checkpoints: Option<Checkpoints>,
    /// Whether the actor is yet to send the state with which it moves.
    is_leaving: bool,
    is_interrupted: bool,
    /// Whether the process has said that it runs no further task, or cannot store the state of its actor.
    is_retired: bool,
}

/// The worker starts with the first task, so that a failure to start is that task's error.
async fn serve(pool: Arc<Pool>, mut grant: Grant) {
    let Some(first) = next_assignment(&mut grant).await else { return };
    let worker = match pool.take(&grant).await {
        Ok(worker) => worker,
        Err(why) => return refuse_all(grant, first, why).await,
    };
    let mut python = Python::new(grant, worker);
    python.accept(first);
    match python.run().await {
        // A GPU is free for the next worker only once this one has exited.
        Ok(()) if !python.grant.devices.is_empty() => {
            let exited = python.worker.exited();
            drop(python.worker);
            exited.await;
        }
        Ok(()) if python.is_retired => {}
        Ok(()) => pool.give_back(&python.grant, python.worker),
        Err(death) => drop(python.report_death(death)),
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
    pub(crate) fn new(grant: Grant, worker: Worker) -> Self {
        // A worker names its task only when that changes, which it may not do between leases.
        show_purpose(&grant, &worker);
        Self {
            lane: grant.timeline.lane_of_process(worker.process.pid()),
            grant,
            worker,
            attempts: Attempts::default(),
            loading: FuturesOrdered::new(),
            broken_lines: BrokenLines::default(),
            since: Instant::now(),
            has_sent: false,
            is_closed: false,
            checkpoints: None,
            is_leaving: false,
            is_interrupted: false,
            is_retired: false,
        }
    }

    /// Serves the calls of an actor, and returns how its run has ended. `itself` is a weak handle to it.
    pub(crate) async fn serve_actor(
        mut self,
        checkpoints: Checkpoints,
        itself: Option<Handle>,
    ) -> Exit {
        self.checkpoints = Some(checkpoints);
        let Err(death) = self.run().await else {
            if self.is_retired {
                self.record_failure("could not pickle its state");
                return Exit::Failed(Fault::new("a change could not be stored"));
            }
            self.worker.outbox.farewell.get_or_init(|| Farewell::Orderly);
            return Exit::Drained;
        };
        if matches!(death, Death::Dismissed(_)) {
            self.recall_calls().await;
            // An actor that loses its last handle during a call goes down with a caller that has died.
            if let Some(itself) = itself.filter(|_| self.attempts.is_empty()) {
                self.worker.outbox.farewell.get_or_init(|| Farewell::Stopped(itself));
            }
        }
        let checkpoints = self.checkpoints.take();
        let is_crash = !matches!(death, Death::Dismissed(_));
        let cause = self.report_death(death);
        if let Some(checkpoints) = checkpoints {
            checkpoints.close(LAST_STATE_TIMEOUT, &cause).await;
        }
        if is_crash { Exit::Failed(Fault::new(cause)) } else { Exit::ShutdownWith(cause) }
    }

    async fn run(&mut self) -> Result<(), Death> {
        let mut checks = interval(RECALL_AFTER / 2);
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (group, limit) = (self.worker.process.clone(), self.grant.memory_bytes);
        let mut exceeded =
            pin!(OptionFuture::from(group.measured().map(|it| it.exceeds(|| limit))));
        while !self.is_done() {
            let is_storing = self.is_storing();
            tokio::select! {
                biased;
                _ = checks.tick(), if self.runs_tasks() => self.check()?,
                Some(()) = &mut exceeded, if limit > 0 => {
                    group.kill();
                    let why = format!("exceeded its {} MiB of memory", limit >> 20);
                    self.record_failure(&why);
                    return Err(Death::OutOfMemory(why));
                }
                Some(event) = self.worker.events.recv() => self.observe(event).await?,
                Some((notice, number)) = OptionFuture::from(self.checkpoints.as_mut().map(Checkpoints::advance)), if is_storing => {
                    self.worker.outbox.send(notice, number, []);
                }
                Some((id, inputs)) = self.loading.next() => self.send(id, inputs),
                Some(order) = self.grant.orders.recv() => self.obey(order)?,
                else => return Err(Death::Dismissed("ended with its node")),
            }
        }
        Ok(())
    }

    fn is_done(&self) -> bool {
        let is_ending = self.is_leaving || self.is_interrupted;
        self.is_closed && self.attempts.is_empty() && !is_ending && !self.is_storing()
    }

    fn is_storing(&self) -> bool {
        self.checkpoints.as_ref().is_some_and(|checkpoints| !checkpoints.is_settled())
    }

    fn obey(&mut self, order: Order) -> Result<(), Death> {
        match order {
            Order::Run(_) if self.is_closed => order.decline(),
            Order::Run(assignment) => self.accept(assignment),
            Order::Cancel(id, mode) => self.cancel(id, mode),
            Order::Close if self.runs_tasks() => self.is_closed = true,
            Order::Close => return Err(Death::Dismissed(WAS_KILLED)),
            Order::Leave => self.leave(),
            Order::Interrupt => self.interrupt(),
        }
        Ok(())
    }

    /// Kills the process. Its tasks are given back once it has ended and its GPUs are free.
    fn interrupt(&mut self) {
        (self.is_closed, self.is_interrupted) = (true, true);
        self.worker.process.kill();
    }

    /// Keeps only the calls that the actor has begun (PA-3).
    fn leave(&mut self) {
        (self.is_closed, self.is_leaving) = (true, true);
        let unsent = self.attempts.queued.iter().filter(|attempt| !attempt.is_sent);
        for id in Vec::from_iter(unsent.map(|attempt| attempt.id)) {
            self.finish(id, Report::Returned);
        }
        self.worker.outbox.send(Notice::Leave, 0, []);
    }

    fn accept(&mut self, Assignment { id, inputs, reply }: Assignment) {
        if self.attempts.queued.is_empty() {
            self.since = Instant::now();
        }
        self.attempts.push(id, reply, self.worker.task.clone());
        let store = self.grant.store.clone();
        self.loading.push_back(Box::pin(async move { (id, load(&store, inputs).await) }));
    }

    fn send(&mut self, id: AttemptId, inputs: Result<Vec<Loaded>, Box<Report>>) {
        match (self.attempts.queued.iter_mut().rfind(|attempt| attempt.id == id), inputs) {
            (Some(_), _) if self.broken_lines.contains(id) => self.finish(id, Report::Returned),
            (Some(attempt), Ok(inputs)) => {
                (attempt.is_sent, self.has_sent) = (true, true);
                self.worker.outbox.send(Notice::Run, id, inputs);
                self.show_running();
            }
            (Some(_), Err(report)) => {
                // Tasks have no order, and each key keeps its own.
                if self.checkpoints.is_some() && matches!(*report, Report::InputLost(_)) {
                    self.broken_lines.insert(id);
                }
                self.finish(id, *report);
            }
            (None, _) => {}
        }
    }

    fn cancel(&mut self, id: AttemptId, mode: CancelMode) {
        let Some(attempt) = self.attempts.get(id) else { return };
        if !attempt.is_sent {
            self.finish(id, Report::Returned);
        } else if attempt.cancelled.is_none() {
            attempt.cancelled = Some(Instant::now());
            self.worker.outbox.send(Notice::Cancel, id, [Loaded::new(vec![mode.0])]);
        }
    }

    async fn observe(&mut self, event: Event) -> Result<(), Death> {
        match event {
            Event::Began(id, task) => {
                if self.attempts.switch_to(id) {
                    self.since = Instant::now();
                }
                self.name_from(id, task);
            }
            Event::Accepted(id) => {
                self.attempts.open_channel(id);
                self.show_running();
            }
            Event::Ran(task, runs, time) => {
                if !self.runs_tasks() {
                    let labels = [("kind", class_of(&task).to_owned())];
                    counter!("mobula_messages_handled_total", &labels).increment(runs);
                }
                self.lane.record_all(task, runs, time);
            }
            Event::Finished(id, result, took) => {
                self.record_run(id, took, result.is_err());
                let report = self.grant.report(result, took).await;
                self.finish(id, report);
            }
            Event::Returned(id) => self.finish(id, Report::Returned),
            Event::Waiting(_) if !self.runs_tasks() => self.grant.yield_room(),
            Event::Waiting(id) if self.attempts.is_first(id) => {
                self.grant.yield_room();
                self.recall();
            }
            Event::Waiting(_) => {}
            Event::Working => self.grant.reclaim_cores(),
            Event::State(state, id, publications) => self.save(state, id, publications),
            Event::KeyState(id, change) => self.note_state(id, change.map(State::OfKey)),
            Event::Left if self.runs_tasks() || !self.is_leaving => {
                (self.is_closed, self.is_retired) = (true, true)
            }
            Event::Left => self.is_leaving = false,
            Event::Dismissed(why) => return Err(Death::Dismissed(why)),
            Event::Ended(_) if self.is_interrupted => {
                self.worker.events.close();
                for attempt in self.attempts.queued.drain(..) {
                    attempt.reply.send(Report::Returned);
                }
                return Err(Death::Dismissed("was pre-empted"));
            }
            Event::Ended(why) => {
                self.worker.events.close();
                self.record_failure(&why);
                return Err(Death::Crashed(why));
            }
        }
        Ok(())
    }

    fn finish(&mut self, id: AttemptId, report: Report) {
        if self.attempts.is_first(id) {
            self.since = Instant::now();
            if self.runs_tasks() {
                self.grant.reclaim_cores();
            }
        }
        if let Some(attempt) = self.attempts.remove(id) {
            self.answer(attempt, report);
        }
        self.show_running();
    }

    fn answer(&mut self, Attempt { id, reply, state, .. }: Attempt, report: Report) {
        let publications = self.worker.outbox.take_publications(id);
        match (state.map(|state| *state), &mut self.checkpoints, report) {
            (Some(Err(error)), ..) => reply.send(Report::failed(error)),
            (Some(Ok(State::Saved(number))), Some(checkpoints), report) => {
                checkpoints.hold(number, reply, report);
            }
            (Some(Ok(State::OfKey(change))), _, Report::Finished(finished))
                if finished.result.is_ok() =>
            {
                reply.send(Report::Changed(Box::new(Change { publications, ..change }), finished));
            }
            (.., report) => reply.send(report),
        }
    }

    /// Stores the state of an actor, if it has changed. The attempt and the publications wait for its newest state.
    fn save(
        &mut self,
        state: Option<Result<Value, TaskError>>,
        id: Option<AttemptId>,
        publications: Vec<Publication>,
    ) {
        if let (None, Some(Err(error))) = (id, &state) {
            self.record_failure(&format!("could not store its state: {error}"));
        }
        let Some(checkpoints) = &mut self.checkpoints else { return };
        if let Some(state) = state {
            checkpoints.save(state);
        }
        checkpoints.publish_when_stored(publications);
        let newest = checkpoints.newest();
        if let Some(id) = id {
            self.note_state(id, Ok(State::Saved(newest)));
        }
    }

    fn note_state(&mut self, id: AttemptId, state: Result<State, TaskError>) {
        if let Some(attempt) = self.attempts.get(id) {
            attempt.state = Some(Box::new(state));
        }
    }

    fn name_from(&mut self, id: AttemptId, task: Arc<str>) {
        self.attempts.name_from(id, &task);
        // The start of the process does not count as time of its first task.
        if self.worker.task.replace(task).is_none() {
            self.since = Instant::now();
        }
        show_purpose(&self.grant, &self.worker);
        self.show_running();
    }

    fn show_running(&self) {
        let first = self.attempts.first().filter(|first| first.is_sent);
        self.lane.set_running(first.and_then(|first| Some((first.task.clone()?, self.since))));
    }

    fn record_run(&mut self, id: AttemptId, took: Duration, has_failed: bool) {
        if let Some(task) = self.attempts.get(id).and_then(|attempt| attempt.task.as_ref()) {
            let now = Instant::now();
            self.lane.record(task, now.checked_sub(took).unwrap_or(now), now, has_failed);
        }
    }

    fn check(&mut self) -> Result<(), Death> {
        match self.attempts.first() {
            None => self.is_closed |= self.since.elapsed() > ABANDONED_AFTER,
            Some(first) if first.cancelled.is_some_and(|at| at.elapsed() > CANCEL_GRACE) => {
                self.worker.process.kill();
                return Err(Death::Crashed("ignored the cancellation".into()));
            }
            Some(_) if self.since.elapsed() > RECALL_AFTER => self.recall(),
            Some(_) => {}
        }
        Ok(())
    }

    /// Takes back the tasks that wait in the worker or on its channels, so that they can run elsewhere.
    fn recall(&self) {
        if let Some(first) = self.attempts.first()
            && self.runs_tasks()
            && self.attempts.has_waiting()
        {
            self.worker.outbox.send(Notice::Recall, first.id, []);
        }
    }

    fn runs_tasks(&self) -> bool {
        self.grant.terms.role == Role::Tasks
    }
}

/// Tells the node whose work a process does.
fn show_purpose(grant: &Grant, worker: &Worker) {
    let Some(task) = worker.task.as_deref() else { return };
    match grant.terms.role {
        Role::Tasks => worker.process.set_purpose(Work::Task, task),
        Role::Actor | Role::ConcurrentActor => {
            worker.process.set_purpose(Work::Actor, class_of(task))
        }
    }
}

/// The calls of an actor are named `Class.method`.
fn class_of(call: &str) -> &str {
    call.rsplit_once('.').map_or(call, |(class, _)| class)
}

async fn load(store: &Store, inputs: Vec<Value>) -> Result<Vec<Loaded>, Box<Report>> {
    let mut loaded = Vec::with_capacity(inputs.len());
    for (index, input) in inputs.into_iter().enumerate() {
        loaded
            .push(Loaded::load(store, input).await.map_err(|why| Report::unreadable(index, why))?);
    }
    Ok(loaded)
}
