//! Streams whose items are delivered as messages.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_core::Stream;

use crate::actor::Actor;
use crate::cell::{Cell, Envelope, Signal};
use crate::context::Context;
use crate::id::Epoch;
use crate::messages::delivery::LocalSend;
use crate::runtime::panics::catch_panic;

/// How often a stream looks whether a departure has been called off.
const DEPARTURE_CHECK: Duration = Duration::from_millis(20);

impl<A: Actor> Context<A> {
    /// Delivers each item of `stream` as the message `map(Some(item))`, and `map(None)` at the end.
    /// A variant that holds an `Option` can be used as `map`.
    ///
    /// The stream is polled only while the mailbox has capacity: an item that finds it full waits,
    /// and the next one is not requested before. The stream is dropped when the run ends. If it
    /// panics, the run ends.
    pub fn attach<S>(
        &mut self,
        stream: S,
        map: impl FnMut(Option<S::Item>) -> A::Msg + Send + 'static,
    ) where
        S: Stream<Item: Send> + Send + 'static,
    {
        let (cell, epoch) = (Arc::downgrade(&self.cell), self.epoch());
        self.cold().expect_results();
        let feeding = catch_panic(feed(cell.clone(), epoch, stream, map));
        self.spawn_task(async move {
            if let (Err(exit), Some(cell)) = (feeding.await, cell.upgrade()) {
                cell.signal_run(epoch, Signal::Stop(exit));
            }
        });
    }
}

async fn feed<M: Send + 'static, S: Stream<Item: Send>>(
    cell: Weak<Cell<M>>,
    epoch: Epoch,
    stream: S,
    mut map: impl FnMut(Option<S::Item>) -> M,
) {
    let mut stream = pin!(stream);
    loop {
        // A run that departs must not be given ever more work.
        while cell.upgrade().is_some_and(|cell| cell.is_leaving()) {
            tokio::time::sleep(DEPARTURE_CHECK).await;
        }
        let item = poll_fn(|cx| stream.as_mut().poll_next(cx)).await;
        let is_last = item.is_none();
        let Some(cell) = cell.upgrade() else { return };
        let mut send = LocalSend::new(cell, Envelope::of_run(map(item), epoch));
        // Fails only if the actor has ended.
        if poll_fn(|cx| send.poll(cx)).await.is_err() || is_last {
            return;
        }
    }
}
