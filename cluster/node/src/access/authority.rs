//! A node can act only on its own behalf.
//!
//! The peer of every connection has proved its key. Each protocol checks the watchers, homes, hosts, names
//! and runs that a message states against that key. A false statement closes the connection, as does
//! anything else that a correct node never sends.
//!
//! Invariants:
//! - **AU-3** The epoch of a run is accepted only from the actor's home, and only up to [`EPOCH_LEAP_MAX`]
//!   above the known epoch, or above the first epoch of a newer root.

use mobula_actors::id::{ActorId, Epoch, NodeId};
use thiserror::Error;

/// The largest number of runs of an actor that a node can have missed. Later runs are rejected.
pub const EPOCH_LEAP_MAX: u64 = 1_000;

/// A message that a correct member never sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub(crate) enum Violation {
    /// More messages than the member had credit for.
    #[error("peer sent more messages than it has credit for")]
    Overdrawn,
    /// More requests than a correct node sends.
    #[error("peer sent more requests than a correct node sends")]
    Flood,
    /// The peer connected as an observer and sent something other than a status query.
    #[error("peer connected as an observer, and sent something other than a status query")]
    Meddles,
    /// A list of revocations that is not signed by the cluster.
    #[error("peer sent a list of revocations that the cluster did not sign")]
    Forged,
    /// A frame that cannot be decoded.
    #[error("peer sent a malformed frame")]
    Malformed,
    /// A message on behalf of another node.
    #[error("peer sent a message on behalf of {0}")]
    Impostor(NodeId),
    /// A command that only the home of the actor may send.
    #[error("peer sent a command for {0}, and is not its home")]
    NotHome(ActorId),
    /// A report about a run that the peer was not asked to host.
    #[error("peer reported on a run of {0} that it does not host")]
    NotHost(ActorId),
    /// An answer to a request that went to another node.
    #[error("peer answered watch {0}, which was requested from another node")]
    NotAsked(u64),
    /// A part of an object that was requested from another node.
    #[error("peer sent a part of transfer {0}, which was requested from another node")]
    NotOrdered(u64),
    /// A start in a reservation that was made for something else.
    #[error("peer used the reservation of another run to start {0}")]
    NotReserved(ActorId),
    /// A release of a reservation that belongs to another node.
    #[error("peer released a reservation that it does not hold")]
    NotHeld,
    /// A report about a run that cannot have started yet.
    #[error("peer reported run {claimed} of {actor}, but the newest known run is {known}")]
    Epoch {
        /// The actor.
        actor: ActorId,
        /// The reported run.
        claimed: Epoch,
        /// The newest known run.
        known: Epoch,
    },
}

/// Returns an error if a run is too far ahead to be accepted, even from a node that is entitled to report
/// it (AU-3). The epochs of a new root start at a higher number.
pub(crate) fn plausible(actor: ActorId, claimed: Epoch, known: Epoch) -> Result<(), Violation> {
    let begun = known.max(Epoch::before_term(claimed.term()));
    let terms = claimed.term().saturating_sub(known.term());
    if terms > EPOCH_LEAP_MAX || claimed.0 > begun.0.saturating_add(EPOCH_LEAP_MAX) {
        return Err(Violation::Epoch { actor, claimed, known });
    }
    Ok(())
}

pub(crate) fn speaks_for(from: NodeId, named: NodeId) -> Result<(), Violation> {
    if from == named { Ok(()) } else { Err(Violation::Impostor(named)) }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use mobula_actors::carrier::Address;
    use mobula_actors::demand::Demand;
    use mobula_actors::{Actor, Down, Exit, OnRestart, Payload, Restart};
    use mobula_decisions::machine::Rng;

    use super::*;
    use crate::hostile::{Ask, PATIENCE, Scene, Target, TargetMsg, ask, stranger, tell};
    use crate::hosting::protocol::{HostingMsg, StartOrder};
    use crate::hosting::reservation::owner_of_key;
    use crate::members::peers::origin_of;
    use crate::members::revocations::RevocationMsg;
    use crate::monitors::protocol::MonitorMsg;
    use crate::names::directory::{Entry, Stamp};
    use crate::names::protocol::NameMsg;
    use crate::protocol::NodeProtocol;
    use crate::routing::frames::{self, MESSAGE, MessageHead};
    use crate::routing::protocol::RoutingMsg;
    use mobula_net::Message;

    const KIND: &str = "test.target";

    fn reservation(of: NodeId) -> u128 {
        u128::from(owner_of_key(of.key)) << 64 | 1
    }

    fn reserve(number: u128, actor: ActorId, epoch: u64) -> Ask {
        ask(move |verdict| HostingMsg::Reserve {
            reservation: number,
            actor,
            epoch: Epoch(epoch),
            kind: KIND.into(),
            demand: Box::new(Demand::cpu(0.1)),
            verdict,
        })
    }

    fn start(number: u128, home: NodeId, actor: ActorId, epoch: u64) -> Ask {
        ask(move |started| {
            HostingMsg::Start(Box::new(StartOrder {
                reservation: number,
                home,
                kind: KIND.into(),
                args: Payload(Bytes::new()),
                actor,
                epoch: Epoch(epoch),
                checkpoint: None,
                mailbox_messages: 8,
                restart: Restart::Permanent,
                on_restart: OnRestart::Keep,
                supervised: true,
                moves: true,
                exclusive: false,
                position: None,
                start_timeout_ms: 1_000,
                started,
            }))
        })
    }

    fn entry(by: NodeId, actor: ActorId) -> Entry {
        let address = Address { actor, epoch: Epoch(1), node: by, home: by };
        let stamp = Stamp { at_ms: 1, by, number: 1 };
        Entry { name: "name".into(), protocol: "test.target/1".into(), address, stamp }
    }

    impl Scene {
        /// Records messages between modules as the frames that arrive.
        async fn said(&mut self, asks: Vec<Ask>) -> Vec<Message> {
            let mut frames = Vec::new();
            for ask in asks {
                frames.push(self.recorded(ask).await);
            }
            frames
        }
    }

    /// NP-1, NP-2: each of these messages is counted once, and changes nothing.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_message_on_behalf_of_another_node_is_a_violation_and_changes_nothing() {
        // A violation closes the connection, and with it end the rights that the next lie may need.
        let mut number = 0;
        while try_lie(number).await.is_some() {
            number += 1;
        }
    }

    /// Tells a new node the lie with this number. Returns `None` after the last.
    async fn try_lie(number: usize) -> Option<()> {
        let mut scene = Scene::new().await;
        let (me, there, third) = (scene.cluster.peers.id, scene.scribe.node(), stranger(9));
        let spec = Target::spec(()).on(me);
        let mine = scene.node.spawn(spec).await.unwrap().id();
        let theirs = ActorId { origin: origin_of(there), number: 5 };
        let (own, epoch, exit) = (reservation(there), Epoch(1), Exit::Killed);
        let down = Down { actor: mine, epoch, exit: exit.clone(), restarting: false };
        let (lost, winner) = (entry(third, mine).stamp, entry(there, mine).stamp);
        let ended = move |epoch: u64| {
            let (epoch, exit) = (Epoch(epoch), Exit::Killed);
            ask(move |known| RoutingMsg::Ended { actor: mine, epoch, exit, known })
        };
        let lies = vec![
            tell(MonitorMsg::Watch { actor: mine, watcher: third, number: 1 }),
            tell(MonitorMsg::Unwatch { watcher: third, number: 1 }),
            tell(MonitorMsg::Fired { by: third, number: 1, down }),
            tell(HostingMsg::End { actor: mine, epoch: Some(epoch), exit, kill: true }),
            tell(HostingMsg::Retire { actor: mine, epoch }),
            reserve(own, mine, 2),
            reserve(reservation(third), theirs, 1),
            start(own, third, theirs, 1),
            start(own, there, mine, 2),
            ended(1),
            ended(2),
            ask(move |stored| RoutingMsg::Checkpoint {
                actor: mine,
                epoch,
                sequence: 1,
                state: Payload(Bytes::new()),
                stored,
            }),
            ask(move |granted| NameMsg::Claim { entry: entry(third, mine), granted }),
            ask(move |refused| NameMsg::Update {
                enter: vec![entry(there, mine), entry(third, mine)],
                leave: Vec::new(),
                refused,
            }),
            ask(move |refused| NameMsg::Update {
                enter: Vec::new(),
                leave: vec![("name".into(), lost)],
                refused,
            }),
            ask(move |known| NameMsg::Lost { name: "name".into(), lost, winner, known }),
            tell(RevocationMsg::List { list: Payload(Bytes::from_static(b"nonsense")) }),
            tell(HostingMsg::Release { reservation: reservation(third) }),
            tell(HostingMsg::Renew { reservation: reservation(third) }),
        ];
        let lie = scene.recorded(lies.into_iter().nth(number)?).await;
        scene.give(there, lie);
        scene.violates(1, &format!("lie {number}")).await;
        let hosting = &scene.cluster.hosting;
        assert_eq!(hosting.running().keys().collect::<Vec<_>>(), [&mine]);
        assert_eq!(scene.cluster.routing.children.find(mine), Some(Ok((me, epoch))));
        assert_eq!(scene.cluster.names.directory.find("name"), None);
        assert_eq!(hosting.reserved(own), None);
        scene.lives().await;
        Some(())
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn an_order_of_a_former_home_has_no_effect_and_is_no_violation() {
        let mut scene = Scene::new().await;
        let (me, there) = (scene.cluster.peers.id, scene.scribe.node());
        let target = scene.node.spawn(Target::spec(()).on(me)).await.unwrap();
        let (actor, epoch) = (target.id(), Some(Epoch(1)));
        let end = HostingMsg::End { actor, epoch, exit: Exit::Killed, kill: true };
        let end = scene.recorded(tell(end)).await;
        let dead = NodeId { boot: there.boot - 1, ..there };
        scene.give(dead, end.clone());
        scene.violates(0, "an order of a dead incarnation").await;
        scene.give(there, end);
        scene.violates(1, "the same order of a living one").await;
        assert_eq!(target.call(TargetMsg::Ask).timeout(PATIENCE).await.unwrap(), 1);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_member_with_the_origin_of_a_node_is_not_the_home_of_its_actors() {
        let scene = Scene::new().await;
        let (me, actor) = (scene.cluster.peers.id, scene.target_id);
        // The first word of this key makes up for the other boot number.
        let mut twin = NodeId { boot: me.boot + 1, ..me };
        let difference = Rng::new(me.boot).next_u64() ^ Rng::new(twin.boot).next_u64();
        twin.key.0.iter_mut().zip(difference.to_be_bytes()).for_each(|(byte, it)| *byte ^= it);
        assert_eq!(origin_of(twin), actor.origin);

        let end = HostingMsg::End { actor, epoch: Some(Epoch(1)), exit: Exit::Killed, kill: true };
        assert_eq!(end.check(twin, &scene.cluster.hosting), Err(Violation::NotHome(actor)));
        let heir = stranger(9);
        scene.cluster.routing.successors.enter(twin, heir);
        assert_eq!(end.check(heir, &scene.cluster.hosting), Err(Violation::NotHome(actor)));
        assert_eq!(end.check(me, &scene.cluster.hosting), Ok(()));
    }

    /// AU-3.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn runs_too_far_ahead_are_rejected() {
        let mut scene = Scene::new().await;
        let (there, target) = (scene.scribe.node(), scene.target_id);
        let actor = ActorId { origin: origin_of(there), number: 5 };
        let number = reservation(there);
        let asks = vec![
            reserve(number, actor, 7),
            start(number, there, actor, 7),
            reserve(number + 1, actor, 7 + EPOCH_LEAP_MAX),
            reserve(number + 2, actor, 8 + EPOCH_LEAP_MAX),
            start(number + 1, there, actor, 9),
        ];
        let mut frames = scene.said(asks).await.into_iter();
        let mut give = |n| frames.by_ref().take(n).for_each(|frame| scene.give(there, frame));
        give(2);
        scene.until("it runs", |cluster| cluster.hosting.running().contains_key(&actor)).await;
        give(1);
        scene.handled().await;
        assert_eq!(scene.node.counts().violations, 0);
        let run = (actor, Epoch(7 + EPOCH_LEAP_MAX));
        assert_eq!(scene.cluster.hosting.reserved(number + 1), Some(run));
        give(1);
        scene.violates(1, "a run too far ahead").await;
        assert_eq!(scene.cluster.hosting.reserved(number + 2), None);
        // A reservation for another run.
        give(1);
        scene.violates(2, "another run").await;
        assert_eq!(scene.cluster.hosting.running()[&actor].epoch, Epoch(7));
        for (n, epoch) in [(2, EPOCH_LEAP_MAX), (3, 2 + EPOCH_LEAP_MAX)] {
            let head = MessageHead::to(target, Epoch(epoch));
            scene.give(there, frames::bare(MESSAGE, &head));
            assert_eq!(scene.node.counts().violations, n, "epoch {epoch}");
        }
    }
}
