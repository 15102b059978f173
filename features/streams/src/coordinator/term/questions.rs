//! What a term does with reads and with the requests of operators.

use mobula_actors::Fault;
use mobula_connectors::Position;

use super::Term;
use crate::batch::PartitionId;
use crate::coordinator::attempt::Attempt;
use crate::coordinator::reads::{READS_MAX, Read, Standby};
use crate::coordinator::store::{Starts, Store};
use crate::error::{Halt, Repair, StreamError};
use crate::graph::{Graph, SourceSpec};
use crate::limits::FUTURE_MAX;
use crate::protocol::{Action, Answer, Question, Rewind};
use crate::status::StreamState;
use crate::time::{Millis, millis};

/// A request that needs the attempt to end.
pub(super) enum Order {
    /// Without a repair, the stream only tries again.
    Repair(Option<Repair>, Answer<()>),
    Rewind {
        beginning: Beginning,
        output: Rewind,
        reply: Answer<()>,
    },
    Reset {
        source: String,
        positions: Vec<(u32, Position)>,
        reply: Answer<()>,
    },
}

/// Where a rewound stream begins.
pub(super) struct Beginning {
    starts: Starts,
    /// The source and the number of each partition that begins early, with the offset and the time asked for.
    early: Vec<(usize, u16, u64, Millis)>,
    /// From this time on, the stream gets all events.
    complete_from: Millis,
}

impl Term {
    /// `repair` is what would let the stream continue, and `stuck` says why it is stuck (CT-2).
    pub(super) async fn take_question(
        &mut self,
        question: Question,
        repair: Option<&Repair>,
        stuck: Option<&str>,
    ) {
        let refused = |why: String| Err(StreamError::Invalid(why));
        match question {
            Question::Read { kind, key, form, reply } => {
                // If too many wait, the caller asks again.
                if self.parked.len() < READS_MAX {
                    self.parked.push(Read { kind, key, form, reply });
                }
            }
            Question::Repair(_, reply)
            | Question::Rewind { reply, .. }
            | Question::Reset { reply, .. }
                if self.order.is_some() =>
            {
                reply.send(refused("the stream is carrying out another request".into()));
            }
            Question::Repair(action, reply) => {
                let is_offered = repair.is_some() && action == advice(repair, "").0;
                match stuck {
                    _ if is_offered => self.order = Some(Order::Repair(repair.cloned(), reply)),
                    Some(_) if action == Action::Retry => {
                        self.order = Some(Order::Repair(None, reply))
                    }
                    Some(reason) => reply.send(refused(format!("that would not help: {reason}"))),
                    None => reply.send(refused("the stream is not stuck".into())),
                }
            }
            Question::Rewind { time, output, reply } => {
                match starts_at(&self.shared.graph, time).await {
                    Ok(beginning) => self.order = Some(Order::Rewind { beginning, output, reply }),
                    Err(error) => reply.send(Err(error)),
                }
            }
            Question::Reset { source, time, reply } => {
                match positions_of(&self.shared.graph, &source, time).await {
                    Ok(positions) => self.order = Some(Order::Reset { source, positions, reply }),
                    Err(error) => reply.send(Err(error)),
                }
            }
        }
    }

    pub(super) async fn carry_out(&mut self, order: Order, store: &mut Store) -> Result<(), Halt> {
        let reply = match order {
            Order::Repair(None, reply) => reply,
            Order::Repair(Some(repair), reply) => store.repair(&repair).await.map(|()| reply)?,
            Order::Rewind { beginning, output, reply } => {
                if let Err(halt) = store.check_sources(&self.shared.graph) {
                    let why = halt.reason();
                    reply.send(Err(StreamError::Invalid(format!("that would not help: {why}"))));
                    return Ok(());
                }
                (self.lags, self.standby) = (None, None);
                *self.shared.old_workers.lock() = None;
                let Beginning { starts, early, complete_from } = beginning;
                let missed_until = missed_until(&self.shared.graph, complete_from);
                store.note_unread(&self.shared.graph).await?;
                let slots = store.slots(&self.shared.graph);
                let early = early.into_iter().map(|(source, number, end, time)| {
                    (PartitionId { source: slots[source], number }, end, time)
                });
                store.history.early_starts = early.collect();
                store.rewind(starts, missed_until, output == Rewind::Quiet).await.map(|()| reply)?
            }
            Order::Reset { source, positions, reply } => {
                self.lags = None;
                store.reset_source(&source, positions).await.map(|()| reply)?
            }
        };
        self.announce(StreamState::Starting, None);
        reply.send(Ok(()));
        Ok(())
    }

    pub(super) async fn pass_reads_on(&mut self, attempt: &mut Attempt<'_>) {
        if (self.parked.is_empty() && attempt.reads.is_empty()) || !attempt.blocks_reads() {
            // A read during the replay could see an older state than an earlier read did.
            while attempt.has_caught_up()
                && attempt.reads.has_room()
                && let Some(read) = self.parked.pop()
            {
                attempt.read(read);
            }
        } else {
            self.parked.extend(attempt.reads.take_back());
            self.read_from_checkpoint(attempt.store, None).await;
        }
    }

    /// Answers the reads that wait (CT-4). Without a checkpoint, they fail if the stream is stuck.
    pub(super) async fn read_from_checkpoint(&mut self, store: &Store, stuck: Option<&str>) {
        let checkpoint = &store.history.checkpoint;
        let node = self
            .directory
            .node()
            .filter(|_| checkpoint.taken_at.is_some() && !self.parked.is_empty());
        let Some(node) = node.map(|node| node.downgrade()) else {
            if let Some(reason) = stuck {
                let failure = || Err(StreamError::Stuck(reason.to_owned()));
                self.parked.drain(..).for_each(|read| read.reply.send(failure()));
            }
            return;
        };
        let standby = match self.standby.take() {
            Some(standby)
                if standby.checkpoint == checkpoint.tick.number && !standby.has_ended() =>
            {
                standby
            }
            _ => Standby::start(&self.shared.name, &self.shared.graph, node, store).await,
        };
        self.parked.drain(..).for_each(|read| standby.read(read));
        self.standby = Some(standby);
    }
}

/// Returns the action that carries out a repair, and how an operator is told of it.
pub(super) fn advice(repair: Option<&Repair>, stream: &str) -> (Action, String) {
    let (action, effect) = match repair {
        None => (Action::Retry, "tries again"),
        Some(Repair::SkipEvent(_)) => (Action::Skip, "sets that event aside"),
        Some(Repair::CheckStates { .. }) => {
            (Action::Skip, "sets the events aside that leave a state so, or find it so")
        }
        Some(Repair::SkipNullKeys { .. }) => {
            (Action::Skip, "sets that event aside, and all later ones with null in that column")
        }
        Some(Repair::SkipBadRecords(_)) => (Action::Skip, "sets those that were read so far aside"),
        Some(Repair::ContinueAfter(_) | Repair::ForgetRounds) => {
            (Action::Accept, "continues, and may repeat output")
        }
        Some(Repair::Reopen) => (Action::Accept, "continues without them"),
        Some(Repair::ForgetKind(_)) => (Action::Accept, "deletes that state"),
        Some(Repair::ParkSource(_)) => (
            Action::Accept,
            "continues without it and its records that wait, and keeps the state and its position",
        ),
        Some(Repair::ResetSource(_)) => (
            Action::Accept,
            "reads that source from its start, and keeps the state, so that records which were read before count twice",
        ),
    };
    (action, format!("`mobula streams {} {stream}` {effect}", format!("{action:?}").to_lowercase()))
}

/// Returns the positions of one source before a time. It has none at its start.
async fn positions_of(
    graph: &Graph,
    source: &str,
    time: Option<Millis>,
) -> Result<Vec<(u32, Position)>, StreamError> {
    let Some(spec) = graph.source(source) else {
        return Err(StreamError::Invalid(format!(
            "the stream has no source {source:?}, but only {:?}",
            graph.source_names()
        )));
    };
    match time {
        Some(time) => spec.input.positions_at(time).await.map_err(refusal_of(source)),
        None => Ok(Vec::new()),
    }
}

/// Returns up to when a stream lacks events if it is rewound to a time. The history before `then` may have all.
fn missed_until(graph: &Graph, time: Millis) -> Option<Millis> {
    (time > graph.output_from).then(|| time - 1)
}

/// Returns where a rewound stream begins. History before `then` is read whole.
///
/// A broker finds records by its own timestamps, and the time in an event may be ahead of these timestamps. So
/// a source whose events state their time begins earlier, and its readers drop the events from before the time.
async fn starts_at(graph: &Graph, time: Millis) -> Result<Beginning, StreamError> {
    let mut beginning = Beginning { starts: Starts::new(), early: Vec::new(), complete_from: time };
    let live = graph.sources.iter().enumerate().filter(|(_, it)| it.timing.span.end == Millis::MAX);
    for (source, SourceSpec { input, timing, .. }) in live {
        let (name, lead) = (input.name(), if timing.is_timed { millis(FUTURE_MAX) } else { 0 });
        let early = time.saturating_sub(lead).max(0);
        let positions = input.positions_at(early).await.map_err(refusal_of(&name))?;
        for (number, position) in input.positions_at(time).await.map_err(refusal_of(&name))? {
            let end = input.offset_after(&position).filter(|_| timing.is_timed);
            beginning.early.extend(end.map(|end| (source, number as u16, end, time)));
        }
        let oldest = input.complete_from(early).await.map_err(refusal_of(&name))?;
        if oldest > early {
            beginning.complete_from = beginning.complete_from.max(oldest + lead);
        }
        beginning.starts.insert(name, positions);
    }
    Ok(beginning)
}

fn refusal_of(source: &str) -> impl Fn(Fault) -> StreamError {
    move |fault| StreamError::Invalid(format!("{source}: {fault}"))
}
