//! The messages from an actor's home to the node that runs the actor, or is to run it.

use std::sync::Arc;
use std::time::Duration;

use mobula_actors::demand::{Demand, Place};
use mobula_actors::id::{ActorId, Epoch, NodeId};
use mobula_actors::spawner::{Notice, Order, Watch};
use mobula_actors::wire::Aliases;
use mobula_actors::{
    Exit, OnRestart, Payload, Reply, Restart, Settings, SpawnBoxed, SpawnError, protocol,
};
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::access::authority::{Violation, plausible, speaks_for};
use crate::hosting::Hosting;
use crate::hosting::RunRequest;
use crate::hosting::forwarding::{MailboxBatch, Move};
use crate::hosting::position::TreePosition;
use crate::hosting::reservation::{owner_of, owner_of_key};
use crate::hosting::state::ActorState;
use crate::members::peers::origin_of;
use crate::protocol::NodeProtocol;

use mobula_decisions::placement::{
    BUNDLE_KIND, Capacity, Claimant, Dimension, GANG_MEMBERS_MAX, Verdict,
};
use mobula_net::{Denied, Verb};

/// The messages that concern a run, from its start to its end.
#[derive(Serialize, Deserialize)]
pub(crate) enum HostingMsg {
    /// Reserves capacity for an actor.
    Reserve {
        reservation: u128,
        actor: ActorId,
        epoch: Epoch,
        kind: String,
        demand: Box<Demand>,
        verdict: Reply<Result<Verdict, Unreserved>>,
    },
    /// Releases the reservation or the claim with this number, which the sender does not need.
    Release { reservation: u128 },
    /// Starts a run for which capacity was reserved.
    Start(Box<StartOrder>),
    /// Ends an actor: the given run of it, or the current one.
    End { actor: ActorId, epoch: Option<Epoch>, exit: Exit, kill: bool },
    /// No run after this one will be started on the actor's cell.
    Retire { actor: ActorId, epoch: Epoch },
    /// Forwards the waiting messages of an actor, whose home is the sender, to another node.
    Forward { order: Move, done: Reply<()> },
    /// Delivers messages that have waited for an actor that is about to start here.
    Waited { batch: MailboxBatch, taken: Reply<()> },
    /// Asks what a claim could get here. The answer is `None` if the sender cannot claim here.
    Probe { claimant: Claimant, attainable: Reply<Option<Capacity>> },
    /// Makes or renews a claim. The answer says whether the node keeps it.
    Claim { claimant: Claimant, demands: Vec<Demand>, kept: Reply<bool> },
    /// Lets an actor handle its waiting messages and end: the given run, which is its last, or the current.
    Drain { actor: ActorId, epoch: Option<Epoch> },
    /// Names the groups that an actor which is about to start here has joined on the sender.
    Groups { reservation: u128, actor: ActorId, groups: Vec<String>, taken: Reply<()> },
    /// Keeps a reservation of the sender from expiring.
    Renew { reservation: u128 },
    /// Asks a supervised actor for its state.
    State { actor: ActorId, state: Reply<ActorState> },
    /// Like `Waited`, for a protocol that has other names for some of its variants or fields.
    WaitedWithAliases { batch: MailboxBatch, aliases: Aliases, taken: Reply<()> },
}
protocol!(HostingMsg = "mobula.hosting/1");

/// Everything a node needs to start an actor for another.
#[derive(Serialize, Deserialize)]
pub(crate) struct StartOrder {
    pub(crate) reservation: u128,
    pub(crate) home: NodeId,
    pub(crate) kind: String,
    pub(crate) args: Payload,
    pub(crate) actor: ActorId,
    pub(crate) epoch: Epoch,
    pub(crate) checkpoint: Option<Payload>,
    pub(crate) mailbox_messages: u64,
    pub(crate) restart: Restart,
    pub(crate) on_restart: OnRestart,
    pub(crate) supervised: bool,
    /// Whether the actor is started again elsewhere if it cannot stay.
    pub(crate) moves: bool,
    pub(crate) exclusive: bool,
    pub(crate) position: Option<TreePosition>,
    pub(crate) start_timeout_ms: u64,
    pub(crate) started: Reply<Result<(), SpawnError>>,
}

/// The reason why a node refuses a reservation.
#[derive(Clone, Debug, PartialEq, Eq, Error, Serialize, Deserialize)]
pub(crate) enum Unreserved {
    /// The node does not host the kind, or is about to leave.
    #[error("{0}")]
    Unfit(String),
    /// The node hosts the kind, but does not permit this member to start it.
    #[error(transparent)]
    Denied(Denied),
}

impl NodeProtocol for HostingMsg {
    type Module = Hosting;

    fn check(&self, from: NodeId, hosting: &Hosting) -> Result<(), Violation> {
        match self {
            Self::Reserve { reservation, actor, epoch, .. } => {
                hosting.is_order_of(from, *reservation, *actor, *epoch)
            }
            Self::Start(order) => hosting.is_start_of(from, order),
            Self::End { actor, epoch: Some(_), .. }
            | Self::Drain { actor, epoch: Some(_) }
            | Self::Retire { actor, .. } => hosting.is_home(from, *actor).map(drop),
            Self::Forward { order, .. } => hosting.is_home(from, order.actor).map(drop),
            Self::Release { reservation: id }
            | Self::Renew { reservation: id }
            | Self::Probe { claimant: Claimant { id, .. }, .. }
            | Self::Claim { claimant: Claimant { id, .. }, .. } => {
                is_made_by(from, *id).ok_or(Violation::NotHeld)
            }
            Self::End { epoch: None, .. }
            | Self::Drain { epoch: None, .. }
            | Self::Waited { .. }
            | Self::WaitedWithAliases { .. }
            | Self::State { .. }
            | Self::Groups { .. } => Ok(()),
        }
    }

    fn is_giving_up(from: NodeId, hosting: &Hosting) -> bool {
        hosting.routing.roots.has_released_any(from)
    }

    async fn handle(self, from: NodeId, hosting: Arc<Hosting>) {
        match self {
            Self::Reserve { reservation, actor, epoch, kind, demand, verdict } => {
                let granted = hosting.grants_demand(from, &kind, &demand);
                let reserve = |()| hosting.reserve(reservation, actor, epoch, &kind, &demand);
                verdict.send(granted.map_err(Unreserved::Denied).and_then(reserve));
            }
            Self::Release { reservation } => hosting.cancel(reservation),
            Self::Renew { reservation } => hosting.renew(reservation),
            Self::Start(order) => start(hosting, from, *order),
            // Other nodes cannot end the modules of this node.
            Self::End { actor, .. } | Self::Drain { actor, .. } if actor.number == 0 => {}
            // A home may end the actors that it has started, and only a home names a run.
            Self::End { actor, epoch: None, .. } | Self::Drain { actor, epoch: None }
                if hosting.home_of(actor) != Some(from)
                    && !hosting.peers.grants(from, Verb::End) => {}
            Self::Drain { actor, epoch } => hosting.drain_hosted(actor, epoch),
            Self::End { actor, epoch: Some(epoch), exit: Exit::Drained, kill: false } => {
                hosting.restart_hosted(actor, epoch);
            }
            Self::End { actor, epoch, exit, kill } => hosting.end_hosted(actor, epoch, exit, kill),
            Self::Retire { actor, epoch } => hosting.retire_hosted(actor, epoch),
            Self::Forward { order, done } => {
                let runtime = hosting.peers.system.runtime().clone();
                runtime.spawn_boxed(async move {
                    hosting.clone().forward(from, order).await;
                    done.send(());
                    hosting.retire_hosted(order.actor, order.epoch);
                });
            }
            Self::Waited { batch, taken } => {
                hosting.keep_mailbox(from, batch, Aliases::default());
                taken.send(());
            }
            Self::WaitedWithAliases { batch, aliases, taken } => {
                hosting.keep_mailbox(from, batch, aliases);
                taken.send(());
            }
            Self::Groups { reservation, actor, groups, taken } => {
                hosting.keep(from, (reservation, actor), None, groups);
                taken.send(());
            }
            Self::State { actor, state } => {
                let control = hosting.peers.engine.control(actor);
                let show = async move { state.send(ActorState::of(control, None).await) };
                hosting.peers.system.runtime().spawn_boxed(show);
            }
            Self::Probe { claimant, attainable } => {
                let granted = hosting.grants_claim(from, &claimant, &[]);
                attainable.send(granted.then(|| hosting.attainable(&claimant)).flatten());
            }
            Self::Claim { claimant, demands, kept } => {
                let granted = hosting.grants_claim(from, &claimant, &demands);
                kept.send(granted && hosting.claim(claimant, demands));
            }
        }
    }
}

fn start(hosting: Arc<Hosting>, from: NodeId, order: StartOrder) {
    let granted = hosting.grants_start(from, &order.kind, [0; 5]);
    let granted = granted.map_err(|denied| denied.to_string());
    let request = match granted.and_then(|()| run_request(&hosting, &order)) {
        Ok(request) => request,
        Err(why) => {
            hosting.cancel(order.reservation);
            return order.started.send(Err(SpawnError::Refused(why)));
        }
    };
    // The run is recorded before the next message is handled, which may ask for its end.
    let admitted = match hosting.admit(request) {
        Ok(admitted) => admitted,
        Err(why) => return order.started.send(Err(why)),
    };
    let (started, runtime) = (order.started, hosting.peers.system.runtime().clone());
    runtime.spawn_boxed(async move {
        started.send(hosting.host(admitted).await);
    });
}

fn run_request(hosting: &Hosting, order: &StartOrder) -> Result<RunRequest, String> {
    let hosted = hosting.kinds.get(order.kind.as_str());
    let hosted = hosted.ok_or_else(|| {
        let kind = &order.kind;
        format!("this node does not host the kind {kind:?}: call `.host::<..>()` on its builder")
    })?;
    let carrier = hosting.peers.carrier().ok_or("the node is stopping")?;
    let seed = hosted.seed(&carrier, order.home, &order.args.0)?;
    let settings = Settings {
        mailbox_messages: usize::try_from(order.mailbox_messages).unwrap_or(usize::MAX),
        start_timeout: Duration::from_millis(order.start_timeout_ms),
        restart: order.restart,
        on_restart: order.on_restart,
        place: Place::Here,
        exclusive: order.exclusive,
        ..Settings::default()
    };
    let run = Order {
        id: order.actor,
        epoch: order.epoch,
        checkpoint: order.checkpoint.as_ref().map(|state| state.0.clone()),
        watch: order.supervised.then(|| Arc::new(Supervised) as Arc<dyn Watch>),
        ..Order::new(&settings)
    };
    let StartOrder { home, reservation, moves, .. } = *order;
    let position = order.position.clone();
    let is_preemptible = moves;
    Ok(RunRequest {
        seed,
        settings,
        order: run,
        home,
        position,
        reservation,
        moves,
        is_preemptible,
    })
}

/// Indicates that the actor is supervised at its home: `host` replaces it with a watch that reports
/// to that home.
struct Supervised;

impl Watch for Supervised {
    fn notice(&self, _: Notice) {}
}

fn is_made_by(from: NodeId, reservation: u128) -> bool {
    owner_of(reservation) == owner_of_key(from.key)
}

impl Hosting {
    /// Checks whether a member may reserve this demand here.
    fn grants_demand(&self, from: NodeId, kind: &str, demand: &Demand) -> Result<(), Denied> {
        self.grants_priority(from, demand.priority_level())?;
        // The member's own bundle has been counted already.
        let is_counted = self.books().ledger.draws_on(demand, |id| is_made_by(from, id));
        let more = if is_counted { &Demand::default() } else { demand };
        self.grants_start(from, kind, Dimension::ALL.map(|dimension| dimension.needed(more)))
    }

    /// A claim holds resources back as a bundle does, and needs the same rights.
    fn grants_claim(&self, from: NodeId, claimant: &Claimant, demands: &[Demand]) -> bool {
        let sum = |dimension: Dimension| {
            demands.iter().fold(0, |sum: u64, demand| sum.saturating_add(dimension.needed(demand)))
        };
        demands.len() <= GANG_MEMBERS_MAX
            && demands.iter().all(|demand| demand.check().is_ok())
            && self.grants_priority(from, claimant.priority).is_ok()
            && self.grants_start(from, BUNDLE_KIND, Dimension::ALL.map(sum)).is_ok()
    }

    /// A priority above the default ends the actors of other members.
    fn grants_priority(&self, from: NodeId, priority: i32) -> Result<(), Denied> {
        if priority <= 0 {
            return Ok(());
        }
        self.peers.link_with_rights(from).ok_or(Denied::Verb(Verb::End))?.may(Verb::End)
    }

    /// Checks whether a member may start an actor of this kind here, given that `more` is added to
    /// the capacity that it already holds here.
    fn grants_start(&self, from: NodeId, kind: &str, more: [u64; 5]) -> Result<(), Denied> {
        let amounts = || {
            let mut held = self.held_by(from.key);
            held.iter_mut().zip(more).for_each(|(held, more)| *held = held.saturating_add(more));
            held
        };
        let link = self.peers.link_with_rights(from).ok_or(Denied::Verb(Verb::Start))?;
        link.may_start(kind, amounts)
    }

    fn is_start_of(&self, from: NodeId, order: &StartOrder) -> Result<(), Violation> {
        let StartOrder { reservation, home, actor, epoch, .. } = order;
        speaks_for(from, *home)?;
        self.is_order_of(from, *reservation, *actor, *epoch)?;
        match self.reserved(*reservation) {
            Some(run) if run != (*actor, *epoch) => Err(Violation::NotReserved(*actor)),
            _ => Ok(()),
        }
    }

    /// Checks that the home of an actor orders the run, under a reservation number of its own.
    fn is_order_of(
        &self,
        from: NodeId,
        reservation: u128,
        actor: ActorId,
        epoch: Epoch,
    ) -> Result<(), Violation> {
        if !is_made_by(from, reservation) {
            return Err(Violation::NotHome(actor));
        }
        match self.is_home(from, actor)? {
            Some(known) => plausible(actor, epoch, known),
            None => Ok(()),
        }
    }

    /// Returns the current run of a hosted actor. `from` must be the home of the actor: the node
    /// that created it, or a successor of that node.
    fn is_home(&self, from: NodeId, actor: ActorId) -> Result<Option<Epoch>, Violation> {
        let is_successor = self.routing.successors.is_successor(from, actor);
        let creator = self.routing.successors.maker(actor).filter(|_| is_successor).unwrap_or(from);
        // A member chooses its boot number, and so can give itself the origin of this node.
        let is_twin = creator != self.peers.id && actor.origin == origin_of(self.peers.id);
        if actor.origin != origin_of(creator) || is_twin {
            return Err(Violation::NotHome(actor));
        }
        let hosted = self.running().get(&actor).map(|hosted| (hosted.home, hosted.epoch));
        match hosted {
            Some((home, _)) if home != from && !(is_successor && self.is_orphan(actor)) => {
                Err(Violation::NotHome(actor))
            }
            hosted => Ok(hosted.map(|(_, epoch)| epoch)),
        }
    }
}
