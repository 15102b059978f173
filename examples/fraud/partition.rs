//! Keeps the histories of the traders it owns.
//!
//! A half is applied once. Its features stay in a log until the scorer's checkpoint covers them, so
//! that a half that comes again is answered from there, as it was the first time. The checkpoint
//! holds histories, log and the next half: a new run continues as if nothing had happened.

use std::collections::{HashMap, VecDeque};
use std::time::{Duration, Instant};

use bytes::Bytes;
use mobula::prelude::*;

use crate::event::Event;
use crate::features::{giver_features, receiver_features};
use crate::history::{History, apply_given, apply_received};
use crate::messages::{Half, PartitionMsg, ScorerMsg, Side, SourceMsg, Vector, trader};

/// Halves that the log holds; a partition whose log is full takes no more of them.
pub const LOG_MAX: usize = 16_384;
/// Halves between two checkpoints: what a new run may have to apply again.
const HALVES_PER_CHECKPOINT: u64 = 2_000;
/// How long an asked source may take before it is asked again.
const ASK_AGAIN: Duration = Duration::from_millis(500);

#[derive(Clone, Serialize, Deserialize)]
pub struct Args {
    pub number: u16,
    pub source: ActorRef<SourceMsg>,
    pub scorer: ActorRef<ScorerMsg>,
}

/// What a checkpoint holds.
#[derive(Default, Serialize, Deserialize)]
struct State {
    /// Everything below has been applied.
    next: u64,
    applied: u64,
    histories: HashMap<u64, History>,
    log: VecDeque<Vector>,
}

pub struct Partition {
    args: Args,
    state: State,
    /// How many halves the last checkpoint had.
    kept: u64,
    /// When the source was last asked for what is missing.
    asked: Option<Instant>,
    full: bool,
    worked: bool,
}
kind!(Partition = "fraud.partition");

impl Actor for Partition {
    type Args = Args;
    type Msg = PartitionMsg;

    async fn start(args: Args, ctx: &mut Context<Self>) -> Result<Self, Fault> {
        let state = ctx.restored::<State>()?.unwrap_or_default();
        let kept = state.applied;
        let mut partition = Self { args, state, kept, asked: None, full: false, worked: false };
        partition.ask();
        Ok(partition)
    }

    async fn handle(&mut self, msg: PartitionMsg, ctx: &mut Context<Self>) -> Result<(), Fault> {
        match msg {
            PartitionMsg::Halves { halves, covered } => {
                self.covered(covered);
                let vectors = halves.iter().filter_map(|half| self.half(half, ctx)).collect();
                self.send(vectors).await;
            }
            PartitionMsg::Covered { index } => {
                self.covered(index);
                self.ask();
            }
            PartitionMsg::Applied(reply) => reply.send(self.state.applied),
            PartitionMsg::History(trader, reply) => {
                reply.send(self.state.histories.get(&trader).cloned().unwrap_or_default());
            }
        }
        if self.state.applied - self.kept >= HALVES_PER_CHECKPOINT {
            self.kept = self.state.applied;
            ctx.checkpoint_now();
        }
        Ok(())
    }

    fn checkpoint(&self) -> Option<Result<Bytes, Fault>> {
        // The runtime asks by its own clock as well; between two of our own there is little new.
        (self.kept == self.state.applied)
            .then(|| Ok(postcard::to_allocvec(&self.state).map(Bytes::from)?))
    }
}

impl Partition {
    /// Returns the features of a half, unless it has to come again or the scorer no longer needs them.
    fn half(&mut self, half: &Half, ctx: &Context<Self>) -> Option<Vector> {
        let vector = if half.number < self.state.next {
            self.logged(half.number)
        } else if half.after != Some(self.state.next) {
            // Something before it is missing, or may be.
            self.ask();
            return None;
        } else if self.state.log.len() >= LOG_MAX {
            self.refuse();
            return None;
        } else {
            self.asked = None;
            Some(self.apply(half.number, &half.event, half.sent_us))
        };
        if !std::mem::replace(&mut self.worked, true) {
            let actor = format!("p{}", self.args.number);
            self.tell(SourceMsg::Working { actor, epoch: ctx.epoch() });
        }
        vector
    }

    fn apply(&mut self, half: u64, event: &Event, sent_us: u64) -> Vector {
        let history = self.state.histories.entry(trader(event, half)).or_default();
        let side = apply_half(history, half, event);
        let vector = Vector { half, side, label: event.is_fraud(), sent_us };
        self.state.next = half + 1;
        self.state.applied += 1;
        self.state.log.push_back(vector);
        vector
    }

    /// A half that was applied before: the same features once more. What is not in the log any more
    /// is in the scorer's checkpoint.
    fn logged(&self, half: u64) -> Option<Vector> {
        let at = self.state.log.binary_search_by_key(&half, |vector| vector.half).ok()?;
        Some(self.state.log[at])
    }

    async fn send(&self, vectors: Vec<Vector>) {
        if !vectors.is_empty() {
            // A scorer that cannot be reached asks for what it missed when it is back.
            let _ = self.args.scorer.send(ScorerMsg::Vectors(vectors)).await;
        }
    }

    fn covered(&mut self, index: u64) {
        let covered = self.state.log.partition_point(|vector| vector.half / 2 < index);
        self.state.log.drain(..covered);
        if self.full && self.state.log.len() < LOG_MAX / 2 {
            (self.full, self.asked) = (false, None);
            self.ask();
        }
    }

    fn refuse(&mut self) {
        if !std::mem::replace(&mut self.full, true) {
            self.tell(SourceMsg::Wait { partition: self.args.number });
        }
    }

    /// Asks the source for everything from the next half on, and again if nothing comes.
    fn ask(&mut self) {
        // With a full log it would refuse what comes, and the source would not know.
        if !self.full && self.asked.is_none_or(|asked| asked.elapsed() > ASK_AGAIN) {
            self.asked = Some(Instant::now());
            self.tell(SourceMsg::Resume { partition: self.args.number, next: self.state.next });
        }
    }

    fn tell(&self, message: SourceMsg) {
        // A request that finds no room is made again with the next half that does not fit.
        let _ = self.args.source.cast(message);
    }
}

/// Adds a half of `event` to the history of its trader, and returns the features from before.
pub fn apply_half(history: &mut History, half: u64, event: &Event) -> Side {
    if half.is_multiple_of(2) {
        let features = giver_features(history, event.time_s);
        apply_given(history, event);
        Side::Giver(features)
    } else {
        let features = receiver_features(history, event.time_s);
        apply_received(history, event);
        Side::Receiver(features)
    }
}
