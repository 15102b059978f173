//! The actor that runs some shards of every keyed stage.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

use mobula_actors::{Actor, Context, Fault};

use super::chain::{Chain, Summary};
use super::letters::{Child, Notice, Parcel, SAVING, WorkerMsg};
use super::post::{Post, conclude};
use crate::batch::{self, Batch, Place};
use crate::error::{Halt, StreamError};
use crate::format::{Section, Tick};
use crate::steps::Stage;
use crate::time::Millis;

pub(super) struct StreamWorker {
    chain: Chain,
    shares: Vec<Share>,
}

struct Share {
    kind: String,
    stage: Box<dyn Stage>,
    watermark: Millis,
    /// What the senders have sent so far, by round. Each keeps its order, so rounds are complete in order.
    inbox: HashMap<u64, Vec<Option<Batch>>>,
}

impl Actor for StreamWorker {
    type Args = (Arc<Post>, usize);
    type Msg = WorkerMsg;
    const IS_BOXED: bool = true;

    async fn start((post, number): Self::Args, _: &mut Context<Self>) -> Result<Self, Fault> {
        let shares = post.graph.stages.iter().enumerate().map(|(number, stage)| Share {
            kind: stage.kind().to_owned(),
            stage: stage.start(number, post.graph.lateness_of(number)),
            watermark: post.plan.watermark,
            inbox: HashMap::new(),
        });
        Ok(Self { shares: shares.collect(), chain: Chain::new(post, Child::Worker(number)) })
    }

    async fn handle(&mut self, message: WorkerMsg, ctx: &mut Context<Self>) -> Result<(), Fault> {
        if self.chain.scope.needs_log {
            return Ok(());
        }
        let taken = self.take(message).await;
        if self.chain.scope.needs_log {
            // A halt would also end the deliveries that are under way (UN-3).
            self.chain.post.notify(Notice::NeedsLog);
            return Ok(());
        }
        conclude(taken, &self.chain.post, ctx)
    }
}

impl StreamWorker {
    async fn take(&mut self, message: WorkerMsg) -> Result<(), Halt> {
        match message {
            WorkerMsg::Restore { stage, keys } => {
                self.shares[stage].stage.restore(&keys.read().map_err(Halt::Transient)?)?;
            }
            WorkerMsg::Open(gaps) => {
                self.chain.scope.gaps = gaps;
                for share in &mut self.shares {
                    share.stage.open(&mut self.chain.scope).await?;
                }
                let holdings = self.shares.iter().map(|it| (it.kind.clone(), it.stage.holdings()));
                self.chain.post.notify(Notice::Opened(self.chain.me, holdings.collect()));
            }
            WorkerMsg::Events { stage, tick, events } => {
                if let Some(batches) = self.collect(stage, tick, events)? {
                    self.run(stage, tick, batches).await?;
                }
            }
            WorkerMsg::Read { id, stage, key, form, now } => {
                let share = &mut self.shares[stage];
                let (now, watch) = (now.max(share.watermark), self.chain.scope.watch.clone());
                let _watched = watch.begin_read(id, &key);
                let answer = match share.stage.read(&key, form, now, &mut self.chain.scope).await {
                    Ok(found) => Ok(found.map(|bytes| (now, bytes))),
                    Err(halt @ Halt::Transient(_)) => return Err(halt),
                    Err(halt) => Err(StreamError::Stuck(format!(
                        "{key:?} cannot be read: {}",
                        halt.reason()
                    ))),
                };
                self.chain.post.notify(Notice::Read { id, answer });
            }
        }
        Ok(())
    }

    /// Returns the batches of a round once all its senders have sent theirs.
    fn collect(
        &mut self,
        stage: usize,
        tick: Tick,
        events: Parcel,
    ) -> Result<Option<Vec<Batch>>, Halt> {
        let (Post { graph, plan, .. }, Share { kind, inbox, .. }) =
            (&*self.chain.post, &mut self.shares[stage]);
        let received = inbox.entry(tick.number).or_default();
        received
            .push(events.unpack((kind, Place::Step), |bytes| graph.stages[stage].decode(bytes))?);
        let readers =
            plan.readers.iter().filter(|it| graph.sources[it.source].first_stage() == stage);
        let senders = readers.count() + if stage == 0 { 0 } else { plan.workers.len() };
        if received.len() < senders {
            return Ok(None);
        }
        Ok(inbox.remove(&tick.number).map(|batches| batches.into_iter().flatten().collect()))
    }

    async fn run(&mut self, number: usize, tick: Tick, batches: Vec<Batch>) -> Result<(), Halt> {
        let (Share { kind, stage, watermark, .. }, began) =
            (&mut self.shares[number], Instant::now());
        let events = batch::merged(batches);
        self.chain.scope.begin_step(events.as_ref());
        let mut outputs = stage.run(events, tick, &mut self.chain.scope).await?;
        while stage.has_paused() {
            self.chain.pass_on(number + 1, tick, Some(outputs)).await?;
            self.chain.pack_outputs(true)?;
            self.chain.scope.tallies.begin_piece();
            self.chain.scope.begin_step(None);
            outputs = stage.run(None, tick, &mut self.chain.scope).await?;
        }
        *watermark = tick.watermark;
        self.chain.pass_on(number + 1, tick, Some(outputs)).await?;
        let mut sections = Vec::new();
        if let Some(whole) = tick.checkpoint {
            let began = Instant::now();
            let saved = stage.save(whole, tick.watermark, &mut self.chain.scope).await?;
            sections.extend(saved.into_iter().map(|(shard, keys)| Section::Keys {
                kind: kind.clone(),
                shard,
                keys,
            }));
            self.chain.busy.push((SAVING.into(), began.elapsed()));
        }
        let summary = Summary {
            name: kind.clone(),
            holdings: Some(stage.holdings()),
            sections,
            busy: began.elapsed(),
        };
        self.chain.report(tick.number, summary).await
    }
}
