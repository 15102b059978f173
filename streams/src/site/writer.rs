//! The actor that delivers whole rounds to a sink.

use std::sync::Arc;
use std::time::Instant;

use mobula_actors::{Actor, Context, Fault};
use mobula_connectors::{Item, Writer};
use tokio::time::sleep;

use super::letters::{Child, Notice, WriterMsg};
use super::post::{Post, conclude};
use crate::error::Halt;
use crate::format::Tick;
use crate::steps::Encoded;
use crate::time::backoff;

pub(super) struct StreamWriter {
    post: Arc<Post>,
    sink: usize,
    connection: Option<Box<dyn Writer>>,
}

/// Sorted items, and the index at which each round begins.
#[derive(Default)]
struct Load {
    items: Vec<Item>,
    rounds: Vec<(Tick, usize)>,
}

impl Actor for StreamWriter {
    type Args = (Arc<Post>, usize);
    type Msg = WriterMsg;

    async fn start((post, sink): Self::Args, _: &mut Context<Self>) -> Result<Self, Fault> {
        Ok(Self { post, sink, connection: None })
    }

    async fn handle(&mut self, message: WriterMsg, ctx: &mut Context<Self>) -> Result<(), Fault> {
        let (sink, began) = (self.sink, Instant::now());
        let notice = match message {
            WriterMsg::Open => self
                .deliver(&Load::default())
                .await
                .map(|delivered| Notice::SinkOpened { sink, delivered }),
            WriterMsg::Deliver(rounds) => self
                .deliver(&Load::of(rounds))
                .await
                .map(|_| Notice::Delivered { sink, busy: began.elapsed() }),
        };
        conclude(notice.map(|notice| self.post.notify(notice)), &self.post, ctx)
    }
}

impl StreamWriter {
    /// Tries until the sink has the load. Returns the round that it had when it was last opened.
    async fn deliver(&mut self, load: &Load) -> Result<Option<u64>, Halt> {
        let (me, mut failures) = (Child::Writer(self.sink), 0);
        loop {
            let result = self.try_to_deliver(load).await;
            let sink = &self.post.graph.sinks[self.sink];
            match result.map_err(|fault| Halt::of(&sink.name(), &fault)) {
                // With an unfinished file, all rounds since the checkpoint are lost.
                Err(Halt::Passing(reason)) if !sink.waits_for_checkpoints() => {
                    self.post.notify(Notice::Waits(me, Some(reason)));
                }
                result => {
                    if failures > 0 {
                        self.post.notify(Notice::Waits(me, None));
                    }
                    return result;
                }
            }
            sleep(backoff(failures)).await;
            failures += 1;
        }
    }

    async fn try_to_deliver(&mut self, load: &Load) -> Result<Option<u64>, Fault> {
        let (sink, plan) = (&self.post.graph.sinks[self.sink], &self.post.plan);
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None if sink.keeps_progress() => sink.open(&plan.stream).await?,
            // Its receiver must not take the results of a stream that was created again for repeats.
            None => sink.open(&format!("{}/{:x}", plan.stream, plan.created_at)).await?,
        };
        let delivered = connection.delivered();
        let first_new = load.rounds.iter().find(|(tick, _)| Some(tick.number) > delivered);
        if let Some(((_, start), (last, _))) = first_new.zip(load.rounds.last()) {
            if *start < load.items.len() {
                connection.write(last.number, &load.items[*start..]).await?;
            }
            if last.checkpoint.is_some() {
                connection.publish(last.number).await?;
            }
        }
        self.connection = Some(connection);
        Ok(delivered)
    }
}

impl Load {
    fn of(rounds: Vec<(Tick, Vec<Encoded>)>) -> Self {
        let mut load = Self::default();
        for (tick, mut results) in rounds {
            results.sort_by(|a, b| a.stamp.cmp(&b.stamp));
            load.rounds.push((tick, load.items.len()));
            let item = |Encoded { stamp, key, value }| Item { time: stamp.time, key, value };
            load.items.extend(results.into_iter().map(item));
        }
        load
    }
}
