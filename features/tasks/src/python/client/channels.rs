//! The requests about channels, on which a Python process calls a worker directly.
//!
//! The process offers a channel in a call that the worker does not answer while the channel lasts. The
//! offer thereby learns of the end of the run as any call does, and it is the way back for a call that
//! gets no answer on the channel. `docs/internals/python-calls.md` describes the whole.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Buf;
use tokio::sync::Notify;
use tokio::time::timeout;

use super::Client;
use crate::error::TaskError;
use crate::owner::Owner;
use crate::owner::caller::{Caller, Offer};
use crate::owner::cell::Source;
use crate::owner::handle::{Handle, Input};
use crate::owner::offer::TaskOffer;
use crate::python::frames::{Frame, Notice};

/// An answer on a channel has the size of the result and the run time in microseconds.
const ANSWER_BYTES: usize = 4 + 8;

/// Its offer is taken by the one call that is handed over, which can follow the release of its callee.
pub(super) enum Channel {
    ToActor {
        /// The id of the actor in the process.
        actor: u64,
        caller: Caller,
        offer: Option<Offer>,
        released: Arc<Notify>,
    },
    ForTasks {
        code: Handle,
        offer: Option<TaskOffer>,
    },
}

impl Channel {
    fn has_offer(&self) -> bool {
        matches!(self, Self::ToActor { offer: Some(_), .. } | Self::ForTasks { offer: Some(_), .. })
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        for (_, channel) in self.channels.drain() {
            if let Channel::ToActor { offer: Some(offer), .. } = channel {
                offer.abandon();
            }
        }
    }
}

impl Client {
    /// Reports when the process must close the channel: after its term, or when the run has ended.
    pub(super) fn offer(&mut self, frame: &Frame, id: u64, term_ms: u64) -> Result<(), TaskError> {
        let (actor, plan) = (self.get(id)?, self.plan(frame.argument)?);
        let inputs = self.inputs(Source::ready(Ok(self.value(frame)?)), &[])?;
        let caller = self.caller(id, &plan)?;
        let (outcome, offer) = caller.offer(&self.owner, &plan, inputs);
        let released = Arc::new(Notify::new());
        let channel =
            Channel::ToActor { actor: id, caller, offer: Some(offer), released: released.clone() };
        self.channels.insert(frame.id, channel);
        let (id, outbox) = (frame.id, self.outbox.clone());
        self.requests.spawn(async move {
            tokio::select! {
                _ = outcome.resolve(0) => {}
                () = actor.failed_here() => {}
                () = released.notified() => {}
                () = tokio::time::sleep(Duration::from_millis(term_ms)) => {}
            }
            outbox.send(Notice::Ready, id, []);
        });
        Ok(())
    }

    /// Reports when the term of the channel is over. The process learns of an earlier end from the worker.
    pub(super) fn offer_for_tasks(
        &mut self,
        frame: &Frame,
        code: u64,
        term_ms: u64,
    ) -> Result<(), TaskError> {
        let inputs = self.inputs(Source::ready(Ok(self.value(frame)?)), &[code])?;
        let (unsent, offer) = Owner::offer(self.plan(frame.argument)?, inputs);
        let (id, outbox, result) = (frame.id, self.outbox.clone(), offer.result.clone());
        self.channels.insert(id, Channel::ForTasks { code: self.get(code)?, offer: Some(offer) });
        self.offer = Some((frame.argument, unsent));
        self.requests.spawn(async move {
            // Dropping the result earlier would cancel the offer, and so interrupt the worker.
            let mut ended = pin!(result.resolve(0));
            let has_ended = timeout(Duration::from_millis(term_ms), &mut ended).await.is_ok();
            outbox.send(Notice::Ready, id, []);
            if !has_ended {
                drop(ended.await);
            }
        });
        Ok(())
    }

    /// Several threads may hand over the same call, and only the first counts.
    pub(super) fn hand_over(
        &mut self,
        frame: &Frame,
        channel: u64,
        is_sent: bool,
    ) -> Result<(), TaskError> {
        if !self.channels.get(&channel).is_some_and(Channel::has_offer) {
            return Ok(());
        }
        let (plan, owner) = (self.plan(frame.argument)?, &self.owner);
        // If the store had no room for the arguments, that matters only once they are sent.
        let mut inputs = self.inputs(Source::ready(self.value(frame)), &[])?;
        let result = match self.channels.get_mut(&channel) {
            Some(Channel::ToActor { caller, offer, .. }) => match offer.take() {
                Some(offer) if is_sent => offer.hand_over(owner, plan, inputs),
                _ => caller.call(owner, plan, inputs),
            },
            Some(Channel::ForTasks { code, offer }) => {
                inputs.push(Input::new(code.clone()));
                match offer.take() {
                    Some(offer) if is_sent => offer.hand_over(owner, plan, inputs),
                    _ => owner.submit(plan, inputs),
                }
            }
            None => return Ok(()),
        };
        self.insert(frame.id, result);
        self.watch(frame.id, self.get(frame.id)?);
        Ok(())
    }

    /// Counts the calls that were answered on the channel.
    pub(super) fn close_channel(&mut self, frame: &Frame) -> Result<(), TaskError> {
        if self.channels.remove(&frame.id).is_none() {
            return Ok(());
        }
        for (plan, answer) in frame.inputs.iter().zip(frame.inline()?.as_chunks::<ANSWER_BYTES>().0)
        {
            let mut answer = &answer[4..];
            self.plan(*plan)?.stats.count_done(Duration::from_micros(answer.get_u64_le()));
        }
        Ok(())
    }

    /// Ends the channels to an actor that the process has released, since they keep it alive.
    pub(super) fn end_channels_to(&self, actor: u64) {
        for channel in self.channels.values() {
            if let Channel::ToActor { actor: callee, released, .. } = channel
                && *callee == actor
            {
                released.notify_one();
            }
        }
    }
}
