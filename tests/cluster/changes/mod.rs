//! Deploys, joins and drains lose nothing.

#[cfg(all(feature = "cli", feature = "operate"))]
mod check;
#[cfg(all(feature = "cli", feature = "operate"))]
mod check_keys;
mod chores;
#[cfg(feature = "cli")]
mod commands;
mod ends;
mod full_keys;
mod giving_up;
mod joins;
mod key_options;
mod keys;
mod ledger;
mod luggage;
mod reminder_arguments;
mod reminders;
mod renames;
mod schedules;
mod specs;
mod values;

use std::time::Duration;

use mobula::prelude::*;
use mobula::testing::eventually;

/// Longer than anything here takes.
const PATIENCE: Duration = Duration::from_secs(110);

/// Waits until these nodes share the keys of `A`, and each key has its copy.
pub async fn keys_settle<A: Kind<Args = String>>(hosts: &[Node]) {
    let is_settled = |node: &Node| {
        node.keyed_status::<A>()
            .is_some_and(|it| it.hosts == hosts.len() && it.unsettled_shards == 0)
    };
    eventually(async || hosts.iter().all(is_settled)).await;
}
