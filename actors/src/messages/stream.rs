//! Streams of answers, such as the tokens of a language model or the rows of a scan.
//!
//! The caller sends several replies in advance. Each carries one item, and some items carry a reply
//! through which the caller grants more. A stream therefore crosses nodes like any reply, and is
//! bounded by the number of granted replies. One reply is reserved for the end of the stream.
//!
//! Invariants:
//! - **RS-1** At most [`STREAM_ITEMS`] items are in flight or waiting for the caller.
//! - **RS-2** Items arrive in order, followed by exactly one end: finished, failed or lost.
//! - **RS-3** The sender notices when the caller is gone: immediately on the same node, and after
//!   one message between nodes.

mod sender;

use std::collections::VecDeque;
use std::fmt;
use std::future::{Future, IntoFuture, poll_fn};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_core::Stream;
use serde::{Deserialize, Serialize};
use thiserror::Error;
use tokio::time::Sleep;

use crate::carrier::BoxFuture;
use crate::error::{CallError, Lost};
use crate::exit::Fault;
use crate::id::ActorId;
use crate::messages::call::Call;
use crate::messages::deadline::{DEADLINE_DEFAULT, DEADLINE_MAX};
use crate::messages::reply::{PendingAnswer, Reply};
use crate::reference::ActorRef;
use crate::runtime::clock::now;
use crate::wire::Wire;

pub use sender::{SendItem, StreamSender, Unsent};

/// The maximum number of items of one stream in flight.
pub const STREAM_ITEMS: usize = 16;

/// Why a stream ended early.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum StreamError {
    /// The sender reported a fault.
    #[error("the stream failed: {0}")]
    Failed(Fault),
    /// The request was refused, the next item was late, or the sender is gone.
    #[error("the stream was lost: {0}")]
    Lost(#[source] CallError),
}

/// One answer of a stream.
#[derive(Serialize, Deserialize)]
#[serde(bound = "T: Wire")]
enum Packet<T> {
    Item(T, Option<Reply<Grants<T>>>),
    End,
    Failed(Fault),
}

/// Replies for more items.
#[derive(Serialize, Deserialize)]
#[serde(bound = "T: Wire")]
struct Grants<T>(Vec<Reply<Packet<T>>>);

type Begin<T> = Box<dyn FnOnce(Duration) -> Beginning<T> + Send>;
type Beginning<T> = BoxFuture<'static, Result<Packet<T>, CallError>>;

/// The receiving end of a stream of answers. Use it as a [`Stream`], or call [`next`](Self::next)
/// in a loop. Dropping it cancels the stream.
#[must_use = "nothing is sent until the first item is asked for"]
pub struct ReplyStream<T> {
    target: ActorId,
    within: Duration,
    begin: Option<Begin<T>>,
    /// The request and the first item.
    beginning: Option<Beginning<T>>,
    /// The slots of the following items, in order.
    slots: VecDeque<PendingAnswer<Packet<T>>>,
    /// For granting more items.
    more: Option<Reply<Grants<T>>>,
    /// The number of items taken since the last grant.
    taken: usize,
    timer: Option<Pin<Box<Sleep>>>,
    is_armed: bool,
    is_over: bool,
}

impl<M: Send + 'static> ActorRef<M> {
    /// Requests a stream of answers. `request` creates the message from a [`StreamSender`]; it can
    /// be the constructor of a variant or a closure. Each item, including the first, has a timeout
    /// of 5 s; change it with [`ReplyStream::item_timeout`].
    ///
    /// The message is sent when the first item is requested. If it is refused, the first item is an
    /// error.
    ///
    /// # Examples
    /// ```
    /// # use mobula_actors::{Actor, Context, Engine, Fault, StreamSender};
    /// struct Table(Vec<u32>);
    ///
    /// impl Actor for Table {
    ///     type Args = Vec<u32>;
    ///     type Msg = StreamSender<u32>;
    /// #   async fn start(rows: Vec<u32>, _: &mut Context<Self>) -> Result<Self, Fault> { Ok(Self(rows)) }
    ///
    ///     async fn handle(
    ///         &mut self,
    ///         mut sender: StreamSender<u32>,
    ///         _: &mut Context<Self>,
    ///     ) -> Result<(), Fault> {
    ///         for row in &self.0 {
    ///             sender.send(*row).await?;
    ///         }
    ///         sender.finish();
    ///         Ok(())
    ///     }
    /// }
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let engine = Engine::new(1, tokio::runtime::Handle::current());
    /// let table = engine.spawn(Table::spec(vec![1, 2, 3])).await?;
    /// let mut rows = table.stream(|sender| sender);
    /// let mut sum = 0;
    /// while let Some(row) = rows.next().await {
    ///     sum += row?;
    /// }
    /// assert_eq!(sum, 6);
    /// # Ok(())
    /// # }
    /// ```
    pub fn stream<T: Send + 'static>(
        &self,
        request: impl FnOnce(StreamSender<T>) -> M,
    ) -> ReplyStream<T> {
        let target = self.id();
        let (grants, mut slots): (VecDeque<_>, VecDeque<_>) =
            (0..=STREAM_ITEMS).map(|_| Reply::pair(target)).unzip();
        let sender = StreamSender { target, grants, asked: None, has_begun: false };
        let message = request(sender);
        let to = self.resolve(&message);
        slots.iter().for_each(|slot| slot.call_state().set_target(to.id()));
        let begin: Option<Begin<T>> = slots.pop_front().map(|first| {
            let begin = move |within| -> Beginning<T> {
                Box::pin(Call::new(to, message, first).timeout(within).into_future())
            };
            Box::new(begin) as Begin<T>
        });
        ReplyStream {
            target,
            within: DEADLINE_DEFAULT,
            begin,
            beginning: None,
            slots,
            more: None,
            taken: 0,
            timer: None,
            is_armed: false,
            is_over: false,
        }
    }
}

impl<T: Send + 'static> ReplyStream<T> {
    /// Sets the timeout for each item (default 5 s, at most [`DEADLINE_MAX`]).
    // Not `timeout`, which would hide the method of `tokio_stream` from programs that use it.
    #[doc(alias = "timeout")]
    pub fn item_timeout(mut self, timeout: Duration) -> Self {
        self.within = timeout.min(DEADLINE_MAX);
        self
    }

    /// Returns the next item; `None` after the last one and after an error.
    ///
    /// # Errors
    /// Returns [`StreamError`] once, which ends the stream.
    ///
    /// # Cancel safety
    /// If the future is dropped, no item is lost.
    pub async fn next(&mut self) -> Option<Result<T, StreamError>> {
        poll_fn(|cx| self.poll_item(cx)).await
    }

    fn poll_item(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<T, StreamError>>> {
        if self.is_over {
            return Poll::Ready(None);
        }
        let packet = match self.poll_packet(cx) {
            Poll::Ready(packet) => packet,
            Poll::Pending if self.is_late(cx) => Err(CallError::Unknown(Lost::Deadline)),
            Poll::Pending => return Poll::Pending,
        };
        self.is_armed = false;
        match packet {
            Ok(Packet::Item(item, more)) => {
                self.take(more);
                Poll::Ready(Some(Ok(item)))
            }
            Ok(Packet::End) => self.end(None),
            Ok(Packet::Failed(fault)) => self.end(Some(StreamError::Failed(fault))),
            Err(error) => self.end(Some(StreamError::Lost(error))),
        }
    }

    fn poll_packet(&mut self, cx: &mut Context<'_>) -> Poll<Result<Packet<T>, CallError>> {
        if let Some(begin) = self.begin.take() {
            self.beginning = Some(begin(self.within));
        }
        if let Some(beginning) = &mut self.beginning {
            let first = ready!(beginning.as_mut().poll(cx));
            self.beginning = None;
            return Poll::Ready(first);
        }
        let Some(slot) = self.slots.front_mut() else {
            return Poll::Ready(Err(CallError::Unknown(Lost::Dropped)));
        };
        let packet = ready!(slot.poll(cx));
        self.slots.pop_front();
        // The request has been handled by now.
        Poll::Ready(packet.map_err(|error| match error {
            CallError::Rejected(_) => CallError::Unknown(Lost::Dropped),
            error => error,
        }))
    }

    /// Counts a taken item, and grants more when half of the credit is used.
    fn take(&mut self, more: Option<Reply<Grants<T>>>) {
        self.taken += 1;
        self.more = more.or_else(|| self.more.take());
        if self.taken < STREAM_ITEMS / 2 {
            return;
        }
        let Some(more) = self.more.take() else { return };
        let fresh = (0..std::mem::take(&mut self.taken)).map(|_| Reply::pair(self.target));
        let (grants, slots): (Vec<_>, Vec<_>) = fresh.unzip();
        self.slots.extend(slots);
        more.send_at_once(Grants(grants));
    }

    /// The first item has the deadline of its call instead.
    fn is_late(&mut self, cx: &mut Context<'_>) -> bool {
        if self.beginning.is_some() {
            return false;
        }
        let deadline = now() + self.within;
        let new = || Box::pin(tokio::time::sleep_until(deadline.into()));
        let timer = self.timer.get_or_insert_with(new);
        if !std::mem::replace(&mut self.is_armed, true) {
            timer.as_mut().reset(deadline.into());
        }
        timer.as_mut().poll(cx).is_ready()
    }

    fn end(&mut self, error: Option<StreamError>) -> Poll<Option<Result<T, StreamError>>> {
        // A stream that the sender has ended, or never got, needs no cancellation.
        let may_be_sending = matches!(error, Some(StreamError::Lost(CallError::Unknown(_))));
        if !may_be_sending {
            self.slots.drain(..).for_each(|mut slot| slot.release());
        }
        self.cancel();
        Poll::Ready(error.map(Err))
    }
}

impl<T> ReplyStream<T> {
    fn cancel(&mut self) {
        self.is_over = true;
        self.begin = None;
        self.beginning = None;
        for mut slot in self.slots.drain(..) {
            slot.abandon();
        }
        self.more = None;
    }
}

impl<T> Drop for ReplyStream<T> {
    fn drop(&mut self) {
        self.cancel();
    }
}

impl<T> Unpin for ReplyStream<T> {}

impl<T: Send + 'static> Stream for ReplyStream<T> {
    type Item = Result<T, StreamError>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.get_mut().poll_item(cx)
    }
}

impl<T> fmt::Debug for ReplyStream<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReplyStream").field("target", &self.target).finish_non_exhaustive()
    }
}
