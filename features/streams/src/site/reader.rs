//! The actor that takes some partitions of a source into rounds.

use std::collections::{HashMap, VecDeque};
use std::mem::take;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use mobula_actors::{Actor, Context, Fault};
use mobula_connectors::Rest;

use super::chain::{Chain, Summary};
use super::feed::{Feed, POLL_INTERVAL, Partitions};
use super::held::Held;
use super::intake::{self, Decoded, Lateness, Refused};
use super::letters::{Child, Notice, ReaderMsg};
use super::post::{Post, conclude};
use crate::archive;
use crate::batch::{Event, Events, PartitionId, Stamp};
use crate::destination::Encoded;
use crate::error::{Halt, Repair};
use crate::format::{Chunk, Progress, Round, Section};
use crate::status::SetAside;
use crate::steps::Refusal;
use crate::time::{Millis, NEVER};

/// After this long without a round, a reader looks for records ten times less often.
const DROWSY_AFTER: Duration = Duration::from_secs(1);

pub(super) struct StreamReader {
    chain: Chain,
    source: usize,
    name: String,
    /// It is opened when the checkpoint has been loaded.
    feed: Option<Feed>,
    partitions: Partitions,
    /// The partitions as the latest checkpoint has them.
    saved: Partitions,
    held: Held,
    /// The records that the checkpoint holds. They are decoded once the feed can say where a bad one is.
    restored: Vec<(PartitionId, Vec<Waiting>)>,
    /// The records of each round that may still be computed, for dead letters.
    passed: VecDeque<(u64, Vec<Events<Bytes>>)>,
    watermark: Millis,
    last_round: Instant,
    /// The time of reading ahead since then.
    busy: Duration,
}

/// The time at which a record is handled, its own time, its offset and its content.
type Waiting = (Millis, Millis, u64, Bytes);

impl Actor for StreamReader {
    type Args = (Arc<Post>, usize);
    type Msg = ReaderMsg;
    const IS_BOXED: bool = true;

    async fn start((post, number): Self::Args, _: &mut Context<Self>) -> Result<Self, Fault> {
        let (plan, unread) =
            (&post.plan.readers[number], Progress { position: None, reached: NEVER });
        Ok(Self {
            source: plan.source,
            name: post.graph.sources[plan.source].input.name(),
            feed: None,
            partitions: plan.partitions.iter().map(|id| (*id, unread.clone())).collect(),
            saved: Partitions::new(),
            held: Held::default(),
            restored: Vec::new(),
            passed: VecDeque::new(),
            watermark: post.plan.watermark,
            last_round: Instant::now(),
            busy: Duration::ZERO,
            chain: Chain::new(post, Child::Reader(number)),
        })
    }

    async fn handle(&mut self, message: ReaderMsg, ctx: &mut Context<Self>) -> Result<(), Fault> {
        let result = match message {
            ReaderMsg::Restore(section) => {
                self.restore(section);
                Ok(())
            }
            ReaderMsg::Open => self.open().await,
            ReaderMsg::Round(round, computed) => {
                self.passed.retain(|(number, _)| *number > computed);
                self.run(round).await
            }
            ReaderMsg::Describe(round, refused) => self.write_dead_letters(round, refused).await,
            // Its timer may fire once more after `Close`.
            ReaderMsg::ReadAhead if self.feed.is_none() => Ok(()),
            ReaderMsg::ReadAhead => match self.read_ahead(ctx).await {
                // Its rounds since the checkpoint could not be repeated.
                Err(halt @ Halt::Stuck { repair: Some(Repair::ResetSource(_)), .. }) => {
                    self.chain.post.notify(Notice::Exhausted(halt));
                    Ok(())
                }
                result => result,
            },
            ReaderMsg::Stored => self.confirm(),
            ReaderMsg::Close => {
                (self.feed, self.held) = (None, Held::default());
                Ok(())
            }
        };
        conclude(result, &self.chain.post, ctx)
    }
}

impl StreamReader {
    fn restore(&mut self, section: Section) {
        match section {
            Section::Partition(id, progress) => _ = self.partitions.insert(id, progress),
            Section::Held(id, records) => {
                let records =
                    records.into_iter().map(|(time, offset, value)| (time, time, offset, value));
                self.restored.push((id, records.collect()));
            }
            Section::HeldLate(id, records) => self.restored.push((id, records)),
            Section::Keys { .. } => {}
        }
    }

    async fn hold_again(&mut self, id: PartitionId, records: Vec<Waiting>) -> Result<(), Halt> {
        let Chain { post, scope, .. } = &mut self.chain;
        let event = |(time, own_time, offset, value)| {
            let mut stamp = Stamp::of_record(time, id, offset);
            if own_time != time {
                stamp.set_own_time(own_time);
            }
            Event { stamp, value }
        };
        let (records, mut bad) = (records.into_iter().map(event).collect(), Vec::new());
        let mut run =
            intake::decode(&post.graph.sources[self.source], id, records, &mut bad, scope).await?;
        // A late event has had its time changed.
        run.review(|stamp, record| {
            stamp.time = record.stamp.time;
            true
        });
        self.held.add(run);
        let bad = self.describe(id, bad);
        self.chain.bad.extend(bad);
        Ok(())
    }

    async fn open(&mut self) -> Result<(), Halt> {
        let Chain { post, scope, .. } = &mut self.chain;
        self.feed = Some(Feed::open(post, self.source, &self.partitions, scope).await?);
        for (id, records) in take(&mut self.restored) {
            self.hold_again(id, records).await?;
        }
        let Chain { post, me, .. } = &self.chain;
        post.notify(Notice::Opened(*me, vec![(self.name.clone(), self.held.holdings())]));
        Ok(())
    }

    async fn read_ahead(&mut self, ctx: &mut Context<Self>) -> Result<(), Halt> {
        let (feed, began) = (opened(&mut self.feed)?, Instant::now());
        let offers = feed.read_ahead(&self.partitions, &mut self.chain.scope).await?;
        self.busy += began.elapsed();
        if offers.iter().any(|offer| offer.chunk.is_some() && offer.rest == Rest::More) {
            // The mailbox has no bound, so this fails only if the reader is being stopped.
            let _ = ctx.me().cast(ReaderMsg::ReadAhead);
        } else if !feed.is_finished() {
            let factor = if self.last_round.elapsed() < DROWSY_AFTER { 1 } else { 10 };
            ctx.after(factor * POLL_INTERVAL, ReaderMsg::ReadAhead);
        }
        if !offers.is_empty() {
            self.chain.post.notify(Notice::Offers(offers));
        }
        Ok(())
    }

    async fn run(&mut self, Round { tick, chunks }: Round) -> Result<(), Halt> {
        self.last_round = Instant::now();
        let mut late = Events::new();
        for chunk in chunks {
            late.extend(self.admit(chunk).await?);
        }
        self.watermark = tick.watermark;
        let Chain { post, scope, released, .. } = &mut self.chain;
        if let Some(sink) = post.graph.late.as_ref().filter(|_| !late.is_empty()) {
            sink.run(Box::new(late), scope).await?;
        }
        let (events, records) = self.held.release(tick.until());
        *released = records.iter().map(|run| run.len() as u64).sum();
        if let Some(sink) = post.graph.archive {
            let archived_until = post.plan.rewound.map_or(NEVER, |it| it.from);
            let source = (post.graph.sources.len() > 1).then_some(&*self.name);
            let lines =
                records.iter().flatten().filter(|it| it.stamp.time > archived_until).map(|it| {
                    let value = Encoded(None, archive::line(&it.stamp, source, &it.value));
                    Event { stamp: it.stamp.clone(), value }
                });
            scope.outputs[sink] = Some(Box::new(lines.collect::<Events<_>>()));
        }
        self.passed.push_back((tick.number, records));
        match self.chain.post.graph.sources[self.source].side.clone() {
            Some(side) => self.chain.pass_through(&side.steps, side.stage, tick, events).await?,
            None => self.chain.pass_on(0, tick, events).await?,
        }
        let sections = tick.checkpoint.map_or_default(|_| self.save());
        let busy = take(&mut self.busy) + self.last_round.elapsed();
        self.chain
            .report(
                tick.number,
                Summary {
                    name: self.name.clone(),
                    holdings: Some(self.held.holdings()),
                    sections,
                    busy,
                },
            )
            .await
    }

    /// Gives the events that steps and stages have set aside in a round their records and positions.
    async fn write_dead_letters(&mut self, round: u64, refused: Vec<Refusal>) -> Result<(), Halt> {
        let passed = self.passed.iter().filter(|(number, _)| *number == round);
        let records = passed.flat_map(|(_, runs)| runs).flatten();
        let records: HashMap<_, _> =
            records.map(|it| ((it.stamp.partition(), it.stamp.offset), &it.value)).collect();
        for Refusal { stamp, reason, event } in refused {
            let value = match stamp.partition().zip(records.get(&(stamp.partition(), stamp.offset)))
            {
                Some((partition, record)) => self.set_aside(partition, &stamp, record, reason),
                None => SetAside {
                    source: String::new(),
                    position: stamp.to_string(),
                    reason,
                    record: event,
                },
            };
            self.chain.bad.push_back(Event { stamp, value });
        }
        let summary = Summary {
            name: self.name.clone(),
            holdings: None,
            sections: Vec::new(),
            busy: Duration::ZERO,
        };
        self.chain.report(round, summary).await
    }

    /// Adds the events of a chunk to those that wait, and returns the late ones that are diverted.
    async fn admit(&mut self, chunk: Chunk) -> Result<Events<SetAside>, Halt> {
        let Chain { post, scope, late, .. } = &mut self.chain;
        let (Decoded { mut run, mut bad, .. }, position) =
            opened(&mut self.feed)?.take(chunk, scope).await?;
        let progress = self.partitions.get_mut(&chunk.partition).ok_or_else(out_of_turn)?;
        progress.position = Some(position);
        let (timing, reached) = (&post.graph.sources[self.source].timing, &mut progress.reached);
        let mut lateness =
            Lateness { timing, watermark: self.watermark, reached, clock: chunk.clock };
        let (quiet_until, mut diverted) = (scope.quiet_until, Vec::new());
        // History before `then` is never new.
        let unread = post.plan.unread_from.as_ref().filter(|_| timing.span.end == Millis::MAX);
        let unread_from = unread.map_or(u64::MAX, |all| {
            all.iter().find(|(id, _)| *id == chunk.partition).map_or(0, |(_, offset)| *offset)
        });
        let early_start = post.plan.early_starts.iter().find(|(id, ..)| *id == chunk.partition);
        bad.retain(|(record, _)| early_start.is_none_or(|(_, end, _)| record.stamp.offset >= *end));
        run.review(|stamp, record| {
            if early_start.is_some_and(|(_, end, from)| stamp.offset < *end && stamp.time < *from) {
                return false;
            }
            let (time, mut missed_by) = (stamp.time, lateness.missed_by(stamp.time));
            // A quiet rewind must not hide what follows from a new record, which would have been late without it.
            if stamp.offset >= unread_from && time <= quiet_until {
                missed_by = missed_by.max(Some(quiet_until + 1));
            }
            let Some(watermark) = missed_by else { return true };
            if lateness.is_in_seconds(time) {
                bad.push((
                    record.clone(),
                    format!("its time {time} is in seconds, but the others are in milliseconds"),
                ));
                return false;
            }
            *late += 1;
            if post.graph.late.is_some() {
                let delay = (watermark - time).max(1);
                diverted.push((record.clone(), format!("it came {delay} ms too late")));
            }
            stamp.set_own_time(stamp.own_time());
            stamp.time = watermark;
            post.graph.late.is_none()
        });
        self.held.add(run);
        let bad = self.describe(chunk.partition, bad);
        self.chain.bad.extend(bad);
        Ok(self.describe(chunk.partition, diverted))
    }

    fn save(&mut self) -> Vec<Section> {
        if let Some(feed) = &self.feed {
            feed.skip_gaps(&mut self.partitions);
        }
        self.saved.clone_from(&self.partitions);
        self.saved.retain(|_, progress| progress.position.is_some());
        let partitions = self.saved.iter().map(|(id, it)| Section::Partition(*id, it.clone()));
        partitions.chain(self.held.save()).collect()
    }

    fn confirm(&mut self) -> Result<(), Halt> {
        let connection = &mut opened(&mut self.feed)?.connection;
        for (id, progress) in &self.saved {
            if let Some(position) = &progress.position {
                connection.processed(id.number.into(), position);
            }
        }
        Ok(())
    }

    fn describe(&self, partition: PartitionId, refused: Vec<Refused>) -> Events<SetAside> {
        let describe = |(Event { stamp, value }, reason): Refused| Event {
            value: self.set_aside(partition, &stamp, &value, reason),
            stamp,
        };
        refused.into_iter().map(describe).collect()
    }

    fn set_aside(
        &self,
        partition: PartitionId,
        stamp: &Stamp,
        record: &[u8],
        reason: String,
    ) -> SetAside {
        let position = match &self.feed {
            Some(feed) => feed.connection.locate(partition.number.into(), stamp.offset),
            None => stamp.to_string(),
        };
        SetAside { source: self.name.clone(), position, reason, record: SetAside::text_of(record) }
    }
}

fn opened(feed: &mut Option<Feed>) -> Result<&mut Feed, Halt> {
    feed.as_mut().ok_or_else(out_of_turn)
}

fn out_of_turn() -> Halt {
    Halt::Transient("a reader has received a message that does not fit its plan".into())
}
