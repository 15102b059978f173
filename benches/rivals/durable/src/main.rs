//! Entities and workflows beside the databases that they use, and beside DBOS and Restate.
//! Every commit is synced.

// The code that `#[actor]` writes names `mobula::actors`.
extern crate self as mobula;

mod bare;
mod keys;
mod load;
mod ours;
mod sides;

use std::cell::LazyCell;

use clap::{Parser, ValueEnum};
use mobula_actors as actors;
use rivals_harness::{Outcome, Rounds, Sample, Wanted, all_unless_named};
use test_support::Postgres;

use crate::load::Load;

/// Measures entities, keyed actors and workflows. Set TMPDIR to a folder on the disk to be measured.
///
/// The benches in Python build the program `mobula`, unless MOBULA_BINARY names one.
#[derive(Parser)]
struct Flags {
    #[command(flatten)]
    wanted: Wanted<Bench, Who>,
    /// Be the process that `keyed_sleepers` measures, with this journal.
    #[arg(long, hide = true)]
    sleepers_in: Option<String>,
}

#[derive(Clone, Copy, ValueEnum)]
#[value(rename_all = "snake_case")]
enum Bench {
    /// 256 writers, each waiting for its own 200 bytes.
    DurableCommitsSqlite,
    /// The same on PostgreSQL.
    DurableCommitsPostgres,
    /// The median time of one writer on SQLite.
    DurableCall,
    /// 64 workflows of 20 steps at a time, on PostgreSQL. Restate has its own log.
    WorkflowSteps,
    /// The same with workflows in Python.
    PythonWorkflowSteps,
    /// 100,000 workflows in Python that wait for a signal, on SQLite: the resident memory for each (B),
    /// and the median (us) and the longest (ms) time from a signal to the next step.
    PythonSleepers,
    /// With a million entities on SQLite: until 10,000 interrupted workflows have finished (ms), and
    /// the median first call to an entity (us).
    DurableRestart,
    /// 256 callers, each of which stores 200 bytes in its own keyed actor, on SQLite.
    KeyedCommitsSqlite,
    /// The same on PostgreSQL.
    KeyedCommitsPostgres,
    /// The resident memory after two million keys have gone to sleep on SQLite. `alone` is that after 200,000.
    KeyedSleepers,
}

#[derive(Clone, Copy, PartialEq, ValueEnum)]
enum Who {
    Mobula,
    Entities,
    Sqlite,
    Postgres,
    Dbos,
    Restate,
}

fn main() -> Outcome<()> {
    let Flags { wanted: Wanted { only, who, rounds }, sleepers_in } = Flags::parse();
    if let Some(file) = sleepers_in {
        return tokio::runtime::Runtime::new()?.block_on(keys::print_memory(&file));
    }
    let (benches, sides) = (all_unless_named(only), all_unless_named(who));
    let server = LazyCell::new(Postgres::new);
    let database = || Ok(server.as_ref().ok_or("install PostgreSQL for this bench")?.database());
    Rounds { benches, sides, ours: &[Who::Mobula], rounds: rounds.into() }.run(|who, bench| {
        let folder = tempfile::tempdir()?;
        let file = folder.path().join("journal.db").display().to_string();
        tokio::runtime::Runtime::new()?.block_on(turn(who, bench, &file, database))
    })
}

async fn turn(
    who: Who,
    bench: Bench,
    file: &str,
    database: impl Fn() -> Outcome<String>,
) -> Outcome<Vec<Sample>> {
    Ok(vec![match (who, bench) {
        (Who::Mobula, Bench::DurableCommitsSqlite) => ours::commits(file, Load::Busy).await?,
        (Who::Mobula, Bench::DurableCommitsPostgres) => {
            ours::commits(&database()?, Load::Busy).await?
        }
        (Who::Mobula, Bench::DurableCall) => ours::commits(file, Load::Single).await?,
        (Who::Mobula, Bench::WorkflowSteps) => ours::steps(&database()?).await?,
        (Who::Mobula, Bench::DurableRestart) => return ours::restart(file).await,
        (Who::Mobula, Bench::PythonWorkflowSteps) => return sides::mobula_steps(&database()?),
        (Who::Mobula, Bench::PythonSleepers) => return sides::mobula_sleepers(file),
        (Who::Mobula, Bench::KeyedCommitsSqlite) => keys::commits(file).await?,
        (Who::Mobula, Bench::KeyedCommitsPostgres) => keys::commits(&database()?).await?,
        (Who::Mobula, Bench::KeyedSleepers) => return keys::sleepers(file),
        (Who::Entities, Bench::KeyedCommitsSqlite) => ours::commits(file, Load::Busy).await?,
        (Who::Entities, Bench::KeyedCommitsPostgres) => {
            ours::commits(&database()?, Load::Busy).await?
        }
        (Who::Sqlite, Bench::DurableCommitsSqlite) => bare::sqlite_groups(file).await?,
        (Who::Sqlite, Bench::DurableCall) => bare::sqlite_single(file).await?,
        (Who::Postgres, Bench::DurableCommitsPostgres) => {
            bare::postgres_groups(&database()?).await?
        }
        (Who::Dbos, Bench::PythonWorkflowSteps) => return sides::dbos(&database()?),
        (Who::Restate, Bench::WorkflowSteps) => return sides::restate_in_javascript(file),
        (Who::Restate, Bench::PythonWorkflowSteps) => return sides::restate_in_python(file),
        _ => return Ok(Vec::new()),
    }])
}
