//! The actor that keeps the bundles of a reservation placed.

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::pending;
use mobula_actors::carrier::Monitor;
use mobula_actors::id::{ActorId, NodeId};
use mobula_actors::spawner::{Child, Request, Started};
use mobula_actors::{Actor, Context, DEADLINE_MAX, Exit, Fault, NameError, Reply, protocol};
use mobula_decisions::placement::Layout;
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use super::bundle::{Bundle, held_by};
use super::{GROUP, ReservationSpec, ReservationStatus, name_of};
use crate::Node;
use crate::names::Registration;
use crate::placing::Placer;
use crate::placing::request::request;

/// The pause after a placement has failed, for example because a node died during it.
const RETRY_AFTER: Duration = Duration::from_millis(500);

pub(super) struct Keeper {
    id: u64,
    spec: ReservationSpec,
    nodes: watch::Receiver<Vec<Option<NodeId>>>,
    names: Vec<Registration>,
    /// The bundles end with this task.
    placing: JoinSet<()>,
}

#[derive(Serialize, Deserialize)]
pub(super) enum KeeperMsg {
    Status(Reply<ReservationStatus>),
    Release(Reply<()>),
}
protocol!(KeeperMsg = "mobula.reservation/1", cold);

/// The bundles that are placed, by their index.
struct Bundles {
    id: u64,
    spec: ReservationSpec,
    placer: Weak<Placer>,
    placed: Vec<Option<Placed>>,
    nodes: watch::Sender<Vec<Option<NodeId>>>,
}

/// Ends a bundle when it is dropped.
struct Placed(Arc<dyn Child>);

impl Actor for Keeper {
    type Args = (u64, ReservationSpec);
    type Msg = KeeperMsg;
    const IS_BOXED: bool = true;

    async fn start((id, spec): Self::Args, ctx: &mut Context<Self>) -> Result<Self, Fault> {
        let (node, me) = (Node::of(ctx)?, ctx.me());
        let clustered = node.0.cluster.as_ref().ok_or_else(|| Fault::new("there is no cluster"))?;
        let mut names = vec![node.register(&name_of(id), &me).await?];
        if let Some(name) = &spec.name {
            match node.register(&format!("{GROUP}/{name}"), &me).await {
                Err(NameError::Taken(_)) => {
                    return Err(Fault::new(format!("another reservation has the name {name:?}")));
                }
                registered => names.push(registered?),
            }
        }
        node.group(GROUP)?.join(&me)?;
        let (sender, nodes) = watch::channel(vec![None; spec.bundles.len()]);
        let bundles = Bundles {
            id,
            spec: spec.clone(),
            placer: Arc::downgrade(&clustered.placer),
            placed: spec.bundles.iter().map(|_| None).collect(),
            nodes: sender,
        };
        let mut placing = JoinSet::new();
        placing.spawn_on(bundles.keep_placed(), node.0.system.runtime());
        Ok(Self { id, spec, nodes, names, placing })
    }

    async fn handle(&mut self, message: KeeperMsg, ctx: &mut Context<Self>) -> Result<(), Fault> {
        match message {
            KeeperMsg::Status(reply) => {
                let nodes = self.nodes.borrow().clone();
                reply.send(ReservationStatus { id: self.id, spec: self.spec.clone(), nodes });
            }
            KeeperMsg::Release(reply) => {
                self.names.iter().for_each(Registration::give_up);
                self.placing.shutdown().await;
                ctx.stop_with(Exit::Normal);
                reply.send(());
            }
        }
        Ok(())
    }
}

impl Bundles {
    async fn keep_placed(mut self) {
        let (report, mut lost) = mpsc::unbounded_channel();
        while let Some(placer) = self.placer.upgrade() {
            let missing: Vec<_> = (0..).zip(&self.placed).filter(|(_, it)| it.is_none()).collect();
            let missing: Vec<u32> = missing.into_iter().map(|(index, _)| index).collect();
            tokio::select! {
                biased;
                Some(index) = lost.recv() => self.placed[index as usize] = None,
                started = self.place(&placer, &missing) => {
                    for (index, (bundle, started)) in missing.iter().copied().zip(started) {
                        let report = report.clone();
                        // Nobody listens once the reservation has ended.
                        let monitor = Monitor::new(move |_| _ = report.send(index));
                        let runs = placer.routing.children.monitor(bundle, monitor).is_ok();
                        self.placed[index as usize] = runs.then(|| Placed(started.child));
                    }
                }
            }
            self.nodes.send_replace(self.placed.iter().map(|it| it.as_ref()?.0.node()).collect());
        }
    }

    /// Places these bundles together (RSV-1). Never returns if there are none.
    async fn place(&self, placer: &Placer, missing: &[u32]) -> Vec<(ActorId, Started)> {
        if missing.is_empty() {
            return pending().await;
        }
        let taken: Vec<NodeId> = self.nodes.borrow().iter().flatten().copied().collect();
        let excluded = if self.spec.layout == Layout::StrictSpread { &taken[..] } else { &[] };
        let beside = taken.first().copied().filter(|_| self.spec.layout == Layout::StrictPack);
        loop {
            let requests: Vec<_> =
                missing.iter().map(|it| self.request(placer, *it, beside)).collect();
            let ids: Vec<_> = requests.iter().map(|request| request.order.id).collect();
            match placer.place_gang(self.spec.layout, requests, excluded).await {
                Ok(started) => return ids.into_iter().zip(started).collect(),
                Err(why) => {
                    let reservation = format!("{:016x}", self.id);
                    tracing::warn!(target: "mobula::node", reservation, %why, "bundles could not be placed, and are tried again");
                    tokio::time::sleep(RETRY_AFTER).await;
                }
            }
        }
    }

    fn request(&self, placer: &Placer, index: u32, beside: Option<NodeId>) -> Request {
        let demand = held_by(&self.spec.bundles[index as usize]).holding(self.id, index);
        let spec = Bundle::spec(()).needs(demand).placement_timeout(DEADLINE_MAX);
        let pinned = self.spec.pinned.iter().find(|(pinned, _)| *pinned == index);
        match pinned.map(|(_, node)| *node).or(beside) {
            Some(node) => request(&placer.peers, spec.on(node)),
            None => request(&placer.peers, spec.anywhere()),
        }
    }
}

impl Drop for Placed {
    fn drop(&mut self) {
        self.0.stop(Exit::Shutdown);
    }
}
