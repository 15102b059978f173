//! Runs an entity: handles a batch of messages, commits, and then releases the replies.
//!
//! Messages come from two places. The messages in the inbox were sent directly and exist only in memory.
//! *Stored* messages are rows of the journal, such as timers and what other entities have sent.
//! They are deleted in the commit that stores their effects.
//!
//! Invariants:
//! - **DE-1** The replies of a batch are released only after its events have been committed.
//! - **DE-2** A message whose handler fails, or whose events make `apply` panic, leaves no event,
//!   no outgoing message and no change of the state. The rest of its batch is not affected.
//! - **DE-3** No stored message overtakes one that waits for a retry.
//! - **DE-4** An item of a feed takes effect once, because its offset is committed with its events.
//! - **DE-5** After the hosts have changed or an operator has erased an actor, a read waits for a proof that the run
//!   is not fenced. The entity may be gone or have another node, and a run that only reads would never notice.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::BoxFuture;
use mobula_actors::wire::{self, detached};
use mobula_actors::{CallError, Fault, Lost, Reply, Why};
use mobula_keyed::limits::VIEW_INTERVAL;
use mobula_keyed::sharding::{Event, Inbox};
use serde_bytes::ByteBuf;

use super::Entity;
use super::batch::{Batch, Handled};
use super::events::Followers;
use super::input::{EntityError, Input, Request};
use super::retries::Retries;
use super::state::State;
use crate::codec::decode;
use crate::error::{JournalError, storable};
use crate::host::{Behaviour, stuck};
use crate::journal::ONE_MORE_ATTEMPT;
use crate::limits::{BATCH_MESSAGES_MAX, GROUP_BYTES};
use crate::run::{Halt, Records, Run, Stored};
use crate::status::Condition;
use crate::time::Millis;

/// Says why the code could not handle an entity or its stored messages, although they have been decoded.
pub(crate) type Verify<E> =
    fn(Records<'_>, E, Vec<<E as Entity>::Msg>) -> BoxFuture<'_, Option<String>>;

pub(crate) struct Entities<E: Entity>(Verify<E>);

impl<E: Entity> Entities<E> {
    pub(crate) fn new() -> Self {
        Self::checked_by(|_, _, _| Box::pin(async { None }))
    }

    pub(crate) fn checked_by(verify: Verify<E>) -> Self {
        Self(verify)
    }
}

impl<E: Entity> Behaviour for Entities<E> {
    type Msg = Input<E::Msg>;

    const IS_ENTITY: bool = true;

    fn serve<'a>(
        &'a self,
        run: &'a mut Run,
        inbox: &'a Inbox<Self::Msg>,
    ) -> BoxFuture<'a, Result<(), Halt>> {
        Box::pin(async move {
            let doubts = run.runtime.doubts.load(Ordering::Relaxed);
            let state = State::<E>::load(run.records()).await?;
            run.set_condition(Condition::IDLE);
            run.flush().await;
            // A time of 0 has always passed, so the stored messages are read at once.
            let next_due = run.had_messages.then_some(0);
            let entity = ActiveEntity {
                doubts,
                run,
                state,
                batch: Batch::default(),
                next_due,
                retries: Retries::default(),
                followers: Followers::default(),
            };
            entity.serve(inbox).await
        })
    }

    fn verify<'a>(
        &'a self,
        records: Records<'a>,
        messages: Vec<Vec<u8>>,
    ) -> BoxFuture<'a, Option<String>> {
        Box::pin(async move {
            let state = match State::<E>::load(records).await {
                Ok(state) => state,
                Err(Halt::Stuck(reason)) => return reason.lines().next().map(str::to_owned),
                // It has changed while it was read.
                Err(_) => return None,
            };
            match messages.iter().map(|message| decode(message)).collect() {
                Ok(messages) => self.0(records, state.entity, messages).await,
                Err(error) => Some(format!("a stored message or timer is {error}")),
            }
        })
    }

    #[cfg(feature = "test-util")]
    fn stored_state<'a>(&self, records: Records<'a>) -> BoxFuture<'a, Option<Vec<u8>>> {
        Box::pin(async move {
            crate::codec::encode_unbounded(&State::<E>::load(records).await.ok()?.entity).ok()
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
                        // If the run is fenced, the reply is dropped, which the caller sees as an error.
                        if run.erase().await.is_ok() {
                            reply.send(());
                        }
                        return;
                    }
                    input => wire::discarding(stuck, || drop(input)),
                }
            }
        })
    }
}

/// An entity that has been loaded from the journal.
struct ActiveEntity<'a, E> {
    run: &'a mut Run,
    state: State<E>,
    batch: Batch,
    /// When to look at the stored messages again.
    next_due: Option<Millis>,
    retries: Retries,
    followers: Followers,
    /// The doubts of the node before the last commit or check of the fence.
    doubts: u64,
}

impl<E: Entity> ActiveEntity<'_, E> {
    async fn serve(mut self, inbox: &Inbox<Input<E::Msg>>) -> Result<(), Halt> {
        let clock = self.run.runtime.clock;
        let scan_interval = self.run.runtime.scan_interval;
        loop {
            let idle_timeout = E::IDLE.max(self.followers.idle_timeout());
            let event = tokio::select! {
                biased;
                event = inbox.next() => event,
                () = clock.reach(self.next_due, scan_interval) => Event::Woken,
                () = tokio::time::sleep(idle_timeout), if self.next_due.is_none() => Event::Evicted,
            };
            let first = match event {
                Event::Message(input) => Some(input),
                Event::Woken => None,
                Event::Evicted => return Ok(()),
            };
            // The `select!` prefers the inbox, so a busy inbox would starve the stored messages
            // without the second condition.
            if first.is_none() || self.next_due.is_some_and(|due| due <= clock.now()) {
                Box::pin(self.handle_stored()).await?;
            }
            self.handle_waiting(first, inbox).await?;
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
        let Batch { mut record, answers, must_commit, erase, .. } = std::mem::take(&mut self.batch);
        let doubts = self.run.runtime.doubts.load(Ordering::Relaxed);
        let needs_proof = std::mem::replace(&mut self.doubts, doubts) != doubts;
        if must_commit || !record.events.is_empty() || self.run.has_staged() {
            if !record.events.is_empty() {
                self.run.notify_projections();
            }
            self.state.commit(self.run, &mut record).await?;
            self.followers.publish(self.run.sequence, record.events);
        } else if needs_proof {
            // DE-5.
            Box::pin(self.run.check()).await?;
        }
        answers.into_iter().for_each(|answer| answer());
        // A batch that only reads may not have waited for anything, and other tasks need their
        // turn.
        tokio::task::coop::consume_budget().await;
        Ok(erase)
    }

    /// Handles `first` and further messages of the inbox, until that is empty or the batch is full.
    async fn handle_waiting(
        &mut self,
        mut first: Option<Input<E::Msg>>,
        inbox: &Inbox<Input<E::Msg>>,
    ) -> Result<(), Halt> {
        for _ in 0..BATCH_MESSAGES_MAX {
            match first.take().or_else(|| inbox.try_next()) {
                Some(Input::Message(message)) => {
                    if let Err(fault) =
                        self.batch.handle(self.run, &mut self.state, message, None, false).await?
                    {
                        self.log_failure(&fault);
                    }
                }
                Some(Input::Feed { feed, items, reply }) => {
                    let result = self.handle_feed(&feed, items).await?;
                    self.batch.answers.push(Box::new(move || reply.send(result)));
                }
                Some(Input::Erase(reply)) => self.batch.erase = Some(reply),
                Some(Input::Request(request, reply)) => {
                    let result = Box::pin(self.handle_request(request)).await?;
                    self.batch.answers.push(Box::new(move || reply.send(result)));
                }
                Some(Input::Events(after, reply)) => {
                    Box::pin(self.followers.add(self.run, after, reply)).await?;
                }
                None => break,
            }
            if self.batch.bytes >= GROUP_BYTES || self.batch.erase.is_some() {
                break;
            }
        }
        Ok(())
    }

    /// Handles an encoded message. If its idempotency key is known, returns the stored answer
    /// instead.
    async fn handle_request(
        &mut self,
        Request { message, id, is_of_step }: Request,
    ) -> Result<Result<ByteBuf, EntityError>, Halt> {
        let unanswered = CallError::Unknown(Lost::Dropped).into();
        if let Some(id) = &id {
            match self.batch.stored_answers.find(self.run, &id.key).await {
                Ok(None) => {}
                Ok(Some(stored)) if stored.is_for(id) => {
                    return Ok(stored.answer.ok_or(unanswered));
                }
                // The key was used for a different message.
                Ok(Some(_)) => return Ok(Err(EntityError::KeyReused)),
                Err(error) => {
                    return Ok(
                        Err(CallError::Unknown(Lost::Undecodable(error.to_string())).into()),
                    );
                }
            }
        }
        let answer = match detached::receive(|| decode(&message)) {
            (Ok(message), pending) => match self
                .batch
                .handle(self.run, &mut self.state, message, pending, is_of_step)
                .await?
            {
                Ok(answer) => answer,
                Err(fault) => {
                    // For a step, Python's record of the exception follows the text.
                    let fault = fault.to_string();
                    let end = fault.find('\0').filter(|_| is_of_step).unwrap_or(fault.len());
                    let (text, record) = fault.split_at(end);
                    self.log_failure(&Fault::new(text));
                    return Ok(Err(EntityError::Failed(storable(text) + record)));
                }
            },
            (Err(error), _) => {
                let why = Why::Incompatible(format!("for its receiver, the message is {error}"));
                return Ok(Err(CallError::Rejected(why).into()));
            }
        };
        if let Some(id) = id {
            let keep = if is_of_step { Duration::MAX } else { E::KEEP_ANSWERS };
            self.batch.stored_answers.stage(self.run, id, answer.clone(), keep)?;
        }
        Ok(answer.ok_or(unanswered))
    }

    fn log_failure(&self, fault: &Fault) {
        tracing::warn!(target: "mobula::durable", kind = self.run.name.kind, name = self.run.name.name, %fault, "a message failed and has no effect");
    }

    /// Handles the items that are new (DE-4). Stops at an item that fails, and returns its offset and
    /// fault.
    async fn handle_feed(
        &mut self,
        feed: &str,
        items: Vec<(u64, ByteBuf)>,
    ) -> Result<Result<(), (u64, String)>, Halt> {
        // A commit is needed even if all items are skipped. After a failover of the database, the
        // offsets in memory may be ahead of the journal, and only a commit finds that out.
        self.batch.must_commit = true;
        for (offset, message) in items {
            if self.state.offsets.get(feed).is_some_and(|handled| *handled >= offset) {
                continue;
            }
            if let Err(fault) = self.handle_decoded(decode(&message)).await? {
                return Ok(Err((offset, fault.to_string())));
            }
            self.state.offsets.insert(feed.to_owned(), offset);
            self.batch.record.offsets.insert(feed.to_owned(), offset);
        }
        Ok(Ok(()))
    }

    /// Handles the stored messages in their order, up to one that has to be retried.
    async fn handle_stored(&mut self) -> Result<(), Halt> {
        let messages = self.run.messages().await?;
        // A full page means that more messages may be due.
        self.next_due = (messages.len() == BATCH_MESSAGES_MAX).then_some(0);
        for message in messages {
            // An earlier message of this batch has cancelled the timer, but its row is not deleted
            // yet.
            if self.batch.cancelled_timers.contains(&message.timer) {
                continue;
            }
            let mut retry_at = self.retries.next_at(message.id);
            let due_at = retry_at.unwrap_or(message.due_at);
            if due_at <= self.run.runtime.clock.now() && self.batch.bytes < GROUP_BYTES {
                retry_at = self.deliver_stored(&message).await?;
                if retry_at.is_none() {
                    continue;
                }
            }
            self.next_due = Some(retry_at.unwrap_or(due_at));
            // The entity stays listed as failing, and the later messages wait (DE-3).
            if retry_at.is_some() {
                return Ok(());
            }
            break;
        }
        self.run.set_condition(Condition::IDLE);
        Ok(())
    }

    /// Handles one stored message. Returns the time of the next attempt if it needs one.
    async fn deliver_stored(&mut self, message: &Stored) -> Result<Option<Millis>, Halt> {
        let Err(fault) = self.handle_decoded(self.run.open(message)).await? else {
            self.run.consume(message);
            return Ok(None);
        };
        let is_first_failure = self.retries.next_at(message.id).is_none();
        let may_retry = !fault.is_permanent() && message.due_at != ONE_MORE_ATTEMPT;
        let now = self.run.runtime.clock.now();
        let retry_at =
            if may_retry { self.retries.failed(message.id, now, E::RETRY_FOR) } else { None };
        match retry_at {
            Some(_) if is_first_failure => self.run.mark_failing(message, &fault.to_string()),
            Some(_) => {}
            None => self.run.set_aside(message, &fault.to_string()),
        }
        Ok(retry_at)
    }

    async fn handle_decoded(&mut self, message: Result<E::Msg, JournalError>) -> Handled {
        match message {
            Ok(message) => self.batch.handle(self.run, &mut self.state, message, None, false).await,
            Err(error) => Ok(Err(error.into())),
        }
    }
}

/// Waits until the backlog of a sink has room for `effects`. An evicted entity stops waiting, so that
/// a slow sink cannot keep it from committing its last batch and moving.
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
