//! Placement: on which node an actor starts.
//!
//! The node that starts an actor has an [`Attempt`] for it. It filters the known nodes, samples two
//! of them, and asks the better one to reserve resources, even if that node seems to be full. If
//! refused, it remembers the reported resources and tries others. Each node has a [`Ledger`], which
//! grants or refuses reservations according to its current resources. Choosing the least loaded
//! node from records that are slightly old would send all actors to the same node; sampling two
//! nodes, with admission at the target, avoids that. A [`Gang`] of actors is placed as a whole,
//! with the same records and ledgers.
//!
//! Source: M. Mitzenmacher, "How Useful Is Old Information?", 2000 (two choices, stale loads).
//!
//! By default actors are spread by the most used resource. With the strategy `Pack` they go to the
//! fullest of a larger sample.
//!
//! Invariants:
//! - **P-1** For every resource, the running and reserved amounts together never exceed the
//!   capacity of a ledger.
//! - **P-2** A reservation is idempotent by its ID: a repeated request gets the first answer, and
//!   resources are taken once.
//! - **P-3** Every reservation ends: it is started, cancelled, or expires.
//! - **P-4** Records of other nodes are only hints. An outdated record causes another attempt or a
//!   wait, but never violates P-1.
//! - **P-5** A demand that no node could ever satisfy fails at once, and the error names what is
//!   missing. Every other attempt ends by its deadline.
//! - **P-6** A node that refused is not asked again before its record changes.
//! - **P-7** The same inputs and seed give the same choices; nothing here panics.
//! - **P-8** A gang is placed completely or not at all. After a failure it holds no reservations.
//! - **P-9** A waiting gang holds no reservations, and every gang ends by its deadline.
//! - **P-10** After the loss of a node, a node restarts at most [`RECOVERIES_BURST`] actors at
//!   once, and [`RECOVERIES_PER_SECOND`] in the long run.
//! - **P-11** The members of a bundle together never exceed it, and the node gets its resources
//!   back only after all of them have ended.
//! - **P-12** Nothing takes resources that an earlier claim with at least its priority waits for.
//!   Only a claim that can succeed is accepted.
//! - **P-13** A claim pre-empts only runs with a lower priority that can move, and none that it
//!   does not need.
//! - **P-14** A run that lends out its cores keeps its other resources. Once it reclaims them, it
//!   gets them before any new demand does.

mod candidate;
mod capacity;
mod chooser;
mod debits;
mod device;
mod dimension;
mod filter;
mod gang;
pub mod host;
mod last_refusal;
mod ledger;
mod pace;
mod pick;
mod placeable;
mod sample;
mod score;
mod tags;
#[cfg(test)]
mod tests;
mod unmet;

pub use capacity::{ACTORS_DEFAULT, Capacity};
pub use chooser::PLACED_WITHIN;
pub use device::Device;
pub use dimension::{Dimension, Shortage};
pub use filter::{Missing, NoCapacity, Offer};
pub use gang::{GANG_MEMBERS_MAX, Layout};
pub use tags::{TAGS_MAX, Unsuited};
pub use unmet::{IMPOSSIBLE_FOR, PendingDemand};

/// Internals: no promise of stability.
#[doc(hidden)]
pub use self::{
    candidate::{BUNDLE_KIND, Candidate, Request, Where},
    chooser::{Attempt, BACKOFF_MAX, BACKOFF_MIN, RESAMPLES_MAX, Step},
    debits::{DEBIT_TTL, DEBITS_MAX, Debits, Ticket},
    filter::{Unfit, check, filter},
    gang::{GANG_BACKOFF_MAX, GANG_BACKOFF_MIN, Gang, GangStep, plan_claims},
    ledger::{
        BRIEF_FOR, CLAIM_TTL, CLAIMS_MAX, Claimant, Ledger, NotStarted, RESERVATION_TTL,
        RESERVATIONS_MAX, Refusal, VERDICTS_MAX, Verdict,
    },
    pace::{Pace, RECOVERIES_BURST, RECOVERIES_PER_SECOND},
    pick::PREFERENCE,
    placeable::placeable,
    sample::sample,
    score::{AGE_DOUBTFUL, AGE_EXCLUDED, NEARLY_FULL, score},
    tags::Tags,
    unmet::{IMPOSSIBLE_MAX, PENDING_MAX, UnmetDemand, WaitId},
};
