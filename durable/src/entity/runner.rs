//! Runs an entity: handles a batch of messages, commits, and then releases the replies.

use std::collections::BTreeMap;
use std::marker::PhantomData;

use futures::future::BoxFuture;
use mobula_actors::{Fault, Protocol, Reply, wire};
use mobula_keyed::limits::VIEW_INTERVAL;
use mobula_keyed::sharding::{Event, Inbox};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::state::{Record, State};
use super::{Answer, Entity, Tx};
use crate::codec::{decode, encode};
use crate::error::catch_panic;
use crate::host::{Behaviour, stuck};
use crate::limits::{BATCH_MESSAGES_MAX, DELIVERY_ATTEMPTS, GROUP_BYTES, TRANSACTION_BYTES_MAX};
use crate::run::{Halt, Run, Stored};
use crate::sink;
use crate::status::Condition;
use crate::store::sql;
use crate::time::{Millis, backoff};

/// The index of [`Input::Message`].
pub(crate) const MESSAGE_VARIANT: u8 = 0;

/// What the host of an entity receives.
#[derive(Serialize, Deserialize)]
pub(crate) enum Input<M> {
    Message(M),
    /// Encoded messages with their offsets in a feed.
    Feed {
        feed: String,
        items: Vec<(u64, ByteBuf)>,
        reply: Reply<Result<(), (u64, String)>>,
    },
    Erase(Reply<()>),
}

impl<M: Protocol> Protocol for Input<M> {
    const NAME: &'static str = M::NAME;
}

pub(crate) struct Entities<E>(pub(crate) PhantomData<E>);

impl<E: Entity> Behaviour for Entities<E> {
    type Msg = Input<E::Msg>;

    fn serve<'a>(
        &'a self,
        run: &'a mut Run,
        inbox: &'a Inbox<Self::Msg>,
    ) -> BoxFuture<'a, Result<(), Halt>> {
        Box::pin(async move {
            let state = State::<E>::load(run).await?;
            run.set_condition(Condition::IDLE);
            run.flush().await;
            let next_due = run.had_messages.then_some(0);
            Active { run, state, batch: Batch::default(), next_due }.serve(inbox).await
        })
    }

    /// Even an entity that cannot be loaded can be erased.
    fn refuse<'a>(
        &'a self,
        run: &'a mut Run,
        inbox: &'a Inbox<Self::Msg>,
        _: &'a str,
    ) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            while let Some(input) = inbox.try_next() {
                match input {
                    Input::Erase(reply) => {
                        return run.erase().await.map_or((), |()| reply.send(()));
                    }
                    input => wire::discarding(stuck, || drop(input)),
                }
            }
        })
    }
}

struct Active<'a, E> {
    run: &'a mut Run,
    state: State<E>,
    batch: Batch,
    /// When to look at the stored messages again.
    next_due: Option<Millis>,
}

/// The handled messages that are not committed yet.
#[derive(Default)]
struct Batch {
    record: Record,
    answers: Vec<Answer>,
    cancelled_timers: Vec<String>,
    /// The number of effects for each kind of sink.
    emitted: BTreeMap<String, u64>,
    bytes: usize,
    must_commit: bool,
    erase: Option<Reply<()>>,
}

impl<E: Entity> Active<'_, E> {
    async fn serve(mut self, inbox: &Inbox<Input<E::Msg>>) -> Result<(), Halt> {
        let clock = self.run.runtime.clock;
        loop {
            let event = tokio::select! {
                biased;
                event = inbox.next() => event,
                () = clock.reach(self.next_due) => Event::Woken,
                () = tokio::time::sleep(E::IDLE), if self.next_due.is_none() => Event::Evicted,
            };
            let first = match event {
                Event::Message(input) => Some(input),
                Event::Woken => None,
                Event::Evicted => return Ok(()),
            };
            if first.is_none() || self.next_due.is_some_and(|due| due <= clock.now()) {
                Box::pin(self.handle_stored()).await?;
            }
            self.handle_waiting(first, inbox).await;
            for (sink, effects) in std::mem::take(&mut self.batch.emitted) {
                Box::pin(wait_for_room(self.run, &sink, effects, inbox)).await;
            }
            if let Some(reply) = self.commit().await? {
                return self.run.erase().await.map(|()| reply.send(()));
            }
        }
    }

    /// Stores the batch and sends its replies. Returns the request to erase the entity, if any.
    async fn commit(&mut self) -> Result<Option<Reply<()>>, Halt> {
        let Batch { record, answers, must_commit, erase, .. } = std::mem::take(&mut self.batch);
        if must_commit || !record.events.is_empty() || self.run.has_staged() {
            self.state.commit(self.run, &record).await?;
        }
        answers.into_iter().for_each(|answer| answer());
        tokio::task::coop::consume_budget().await;
        Ok(erase)
    }

    async fn handle_waiting(
        &mut self,
        mut first: Option<Input<E::Msg>>,
        inbox: &Inbox<Input<E::Msg>>,
    ) {
        for _ in 0..BATCH_MESSAGES_MAX {
            match first.take().or_else(|| inbox.try_next()) {
                Some(Input::Message(message)) => {
                    if let Err(fault) = self.handle(message).await {
                        tracing::warn!(target: "mobula::durable", kind = E::KIND, name = self.run.name.name, %fault, "a message failed and has no effect");
                    }
                }
                Some(Input::Feed { feed, items, reply }) => {
                    let result = self.handle_feed(&feed, items).await;
                    self.batch.answers.push(Box::new(move || reply.send(result)));
                }
                Some(Input::Erase(reply)) => self.batch.erase = Some(reply),
                None => return,
            }
            if self.batch.bytes >= GROUP_BYTES || self.batch.erase.is_some() {
                return;
            }
        }
    }

    async fn handle_feed(
        &mut self,
        feed: &str,
        items: Vec<(u64, ByteBuf)>,
    ) -> Result<(), (u64, String)> {
        for (offset, message) in items {
            if self.state.offsets.get(feed).is_some_and(|handled| *handled >= offset) {
                continue;
            }
            let message = decode(&message).map_err(|error| (offset, error.to_string()))?;
            self.handle(message).await.map_err(|fault| (offset, fault.to_string()))?;
            self.state.offsets.insert(feed.to_owned(), offset);
            self.batch.record.offsets.insert(feed.to_owned(), offset);
            self.batch.must_commit = true;
        }
        Ok(())
    }

    async fn handle_stored(&mut self) -> Result<(), Halt> {
        let messages = self.run.messages().await?;
        self.next_due = (messages.len() == BATCH_MESSAGES_MAX).then_some(0);
        for message in messages {
            if message.due_at > self.run.runtime.clock.now() || self.batch.bytes >= GROUP_BYTES {
                self.next_due = Some(message.due_at);
                break;
            }
            if !self.batch.cancelled_timers.contains(&message.timer) {
                match self.deliver(&message).await {
                    Ok(()) => self.run.consume(&message),
                    Err(fault) => self.run.set_aside(&message, &fault.to_string()),
                }
            }
        }
        Ok(())
    }

    async fn deliver(&mut self, message: &Stored) -> Result<(), Fault> {
        for retry in 0..DELIVERY_ATTEMPTS - 1 {
            if self.handle(self.run.open(message)?).await.is_ok() {
                return Ok(());
            }
            tokio::time::sleep(backoff(retry)).await;
        }
        self.handle(self.run.open(message)?).await
    }

    async fn handle(&mut self, message: E::Msg) -> Result<(), Fault> {
        let mut tx = Tx::new(self.run.name.clone(), self.run.runtime.clock);
        catch_panic(self.state.entity.handle(message, &mut tx)).await.map_err(Fault::new)??;
        let encoded = tx.events.iter().map(encode).collect::<Result<Vec<_>, _>>()?;
        let sent = tx.messages.iter().map(|message| message.content.len());
        let bytes: usize = encoded.iter().map(|event| event.len()).chain(sent).sum();
        if bytes > TRANSACTION_BYTES_MAX {
            return Err(Fault::new(format!(
                "the handler stores {bytes} bytes; the limit is {TRANSACTION_BYTES_MAX}"
            )));
        }
        // Applying the decoded events gives the same state now as after a restart.
        tx.events = encoded.iter().map(|event| decode(event)).collect::<Result<_, _>>()?;
        self.batch.bytes += bytes;
        self.batch.record.events.extend(encoded);
        self.accept(tx);
        Ok(())
    }

    fn accept(&mut self, tx: Tx<E>) {
        tx.events.into_iter().for_each(|event| self.state.entity.apply(event));
        for timer in tx.cancelled_timers {
            self.run.stage(sql!(
                "DELETE FROM mobula_message WHERE kind = $1 AND name = $2 AND timer = $3",
                E::KIND,
                &*tx.me.name,
                &*timer
            ));
            self.batch.cancelled_timers.push(timer);
        }
        for message in tx.messages {
            if message.to.kind.starts_with(sink::KIND_PREFIX) {
                *self.batch.emitted.entry(message.to.kind.clone()).or_default() += 1;
            }
            self.run.send(message);
        }
        self.batch.answers.extend(tx.answers);
        self.batch.must_commit |= tx.must_commit;
    }
}

/// An entity that has to move commits its last batch regardless.
async fn wait_for_room<M>(run: &Run, sink: &str, effects: u64, inbox: &Inbox<M>) {
    let evicted = async {
        while !inbox.is_evicted() {
            tokio::time::sleep(4 * VIEW_INTERVAL).await;
        }
    };
    tokio::select! {
        biased;
        () = run.runtime.backlogs.admit(&run.runtime.committer, sink, effects) => {}
        () = evicted => {}
    }
}
