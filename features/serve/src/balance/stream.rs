//! The stream of a request, which keeps its place in a replica until it ends.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures::{Stream, StreamExt};
use mobula_actors::ReplyStream;

use crate::balance::pool::{Outcome, Permit};
use crate::error::RequestError;

/// The items that a replica streams. Dropping it cancels the request.
#[must_use = "dropping it cancels the request"]
pub struct ServiceStream<M: Send + 'static, T> {
    pub(super) first: Option<T>,
    pub(super) rest: ReplyStream<T>,
    /// `None` after the end.
    pub(crate) permit: Option<Permit<M>>,
}

impl<M: Send + 'static, T: Send + 'static> ServiceStream<M, T> {
    /// Notes the status of an answer among the items.
    #[cfg(feature = "proxy")]
    pub(crate) fn note_answer(&self, status: axum::http::StatusCode) {
        self.permit
            .iter()
            .for_each(|permit| permit.pool().note_answer(permit.actor().id(), status));
    }

    /// Makes it a long connection, which has no timeout and takes no place in its replica.
    #[cfg(feature = "proxy")]
    pub(crate) fn held(mut self) -> Self {
        self.permit.iter_mut().for_each(Permit::hold);
        Self { rest: self.rest.item_timeout(mobula_actors::DEADLINE_MAX), ..self }
    }

    /// Ends a stream that has delivered enough, which counts as answered and not as cancelled.
    pub(crate) fn finish(self) {
        self.end(Outcome::Answered);
    }

    pub(crate) fn end(self, outcome: Outcome) {
        drop(self.rest);
        if let Some(permit) = self.permit {
            permit.finish(outcome);
        }
    }
}

impl<M: Send + 'static, T> Unpin for ServiceStream<M, T> {}

impl<M: Send + 'static, T: Send + 'static> Stream for ServiceStream<M, T> {
    type Item = Result<T, RequestError>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if let Some(first) = self.first.take() {
            return Poll::Ready(Some(Ok(first)));
        }
        let error = match ready!(self.rest.poll_next_unpin(cx)) {
            Some(Ok(item)) => return Poll::Ready(Some(Ok(item))),
            Some(Err(error)) => Some(RequestError::from(error)),
            None => None,
        };
        if let Some(permit) = self.permit.take() {
            permit.finish(Outcome::of(error.as_ref()));
        }
        Poll::Ready(error.map(Err))
    }
}

impl<M: Send + 'static, T> fmt::Debug for ServiceStream<M, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ServiceStream").field(&self.rest).finish()
    }
}
