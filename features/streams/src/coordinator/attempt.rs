//! One attempt to run a stream: from its checkpoint through the recorded rounds, and on with new ones.
//!
//! An attempt first replays the rounds that the journal has recorded since the checkpoint. It records
//! each new round before it begins it (SR-2).
//!
//! - **CA-1** No new round begins until all recorded ones have begun again, so a restart computes the
//!   same results from the same rounds.
//! - **CA-2** If timers were fired early because the input seemed to have ended, no further round begins.
//!   Input that comes later makes the stream stuck until an operator accepts it.
//! - **CA-3** A stream that has work but makes no progress is waiting, and says for what.

mod notices;
mod status;

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use super::checkpoints::Checkpoints;
use super::figures::Figures;
use super::frontier::{Frontier, Partition};
use super::reads::{Read, Reads};
use super::rounds::Rounds;
use super::sites::Sites;
use super::store::Store;
use crate::batch::Stamp;
use crate::error::{Halt, Repair};
use crate::format::{Checkpoint, Round, Tick};
use crate::limits::{FOLDER_PAUSE_DEFAULT, ROUND_INTERVAL, ROUNDS_OPEN_MAX};
use crate::site::Post;
use crate::site::letters::{Child, ReaderMsg};
use crate::time::{Millis, NEVER, millis, now};

/// A round that is not full waits while this many are being computed, and grows meanwhile.
const SMALL_ROUNDS_MAX: usize = 2;
/// Further rounds would only push each other out of the cache.
const FULL_ROUNDS_MAX: usize = 3;
/// How long the coordinator sleeps if nothing happens.
const QUIET_PAUSE: Duration = Duration::from_millis(25);

pub(super) struct Attempt<'a> {
    pub(super) sites: Sites,
    /// Whether it takes no more records, so that it can end with a checkpoint.
    pub(super) is_closing: bool,
    /// Why the stream cannot go on once the attempt has closed.
    pub(super) last_halt: Option<Halt>,
    pub(super) store: &'a mut Store,
    pub(super) reads: Reads,
    frontier: Frontier,
    rounds: Rounds,
    checkpoints: Checkpoints,
    figures: Figures,
    /// The number of children that are not ready yet.
    unready_children: usize,
    /// The number of unready children that are workers, and so are still loading the checkpoint.
    unready_workers: usize,
    /// The recorded rounds that have not begun again. It is `None` once the readers read ahead.
    recorded: Option<VecDeque<Round>>,
    /// The number of the last round that an earlier attempt has recorded.
    last_recorded: u64,
    last_begin: Instant,
    /// Whether a worker has given up, because it cannot undo a call without a log.
    needs_log: bool,
    /// Whether a position has moved without any record since the last checkpoint began.
    has_moved: bool,
    /// The last round that was delivered, and when that was or no round was open.
    progress: (u64, Instant),
    /// What each child that cannot go on is waiting for, and the event whose skipping would help.
    problems: BTreeMap<Child, (String, Option<Stamp>)>,
    /// The same for each child whose code takes long for one event. That is no failure, so it may go on.
    slow_events: BTreeMap<Child, (String, Stamp)>,
}

impl<'a> Attempt<'a> {
    pub(super) fn new(sites: Sites, store: &'a mut Store) -> Self {
        let Post { graph, plan, .. } = &*sites.post;
        let history = &store.history;
        let ids = plan.readers.iter().flat_map(|it| it.partitions.iter().map(|id| (it.source, id)));
        let partitions = ids.map(|(number, id)| {
            let source = &graph.sources[number];
            let name = source.partition_name(id.number.into(), sites.partitions[number]);
            let timing = source.timing.clone();
            let may_pause =
                timing.is_timed && timing.idle_after.is_none() && source.input.comes_in_batches();
            Partition {
                id: *id,
                name,
                timing,
                pause: if may_pause { millis(FOLDER_PAUSE_DEFAULT) } else { 0 },
            }
        });
        let last = history.rounds.last().map_or(history.checkpoint.tick, |round| round.tick);
        // A round is computed when each reader, and each stage of each worker, has reported on it.
        let reports = plan.readers.len() + plan.workers.len() * graph.stages.len();
        Self {
            is_closing: false,
            last_halt: None,
            frontier: Frontier::new(partitions, last.newest, now()),
            rounds: Rounds::after(history.checkpoint.tick, graph.sinks.len(), reports),
            checkpoints: Checkpoints::new(graph.checkpoint_interval(), Instant::now()),
            figures: Figures::new(history.checkpoint.totals.clone(), Instant::now()),
            unready_children: plan.readers.len() + plan.workers.len() + graph.sinks.len(),
            unready_workers: plan.workers.len(),
            recorded: Some(history.rounds.clone().into()),
            last_recorded: last.number,
            last_begin: Instant::now(),
            needs_log: false,
            has_moved: false,
            problems: BTreeMap::new(),
            slow_events: BTreeMap::new(),
            progress: (0, Instant::now()),
            reads: Reads::default(),
            sites,
            store,
        }
    }

    /// Does what can be done now, and returns how long to wait for notices. It must not be cancelled.
    pub(super) async fn advance(&mut self) -> Result<Duration, Halt> {
        if self.unready_children > 0 {
            return Ok(QUIET_PAUSE);
        }
        if let Some(checkpoint) = self.checkpoints.finish(self.rounds.delivered.number) {
            self.store.complete(Checkpoint { taken_at: Some(now()), ..checkpoint }).await?;
            self.sites.tell_readers(|| ReaderMsg::Stored);
        }
        self.replay_recorded();
        self.check_end()?;
        let round = self.next_round();
        let part = self.checkpoints.next_part(Instant::now());
        if round.is_none() && part.is_none() {
            return Ok(ROUND_INTERVAL
                .checked_sub(self.last_begin.elapsed())
                .unwrap_or(QUIET_PAUSE));
        }
        // The round is in the journal before anybody works on it (SR-2).
        self.store.commit(round.as_ref(), part).await?;
        if let Some(round) = &round {
            self.begin(round);
        }
        Ok(Duration::ZERO)
    }

    /// Whether the checkpoint covers all that this attempt has done.
    pub(super) fn is_saved(&self) -> bool {
        self.rounds.begun.number == self.store.history.checkpoint.tick.number
    }

    /// Prepares the restart with a log of calls, once that is needed and the sinks have all that was computed (UN-3).
    pub(super) fn ends_for_log(&mut self) -> bool {
        let ends = self.needs_log && self.rounds.delivered.number == self.rounds.computed.number;
        if ends {
            self.store.called_until = self.rounds.delivered.number;
        }
        ends
    }

    pub(super) fn is_finished(&self) -> bool {
        self.is_saved() && self.rounds.begun.is_last && self.frontier.lowest(now()).is_none()
    }

    /// Whether the state is at least as new as anything that was delivered or read before. That does not depend
    /// on sources and sinks, unless there are rounds to replay.
    pub(super) fn has_caught_up(&self) -> bool {
        self.unready_workers == 0 && self.rounds.computed.number >= self.last_recorded
    }

    pub(super) fn read(&mut self, read: Read) {
        // Without events there are no rounds, but the windows of a view still have to move.
        let is_idle = self.unready_children == 0 && self.rounds.computing() == 0;
        let now = if is_idle { self.watermark() } else { NEVER };
        self.reads.send(&self.sites.post, read, now);
    }

    /// Begins as many recorded rounds as there is room for. After the last, the readers may read on.
    fn replay_recorded(&mut self) {
        while self.rounds.open() < ROUNDS_OPEN_MAX
            && let Some(recorded) = &mut self.recorded
        {
            match recorded.pop_front() {
                Some(round) => self.begin(&round),
                None => {
                    self.recorded = None;
                    self.frontier.expect_offers(now());
                    self.sites.tell_readers(|| ReaderMsg::ReadAhead);
                }
            }
        }
    }

    /// Refuses further input for windows that were closed because there seemed to be none (CA-2).
    fn check_end(&self) -> Result<(), Halt> {
        if self.rounds.begun.ends_early && self.is_saved() && self.frontier.has_offers() {
            let reason = "its input has grown after its end, at which the remaining timers were fired: use `follow` for such input".into();
            return Err(Halt::Stuck { reason, repair: Some(Repair::Reopen) });
        }
        Ok(())
    }

    /// Whether a new round may begin now, if there is anything for it to do.
    fn may_begin_round(&self) -> bool {
        let may_be_small = self.rounds.computing() < SMALL_ROUNDS_MAX
            && self.last_begin.elapsed() >= ROUND_INTERVAL;
        let has_room =
            self.rounds.open() < ROUNDS_OPEN_MAX && self.rounds.computing() < FULL_ROUNDS_MAX;
        // The replay comes first (CA-1), and nothing follows an early end (CA-2).
        self.recorded.is_none()
            && !self.rounds.begun.ends_early
            && has_room
            && (may_be_small || self.frontier.fills_a_round())
    }

    /// Plans a round if there are records, timers that are due, or a checkpoint to take.
    fn next_round(&mut self) -> Option<Round> {
        if !self.may_begin_round() {
            return None;
        }
        let chunks = if self.is_closing { Vec::new() } else { self.frontier.admit(now()) };
        let has_ended = chunks.is_empty() && self.frontier.lowest(now()).is_none();
        let may_save = !self.checkpoints.is_under_way();
        let is_quiet = self.rounds.computing() == 0 && !self.has_due_work();
        // The last round takes a checkpoint, and has to know of all timers that the others have set.
        let is_last = has_ended && is_quiet && may_save && !self.rounds.begun.is_last;
        let is_time_to_save = self.is_closing || self.checkpoints.is_due(Instant::now());
        let has_news = !self.is_saved() || (self.has_moved && !self.is_closing);
        let saves = is_last || (may_save && is_time_to_save && has_news);
        if chunks.is_empty() && !saves && (self.is_closing || !self.has_due_work()) {
            return None;
        }
        let history = &self.store.history;
        let tick = Tick {
            number: history.last_round + 1,
            watermark: self.watermark(),
            is_last,
            ends_early: is_last && self.figures.due().is_some(),
            newest: self.frontier.newest(),
            checkpoint: saves
                .then(|| self.checkpoints.next_shards(&history.checkpoint, self.figures.bytes())),
        };
        self.last_begin = Instant::now();
        Some(Round { tick, chunks })
    }

    fn begin(&mut self, round: &Round) {
        if round.tick.checkpoint.is_some() {
            self.checkpoints.begin();
            self.has_moved = false;
        }
        self.rounds.begin(round);
        self.sites.begin(round, self.rounds.computed.number);
    }

    /// Returns the watermark that a round would have now. It never goes back.
    fn watermark(&self) -> Millis {
        let at_end = self.frontier.newest().time;
        self.frontier
            .lowest(now())
            .map_or(at_end, |(time, _)| time)
            .max(self.rounds.begun.watermark)
    }

    /// Whether a timer, an event or the removal of expired keys is due that no round has covered.
    fn has_due_work(&self) -> bool {
        let mut times = self.figures.due().into_iter().chain(self.figures.sweeps());
        times.any(|due| self.rounds.begun.watermark < due && due <= self.watermark())
    }
}
