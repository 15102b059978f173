//! Calls that keep their order. Calls that wait for credit at the same time would lose it.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;

use mobula_actors::{Call, CallError};

/// A call whose sending can be awaited apart from its answer.
pub(crate) struct Ordered<M: Send + 'static, T: Send + 'static> {
    call: Call<M, T>,
    early_answer: Option<Result<T, CallError>>,
}

impl<M: Send + 'static, T: Send + 'static> Ordered<M, T> {
    pub(crate) fn new(call: Call<M, T>) -> Self {
        Self { call, early_answer: None }
    }

    /// Returns once the message is on its way, or refused. Cancel safe; call it only until it returns.
    pub(crate) async fn sent(&mut self) {
        poll_fn(|cx| match Pin::new(&mut self.call).poll(cx) {
            Poll::Ready(answer) => {
                self.early_answer = Some(answer);
                Poll::Ready(())
            }
            Poll::Pending if self.call.is_sent() => Poll::Ready(()),
            Poll::Pending => Poll::Pending,
        })
        .await;
    }

    /// Cancel safe.
    pub(crate) async fn answer(&mut self) -> Result<T, CallError> {
        match self.early_answer.take() {
            Some(answer) => answer,
            None => (&mut self.call).await,
        }
    }
}
