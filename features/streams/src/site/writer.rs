//! The actor that delivers whole rounds to a sink.

use std::mem::take;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use mobula_actors::{Actor, Context, Fault};
use mobula_connectors::{Item, Output, Standing, Writer};

use super::letters::{Child, Notice, Parcel, WriterMsg};
use super::post::{Post, conclude};
use crate::batch::{Batch, Event, Place, Stamp, merged, typed, typed_mut};
use crate::destination::{Destination, Encoded, Naming, Pace, Receiver, Revisions};
use crate::error::{Halt, Repair};
use crate::format::Tick;
use crate::graph::Graph;
use crate::limits::ROUND_RECORDS;
use crate::steps::Remark;
use crate::time::{backoff, pause};

/// After so many failures, a function gets small batches.
const SEARCH_AFTER: u32 = 3;
const OVERLOOKED_REVISION: &str = "the function of a `call` sink has got a window again, revised by a late event, and has not looked at `Effect.revision`: do that or state `lateness` if it replaces the earlier result, and otherwise set `lateness` to 0";

pub(super) struct StreamWriter {
    post: Arc<Post>,
    sink: usize,
    connection: Option<Box<dyn Writer>>,
}

/// The sorted results of some rounds.
#[derive(Default)]
struct Load {
    /// A connector gets these items.
    items: Vec<Item>,
    standings: Vec<Standing>,
    stamps: Vec<Stamp>,
    /// Each round, with the index of its first item.
    rounds: Vec<(Tick, usize)>,
    /// A function gets these batches.
    batches: Vec<(Naming, Batch)>,
    /// The result for which the last attempt has failed, if one is to blame.
    refused: Option<Stamp>,
    /// The column of the sink's key in which that has null.
    null_key: Option<String>,
}

impl Actor for StreamWriter {
    type Args = (Arc<Post>, usize);
    type Msg = WriterMsg;
    const IS_BOXED: bool = true;

    async fn start((post, sink): Self::Args, _: &mut Context<Self>) -> Result<Self, Fault> {
        Ok(Self { post, sink, connection: None })
    }

    async fn handle(&mut self, message: WriterMsg, ctx: &mut Context<Self>) -> Result<(), Fault> {
        let (sink, began) = (self.sink, Instant::now());
        let notice = match message {
            WriterMsg::Open => self
                .deliver_busily(Vec::new())
                .await
                .map(|delivered| Notice::SinkOpened { sink, delivered }),
            WriterMsg::Deliver(rounds) => self
                .deliver_busily(rounds)
                .await
                .map(|_| Notice::Delivered { sink, busy: began.elapsed() }),
            WriterMsg::Close => {
                self.connection = None;
                return Ok(());
            }
        };
        conclude(notice.map(|notice| self.post.notify(notice)), &self.post, ctx)
    }
}

impl StreamWriter {
    /// Counts as a busy writer while it delivers.
    async fn deliver_busily(
        &mut self,
        rounds: Vec<(Tick, Vec<Parcel>)>,
    ) -> Result<Option<u64>, Halt> {
        self.post.busy_writers.fetch_add(1, Ordering::Relaxed);
        let delivered = self.deliver_in_pieces(rounds).await;
        self.post.busy_writers.fetch_sub(1, Ordering::Relaxed);
        delivered
    }

    /// Unpacks each spooled piece only when all results before its first have been written.
    async fn deliver_in_pieces(
        &mut self,
        rounds: Vec<(Tick, Vec<Parcel>)>,
    ) -> Result<Option<u64>, Halt> {
        let (graph, mut ready) = (self.post.graph.clone(), Vec::new());
        for (tick, mut parcels) in rounds {
            let mut spooled: Vec<_> = parcels.extract_if(.., |it| it.first().is_some()).collect();
            spooled.sort_by(|a, b| a.first().cmp(&b.first()));
            for piece in spooled {
                if let Some(mut rest) = unpacked(take(&mut parcels), &graph, self.sink)? {
                    let count = typed_mut::<Encoded>(&mut rest)
                        .partition_point(|it| Some(&it.stamp) < piece.first());
                    let before = vec![Parcel::Local(rest.take_first(count))];
                    ready.push((Tick { checkpoint: None, ..tick }, before));
                    self.deliver(take(&mut ready)).await?;
                    parcels.push(Parcel::Local(rest));
                }
                parcels.push(piece);
            }
            ready.push((tick, parcels));
        }
        self.deliver(ready).await
    }

    /// Tries until the sink has the rounds. Returns the round that it had when it was last opened.
    async fn deliver(&mut self, rounds: Vec<(Tick, Vec<Parcel>)>) -> Result<Option<u64>, Halt> {
        let graph = self.post.graph.clone();
        let sink = &graph.sinks[self.sink];
        let mut load = Load::of(rounds, self.sink, &self.post)?;
        let mut failures = 0;
        loop {
            let result = match sink {
                Destination::Connector(output) => self.write(&**output, &mut load).await,
                Destination::Function(function) => {
                    let pace = if failures < SEARCH_AFTER { Pace::Full } else { Pace::Searching };
                    let passed = load.pass_to(&**function, pace).await;
                    if matches!(passed, Ok(Revisions::Overlooked)) {
                        self.tell(Remark::Warns(OVERLOOKED_REVISION.into()));
                    }
                    passed.map(|_| None)
                }
            };
            let skippable = load.refused.take().map(|stamp| stamp.at(Place::Sink(self.sink)));
            match result.map_err(|fault| Halt::of(&sink.name(), &fault)) {
                // With an unfinished file, all rounds since the checkpoint are lost.
                Err(Halt::Transient(reason)) if !sink.waits_for_checkpoints() => {
                    self.tell(Remark::Waits(reason, skippable));
                }
                Err(Halt::Stuck { reason, .. }) => {
                    return Err(match (skippable, load.null_key) {
                        (Some(event), Some(column)) => Halt::Stuck {
                            reason: self.post.locate(&event, &reason),
                            repair: Some(Repair::SkipNullKeys { sink: sink.name(), column }),
                        },
                        (event, _) => Halt::Stuck { reason, repair: event.map(Repair::SkipEvent) },
                    });
                }
                result => {
                    if failures > 0 {
                        self.tell(Remark::Continues);
                    }
                    return result;
                }
            }
            pause(backoff(failures)).await;
            failures += 1;
        }
    }

    fn tell(&self, remark: Remark) {
        self.post.notify(Notice::Remark(Child::Writer(self.sink), remark));
    }

    async fn write(&mut self, output: &dyn Output, load: &mut Load) -> Result<Option<u64>, Fault> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => output.open(&self.post.plan.stream).await?,
        };
        let delivered = connection.delivered();
        let first_new = load.rounds.iter().find(|(tick, _)| Some(tick.number) > delivered);
        if let Some(((_, start), (last, _))) = first_new.zip(load.rounds.last()) {
            if *start < load.items.len()
                && let Err(fault) = connection
                    .write_changes(last.number, &load.items[*start..], &load.standings[*start..])
                    .await
            {
                load.refused =
                    connection.refused_item().and_then(|it| load.stamps.get(start + it).cloned());
                load.null_key = connection.null_key();
                return Err(fault);
            }
            if last.checkpoint.is_some() {
                connection.publish(last.number).await?;
            }
        }
        connection.take_warnings().into_iter().for_each(|text| self.tell(Remark::Warns(text)));
        self.connection = Some(connection);
        Ok(delivered)
    }
}

impl Load {
    fn of(rounds: Vec<(Tick, Vec<Parcel>)>, number: usize, post: &Post) -> Result<Self, Halt> {
        let (sink, plan) = (&post.graph.sinks[number], &post.plan);
        // The results of a stream that was created again must not be mistaken for repeats.
        let stream: Arc<str> = format!("{}/{:x}", plan.stream, plan.created_at).into();
        let mut load = Self::default();
        for (tick, parcels) in rounds {
            if sink.connector().is_none() && tick.number <= plan.called_until {
                continue;
            }
            load.rounds.push((tick, load.items.len()));
            let naming =
                if tick.number > plan.former_until { Naming::Present } else { Naming::Former };
            unpacked(parcels, &post.graph, number)?
                .into_iter()
                .for_each(|results| load.add(results, sink, naming(stream.clone())));
        }
        Ok(load)
    }

    fn add(&mut self, results: Batch, sink: &Destination, naming: Naming) {
        match (sink, self.batches.last_mut()) {
            (Destination::Connector(_), _) => {
                for Event { stamp, value: Encoded(key, value) } in typed(results) {
                    let standing = match stamp.origin() {
                        Some(origin) if origin.is_retraction() => Standing::Retraction,
                        Some(origin) if origin.is_declared() => Standing::Provisional,
                        _ => Standing::Final,
                    };
                    self.items.push(Item { time: stamp.own_time(), key, value });
                    self.standings.push(standing);
                    self.stamps.push(stamp);
                }
            }
            // A slow function gets several small rounds in one call.
            (_, Some((same, last)))
                if *same == naming && last.count() + results.count() <= ROUND_RECORDS as usize =>
            {
                last.extend_with(results)
            }
            _ => self.batches.push((naming, results)),
        }
    }

    async fn pass_to(&mut self, function: &dyn Receiver, pace: Pace) -> Result<Revisions, Fault> {
        let mut revisions = Revisions::Noticed;
        for (naming, batch) in &mut self.batches {
            match function.receive(naming.clone(), pace, batch).await {
                Ok(Revisions::Noticed) => {}
                Ok(Revisions::Overlooked) => revisions = Revisions::Overlooked,
                Err(fault) => {
                    let is_single = pace == Pace::Searching || fault.is_permanent();
                    self.refused = batch.first_stamp().filter(|_| is_single);
                    return Err(fault);
                }
            }
        }
        Ok(revisions)
    }
}

/// Returns the results in some parcels for the sink with this number, in their order.
fn unpacked(parcels: Vec<Parcel>, graph: &Graph, number: usize) -> Result<Option<Batch>, Halt> {
    let (sink, name) = (&graph.sinks[number], graph.sinks[number].name());
    let unpack = |parcel: Parcel| {
        parcel.unpack((&name, Place::Sink(number)), |bytes| sink.decode(bytes)).transpose()
    };
    Ok(merged(parcels.into_iter().filter_map(unpack).collect::<Result<_, _>>()?))
}
