//! The open batch of an entity: what its handlers have done since the last commit.

use std::collections::BTreeMap;

use mobula_actors::wire::detached;
use mobula_actors::{Fault, Reply};
use serde_bytes::ByteBuf;

use super::answers::Answers;
use super::state::{Record, State};
use super::{Answer, Entity, Tx};
use crate::codec::{decode, encode};
use crate::error::catch_panic;
use crate::limits::{TRANSACTION_BYTES_MAX, VALUE_BYTES_MAX};
use crate::run::{Halt, Run};
use crate::sink;
use crate::store::sql;

/// The result of handling one message. The outer error ends the run, whereas the inner one fails only
/// this message. The value is the encoded answer to a [`Request`](super::input::Request), if there is one.
pub(super) type Handled = Result<Result<Option<ByteBuf>, Fault>, Halt>;

/// The handled messages that are not committed yet.
#[derive(Default)]
pub(super) struct Batch {
    pub(super) record: Record,
    /// The replies, which wait for the commit (DE-1).
    pub(super) answers: Vec<Answer>,
    pub(super) stored_answers: Answers,
    pub(super) cancelled_timers: Vec<String>,
    /// The number of effects for each kind of sink.
    pub(super) emitted: BTreeMap<String, u64>,
    /// The size of the events, messages and answers. The batch is full at [`GROUP_BYTES`](crate::limits::GROUP_BYTES).
    pub(super) bytes: usize,
    /// Whether to commit even without events, which proves that the run is not fenced.
    pub(super) must_commit: bool,
    /// Whether it has a message other than a timer.
    has_sent: bool,
    pub(super) erase: Option<Reply<()>>,
}

/// What a handler that has succeeded wants to store.
struct HandlerOutput<E: Entity> {
    tx: Tx<E>,
    encoded_events: Vec<ByteBuf>,
    /// The size of the events and the outgoing messages.
    bytes: usize,
}

impl Batch {
    /// Runs the handler, applies its events, and adds its effects to the batch if all went well
    /// (DE-2).
    pub(super) async fn handle<E: Entity>(
        &mut self,
        run: &mut Run,
        state: &mut State<E>,
        message: E::Msg,
        pending: Option<detached::Answer>,
        is_of_step: bool,
    ) -> Handled {
        let HandlerOutput { mut tx, encoded_events, bytes } =
            match self.run_handler(run, &state.entity, message, is_of_step).await {
                Ok(handled) => handled,
                Err(fault) => return Ok(Err(fault)),
            };
        let answer = match pending.map_or(Ok(None), take_answer) {
            Ok(answer) => answer,
            Err(fault) => return Ok(Err(fault)),
        };
        let entity = &mut state.entity;
        let decoded = std::mem::take(&mut tx.events);
        let apply = async { decoded.into_iter().for_each(|event| entity.apply(event)) };
        if let Err(panic) = catch_panic(apply).await {
            // The state may be half changed, so it is rebuilt from the journal and this batch.
            *state = Box::pin(State::load_with(run, &self.record)).await?;
            return Ok(Err(Fault::permanent(format!("`apply` {panic}"))));
        }
        self.bytes += bytes + answer.as_ref().map_or(0, |answer| answer.len());
        self.record.events.extend(encoded_events);
        self.accept(run, tx);
        Ok(Ok(answer))
    }

    /// Runs the handler and checks that its transaction can be stored. The batch does not change yet.
    async fn run_handler<E: Entity>(
        &mut self,
        run: &mut Run,
        entity: &E,
        message: E::Msg,
        is_of_step: bool,
    ) -> Result<HandlerOutput<E>, Fault> {
        let mut tx = Tx::new(run.name.clone(), &run.runtime);
        tx.is_for_step = is_of_step;
        tx.follows_unsaved_message = self.has_sent;
        catch_panic(entity.handle(message, &mut tx)).await.map_err(Fault::new)??;
        let encoded = tx.events.iter().map(encode).collect::<Result<Vec<_>, _>>()?;
        let sent = tx.messages.iter().map(|message| message.content.len());
        let bytes: usize = encoded.iter().map(|event| event.len()).chain(sent).sum();
        if bytes > TRANSACTION_BYTES_MAX {
            return Err(Fault::new(format!(
                "the handler stores {bytes} bytes; the limit is {TRANSACTION_BYTES_MAX}"
            )));
        }
        for effect in
            tx.messages.iter().filter(|message| message.to.kind.starts_with(sink::KIND_PREFIX))
        {
            if !run.runtime.sinks.has(&effect.to.name) {
                Box::pin(run.runtime.check_sink(&effect.to.name)).await?;
            }
        }
        // Applying the decoded events gives the same state now as after a restart.
        tx.events = encoded.iter().map(|event| decode(event)).collect::<Result<_, _>>()?;
        Ok(HandlerOutput { tx, encoded_events: encoded, bytes })
    }

    /// Adds the timers, messages and replies of a transaction to the batch.
    fn accept<E: Entity>(&mut self, run: &mut Run, tx: Tx<E>) {
        for timer in tx.cancelled_timers {
            run.stage(sql!(
                "DELETE FROM mobula_message WHERE kind = $1 AND name = $2 AND timer = $3",
                &*tx.me.kind,
                &*tx.me.name,
                &*timer
            ));
            self.cancelled_timers.push(timer);
        }
        for message in tx.messages {
            if message.to.kind.starts_with(sink::KIND_PREFIX) {
                *self.emitted.entry(message.to.kind.clone()).or_default() += 1;
            }
            self.has_sent |= message.timer.is_empty();
            run.send(message);
        }
        self.answers.extend(tx.answers);
        self.must_commit |= tx.must_commit;
    }
}

fn take_answer(mut pending: detached::Answer) -> Result<Option<ByteBuf>, Fault> {
    match pending.take().transpose().map_err(Fault::new)? {
        Some(answer) if answer.len() > VALUE_BYTES_MAX => Err(Fault::new(format!(
            "its answer has {} bytes; the limit is {VALUE_BYTES_MAX}",
            answer.len()
        ))),
        answer => Ok(answer.map(ByteBuf::from)),
    }
}
