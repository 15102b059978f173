//! Entities whose methods run in another process.
//!
//! The state is bytes, and each event is the whole new state. Every call carries it, so the process keeps
//! nothing.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures::future::BoxFuture;
use mobula_actors::{Fault, Reply, protocol};
use mobula_keyed::sharding;
use mobula_node::Node;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::protocol::{Effect, Handled, Invocation, Raised};
use super::workers::Workers;
use crate::IdempotencyKey;
use crate::codec::{Name, encode};
use crate::entity::input::{EntityError, Input, Request};
use crate::entity::{Entity, Tx};
use crate::error::Result;
use crate::journal::Outgoing;
use crate::limits::REQUEST_TIMEOUT;
use crate::request::{self, Repeat};
use crate::run::Records;
use crate::runtime::{is_hosted, label};
use crate::time::duration;
use crate::workflow::format::{Command, Signal, Start};

/// A larger record of an exception would take too much of the room of an answer.
const RECORD_BYTES_MAX: usize = 128 << 10;

/// The result of a method, or the text with which it has refused the call for good. For a step, that text is
/// followed by NUL and the record of its exception in Base64.
pub(crate) type MethodAnswer = Result<ByteBuf, String>;

/// The names of its field and messages are part of the format.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct ForeignEntity {
    /// `None` until a method has changed it.
    pub(crate) state: Option<ByteBuf>,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum ForeignMsg {
    Call(Invocation, Reply<MethodAnswer>),
    Tell(Invocation),
}
protocol!(ForeignMsg = "mobula.entity.foreign/1", cold);

impl Entity for ForeignEntity {
    /// Each host has a kind of its own.
    const KIND: &'static str = "";
    const SNAPSHOT_EVENTS: usize = 16;
    type Msg = ForeignMsg;
    type Event = ByteBuf;

    fn apply(&mut self, state: ByteBuf) {
        self.state = Some(state);
    }

    async fn handle(&self, message: ForeignMsg, tx: &mut Tx<Self>) -> Result<(), Fault> {
        let (invocation, reply) = match message {
            ForeignMsg::Call(invocation, reply) => (invocation, Some(reply)),
            ForeignMsg::Tell(invocation) => (invocation, None),
        };
        let workers = tx.state::<Workers>()?;
        let handled = workers.handle(tx.node().ok(), &tx.me, &self.state, &invocation).await?;
        let answer = match handled {
            Handled::Done { answer, state, effects } => {
                state.into_iter().for_each(|state| tx.persist(state));
                effects.into_iter().try_for_each(|effect| carry_out(effect, tx))?;
                Ok(answer)
            }
            Handled::Failed(raised) => return Err(Fault::new(refusal(raised, tx.is_for_step))),
            Handled::Fatal(raised) if reply.is_none() => return Err(Fault::permanent(raised.text)),
            Handled::Fatal(raised) => Err(refusal(raised, tx.is_for_step)),
        };
        if let Some(reply) = reply {
            tx.reply(reply, answer);
        }
        Ok(())
    }
}

/// Returns the request that calls a method.
pub(crate) fn request_for(
    invocation: Invocation,
    key: Option<IdempotencyKey>,
) -> Result<Request, EntityError> {
    Request::new(|reply| ForeignMsg::Call(invocation, reply), key)
}

/// Returns the encoded [`MethodAnswer`] to a request.
pub(crate) async fn ask(
    node: &Node,
    entity: &Name,
    request: &Request,
) -> Result<ByteBuf, EntityError> {
    let Name { kind, name } = entity;
    if !is_hosted(node, kind) {
        return Err(EntityError::Invalid(format!("no node hosts the entity {kind:?}")));
    }
    let inputs = sharding::reference::<_, Input<ForeignMsg>>(node, &label(kind), name, None);
    let repeat = if request.id.is_some() { Repeat::Always } else { Repeat::IfRejected };
    let input = |reply| Input::<ForeignMsg>::Request(request.clone(), reply);
    request::call_within(&inputs, REQUEST_TIMEOUT, repeat, input).await?
}

/// Returns the text of an error of a method, and the record of its exception if it has one.
pub(super) fn split_refusal(refusal: &str) -> (&str, Option<ByteBuf>) {
    let Some((text, record)) = refusal.split_once('\0') else { return (refusal, None) };
    (text, STANDARD.decode(record).ok().map(ByteBuf::from))
}

/// Asks the code why it could not handle the state or the stored messages of an entity.
pub(super) fn verify(
    records: Records<'_>,
    entity: ForeignEntity,
    messages: Vec<ForeignMsg>,
) -> BoxFuture<'_, Option<String>> {
    let invocation = |(ForeignMsg::Call(invocation, _) | ForeignMsg::Tell(invocation))| invocation;
    let invocations = Vec::from_iter(messages.into_iter().map(invocation));
    Box::pin(async move {
        let workers = records.runtime.context.state::<Workers>().ok()?;
        let node = records.runtime.node();
        let verified = workers.verify(node, &records.name.kind, &entity.state, &invocations);
        verified.await.unwrap_or_else(|fault| Some(fault.to_string()))
    })
}

/// Callers of earlier releases would show the record, and only a step makes use of it.
fn refusal(Raised { text, exception }: Raised, is_for_step: bool) -> String {
    let text = text.replace('\0', "");
    match exception.filter(|record| is_for_step && record.len() <= RECORD_BYTES_MAX) {
        Some(record) => format!("{text}\0{}", STANDARD.encode(record)),
        None => text,
    }
}

fn carry_out(effect: Effect, tx: &mut Tx<ForeignEntity>) -> Result<()> {
    match effect {
        Effect::Send { kind, key, invocation } => {
            let message = encode(&ForeignMsg::Tell(invocation))?.into_vec();
            tx.messages.push(Outgoing::now(Name::checked(&kind, &key)?, message));
            Ok(())
        }
        Effect::Remind { timer, delay_ms, invocation } => {
            tx.remind(&timer, duration(delay_ms), ForeignMsg::Tell(invocation))
        }
        Effect::Forget { timer } => tx.forget(&timer),
        Effect::Start { kind, id, input, budget } => {
            tx.command(&kind, &id, &Command::Start(Start::new(input, budget)))
        }
        Effect::Signal { kind, id, name, value } => {
            let signal = Signal::new(&name, value, Some(tx.clock.now()));
            tx.command(&kind, &id, &Command::Signal(signal))
        }
    }
}
