//! Keeps a stream running while this node holds it: restarts it after failures, and when its nodes or
//! partitions change.
//!
//! A *term* lasts as long as this node coordinates the stream, and consists of one [`Attempt`] after
//! another.
//!
//! - **CT-1** A stream whose code has crashed `CRASHES_MAX` times since its last checkpoint is stuck. It
//!   then waits for an operator or for a change of its hosts.
//! - **CT-2** A stuck stream accepts only the repair that its status offers, or a retry.
//! - **CT-3** When its node leaves or the hosts change, an attempt first takes a checkpoint, so that no
//!   round is repeated. It ends without one if a host is lost, or after `HANDOVER_TIMEOUT`.
//! - **CT-4** While no worker can answer, reads get the state of the last checkpoint.
//! - **CT-5** After a planned restart, the old workers answer reads until the new ones have caught up.

mod questions;

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use mobula_actors::ActorRef;
use mobula_actors::id::NodeId;
use mobula_durable::log::Log;
use mobula_net::Verb;
use mobula_node::keys::{Directory, View};
use mobula_node::{Node, extension};
use parking_lot::Mutex;
use tokio::sync::{SetOnce, mpsc};
use tokio::time::{sleep, timeout};

use self::questions::{Order, advice};
use super::attempt::Attempt;
use super::lags::Lags;
use super::reads::{READS_MAX, Read, Standby};
use super::sites::{Hosts, Sites};
use super::store::Store;
use crate::error::{Halt, Repair};
use crate::graph::Graph;
use crate::limits::{CRASHES_MAX, DISCOVERY_INTERVAL, HANDOVER_TIMEOUT, WORKERS_MAX};
use crate::protocol::{Question, StreamsMsg};
use crate::status::{StreamState, StreamStatus};
use crate::time::backoff;

/// A stream that pauses for longer between two attempts has failed several times, and is not about to recover.
const RECOVERY_PAUSE_MAX: Duration = Duration::from_secs(1);

/// How often a stream looks for new partitions while one gives nothing, as it may when its topic has grown.
const HURRIED_DISCOVERY_INTERVAL: Duration = Duration::from_secs(1);
const BAD_RECORDS_LOG_INTERVAL: Duration = Duration::from_secs(60);
const STATUS_INTERVAL: Duration = Duration::from_millis(50);

/// Returns the extension of another node.
pub(crate) type FindExtension = fn(&Node, NodeId) -> Option<ActorRef<StreamsMsg>>;

/// A stream on a node, as its coordinator and the rest of the node share it.
pub(crate) struct SharedStream {
    pub(crate) name: String,
    pub(crate) graph: Arc<Graph>,
    /// It is set when the node is drained or stopped.
    pub(crate) leaving: SetOnce<()>,
    /// These two exist while this node coordinates the stream.
    pub(crate) status: Mutex<Option<StreamStatus>>,
    pub(crate) questions: Mutex<Option<mpsc::Sender<Question>>>,
    /// Whether the status of a stream that waits names an event, which may then be skipped.
    pub(crate) offers_skip: AtomicBool,
    /// Whether the workers of the present attempt have the state, although a source or a sink may still be opening.
    pub(crate) has_caught_up: AtomicBool,
    /// The workers of the last attempt, which may outlast the term (CT-5).
    pub(crate) old_workers: Mutex<Option<Standby>>,
}

/// The time in which this node coordinates a stream. Dropping it withdraws the status and the queue
/// of questions from the [`SharedStream`].
pub(crate) struct Term {
    shared: Arc<SharedStream>,
    directory: Arc<Directory>,
    find_extension: FindExtension,
    questions: mpsc::Receiver<Question>,
    /// The reads that wait for the stream to catch up.
    parked: Vec<Read>,
    /// These two exist while the stream does not advance.
    standby: Option<Standby>,
    lags: Option<Lags>,
    /// What an operator has asked for, and is done when the attempt has ended.
    order: Option<Order>,
    /// The hosts of the current attempt.
    view: Arc<View>,
    /// The number of bad records that the log has mentioned.
    logged_bad: u64,
    /// When the log may mention more of them.
    next_bad_log: Instant,
}

impl Term {
    pub(crate) fn new(
        shared: Arc<SharedStream>,
        directory: Arc<Directory>,
        find_extension: FindExtension,
    ) -> Self {
        let (sender, questions) = mpsc::channel(READS_MAX);
        *shared.questions.lock() = Some(sender);
        *shared.status.lock() =
            Some(StreamStatus { name: shared.name.clone(), ..StreamStatus::default() });
        Self {
            view: directory.view(),
            shared,
            directory,
            find_extension,
            questions,
            parked: Vec::new(),
            standby: None,
            lags: None,
            order: None,
            logged_bad: 0,
            next_bad_log: Instant::now(),
        }
    }

    /// Returns when the node leaves, or another one has taken the stream over.
    pub(crate) async fn run(&mut self, log: Log) {
        let mut store = Store::new(Some(log));
        let mut failures = 0;
        let mut crashes = 0;
        let mut checkpoint = 0;
        while !self.shared.leaving.initialized() {
            let ended = Box::pin(self.attempt(&mut store)).await;
            if let Some(order) = self.order.take() {
                if self.carry_out(order, &mut store).await.is_err() {
                    break;
                }
                continue;
            }
            let Err(halt) = ended else { continue };
            if store.history.checkpoint.tick.number != checkpoint {
                // The stream has made progress, so the earlier failures no longer count (CT-1).
                failures = 0;
                crashes = 0;
                checkpoint = store.history.checkpoint.tick.number;
            }
            crashes += u32::from(matches!(halt, Halt::Crashed { .. }));
            let outcome = match halt {
                Halt::Fenced => break,
                Halt::Stuck { reason, repair: Some(Repair::ResetSource(source)) }
                    if self
                        .shared
                        .graph
                        .source(&source)
                        .is_some_and(|it| it.input.tolerates_loss()) =>
                {
                    let warning = format!(
                        "{reason}, and the stream reads it from its start, so that records which were read before count twice"
                    );
                    store.warnings.add(&self.shared.name, warning);
                    store.reset_source(&source, Vec::new()).await
                }
                Halt::Stuck { reason, repair } => {
                    self.wait_for_repair(&reason, repair, &mut store).await
                }
                Halt::Crashed { reason, event } if crashes >= CRASHES_MAX => {
                    self.wait_for_repair(&reason, event.map(Repair::SkipEvent), &mut store).await
                }
                halt => {
                    self.announce(StreamState::Waiting, Some(halt.reason().to_owned()));
                    failures += 1;
                    self.pause(None, backoff(failures - 1), &mut store).await
                }
            };
            if outcome.is_err() {
                // A repair could not be stored, so this node gives the stream up.
                break;
            }
        }
        if let Some(log) = store.log {
            log.release().await;
        }
    }

    /// Returns without an error if the stream has to be planned again.
    async fn attempt(&mut self, store: &mut Store) -> Result<(), Halt> {
        let shared = self.shared.clone();
        self.view = self.directory.view();
        store.begin(&shared.name, &shared.graph).await?;
        let hosts = self.hosts().ok_or(Halt::Fenced)?;
        let sites = tokio::select! {
            sites = Sites::start(&shared.name, &shared.graph, hosts, store) => sites?,
            () = self.hosts_change() => return Ok(()),
        };
        let mut attempt = Attempt::new(sites, store);
        let result = self.drive(&mut attempt).await;
        shared.offers_skip.store(false, Ordering::Relaxed);
        shared.has_caught_up.store(false, Ordering::Relaxed);
        self.publish(StreamStatus {
            state: StreamState::Starting,
            reason: None,
            ..attempt.status()
        });
        if result.is_ok() && attempt.is_saved() && attempt.has_caught_up() {
            let checkpoint = attempt.store.history.checkpoint.tick.number;
            *shared.old_workers.lock() =
                Some(Standby::of(attempt.sites, attempt.reads, checkpoint));
        }
        // Their callers ask again, and so reach whoever can answer.
        self.parked.clear();
        if result.is_ok() && shared.leaving.initialized() {
            return store.identify_sources(shared.graph.clone()).await;
        }
        result
    }

    /// Advances an attempt and answers questions, until the attempt fails or has closed (CT-3).
    async fn drive(&mut self, attempt: &mut Attempt<'_>) -> Result<(), Halt> {
        let is_hurried = AtomicBool::new(false);
        let mut growth = pin!(new_partitions(
            self.shared.graph.clone(),
            attempt.sites.partitions.clone(),
            &is_hurried
        ));
        let graph = self.shared.graph.clone();
        let ask_again = |store: &Store| store.identities_after(DISCOVERY_INTERVAL, graph.clone());
        let mut identities = pin!(ask_again(attempt.store));
        let mut published = Instant::now();
        let mut closing_since = None;
        loop {
            if attempt.has_caught_up() {
                self.shared.has_caught_up.store(true, Ordering::Relaxed);
                *self.shared.old_workers.lock() = None;
            }
            let pause = attempt.advance().await?;
            if attempt.ends_for_log() {
                let stream = &self.shared.name;
                tracing::info!(target: "mobula::streams", stream, "a handler has failed for the first time, so the stream starts again from its checkpoint to undo that");
                return Ok(());
            }
            let view = self.directory.view();
            attempt.is_closing |=
                self.shared.leaving.initialized() || view.staying != self.view.staying;
            if attempt.is_closing {
                // Without the workers of that node, no checkpoint can be completed.
                let has_lost_a_node =
                    self.view.staying.iter().any(|host| !view.hosts.contains(host));
                let is_overdue =
                    closing_since.get_or_insert_with(Instant::now).elapsed() > HANDOVER_TIMEOUT;
                if attempt.is_saved() || has_lost_a_node || is_overdue {
                    return attempt.last_halt.take().map_or(Ok(()), Err);
                }
            }
            if published.elapsed() >= STATUS_INTERVAL {
                published = Instant::now();
                let status = attempt.status();
                self.log_bad_records(&status);
                is_hurried.store(
                    attempt.has_silent_partition(HURRIED_DISCOVERY_INTERVAL),
                    Ordering::Relaxed,
                );
                match status.state {
                    StreamState::Waiting => self.measure_lags(attempt.store).await,
                    StreamState::Running | StreamState::Finished => {
                        (self.lags, self.standby) = (None, None)
                    }
                    StreamState::Starting | StreamState::Stuck => {}
                }
                self.shared.offers_skip.store(attempt.culprit().is_some(), Ordering::Relaxed);
                self.publish(status);
            }
            self.pass_reads_on(attempt).await;
            // Once `growth` has ended, the attempt is closing, so that future is not polled again.
            let is_open = !attempt.is_closing;

            let mut questions = Vec::new();
            tokio::select! {
                heard = attempt.listen(pause) => heard?,
                _ = self.questions.recv_many(&mut questions, READS_MAX) => {}
                () = &mut growth, if is_open => attempt.is_closing = true,
                found = &mut identities => {
                    attempt.store.history.note_identities(found);
                    identities.set(ask_again(attempt.store));
                }
            }
            for question in questions {
                self.take_question(
                    question,
                    attempt.culprit().cloned().map(Repair::SkipEvent).as_ref(),
                    None,
                )
                .await;
            }
            match self.order {
                Some(Order::Repair(..)) => return Ok(()),
                Some(Order::Rewind { .. } | Order::Reset { .. }) => attempt.is_closing = true,
                None => {}
            }
        }
    }

    /// Returns when an operator has acted, or when the hosts change, as they do in a deploy (CT-2).
    async fn wait_for_repair(
        &mut self,
        reason: &str,
        repair: Option<Repair>,
        store: &mut Store,
    ) -> Result<(), Halt> {
        let reason = format!("{reason}; {}", advice(repair.as_ref(), &self.shared.name).1);
        self.announce(StreamState::Stuck, Some(reason.clone()));
        self.pause(Some((&reason, repair.as_ref())), Duration::MAX, store).await?;
        self.announce(StreamState::Starting, None);
        Ok(())
    }

    /// Answers questions between two attempts, for at most this long. New hosts are worth an attempt at once.
    async fn pause(
        &mut self,
        stuck: Option<(&str, Option<&Repair>)>,
        longest: Duration,
        store: &mut Store,
    ) -> Result<(), Halt> {
        let mut end = pin!(timeout(longest, self.hosts_change()));
        let (reason, repair) = stuck.unzip();
        self.measure_lags(store).await;
        // The checkpoint is older than what has been delivered, so reads first wait for a recovery.
        let is_recovering = longest < RECOVERY_PAUSE_MAX && !store.history.rounds.is_empty();
        loop {
            if !is_recovering {
                self.read_from_checkpoint(store, reason).await;
            }
            tokio::select! {
                Some(question) = self.questions.recv() => self.take_question(question, repair.flatten(), reason).await,
                () = sleep(STATUS_INTERVAL) => {
                    let status = self.shared.status.lock().clone();
                    status.into_iter().for_each(|status| self.publish(status));
                }
                _ = &mut end => return Ok(()),
            }
            if let Some(order) = self.order.take() {
                return self.carry_out(order, store).await;
            }
        }
    }

    async fn measure_lags(&mut self, store: &Store) {
        let (graph, checkpoint) = (&self.shared.graph, store.history.checkpoint.tick.number);
        if self.lags.as_ref().is_none_or(|lags| lags.checkpoint != checkpoint) {
            self.lags = Some(match store.positions(graph).await {
                Ok(positions) => {
                    Lags::start(graph.clone(), checkpoint, store.slots(graph), positions)
                }
                // Asking for the same checkpoint again would not help. The next attempt reports the cause.
                Err(_) => Lags::unknown(checkpoint),
            });
        }
    }

    /// Waits until the hosts are no longer those of the attempt, or this node leaves.
    fn hosts_change(&self) -> impl Future<Output = ()> + use<> {
        let shared = self.shared.clone();
        let directory = self.directory.clone();
        let view = self.view.clone();
        async move {
            tokio::select! {
                _ = shared.leaving.wait() => {}
                () = directory.until(|now| now.staying != view.staying) => {}
            }
        }
    }

    /// Returns `None` if the node has ended.
    fn hosts(&self) -> Option<Hosts> {
        let node = self.directory.node()?;
        let me = node.id()?;
        let members = node.members();
        // The other sites would refuse the frames of a member without these rights.
        let lacks = |host, right| extension::lacks_right(&node, host, right);
        let is_of_use =
            |&host: &NodeId| host != me && !lacks(host, Verb::Start) && !lacks(host, Verb::Message);
        // Each host gets at least one worker, so further hosts could not be used.
        let others = Vec::from_iter(
            self.view.staying.iter().copied().filter(is_of_use).take(WORKERS_MAX - 1),
        );
        let cores = [me].into_iter().chain(others.clone()).map(|host| {
            let member = members.iter().find(|member| member.node == host);
            member.map_or(1, |member| member.cpu_milli.0.div_ceil(1_000) as usize)
        });
        let others = others
            .into_iter()
            .map(|host| (self.find_extension)(&node, host))
            .collect::<Option<_>>()?;
        Some(Hosts { node: node.downgrade(), others, cores: cores.collect() })
    }

    fn log_bad_records(&mut self, status: &StreamStatus) {
        let now = Instant::now();
        let is_due = status.bad > self.logged_bad && now >= self.next_bad_log;
        if is_due && let Some(latest) = status.latest_bad.last() {
            tracing::warn!(target: "mobula::streams", stream = status.name, total = status.bad, %latest, "records were set aside");
            self.logged_bad = status.bad;
            self.next_bad_log = now + BAD_RECORDS_LOG_INTERVAL;
        }
    }

    fn announce(&self, state: StreamState, reason: Option<String>) {
        let status = self.shared.status.lock().clone().unwrap_or_default();
        self.publish(StreamStatus { state, reason, ..status });
    }

    fn publish(&self, mut status: StreamStatus) {
        self.lags.iter().for_each(|lags| lags.correct(&mut status));
        let mut published = self.shared.status.lock();
        let stream = &status.name;
        // The status is published many times a second, but each reason is logged only once.
        let is_new = published.as_ref().is_none_or(|previous| previous.reason != status.reason);
        if is_new && let Some(reason) = &status.reason {
            if status.state == StreamState::Stuck {
                tracing::error!(target: "mobula::streams", stream, reason, "stuck");
            } else {
                tracing::warn!(target: "mobula::streams", stream, reason, "waiting");
            }
        }
        *published = Some(status);
    }
}

impl Drop for Term {
    fn drop(&mut self) {
        if !self.shared.leaving.initialized() {
            *self.shared.old_workers.lock() = None;
        }
        *self.shared.questions.lock() = None;
        *self.shared.status.lock() = None;
    }
}

/// Returns when a source has more partitions than it had.
async fn new_partitions(graph: Arc<Graph>, known: Vec<u32>, is_hurried: &AtomicBool) {
    loop {
        let due = Instant::now() + DISCOVERY_INTERVAL;
        sleep(HURRIED_DISCOVERY_INTERVAL).await;
        while Instant::now() < due && !is_hurried.load(Ordering::Relaxed) {
            sleep(HURRIED_DISCOVERY_INTERVAL).await;
        }
        for (source, &known) in known.iter().enumerate() {
            // The readers report a source that cannot be reached.
            if known > 0
                && graph.sources[source].input.partitions().await.is_ok_and(|count| count > known)
            {
                return;
            }
        }
    }
}
