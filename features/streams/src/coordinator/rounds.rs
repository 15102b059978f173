//! Follows each round from its beginning until all sinks have it.

use std::collections::VecDeque;

use crate::format::{Round, Tick};
use crate::site::letters::{Parcel, Report};
use crate::steps::Refusal;

type Loads = Vec<(Tick, Vec<Parcel>)>;

pub(super) struct Rounds {
    /// The latest round that has begun, been computed, and been delivered.
    pub(super) begun: Tick,
    pub(super) computed: Tick,
    pub(super) delivered: Tick,
    computing: VecDeque<Computed>,
    delivering: VecDeque<Tick>,
    sinks: Vec<Outbox>,
    reports_per_round: usize,
}

pub(super) struct Computed {
    pub(super) tick: Tick,
    pub(super) records: u64,
    pub(super) reports: Vec<Report>,
    /// The number of reports that it gets.
    awaited: usize,
}

#[derive(Default)]
struct Outbox {
    waiting: Loads,
    /// The first of the rounds that the writer is delivering.
    busy_from: Option<u64>,
}

impl Rounds {
    pub(super) fn after(tick: Tick, sinks: usize, reports_per_round: usize) -> Self {
        Self {
            begun: tick,
            computed: tick,
            delivered: tick,
            computing: VecDeque::new(),
            delivering: VecDeque::new(),
            sinks: (0..sinks).map(|_| Outbox::default()).collect(),
            reports_per_round,
        }
    }

    pub(super) fn computing(&self) -> usize {
        self.computing.len()
    }

    pub(super) fn open(&self) -> usize {
        self.computing.len() + self.delivering.len()
    }

    pub(super) fn begin(&mut self, round: &Round) {
        let records = round.chunks.iter().map(|chunk| u64::from(chunk.records)).sum();
        self.begun = round.tick;
        self.computing.push_back(Computed {
            tick: round.tick,
            records,
            reports: Vec::new(),
            awaited: self.reports_per_round,
        });
    }

    /// Adds a report. After the last report of its round, this passes all events that were set aside to
    /// `describe`, which returns how many further reports that brings.
    pub(super) fn report(&mut self, report: Report, describe: impl FnOnce(Vec<Refusal>) -> usize) {
        let mut rounds = self.computing.iter_mut();
        let Some(round) = rounds.find(|round| round.tick.number == report.round) else { return };
        round.reports.push(report);
        if round.reports.len() == self.reports_per_round {
            round.awaited +=
                describe(round.reports.iter_mut().flat_map(|it| it.refused.drain(..)).collect());
        }
    }

    /// Returns the oldest round if it has all its reports.
    pub(super) fn take_computed(&mut self) -> Option<Computed> {
        self.computing.pop_front_if(|round| round.reports.len() == round.awaited)
    }

    /// Returns the number of reports with this name for the oldest round that is being computed.
    pub(super) fn reports_of(&self, name: &str) -> Option<usize> {
        Some(self.computing.front()?.reports.iter().filter(|report| report.name == name).count())
    }

    /// Returns the sink with the oldest round that it has yet to take.
    pub(super) fn slowest_sink(&self) -> Option<usize> {
        let busy =
            self.sinks.iter().enumerate().filter_map(|(sink, it)| Some((it.busy_from?, sink)));
        busy.min().map(|(_, sink)| sink)
    }

    /// Queues the results of a round for their sinks.
    pub(super) fn approve(&mut self, Computed { tick, reports, .. }: &mut Computed) {
        let mut outputs: Vec<_> = reports.iter_mut().flat_map(|it| it.outputs.drain(..)).collect();
        for (sink, outbox) in self.sinks.iter_mut().enumerate() {
            let results: Vec<_> =
                outputs.extract_if(.., |it| it.0 == sink).map(|it| it.1).collect();
            if !results.is_empty() || tick.checkpoint.is_some() {
                outbox.waiting.push((*tick, results));
            }
        }
        self.computed = *tick;
        self.delivering.push_back(*tick);
        self.close_delivered();
    }

    /// Returns all that waits for each free writer, up to a checkpoint. A slow sink so gets larger loads.
    pub(super) fn loads(&mut self) -> impl Iterator<Item = (usize, Loads)> {
        let free =
            self.sinks.iter_mut().enumerate().filter(|(_, outbox)| outbox.busy_from.is_none());
        free.filter_map(|(sink, Outbox { waiting, busy_from })| {
            *busy_from = Some(waiting.first()?.0.number);
            let checkpoint = waiting.iter().position(|(tick, _)| tick.checkpoint.is_some());
            Some((sink, waiting.drain(..checkpoint.map_or(waiting.len(), |at| at + 1)).collect()))
        })
    }

    pub(super) fn load_delivered(&mut self, sink: usize) {
        if let Some(outbox) = self.sinks.get_mut(sink) {
            outbox.busy_from = None;
        }
        self.close_delivered();
    }

    fn close_delivered(&mut self) {
        let oldest = |it: &Outbox| it.busy_from.or_else(|| Some(it.waiting.first()?.0.number));
        let missing = self.sinks.iter().filter_map(oldest).min().unwrap_or(u64::MAX);
        while let Some(tick) = self.delivering.pop_front_if(|tick| tick.number < missing) {
            self.delivered = tick;
        }
    }
}
