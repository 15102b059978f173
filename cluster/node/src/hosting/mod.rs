//! The actors that placement has put on this node, and the capacity that they take.
//!
//! Invariants:
//! - **J-1** Nothing starts here without a reservation that was admitted with up-to-date figures.
//! - **J-2** A run older than one that is known here is not started; a newer run ends the older
//!   one.
//! - **J-3** The end of a run is reported to its home until the home confirms it or is dead.
//! - **J-4** For each actor, at most one checkpoint is being sent and one, the newest, waits.

pub(crate) mod capacity;
pub(crate) mod checkpoints;
pub(crate) mod drain;
pub(crate) mod exclusive;
pub(crate) mod forwarding;
pub(crate) mod local;
pub(crate) mod position;
pub(crate) mod preemption;
pub(crate) mod protocol;
mod reports;
pub(crate) mod reservation;
mod runtime_end;
pub(crate) mod state;

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use mobula_actors::demand::GrantedDevices;
use mobula_actors::id::{ActorId, Epoch, NodeId};
use mobula_actors::spawner::{
    Hosted, Local, Order, Request, SERVICE_TREE_PREFIX, Seed, start_here,
};
use mobula_actors::{Control, Departure, Exit, Restart, Settings, SpawnError};
use mobula_decisions::machine::SharedSort;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::SetOnce;
use tokio::time::Instant;

use crate::access::code::is_code_kind;
use crate::groups::exchange::Groups;
use crate::hosting::capacity::Books;
use crate::hosting::checkpoints::Checkpoint;
use crate::hosting::exclusive::OwnershipAuthority;
use crate::hosting::forwarding::Forwarding;
use crate::hosting::position::TreePosition;
use crate::hosting::reports::HostWatch;
use crate::members::peer_events::PeerEvents;
use crate::members::peers::Peers;
use crate::routing::{HostedActors, Routing, end};
use crate::topics::Topics;
use crate::trees::Trees;
use mobula_decisions::placement::{BUNDLE_KIND, Capacity};

/// Runs actors for other nodes, and for this node where placement decides.
pub(crate) struct Hosting {
    me: Weak<Self>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) routing: Arc<Routing>,
    /// Takes care of the actors whose home is dead.
    trees: OnceLock<Weak<Trees>>,
    pub(crate) groups: OnceLock<Weak<Groups>>,
    pub(crate) topics: OnceLock<Weak<Topics>>,
    pub(crate) authority: SetOnce<Arc<dyn OwnershipAuthority>>,
    books: Mutex<Books>,
    running: Mutex<HashMap<ActorId, HostedRun>>,
    forwarding: Forwarding,
    pub(crate) kinds: HashMap<&'static str, Hosted>,
    kind_names: Vec<String>,
    labels: Mutex<Vec<String>>,
    address: OnceLock<String>,
    /// No more actors start here, and children that would be started again are placed on other
    /// nodes.
    pub(crate) draining: AtomicBool,
    drain_deadline: Mutex<Option<Instant>>,
    /// The node is leaving: its hosted actors end with it, and their homes start them elsewhere.
    leaving: AtomicBool,
}

/// The capacity, kinds and labels that a node offers.
pub(crate) struct Offer {
    pub(crate) total: Capacity,
    pub(crate) kinds: HashMap<&'static str, Hosted>,
    pub(crate) labels: Vec<String>,
}

pub(crate) struct HostedRun {
    /// `None` while the run starts.
    pub(crate) control: Option<Arc<dyn Control>>,
    /// The exit requested while the run starts, and whether it is a kill.
    pending_exit: Option<(Exit, bool)>,
    /// Whether a request during the start said that no further run will use this cell.
    retired: bool,
    pub(crate) home: NodeId,
    /// The position of the actor in a named tree.
    pub(crate) position: Option<Box<TreePosition>>,
    pub(crate) epoch: Epoch,
    pub(crate) kind: &'static str,
    /// Whether its home would start it again, possibly on another node.
    pub(crate) moves: bool,
    /// Whether its home would start it again at all.
    restarts: bool,
    /// The run has ended by a move or has failed to start, and its cell waits for the next one.
    pub(crate) has_moved: bool,
    pub(crate) sending: bool,
    pub(crate) waiting: Option<Checkpoint>,
}

impl Hosting {
    pub(crate) fn new(routing: Arc<Routing>, offer: Offer) -> Arc<Self> {
        let Offer { total, kinds, labels } = offer;
        let listed = kinds.keys().filter(|kind| **kind != BUNDLE_KIND);
        let mut kind_names: Vec<String> = listed.map(|kind| (*kind).to_owned()).collect();
        kind_names.shared_sort();
        let hosting = Arc::new_cyclic(|me| Self {
            me: me.clone(),
            peers: routing.peers.clone(),
            routing,
            trees: OnceLock::new(),
            groups: OnceLock::new(),
            topics: OnceLock::new(),
            authority: SetOnce::new(),
            forwarding: Forwarding::default(),
            kind_names,
            books: Mutex::new(Books::new(total)),
            running: Mutex::default(),
            labels: Mutex::new(labels),
            kinds,
            address: OnceLock::new(),
            draining: AtomicBool::new(false),
            drain_deadline: Mutex::default(),
            leaving: AtomicBool::new(false),
        });
        let me = hosting.me.clone();
        hosting.peers.engine.attached::<GrantedDevices>().look_up_with(move |actor, epoch| {
            me.upgrade().map_or_default(|me| me.books().ledger.devices(actor, epoch))
        });
        hosting
    }

    pub(crate) fn leave_orphans_to(&self, trees: Weak<Trees>) {
        // This is set only once, when the node is built.
        let _ = self.trees.set(trees);
    }

    pub(crate) fn listens_at(&self, address: String) {
        // This is set only once, when the node has begun to listen.
        let _ = self.address.set(address);
    }

    /// Marks the node as about to end: no more actors start here, and actors that end here do so
    /// because of the node.
    pub(crate) fn leave(&self) {
        self.leaving.store(true, Ordering::SeqCst);
    }

    /// Whether this run has begun and not ended.
    pub(crate) fn is_running(&self, actor: ActorId, hosted: &HostedRun) -> bool {
        hosted.control.is_some() && self.books().ledger.is_running(actor, hosted.epoch)
    }

    /// Whether the home of a hosted actor is gone, or has released its tree.
    pub(crate) fn is_orphan(&self, actor: ActorId) -> bool {
        let running = self.running();
        let Some(HostedRun { home, position, .. }) = running.get(&actor) else { return false };
        let (home, tree) = (*home, position.as_ref().map(|position| position.tree.key()));
        drop(running);
        match tree {
            Some(tree) => self.routing.has_vacated(home, tree),
            None => self.peers.membership.is_gone(home),
        }
    }

    pub(crate) fn running(&self) -> MutexGuard<'_, HashMap<ActorId, HostedRun>> {
        self.running.lock()
    }
}

/// A home's request to start a run.
pub(crate) struct RunRequest {
    pub(crate) seed: Arc<dyn Seed>,
    pub(crate) settings: Settings,
    /// The watch only shows whether the actor is supervised at its home.
    pub(crate) order: Order,
    pub(crate) home: NodeId,
    pub(crate) position: Option<TreePosition>,
    pub(crate) reservation: u128,
    /// Whether the home would start the actor again on another node.
    pub(crate) moves: bool,
    /// Whether it can wait for room elsewhere. Unlike a drain, that does not need its home to be on
    /// another node.
    pub(crate) is_preemptible: bool,
}

/// A request whose capacity is taken and which is listed among the hosted runs.
pub(crate) struct Admitted {
    run_request: RunRequest,
    /// The cell of the previous run.
    previous: Option<Arc<dyn Control>>,
    /// How long the start is delayed (L-4).
    turn: Duration,
}

/// A start that has not succeeded yet. If it is dropped, its capacity is released. A cell that
/// waited here for this run, or whose messages have just arrived, keeps waiting if the actor is supervised.
struct StartGuard<'a> {
    hosting: Arc<Hosting>,
    request: &'a Request,
    supervised: bool,
    kept: bool,
}

impl Drop for StartGuard<'_> {
    fn drop(&mut self) {
        if self.kept {
            return;
        }
        let (actor, epoch) = (self.request.order.id, self.request.order.epoch);
        self.hosting.release(actor, epoch);
        let previous = self.request.previous.as_ref().and_then(|child| child.control());
        let arrived = || {
            self.request.order.arrivals.as_ref()?;
            Some(self.hosting.peers.engine.exported(actor)?.control())
        };
        match previous.or_else(arrived) {
            Some(control) => {
                self.hosting.settle(actor, epoch, self.supervised, control);
                // If the root of its tree moves before the next attempt, the new one adopts the cell (OP-2).
                if let Some(run) =
                    self.hosting.running().get_mut(&actor).filter(|run| run.epoch == epoch)
                {
                    run.has_moved = true;
                }
            }
            None => self.hosting.remove_hosted(actor, epoch),
        }
    }
}

impl HostedActors for Hosting {
    fn hosted(&self, actor: ActorId) -> Option<(Epoch, NodeId)> {
        let running = self.running();
        let hosted = running.get(&actor).filter(|hosted| hosted.home != self.peers.id)?;
        Some((hosted.epoch, hosted.home))
    }

    fn runs_code(&self, actor: ActorId) -> bool {
        self.running().get(&actor).is_some_and(|hosted| is_code_kind(hosted.kind))
    }
}

impl PeerEvents for Hosting {
    fn died(&self, peer: NodeId) {
        self.end_bundles_of(peer);
    }

    fn fenced(&self) {
        self.end_all_fenced();
    }
}

impl Hosting {
    /// Turns a reservation into a run. From then on, the run can be asked to end.
    pub(crate) fn admit(&self, mut run_request: RunRequest) -> Result<Admitted, SpawnError> {
        let is_preemptible = run_request.is_preemptible;
        let RunRequest { seed, home, position, reservation, order, moves, .. } = &mut run_request;
        let (actor, epoch) = (order.id, order.epoch);
        if self.peers.membership.is_gone(*home) {
            self.cancel(*reservation);
            return Err(SpawnError::Start(Exit::NodeDead(*home)));
        }
        let previous =
            self.previous_cell(actor, epoch).inspect_err(|_| self.cancel(*reservation))?;
        let now = self.peers.membership.now();
        let mut books = self.books();
        let opened = books.ledger.start(now, *reservation);
        opened.map_err(|why| SpawnError::Refused(why.to_string()))?;
        if is_preemptible {
            books.ledger.allow_preemption(actor, epoch);
        }
        order.device = books.ledger.device(actor, epoch);
        order.share = books.ledger.share(actor, epoch);
        let comes_from_elsewhere = epoch > Epoch(1) && previous.is_none();
        let turn = if comes_from_elsewhere { books.pace.turn(now) } else { Duration::ZERO };
        drop(books);
        order.arrivals = self.arrivals(*reservation);
        let hosted = HostedRun {
            control: None,
            pending_exit: None,
            retired: false,
            home: *home,
            position: position.take().map(Box::new),
            epoch,
            kind: seed.kind(),
            moves: *moves,
            restarts: order.watch.is_some() && order.restart != Restart::Temporary,
            has_moved: false,
            sending: false,
            waiting: None,
        };
        self.running().insert(actor, hosted);
        Ok(Admitted { run_request, previous, turn })
    }

    /// Starts an admitted run and returns when it is alive.
    pub(crate) async fn host(self: Arc<Self>, admitted: Admitted) -> Result<(), SpawnError> {
        let Admitted { run_request, previous, turn } = admitted;
        let RunRequest { seed, settings, mut order, home, .. } = run_request;
        let (actor, epoch) = (order.id, order.epoch);
        let supervised = order.watch.is_some();
        let watch = HostWatch { hosting: Arc::downgrade(&self), home, supervised };
        order.watch = Some(Arc::new(watch));
        order.is_disposable |= !supervised || self.is_replica(actor);
        let previous = previous.map(|control| Arc::new(Local(control)) as Arc<_>);
        let request = Request { seed, settings, order, previous, avoid: Vec::new() };
        let mut guard =
            StartGuard { hosting: self.clone(), request: &request, supervised, kept: false };
        if !turn.is_zero() {
            tokio::time::sleep(turn).await;
        }
        let control = if request.settings.exclusive {
            let position =
                self.running().get(&actor).and_then(|run| run.position.as_deref().cloned());
            Box::pin(self.start_exclusive(request.clone(), home, position)).await?
        } else {
            start_here(&self.peers.engine, &request).await?
        };
        guard.kept = true;
        self.settle(actor, epoch, supervised, control);
        if self.peers.membership.is_gone(home) {
            // The home died while this run started.
            if let Some(trees) = self.trees.get().and_then(Weak::upgrade) {
                trees.home_is_dead(home);
            }
        }
        Ok(())
    }

    /// Returns the cell of the previous run if it waits here for the next one, and ends an older
    /// run that is still active (J-2).
    fn previous_cell(
        &self,
        actor: ActorId,
        epoch: Epoch,
    ) -> Result<Option<Arc<dyn Control>>, SpawnError> {
        let mut running = self.running();
        let Some(hosted) = running.get(&actor) else { return Ok(None) };
        if hosted.epoch >= epoch {
            return Err(SpawnError::Start(Exit::Fenced(hosted.epoch)));
        }
        let books = self.books();
        let over = !books.ledger.is_running(actor, hosted.epoch);
        drop(books);
        let control = hosted.control.clone();
        if let Some(control) = control.as_ref().filter(|control| over && !control.has_ended()) {
            return Ok(Some(control.clone()));
        }
        // The home assumed that this run was dead, so the run ends, and its mailbox with it.
        if let Some(control) = control {
            control.kill(Exit::Fenced(epoch));
            control.retire();
        }
        running.remove(&actor);
        Ok(None)
    }

    /// Whether an admitted actor is a replica of a service.
    fn is_replica(&self, actor: ActorId) -> bool {
        let running = self.running();
        let position = running.get(&actor).and_then(|run| run.position.as_ref());
        position.is_some_and(|position| position.tree.name.starts_with(SERVICE_TREE_PREFIX))
    }

    /// Records that a run is alive.
    fn settle(&self, actor: ActorId, epoch: Epoch, supervised: bool, control: Arc<dyn Control>) {
        let mut running = self.running();
        let Some(hosted) = running.get_mut(&actor).filter(|hosted| hosted.epoch == epoch) else {
            // A newer run replaced this one while it started (J-2).
            drop(running);
            control.kill(Exit::Fenced(epoch.next()));
            return control.retire();
        };
        hosted.control = Some(control.clone());
        let pending_exit = hosted.pending_exit.take();
        // An actor without a supervisor may have ended before it was recorded here.
        let over = !supervised && !self.books().ledger.is_running(actor, epoch);
        if over || hosted.retired {
            running.remove(&actor);
            control.retire();
        }
        drop(running);
        if let Some((exit, kill)) = pending_exit {
            end(&*control, exit, kill);
        }
    }

    /// Ends an actor, hosted or not: the run `epoch`, or the current run if that is `None`.
    pub(crate) fn end_hosted(&self, actor: ActorId, epoch: Option<Epoch>, exit: Exit, kill: bool) {
        let control = match self.running().get_mut(&actor) {
            Some(hosted) if epoch.is_some_and(|epoch| epoch != hosted.epoch) => return,
            Some(hosted) if hosted.control.is_none() => {
                // A run that is starting ends once it is alive; a kill does not have to wait for
                // that.
                hosted.pending_exit.get_or_insert_with(|| (exit.clone(), kill));
                let planted = self.peers.engine.exported(actor).filter(|_| kill);
                planted.map(|inbound| inbound.control())
            }
            Some(hosted) => hosted.control.clone(),
            // The actor is not hosted, or was released before it had ended.
            None => {
                let control = self.peers.engine.exported(actor).map(|inbound| inbound.control());
                control.filter(|control| epoch.is_none_or(|epoch| epoch == control.epoch()))
            }
        };
        if let Some(control) = control {
            end(&*control, exit, kill);
        }
    }

    /// Drains an actor: the run `epoch`, after which none follows, or else the current run.
    pub(crate) fn drain_hosted(&self, actor: ActorId, epoch: Option<Epoch>) {
        match (self.peers.engine.exported(actor).map(|inbound| inbound.control()), epoch) {
            (Some(control), None) => control.depart(Departure::Drain),
            (Some(control), Some(epoch)) if control.epoch() == epoch => {
                control.depart(Departure::DrainForGood)
            }
            _ => self.end_hosted(actor, epoch, Exit::Shutdown, false),
        }
    }

    /// Ensures that no run after `epoch` is started on this cell.
    pub(crate) fn retire_hosted(&self, actor: ActorId, epoch: Epoch) {
        let mut running = self.running();
        let Some(hosted) = running.get_mut(&actor).filter(|hosted| hosted.epoch <= epoch) else {
            return;
        };
        let Some(control) = hosted.control.take() else {
            // The run is starting: an exit that was requested for it must not be forgotten.
            hosted.retired = true;
            return;
        };
        running.remove(&actor);
        drop(running);
        control.retire();
        self.peers.changed.notify_waiters();
    }

    /// Removes a hosted actor whose run failed to start.
    fn remove_hosted(&self, actor: ActorId, epoch: Epoch) {
        let mut running = self.running();
        if running.get(&actor).is_some_and(|hosted| hosted.epoch == epoch) {
            running.remove(&actor);
        }
    }

    /// Ends all hosted actors. The other nodes have declared this node dead and started them
    /// elsewhere.
    fn end_all_fenced(&self) {
        let hosted: Vec<HostedRun> = self.running().drain().map(|(_, hosted)| hosted).collect();
        for hosted in hosted {
            let Some(control) = hosted.control else { continue };
            control.kill(Exit::Fenced(hosted.epoch.next()));
            control.retire();
        }
    }
}
