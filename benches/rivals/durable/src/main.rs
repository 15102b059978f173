//! Entities and workflows beside the databases that they use, and beside DBOS and Restate.
//! Every commit is synced.

mod bare;
mod load;
mod ours;
#[path = "../../../../durable/tests/durable/server.rs"]
#[expect(dead_code, reason = "the tests use more of it")]
mod server;

use std::cell::LazyCell;
use std::process::Command;

use clap::{Parser, ValueEnum};
use rivals_harness::{Outcome, Rounds, Sample, Wanted, all_unless_named, python_with, samples_of};

use crate::load::{Load, STEPS, WORKFLOWS};
use crate::server::Server;

/// Measures durable entities and workflows. Set TMPDIR to a folder on the disk to be measured.
#[derive(Parser)]
struct Flags {
    #[command(flatten)]
    wanted: Wanted<Bench, Who>,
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
    /// With a million entities on SQLite: until 10,000 interrupted workflows have finished (ms), and
    /// the median first call to an entity (us).
    DurableRestart,
}

#[derive(Clone, Copy, PartialEq, ValueEnum)]
enum Who {
    Mobula,
    Sqlite,
    Postgres,
    Dbos,
    Restate,
}

fn main() -> Outcome<()> {
    let Wanted { only, who, rounds } = Flags::parse().wanted;
    let (benches, sides) = (all_unless_named(only), all_unless_named(who));
    let server = LazyCell::new(Server::new);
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
        (Who::Sqlite, Bench::DurableCommitsSqlite) => bare::sqlite_groups(file).await?,
        (Who::Sqlite, Bench::DurableCall) => bare::sqlite_single(file).await?,
        (Who::Postgres, Bench::DurableCommitsPostgres) => {
            bare::postgres_groups(&database()?).await?
        }
        (Who::Dbos, Bench::WorkflowSteps) => return dbos(&database()?),
        (Who::Restate, Bench::WorkflowSteps) => return restate(file),
        _ => return Ok(Vec::new()),
    }])
}

fn dbos(database: &str) -> Outcome<Vec<Sample>> {
    let mut python = Command::new(python_with("dbos", &["dbos==3.9.0"])?);
    python.args([
        "-c",
        include_str!("dbos_side.py"),
        database,
        &WORKFLOWS.to_string(),
        &STEPS.to_string(),
    ]);
    samples_of(python)
}

fn restate(data: &str) -> Outcome<Vec<Sample>> {
    let folder = std::env::current_exe()?.with_file_name("restate");
    std::fs::create_dir_all(&folder)?;
    if !folder.join("package-lock.json").exists() {
        // The only install script among these packages reports the installation.
        let mut npm = Command::new("npm");
        npm.args(["install", "--ignore-scripts", "--no-audit", "--no-fund", "--prefix", "."]);
        npm.args(["@restatedev/restate-server@1.8.1", "@restatedev/restate-sdk@1.17.2"]);
        if !npm
            .current_dir(&folder)
            .stdout(std::io::stderr())
            .status()
            .is_ok_and(|end| end.success())
        {
            return Err("cannot install Restate: this side needs Node.js and npm".into());
        }
    }
    std::fs::write(folder.join("side.mjs"), include_str!("restate_side.mjs"))?;
    // The server looks for updates even without telemetry, so it gets a network of its own.
    let mut node = Command::new("unshare");
    node.args([
        "--map-root-user",
        "--net",
        "sh",
        "-c",
        r#"ip link set lo up && exec node "$@""#,
        "sh",
    ]);
    node.current_dir(folder).args(["side.mjs", data, &WORKFLOWS.to_string(), &STEPS.to_string()]);
    samples_of(node)
}
