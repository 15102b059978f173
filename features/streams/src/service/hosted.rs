//! One stream on one node: coordinates it if no other node does, and otherwise runs a site for that one.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use mobula_actors::{Actor, ActorRef, ExponentialBackoff, Fault};
use mobula_durable::log::Log;
use mobula_node::keys::{Directory, VIEW_INTERVAL};
use mobula_node::{NoNode, Node, WeakNode, extension};
use parking_lot::Mutex;
use tokio::sync::{Notify, SetOnce, oneshot};
use tokio::time::sleep;

use crate::coordinator::{FindExtension, SharedStream, Term};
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

pub(super) struct Hosted {
    pub(super) shared: Arc<SharedStream>,
    /// What the metrics of this node say about the stream.
    pub(super) reported: Mutex<Option<StreamStatus>>,
    /// The latest site that another node has started here.
    site: Mutex<Option<ActorRef<SiteMsg>>>,
    released: Notify,
}

impl Hosted {
    pub(super) fn new(name: &str, graph: Graph) -> Self {
        let (status, questions, offers_skip, reported, site) = Default::default();
        let shared = SharedStream {
            name: name.to_owned(),
            graph: Arc::new(graph),
            leaving: SetOnce::new(),
            status,
            questions,
            offers_skip,
        };
        Self { shared: Arc::new(shared), reported, site, released: Notify::new() }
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
                        let mut term =
                            Term::new(self.shared.clone(), alike.clone(), find_extension);
                        term.run(log).await;
                        // Two nodes that cannot see each other take the stream over ever more rarely.
                        // The pause doubles twice for each term.
                        pause = backoff.pause_after(backoff.pause_after(pause));
                        if self.shared.leaving.initialized() {
                            self.announce_release(&all, find_extension);
                        }
                    }
                    tokio::select! {
                        () = self.released.notified() => {}
                        () = until(|| !Arc::ptr_eq(&view, &all.view())) => {}
                        () = sleep(pause) => {}
                    }
                }
            };
            tokio::select! {
                () = serve => {}
                () = until(|| all.node().is_none()) => {}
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
        until(|| self.shared.status.lock().is_none()).await;
        let (ended, has_ended) = oneshot::channel();
        let Some(site) = self.site.lock().clone() else { return };
        site.on_down(Box::new(move |_| _ = ended.send(())));
        // A monitor that is dropped has nothing left to watch.
        let _ = has_ended.await;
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
        if let Some(earlier) = self.site.lock().replace(site.clone()) {
            earlier.stop();
        }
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
