//! Capacity for actors that can only run on their own node. No other node requests it, but it is
//! taken from the same ledger (J-1).

use std::sync::Weak;

use mobula_actors::SpawnError;
use mobula_actors::demand::Demand;
use mobula_actors::id::{ActorId, Epoch};
use mobula_actors::spawner::Request;

use crate::hosting::Hosting;
use mobula_decisions::placement::Verdict;

/// The capacity that such a run takes on this node, until this value is dropped.
pub(crate) struct LocalBooking {
    hosting: Weak<Hosting>,
    actor: ActorId,
    epoch: Epoch,
}

impl Hosting {
    /// Takes the capacity that a run demands. Returns `None` if it demands nothing.
    ///
    /// # Errors
    /// Returns an error if the capacity is not available. Nothing has changed.
    pub(crate) fn book_here(
        &self,
        reservation: u128,
        request: &mut Request,
    ) -> Result<Option<LocalBooking>, SpawnError> {
        let (actor, epoch) = (request.order.id, request.order.epoch);
        let demand = &request.settings.demand;
        if *demand == Demand::default() {
            return Ok(None);
        }
        if demand.reservation().is_some() {
            let why = "an actor within a reservation must be able to follow it: add `.anywhere()`";
            return Err(SpawnError::Refused(why.into()));
        }
        let now = self.peers.membership.now();
        let verdict = self.book(|ledger| {
            // The previous run is over, but its own release of the capacity may follow a moment
            // later.
            ledger.release(actor, Epoch(epoch.0.saturating_sub(1)));
            let verdict = ledger.reserve_at_once(now, reservation, (actor, epoch), demand);
            if matches!(verdict, Verdict::Granted { .. }) {
                // The reservation was made just now, so it cannot have expired.
                let _ = ledger.start(now, reservation);
            }
            verdict
        });
        if let Verdict::Rejected { reason, .. } = verdict {
            return Err(SpawnError::Refused(format!("not enough free capacity: {reason}")));
        }
        let books = self.books();
        request.order.device = books.ledger.device(actor, epoch);
        request.order.share = books.ledger.share(actor, epoch);
        drop(books);
        Ok(Some(LocalBooking { hosting: self.me.clone(), actor, epoch }))
    }
}

impl Drop for LocalBooking {
    fn drop(&mut self) {
        if let Some(hosting) = self.hosting.upgrade() {
            hosting.book(|ledger| ledger.release(self.actor, self.epoch));
        }
    }
}
