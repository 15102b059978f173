//! Entities and workflows as applications use them. Most tests run on both databases.

#![cfg(unix)]

// The code that `#[actor]` writes names `mobula::actors`.
extern crate self as mobula;

use mobula_actors as actors;

/// Declares a test on SQLite and one on PostgreSQL for each async function that takes a `Database`.
macro_rules! on_both_databases {
    ($($test:ident),* $(,)?) => {$(
        mod $test {
            use crate::support::{Database, in_time};

            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn sqlite() {
                in_time(Box::pin(super::$test(&Database::sqlite()))).await;
            }

            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn postgres() {
                let Some(database) = Database::postgres() else { return };
                in_time(Box::pin(super::$test(&database))).await;
            }
        }
    )*};
}

mod bank;
mod choices;
mod cluster;
#[cfg(feature = "cli")]
mod command;
mod continuations;
#[cfg(feature = "test-util")]
mod crash_points;
mod deploys;
mod effects;
mod entities;
mod exclusive;
mod faults;
mod idle;
mod inbox;
mod journals;
mod keys;
mod kills;
mod kinds;
mod order;
mod outcomes;
mod projections;
mod providers;
mod proxy;
mod queues;
mod replays;
mod requests;
mod resumptions;
mod rollout;
#[cfg(feature = "schedules")]
mod schedules;
mod shop;
#[cfg(feature = "simulation")]
mod simulated;
mod sinks;
mod streams;
mod support;
mod till;
mod together;
mod trees;
mod victim;
mod workflows;
