//! The waiting messages of an actor on their way to the node where it continues. Supervised and keyed
//! actors both use this.
//!
//! Invariant **MA-1**: the sender keeps its messages until the receiver has confirmed that it has them.
//! Their calls are then the receiver's to answer.

use std::iter::Peekable;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mobula_actors::carrier::{Carrier, Forwarded, InboundMessage};
use mobula_actors::id::{ActorId, NodeId};
use mobula_actors::wire::{Aliases, CallId, PAYLOADS_PER_MESSAGE_MAX, Reading, Schema};
use mobula_actors::{CallError, Payload, Why};
use mobula_net::Lane;
use serde::{Deserialize, Serialize};

use crate::routing::Routing;
use crate::routing::frames::NAMED;
use crate::routing::shapes::Heard;

/// The largest number of messages in a batch, and their largest size without the last message.
const BATCH_MESSAGES_MAX: usize = 256;
const BATCH_BYTES_MAX: usize = 48 << 10;
/// How long the sender waits for a connection.
pub(super) const LINK_TIMEOUT: Duration = Duration::from_secs(3);

/// Encoded messages of one protocol, in their order.
#[derive(Debug, Serialize, Deserialize)]
pub struct Mail {
    /// The number of the protocol and the encoding, as in a frame.
    pub(crate) protocol: u64,
    pub(crate) messages: Vec<Waited>,
    /// The receiver may only know the names under which the messages have arrived.
    pub(crate) aliases: Aliases,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Waited {
    /// The time left until the deadline, in microseconds; `None` for casts.
    rest_us: Option<u64>,
    calls: Vec<CallId>,
    head: Vec<u8>,
    payloads: Vec<Payload>,
}

/// Mail that has arrived, with what is known of its sender, who may be gone when it is opened.
pub(crate) struct Received {
    from: NodeId,
    pub(crate) mail: Mail,
    heard: Option<Heard>,
}

impl Mail {
    /// Takes the messages for the next batch.
    pub fn next_batch(waiting: &mut Peekable<impl Iterator<Item = Forwarded>>) -> Vec<Forwarded> {
        let (mut batch, mut bytes, mut payloads) = (Vec::new(), 0, 0);
        let fits = |payloads: usize| {
            move |message: &Forwarded| {
                payloads + message.outgoing.payloads.len() <= PAYLOADS_PER_MESSAGE_MAX
            }
        };
        while batch.len() < BATCH_MESSAGES_MAX
            && bytes < BATCH_BYTES_MAX
            && let Some(message) = waiting.next_if(fits(payloads))
        {
            bytes += message.outgoing.len();
            payloads += message.outgoing.payloads.len();
            batch.push(message);
        }
        batch
    }

    pub(crate) fn bytes(&self) -> usize {
        let bytes =
            |it: &Waited| it.head.len() + it.payloads.iter().map(|it| it.0.len()).sum::<usize>();
        self.messages.iter().map(bytes).sum()
    }
}

impl Routing {
    /// Lets `hand_over` bring a batch of messages with names to `to`, and returns whether that has taken
    /// them.
    pub(crate) async fn send_mail<F: Future<Output = Result<bool, CallError>>>(
        &self,
        to: NodeId,
        schema: &Schema,
        batch: &mut [Forwarded],
        hand_over: impl FnOnce(Mail) -> F,
    ) -> Result<bool, CallError> {
        let protocol = self.announce_mail(to, schema).await.map_err(CallError::Rejected)?;
        let aliases = schema.analysis(&self.peers.system).aliases(&self.peers.system).clone();
        let is_taken =
            hand_over(Mail { protocol, messages: self.pack(to, batch), aliases }).await?;
        for message in batch.iter_mut().filter(|_| is_taken) {
            message.outgoing.sent();
            self.handed_on(&message.outgoing.calls, to);
        }
        Ok(is_taken)
    }

    pub(crate) fn receive_mail(&self, from: NodeId, mail: Mail) -> Received {
        Received { from, heard: self.shapes.heard(from, mail.protocol as u32), mail }
    }

    /// Gives each message to `deliver`, which must decode it as one of `schema`, or refuses it.
    pub(crate) fn open_mail(
        self: &Arc<Self>,
        Received { from, mail, heard }: Received,
        (actor, schema): (ActorId, &Schema),
        deliver: &mut dyn FnMut(usize, &Arc<dyn Carrier>, InboundMessage<'_>) -> Result<(), Why>,
    ) {
        let (is_named, own) =
            (mail.protocol & NAMED != 0, self.shapes.own(schema, &self.peers.system));
        let reading = match &heard {
            _ if mail.protocol as u32 == 0 => {
                Ok(if is_named { Reading::Named } else { Reading::Positional })
            }
            Some(heard) => heard.judge(&own, is_named),
            None => Err("its sender has not announced its shape".into()),
        };
        let carrier: Arc<dyn Carrier> = self.clone();
        for (number, Waited { rest_us, calls, head, payloads }) in
            mail.messages.into_iter().enumerate()
        {
            let deadline =
                rest_us.and_then(|rest| Instant::now().checked_add(Duration::from_micros(rest)));
            let payloads = payloads.into_iter().map(|payload| payload.0).collect();
            let inbox = InboundMessage { from, head: &head, payloads, deadline, credit: 0 };
            let reading = reading.clone().map_err(Why::Incompatible);
            let deliver = || mail.aliases.apply(|| deliver(number, &carrier, inbox));
            if let Err(why) = reading.and_then(|it| it.apply(deliver)) {
                self.refuse_waited(calls, actor, Some(schema), &why);
            }
        }
    }

    /// Refuses mail that will not be opened.
    pub(crate) fn refuse_mail(&self, mail: Mail, actor: ActorId, why: &Why) {
        mail.messages.into_iter().for_each(|it| self.refuse_waited(it.calls, actor, None, why));
    }

    fn refuse_waited(
        &self,
        calls: Vec<CallId>,
        actor: ActorId,
        schema: Option<&Schema>,
        why: &Why,
    ) {
        self.cast_lost(actor, schema.map(Schema::name), why);
        self.refuse(calls.into_iter(), why);
    }

    /// Makes sure that `to` has the shape of the protocol, and returns the protocol of the mail.
    async fn announce_mail(&self, to: NodeId, schema: &Schema) -> Result<u64, Why> {
        if to == self.peers.id {
            return Ok(NAMED);
        }
        let link = self.peers.open_link(to, LINK_TIMEOUT).await.ok_or(Why::Unreachable)?;
        // Large messages use the other lane, where the shape must precede them as well.
        self.introduce(&link, Lane::Call, Some(schema), None)?;
        let number = self.introduce(&link, Lane::Bulk, Some(schema), None)?.number;
        Ok(number | NAMED)
    }

    fn pack(&self, to: NodeId, batch: &[Forwarded]) -> Vec<Waited> {
        let pack = |Forwarded { outgoing, deadline, .. }: &Forwarded| {
            let calls = outgoing.calls.to_vec();
            for call in calls.iter().filter(|call| call.origin == self.peers.id) {
                self.calls.sent(call.number, to);
            }
            let rest = deadline.map(|end| end.saturating_duration_since(Instant::now()));
            let rest_us = rest.map(|rest| u64::try_from(rest.as_micros()).unwrap_or(u64::MAX));
            let payloads = outgoing.payloads.iter().cloned().map(Payload).collect();
            Waited { rest_us, calls, head: outgoing.head.clone(), payloads }
        };
        batch.iter().map(pack).collect()
    }
}
