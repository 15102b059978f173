//! Adds up what the children report, and checks it against the limits of the stream.

use std::collections::{BTreeMap, HashMap};
use std::time::{Duration, Instant};

use super::rounds::Computed;
use crate::error::{Halt, Repair};
use crate::format::{History, Totals};
use crate::limits::{BAD_RECORDS_KEPT, BAD_WINDOW_RECORDS};
use crate::site::letters::{Child, Plan};
use crate::status::StageStatus;
use crate::steps::Holdings;
use crate::time::Millis;

/// Shares of time refer to one or two of these periods.
const BUSY_PERIOD: Duration = Duration::from_secs(5);
/// The share of timers or results that may fail for ever, unless `bad_rows_max` allows more.
const FAILED_SHARE_MAX: f64 = 0.25;
/// After so many failures in a row, a stream is stuck. Code that has not worked yet is probably wrong, so it has
/// less credit, which it raises by working.
const CREDIT_AT_START: f64 = 3.0;
const CREDIT_MAX: f64 = 100.0;

pub(super) struct Figures {
    pub(super) totals: Totals,
    pub(super) holdings: BTreeMap<(String, Child), Holdings>,
    /// For each recent round with bad records, the total of records before it and the number of its bad records.
    recent_bad: Vec<(u64, u64)>,
    /// The time of each stage on each thread, since the previous period began and since this one did.
    busy: HashMap<(String, Child), [Duration; 2]>,
    periods: [Instant; 2],
}

impl Figures {
    pub(super) fn new(totals: Totals, now: Instant) -> Self {
        let (holdings, recent_bad, busy) = Default::default();
        Self { totals, holdings, recent_bad, busy, periods: [now; 2] }
    }

    pub(super) fn add(&mut self, round: &mut Computed) {
        self.totals.records += round.records;
        for report in &mut round.reports {
            self.totals.late += report.late;
            let left_out = report.doubts.iter().filter(|(_, doubt, _)| doubt.leaves_out());
            self.totals.left_out += left_out.map(|(.., count)| count).sum::<u64>();
            self.totals.bad += report.bad;
            self.totals.latest_bad.extend(report.latest_bad.drain(..));
            self.holdings
                .extend(report.holdings.map(|it| ((report.name.clone(), report.from), it)));
            report.busy.iter().for_each(|(name, time)| self.add_time(name, report.from, *time));
        }
        let latest = &mut self.totals.latest_bad;
        latest.drain(..latest.len().saturating_sub(BAD_RECORDS_KEPT));
    }

    pub(super) fn add_time(&mut self, name: &str, child: Child, time: Duration) {
        self.busy
            .entry((name.to_owned(), child))
            .or_default()
            .iter_mut()
            .for_each(|sum| *sum += time);
    }

    /// Stops a stream whose definition evidently does not fit its input, before the round is delivered.
    pub(super) fn check_bad(
        &mut self,
        round: &Computed,
        share: f64,
        history: &History,
    ) -> Result<(), Halt> {
        if share >= 1.0 {
            return Ok(());
        }
        self.check_results(round, share.max(FAILED_SHARE_MAX), history)?;
        if round.tick.number <= history.tolerated_until {
            return Ok(());
        }
        let Totals { records, bad: all_bad, latest_bad, .. } = &self.totals;
        let bad: u64 = round.reports.iter().map(|report| report.bad).sum();
        let tallies = round.reports.iter().flat_map(|report| &report.tallies);
        let new = bad.saturating_sub(tallies.map(|tally| tally.skipped).sum());
        let size = round.records.max(round.reports.iter().map(|report| report.released).sum());
        self.recent_bad.extend((new > 0).then_some((records.saturating_sub(size), new)));
        // A round counts only if it lies within the window as a whole.
        let window = size.max(BAD_WINDOW_RECORDS);
        self.recent_bad.retain(|(before, _)| *before + window >= *records);
        let bad: u64 = self.recent_bad.iter().map(|(_, bad)| bad).sum();
        let is_all =
            all_bad >= records && (round.tick.is_last || *records >= BAD_RECORDS_KEPT as u64);
        match latest_bad
            .back()
            .filter(|_| bad as f64 > share * window as f64 || (is_all && bad > 0))
        {
            Some(latest) => Err(Halt::Stuck {
                reason: format!(
                    "{bad} of the last {} records are bad, such as {latest}; correct the cause, or raise `bad_rows_max`",
                    window.min(*records)
                ),
                repair: Some(Repair::SkipBadRecords(history.last_round)),
            }),
            None => Ok(()),
        }
    }

    /// Stops a stream in which the same code keeps failing for timers or their results. Since their round is not
    /// delivered, corrected code computes them again.
    fn check_results(
        &mut self,
        round: &Computed,
        share: f64,
        history: &History,
    ) -> Result<(), Halt> {
        let mut sums = BTreeMap::<(&str, usize), (u64, u64, Option<&String>)>::new();
        for report in &round.reports {
            for (index, tally) in report.tallies.iter().enumerate().filter(|it| it.1.tried > 0) {
                let (tried, failed, example) = sums.entry((&report.name, index)).or_default();
                (*tried, *failed) = (*tried + tally.tried, *failed + tally.failed);
                *example = example.or(tally.example.as_ref());
            }
        }
        for ((kind, index), (tried, failed, example)) in sums {
            let credits = self.totals.credits.entry(kind.to_owned()).or_default();
            credits.resize(credits.len().max(index + 1), CREDIT_AT_START);
            let credit = &mut credits[index];
            let gain = (share * tried as f64 - failed as f64) / (1.0 - share);
            *credit = (*credit + gain).min(CREDIT_MAX);
            let Some(example) = example.filter(|_| credit.round() <= 0.0) else { continue };
            if round.tick.number <= history.tolerated_until {
                *credit = CREDIT_MAX;
                continue;
            }
            let what = if index == 0 { "timers of" } else { "results in or after" };
            return Err(Halt::Stuck {
                reason: format!(
                    "{what} {kind} keep failing, such as {example}; correct the code, which then computes them again, or raise `bad_rows_max`"
                ),
                repair: Some(Repair::SkipBadRecords(history.last_round)),
            });
        }
        Ok(())
    }

    pub(super) fn check_memory(&self, plan: &Plan, limit: u64) -> Result<(), Halt> {
        let mut sites = HashMap::<usize, u64>::new();
        for ((_, child), holdings) in &self.holdings {
            *sites.entry(plan.site_of(*child)).or_default() += holdings.bytes;
        }
        let Some(bytes) = sites.into_values().max().filter(|bytes| *bytes > limit) else {
            return Ok(());
        };
        let remedy = match self.holdings.iter().max_by_key(|(_, holdings)| holdings.bytes) {
            Some(((kind, Child::Worker(_)), _)) => format!("let {kind} forget old keys"),
            _ => "lower `disorder`, since events wait in memory that long".into(),
        };
        Err(Halt::stuck(format!(
            "it has {bytes} bytes on one node, and `memory` allows {limit}: raise that, add nodes, or {remedy}"
        )))
    }

    /// Returns the earliest timer or waiting event.
    pub(super) fn due(&self) -> Option<Millis> {
        self.holdings.values().filter_map(|holdings| holdings.due).min()
    }

    /// Returns the times at which the workers are to remove expired keys.
    pub(super) fn sweeps(&self) -> impl Iterator<Item = Millis> {
        self.holdings.values().filter_map(|holdings| holdings.sweep_at)
    }

    pub(super) fn bytes(&self) -> u64 {
        self.holdings.values().map(|holdings| holdings.bytes).sum()
    }

    /// Returns the stages, the slowest first.
    pub(super) fn stages(&mut self, now: Instant) -> Vec<StageStatus> {
        if now - self.periods[1] >= BUSY_PERIOD {
            self.periods = [self.periods[1], now];
            self.busy.values_mut().for_each(|times| *times = [times[1], Duration::ZERO]);
        }
        let mut stages = BTreeMap::<&str, StageStatus>::new();
        for ((name, _), holdings) in &self.holdings {
            let stage = stages.entry(name).or_default();
            (stage.keys, stage.bytes) = (stage.keys + holdings.keys, stage.bytes + holdings.bytes);
        }
        for ((name, _), [time, _]) in &self.busy {
            let stage = stages.entry(name).or_default();
            stage.busy = stage.busy.max(time.div_duration_f64(now - self.periods[0]).min(1.0));
        }
        let mut stages: Vec<_> =
            stages.into_iter().map(|(name, it)| StageStatus { name: name.into(), ..it }).collect();
        stages.sort_by(|a, b| b.busy.total_cmp(&a.busy));
        stages
    }
}
