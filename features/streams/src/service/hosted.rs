//! One stream on one node: coordinates it if no other node does, and otherwise runs a site for the coordinating
//! node.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::join_all;
use mobula_actors::{Actor, ActorRef, ExponentialBackoff, Fault};
use mobula_durable::log::Log;
use mobula_node::keys::{Directory, VIEW_INTERVAL};
use mobula_node::{Member, NoNode, Node, WeakNode, extension};
use parking_lot::Mutex;
use tokio::sync::{Notify, SetOnce};
use tokio::time::{Instant, sleep};

use crate::coordinator::{FindExtension, Read, SharedStream, Term};
use crate::error::StreamError;
use crate::format::KIND;
use crate::graph::Graph;
use crate::protocol::{Action, Question, Request, StreamsMsg, label, released, shape_label};
use crate::site::letters::Plan;
use crate::site::{Post, SiteMsg, StreamSite};
use crate::status::{StreamState, StreamStatus};

/// How often a node checks whether the stream is free, although nothing suggests so.
const CLAIM_INTERVAL: Duration = Duration::from_secs(10);
const CLAIM_INTERVAL_MAX: Duration = Duration::from_secs(120);
/// How long a coordinator that leaves waits for a sign of its successor.
const SUCCESSOR_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct Hosted {
    pub(super) shared: Arc<SharedStream>,
    /// What the metrics of this node say about the stream.
    pub(super) reported: Mutex<Option<StreamStatus>>,
    /// The sites that other nodes have started here. That of an earlier attempt may still answer reads.
    sites: Arc<Mutex<Vec<ActorRef<SiteMsg>>>>,
    released: Notify,
}

impl Hosted {
    pub(super) fn new(name: &str, graph: Graph) -> Self {
        let (status, questions, offers_skip, has_caught_up, old_workers, reported, sites) =
            Default::default();
        let shared = SharedStream {
            name: name.to_owned(),
            graph: Arc::new(graph),
            leaving: SetOnce::new(),
            status,
            questions,
            offers_skip,
            has_caught_up,
            old_workers,
        };
        Self { shared: Arc::new(shared), reported, sites, released: Notify::new() }
    }

    pub(super) fn labels(&self) -> [String; 2] {
        [label(&self.shared.name), shape_label(&self.shared.name, &self.shared.graph)]
    }

    /// Takes the stream over whenever it is free, until the node leaves or ends.
    pub(super) fn stand_by(
        self: Arc<Self>,
        node: &Node,
        find_extension: FindExtension,
    ) -> impl Future<Output = ()> + use<> {
        let [all, alike] = self.labels().map(|label| Directory::of(node, &label));
        let (started, node) = (extension::started(node), node.downgrade());
        async move {
            let serve = async {
                started.await;
                let backoff = ExponentialBackoff::new(CLAIM_INTERVAL, CLAIM_INTERVAL_MAX);
                let mut pause = CLAIM_INTERVAL;
                while !self.shared.leaving.initialized() {
                    let view = all.view();
                    if let Some(log) = Log::claim(&node, KIND, &self.shared.name).await {
                        Term::new(self.shared.clone(), alike.clone(), find_extension)
                            .run(log)
                            .await;
                        // Two nodes that cannot see each other take the stream over ever more rarely.
                        // The pause doubles twice for each term.
                        pause = backoff.pause_after(backoff.pause_after(pause));
                        if self.shared.leaving.initialized() {
                            self.announce_release(&all, find_extension);
                            self.await_successor(&all, find_extension).await;
                            *self.shared.old_workers.lock() = None;
                        }
                    }
                    tokio::select! {
                        () = self.released.notified() => {}
                        () = all.until(|now| !Arc::ptr_eq(&view, now)) => {}
                        () = sleep(pause) => {}
                    }
                }
            };
            tokio::select! {
                () = serve => {}
                () = all.node_ended() => {}
            }
        }
    }

    pub(super) async fn answer(&self, node: &WeakNode, request: Request) {
        match request {
            Request::StartSite { plan, site, reply } => {
                reply.send(
                    self.start_site(node, plan, site).await.map_err(|fault| fault.to_string()),
                );
            }
            Request::Released => self.released.notify_one(),
            Request::Status(reply) => {
                if let Some(status) = self.status(node) {
                    reply.send(Ok(released::Status(status.packed())));
                }
            }
            Request::Ask(Question::Repair(action, reply)) => match self.status(node) {
                // Otherwise the request could wait, and then allow something that nobody has seen.
                Some(StreamStatus { state, .. }) if !self.may_repair(state, action) => {
                    reply.send(Err(StreamError::Invalid(format!(
                        "the stream is not stuck, but {state}"
                    ))));
                }
                Some(_) => self.queue(Question::Repair(action, reply)),
                None => {}
            },
            Request::Ask(Question::Read { kind, key, form, reply }) => {
                self.read(Read { kind, key, form, reply });
            }
            Request::Ask(question) => self.queue(question),
        }
    }

    /// Returns the status if this node coordinates the stream, or has to say why none can.
    pub(super) fn status(&self, node: &WeakNode) -> Option<StreamStatus> {
        let published = self.shared.status.lock().clone();
        let Some(status) = published else { return self.lack_of_journal(&node.upgrade()?) };
        Some(match Log::problem(node) {
            Some(problem) => {
                StreamStatus { state: StreamState::Waiting, reason: Some(problem), ..status }
            }
            None => status,
        })
    }

    /// Waits until the stream has taken a checkpoint and no longer runs here.
    pub(super) async fn leave(&self) {
        // A node is drained before it stops, so this may be the second time.
        let _ = self.shared.leaving.set(());
        until(|| {
            self.shared.status.lock().is_none()
                && !self.has_old_workers()
                && self.sites.lock().is_empty()
        })
        .await;
    }

    /// A stream that is still loading its state drops a read, so that its caller also asks the previous coordinator.
    fn read(&self, read: Read) {
        let state = self.shared.status.lock().as_ref().map(|status| status.state);
        let is_loading = state == Some(StreamState::Starting)
            && !self.shared.has_caught_up.load(Ordering::Relaxed);
        match self.shared.old_workers.lock().as_ref().filter(|it| !it.has_ended()) {
            Some(workers) => workers.read(read),
            None if is_loading => {}
            None => {
                let Read { kind, key, form, reply } = read;
                self.queue(Question::Read { kind, key, form, reply });
            }
        }
    }

    fn has_old_workers(&self) -> bool {
        self.shared.old_workers.lock().as_ref().is_some_and(|workers| !workers.has_ended())
    }

    /// Waits while the old workers are needed for reads, because another node is still starting the stream.
    async fn await_successor(&self, hosts: &Directory, find_extension: FindExtension) {
        let mut deadline = Instant::now() + SUCCESSOR_TIMEOUT;
        while self.has_old_workers() && Instant::now() < deadline {
            let Some(node) = hosts.node() else { return };
            let (staying, members) = (&hosts.view().staying, node.members());
            let may_succeed = |it: &&Member| {
                Some(it.node) != node.id() && staying.contains(&it.node) && Log::is_on(it)
            };
            let others = members.iter().filter(may_succeed);
            let others: Vec<_> = others.filter_map(|it| find_extension(&node, it.node)).collect();
            drop(node);
            let ask = |reply| StreamsMsg {
                stream: self.shared.name.clone(),
                request: Request::Status(reply),
            };
            let calls =
                others.iter().map(|it| it.call(ask).timeout(SUCCESSOR_TIMEOUT).into_future());
            match join_all(calls).await.into_iter().find_map(|answer| answer.ok()?.ok()) {
                Some(status) if status.0.state == StreamState::Starting => {
                    deadline = Instant::now() + SUCCESSOR_TIMEOUT;
                }
                None if !others.is_empty() => {}
                _ => return,
            }
            sleep(VIEW_INTERVAL).await;
        }
    }

    fn may_repair(&self, state: StreamState, action: Action) -> bool {
        state == StreamState::Stuck
            || (action == Action::Skip && self.shared.offers_skip.load(Ordering::Relaxed))
    }

    fn queue(&self, question: Question) {
        // If too many wait, the caller asks again.
        let _ = self.shared.questions.lock().as_ref().map(|queue| queue.try_send(question));
    }

    async fn start_site(
        &self,
        node: &WeakNode,
        plan: Plan,
        site: usize,
    ) -> Result<ActorRef<SiteMsg>, Fault> {
        if self.shared.leaving.initialized() {
            return Err(Fault::new("it is leaving"));
        }
        let post = Post::new(node.clone(), self.shared.graph.clone(), plan, site, None);
        let site = node.upgrade().ok_or(NoNode)?.spawn(StreamSite::spec(post)).await?;
        self.sites.lock().push(site.clone());
        let (sites, id) = (self.sites.clone(), site.id());
        site.on_down(Box::new(move |_| sites.lock().retain(|site| site.id() != id)));
        Ok(site)
    }

    fn announce_release(&self, hosts: &Directory, find_extension: FindExtension) {
        let Some(node) = hosts.node() else { return };
        for host in hosts.view().hosts.iter().filter_map(|host| find_extension(&node, *host)) {
            // A node that misses this finds out a little later.
            let _ = host
                .cast(StreamsMsg { stream: self.shared.name.clone(), request: Request::Released });
        }
    }

    fn lack_of_journal(&self, node: &Node) -> Option<StreamStatus> {
        let view = Directory::of(node, &label(&self.shared.name)).view();
        if view.hosts.first().copied() != node.id() {
            return None;
        }
        let has_one =
            node.members().iter().any(|it| view.staying.contains(&it.node) && Log::is_on(it));
        let lack = (!has_one).then(|| "none of its nodes has a journal: start one that has".into());
        // Nor can a node take the stream over while its journal is down.
        let reason = lack.or_else(|| Log::problem(&node.downgrade()))?;
        Some(StreamStatus {
            name: self.shared.name.clone(),
            state: StreamState::Waiting,
            reason: Some(reason),
            ..StreamStatus::default()
        })
    }
}

async fn until(condition: impl Fn() -> bool) {
    while !condition() {
        sleep(VIEW_INTERVAL).await;
    }
}
