//! The pipeline on a journal, for `--full-stop` and `--alerts`. This process is not a node: it starts
//! the nodes, kills all of them twice, and checks the result.

mod alerts;
mod entities;
mod node;

use std::collections::BTreeSet;
use std::hash::{BuildHasher, RandomState};
use std::path::Path;
use std::time::Instant;

use mobula::prelude::*;

use self::alerts::AlertFile;
use self::node::Progress;
pub use self::node::serve;
use crate::domain::verdict::{Counted, Counter, Verdict};
use crate::harness::flags::Flags;
use crate::harness::oracle;
use crate::harness::report::{Killed, Report};
use crate::hosts;
use crate::input::Input;

#[derive(Default)]
struct Job {
    nodes: u16,
    /// The journal, the file of alerts and the name of the job.
    settings: Vec<String>,
    /// The time of the latest kill and the events fed by then, until the nodes work again.
    stopped: Option<(Instant, u64)>,
    killed: Vec<Killed>,
    verdicts: Vec<Verdict>,
}

pub async fn run(flags: &Flags, input: &Input) -> Result<Report, Fault> {
    let (folder, random) = (tempfile::tempdir()?, RandomState::new().hash_one(()));
    let temporary = |name| folder.path().join(name).display().to_string();
    let alerts = flags.alerts.clone().unwrap_or_else(|| temporary("alerts"));
    std::fs::write(&alerts, "")
        .map_err(|error| Fault::new(format!("cannot write {alerts}: {error}")))?;
    let journal = flags.postgres.clone().unwrap_or_else(|| temporary("journal"));
    let nodes = if flags.postgres.is_some() { flags.nodes } else { 1 };
    let mut job = Job {
        nodes,
        settings: vec![journal, alerts.clone(), format!("{random:x}")],
        ..Job::default()
    };
    let began = Instant::now();
    if !flags.no_kill {
        let draws = blake3::hash(&flags.kill_seed.unwrap_or(random).to_le_bytes());
        // One stop between 10 and 45 % of the stream, and one between 50 and 85 %.
        for (earliest, draw) in [10, 50].into_iter().zip(draws.as_bytes()) {
            job.run_until(input.len() * (earliest + u64::from(draw % 36)) / 100).await?;
        }
    }
    job.run_until(u64::MAX).await?;
    let seconds = began.elapsed().as_secs_f64();
    job.check_alerts(alerts.as_ref())?;
    Ok(job.judge(input, seconds))
}

impl Job {
    /// Starts the nodes, and kills them once so many events are fed or the job is done.
    async fn run_until(&mut self, events: u64) -> Result<(), Fault> {
        let (mut hosts, _) = hosts::start(self.nodes.into(), self.settings.clone()).await?;
        self.verdicts.clear();
        loop {
            match hosts[0].read().await? {
                Progress::Fed { from, to } => {
                    self.recovered(from);
                    if to >= events {
                        self.stopped = Some((Instant::now(), to));
                        break;
                    }
                }
                Progress::Verdicts(bytes) => {
                    self.recovered(u64::MAX);
                    self.verdicts.extend(postcard::from_bytes::<Vec<Verdict>>(&bytes)?);
                }
                Progress::Done => break,
            }
        }
        futures::future::try_join_all(hosts.iter_mut().map(|host| host.process.kill())).await?;
        Ok(())
    }

    fn recovered(&mut self, from: u64) {
        self.killed.extend(self.stopped.take().map(|(at, fed)| Killed {
            node: "all nodes".into(),
            actors: ["source", "partitions", "scorer", "sink"].map(String::from).into(),
            recovery_ms: at.elapsed().as_secs_f64() * 1e3,
            // The chunk that was under way is sent again, unless it had been stored.
            replayed: (fed + entities::CHUNK).saturating_sub(from),
        }));
    }

    fn check_alerts(&self, file: &Path) -> Result<(), Fault> {
        let expected = self.verdicts.iter().filter(|verdict| entities::is_alert(verdict));
        if expected.map(|verdict| verdict.index).eq(AlertFile::new(file).indexes()?) {
            return Ok(());
        }
        Err(Fault::new(format!("{} does not have each alert exactly once", file.display())))
    }

    fn judge(self, input: &Input, seconds: f64) -> Report {
        let (mut counter, mut distinct) = (Counter::default(), BTreeSet::new());
        for verdict in &self.verdicts {
            counter.record(verdict);
            distinct.insert(verdict.index);
        }
        let (oracle, Counted { events, auc, digest }) = (oracle::run(input), counter.finish());
        Report {
            events,
            events_per_s: Some(events as f64 / seconds),
            latency_us: None,
            auc,
            digest: Some(digest),
            oracle_auc: oracle.auc,
            oracle_events_per_s: oracle.events as f64 / oracle.took.as_secs_f64(),
            oracle_digest: Some(oracle.digest),
            nodes: self.nodes,
            killed: self.killed,
            chaos: None,
            lost: input.len().saturating_sub(distinct.len() as u64),
            duplicated: events - distinct.len() as u64,
            input: input.name(),
            placement: Vec::new(),
        }
    }
}
