//! The sending end of a stream of answers.

use std::collections::VecDeque;
use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer, ser};
use thiserror::Error;
use tokio::time::Sleep;

use crate::context::gate::PendingChange;
use crate::error::Why;
use crate::exit::Fault;
use crate::id::ActorId;
use crate::interchange::{self, Extension, is_reading, long_extension};
use crate::messages::deadline::{DEADLINE_DEFAULT, DEADLINE_MAX};
use crate::messages::reply::{PendingAnswer, Reply};
use crate::wire::{CallId, EncodeContext, Wire, with_decoding, with_encoding};

use super::{Grants, Packet, STREAM_ITEMS};

/// An item that could not be sent.
#[derive(Error)]
#[non_exhaustive]
pub enum Unsent<T> {
    /// The caller did not take enough items in time. It may still take more later.
    #[error("the caller did not take an item in time")]
    Slow(T),
    /// The caller is gone and takes no more items.
    #[error("the caller is gone")]
    Abandoned(T),
}

/// The sending end of a stream of answers. It is part of the request, and can be moved into a task,
/// or sent to another node before its first item.
///
/// If it is dropped without [`finish`](Self::finish) or [`fail`](Self::fail), the caller gets an
/// error: `Unknown(Dropped)`, or `Rejected` if the request was never handled.
#[must_use = "dropping it unfinished tells the caller that the stream is lost"]
pub struct StreamSender<T> {
    pub(super) target: ActorId,
    /// The last reply is reserved for the end.
    pub(super) grants: VecDeque<Reply<Packet<T>>>,
    /// Receives more grants.
    pub(super) asked: Option<PendingAnswer<Grants<T>>>,
    pub(super) has_begun: bool,
}

impl<T: Send + 'static> StreamSender<T> {
    /// Sends an item, and waits until the caller can take it (default timeout 5 s, see
    /// [`SendItem::timeout`]). In a handler this blocks the mailbox; move the sender into a
    /// [`pipe`](crate::Context::pipe) to avoid that.
    ///
    /// # Errors
    /// Returns the item, and whether the caller is slow or gone. Sending to a slow caller can be
    /// retried.
    ///
    /// # Cancel safety
    /// If the future is dropped while it waits, the item has not been sent.
    pub fn send(&mut self, item: T) -> SendItem<'_, T> {
        SendItem { sender: self, item: Some(item), timeout: DEADLINE_DEFAULT, timer: None }
    }

    /// Ends the stream successfully.
    pub fn finish(self) {
        self.last(Packet::End);
    }

    /// Ends the stream with a fault.
    pub fn fail(self, fault: Fault) {
        self.last(Packet::Failed(fault));
    }

    /// Whether the caller is known to be gone.
    #[must_use]
    pub fn is_abandoned(&self) -> bool {
        self.grants.front().is_none_or(Reply::is_abandoned)
    }

    /// Waits until the caller is gone; see [`Reply::abandoned`].
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn abandoned(&self) {
        if let Some(grant) = self.grants.front() {
            grant.abandoned().await;
        }
    }

    fn last(mut self, packet: Packet<T>) {
        if let Some(grant) = self.grants.pop_front() {
            grant.send(packet);
        }
    }

    /// Waits until an item can be sent; returns `false` if the caller is gone.
    fn poll_room(&mut self, cx: &mut Context<'_>) -> Poll<bool> {
        if let Some(asked) = &mut self.asked
            && let Poll::Ready(granted) = asked.poll(cx)
        {
            self.asked = None;
            match granted {
                // Grants beyond the limit are discarded.
                Ok(Grants(more)) => {
                    let room = (STREAM_ITEMS + 1).saturating_sub(self.grants.len());
                    self.grants.extend(more.into_iter().take(room));
                }
                Err(_) => self.grants.clear(),
            }
        }
        match self.grants.len() {
            _ if self.is_abandoned() => Poll::Ready(false),
            1 if self.asked.is_some() => Poll::Pending,
            grants => Poll::Ready(grants > 1),
        }
    }

    fn put(&mut self, item: T) {
        self.has_begun = true;
        let more = match self.asked {
            Some(_) => None,
            None => {
                let (more, asked) = Reply::pair(self.target);
                self.asked = Some(asked);
                Some(more)
            }
        };
        if let Some(grant) = self.grants.pop_front() {
            grant.send_after(PendingChange::before_stream_item(), Packet::Item(item, more));
        }
    }
}

impl<T> Drop for StreamSender<T> {
    fn drop(&mut self) {
        if let Some(mut asked) = self.asked.take() {
            asked.release();
        }
    }
}

/// An item that waits to be sent. It must be awaited.
#[must_use = "nothing is sent until it is awaited"]
pub struct SendItem<'a, T> {
    sender: &'a mut StreamSender<T>,
    item: Option<T>,
    timeout: Duration,
    timer: Option<Pin<Box<Sleep>>>,
}

impl<T: Send + 'static> SendItem<'_, T> {
    /// Sets the timeout (default 5 s, at most [`DEADLINE_MAX`]).
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout.min(DEADLINE_MAX);
        self
    }

    fn is_late(&mut self, cx: &mut Context<'_>) -> bool {
        let timeout = self.timeout;
        let timer = self.timer.get_or_insert_with(|| Box::pin(tokio::time::sleep(timeout)));
        timer.as_mut().poll(cx).is_ready()
    }
}

impl<T> Unpin for SendItem<'_, T> {}

impl<T: Send + 'static> Future for SendItem<'_, T> {
    type Output = Result<(), Unsent<T>>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.get_mut();
        let refuse = match this.sender.poll_room(cx) {
            Poll::Ready(true) => {
                if let Some(item) = this.item.take() {
                    this.sender.put(item);
                }
                return Poll::Ready(Ok(()));
            }
            Poll::Ready(false) => Unsent::Abandoned,
            Poll::Pending if this.is_late(cx) => Unsent::Slow,
            Poll::Pending => return Poll::Pending,
        };
        match this.item.take() {
            Some(item) => Poll::Ready(Err(refuse(item))),
            // The item has already been returned.
            None => Poll::Pending,
        }
    }
}

impl<T: Wire> StreamSender<T> {
    /// Returns the call numbers of the stream, for a program in another language.
    fn register(&self, context: &mut EncodeContext<'_>) -> Result<Option<Vec<u8>>, Why> {
        if context.carrier.interchange().is_none() {
            return Ok(None);
        }
        let numbers =
            self.grants.iter().map(|grant| Ok(grant.register(context)?.number.to_le_bytes()));
        Ok(Some(numbers.collect::<Result<Vec<_>, Why>>()?.concat()))
    }
}

/// Decodes the output of [`StreamSender::register`].
fn received<T: Wire, E: Error>(calls: &[u8]) -> Result<VecDeque<Reply<Packet<T>>>, E> {
    with_decoding(|context| {
        let (numbers, rest) = calls.as_chunks::<8>();
        if !rest.is_empty() {
            return Err("invalid length of a stream");
        }
        let call =
            |number: &_| CallId { origin: context.from, number: u64::from_le_bytes(*number) };
        Ok(numbers.iter().map(|number| Reply::received(context, call(number))).collect())
    })
    .map_err(E::custom)
}

impl<T: Wire> Serialize for StreamSender<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if self.has_begun {
            let text = "a stream cannot be sent to another node after its first item";
            with_encoding::<()>(|_| Err(Why::Incompatible(text.into())))
                .map_err(ser::Error::custom)?;
        }
        if let Some(calls) =
            with_encoding(|context| self.register(context)).map_err(ser::Error::custom)?
        {
            return Extension(interchange::STREAM, &calls).serialize(serializer);
        }
        self.grants.serialize(serializer)
    }
}

impl<'de, T: Wire> Deserialize<'de> for StreamSender<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut grants = match is_reading() {
            true => received(&long_extension(deserializer, interchange::STREAM)?)?,
            false => VecDeque::<Reply<Packet<T>>>::deserialize(deserializer)?,
        };
        grants.truncate(STREAM_ITEMS + 1);
        // Outside a message, while the type is traced, there is no target.
        let target = with_decoding(|context| Ok(context.to)).ok().flatten();
        let target = target.unwrap_or(ActorId { origin: 0, number: 0 });
        Ok(Self { target, grants, asked: None, has_begun: false })
    }
}

impl<T> fmt::Debug for StreamSender<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StreamSender").field("grants", &self.grants.len()).finish_non_exhaustive()
    }
}

impl<T> fmt::Debug for SendItem<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SendItem").field("timeout", &self.timeout).finish_non_exhaustive()
    }
}

impl<T> fmt::Debug for Unsent<T> {
    /// Omits the item, which need not implement `Debug`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Slow(_) => "Slow",
            Self::Abandoned(_) => "Abandoned",
        })
    }
}
