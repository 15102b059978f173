//! The capacity of this node: what is reserved, what runs take, and what other nodes are told of it.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use mobula_actors::demand::Demand;
use mobula_actors::id::{ActorId, Epoch, NodeId, PeerKey};
use parking_lot::MutexGuard;

use crate::hosting::Hosting;
use crate::hosting::protocol::{HostingMsg, Unreserved};
use crate::hosting::reservation::owner_of_key;
use crate::members::records::figures;
use mobula_decisions::gossip::{Input, Record};
use mobula_decisions::placement::{Capacity, Ledger, Pace, Tags, Verdict, check};

pub(crate) struct Books {
    pub(crate) ledger: Ledger,
    pub(super) pace: Pace,
    /// Counts the changes, so that a placement on this node can distinguish current figures from
    /// old ones.
    version: u64,
}

impl Books {
    pub(super) fn new(total: Capacity) -> Self {
        Self { ledger: Ledger::new(total), pace: Pace::default(), version: 1 }
    }
}

impl Hosting {
    /// Returns the version of the figures, the free capacity, and how many actors have each tag.
    pub(crate) fn figures(&self) -> (u64, Capacity, Tags) {
        let books = self.books();
        (books.version, books.ledger.free().clone(), books.ledger.tags().clone())
    }

    /// Returns the run for which capacity is reserved under this number.
    pub(crate) fn reserved(&self, reservation: u128) -> Option<(ActorId, Epoch)> {
        self.books().ledger.reserved(reservation)
    }

    /// Returns the capacity that a member holds here, for started actors and reservations, in the
    /// order of [`Dimension::ALL`](mobula_decisions::placement::Dimension::ALL).
    pub(crate) fn held_by(&self, member: PeerKey) -> [u64; 5] {
        let first = u128::from(owner_of_key(member)) << 64;
        self.books().ledger.held(first..=first | u128::from(u64::MAX))
    }

    pub(crate) fn books(&self) -> MutexGuard<'_, Books> {
        self.books.lock()
    }

    /// Reserves capacity for an actor, or returns the reason for a refusal.
    pub(crate) fn reserve(
        &self,
        reservation: u128,
        actor: ActorId,
        epoch: Epoch,
        kind: &str,
        demand: &Demand,
    ) -> Result<Verdict, Unreserved> {
        let fits = check(kind, demand, &self.kind_names, &self.labels.lock());
        fits.map_err(|unfit| Unreserved::Unfit(unfit.to_string()))?;
        if self.lacks_authority_for(demand) {
            return Err(Unreserved::Unfit("the node cannot get a lease".into()));
        }
        let now = self.peers.membership.now();
        // This is decided under the lock, so that a drain sees each reservation that it has not prevented (DR-4).
        let verdict = self.book(|ledger| {
            self.is_open().then(|| ledger.reserve(now, reservation, actor, epoch, demand))
        });
        verdict.ok_or_else(|| Unreserved::Unfit("the node is leaving the cluster".into()))
    }

    /// Gives an open reservation its full time again.
    pub(crate) fn renew(&self, reservation: u128) {
        let now = self.peers.membership.now();
        self.book(|ledger| ledger.renew(now, reservation));
    }

    /// Releases a reservation that will not be used.
    pub(crate) fn cancel(&self, reservation: u128) {
        self.book(|ledger| ledger.cancel(reservation));
    }

    /// Releases a reservation or a claim that this node has made at `node`.
    pub(crate) fn cancel_at(&self, node: NodeId, reservation: u128) {
        if node == self.peers.id {
            self.cancel(reservation);
        } else {
            self.peers.tell(node, HostingMsg::Release { reservation });
        }
    }

    /// Whether the node accepts new actors.
    pub(super) fn is_open(&self) -> bool {
        !self.leaving.load(Ordering::SeqCst) && !self.is_draining()
    }

    pub(super) fn release(&self, actor: ActorId, epoch: Epoch) {
        let members = self.book(|ledger| {
            let members = ledger.members(actor, epoch);
            ledger.release(actor, epoch);
            members
        });
        // A node that leaves ends all its actors itself.
        if !self.leaving.load(Ordering::SeqCst) {
            self.end_members(members);
        }
    }

    /// Changes the ledger and publishes the new figures to the other nodes.
    pub(crate) fn book<R>(&self, change: impl FnOnce(&mut Ledger) -> R) -> R {
        let changed = {
            let mut books = self.books();
            books.version += 1;
            change(&mut books.ledger)
        };
        self.publish();
        changed
    }

    /// Adds a label that was not known when the node started.
    pub(crate) fn add_label(&self, label: String) {
        self.labels.lock().push(label);
        // A concurrent call of `publish` must not have the last word.
        self.books().version += 1;
        self.publish();
    }

    /// Publishes the figures of this node to the other nodes.
    pub(crate) fn publish(&self) {
        let address = self.address.get().cloned().unwrap_or_default();
        loop {
            let (version, figures) = {
                let books = self.books();
                let ledger = &books.ledger;
                (books.version, figures(ledger.total(), ledger.free(), ledger.tags()))
            };
            let (kinds, labels) = (self.kind_names.clone(), self.labels.lock().clone());
            let draining = self.draining.load(Ordering::SeqCst);
            let record = Record { kinds, labels, address: address.clone(), draining, ..figures };
            self.peers.gossip(Input::LocalRecord(record));
            // Of two concurrent calls, the call with the older figures may have published last.
            if self.books().version == version {
                return;
            }
        }
    }

    /// Releases reservations that were not used in time.
    pub(crate) async fn keep_books(self: Arc<Self>) {
        loop {
            self.peers.each_second.notified().await;
            let now = self.peers.membership.now();
            let expired = self.books().ledger.expire(now);
            if expired > 0 {
                self.book(|_| {});
            }
            self.forget_mailboxes();
        }
    }
}
