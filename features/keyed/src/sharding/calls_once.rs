//! The requests of `call_once` in the inbox of a key. They do not follow their key, since their callers repeat them.

use std::collections::VecDeque;
use std::task::{Context, Poll, Waker};
use std::time::Instant;

use mobula_actors::{Why, wire};

use super::Inbox;
use crate::limits::WAITING_MAX;
use crate::once::Waiting;

pub(super) struct CallsOnce<M> {
    pub(super) waiting: VecDeque<Waiting<M>>,
    runner: Option<Waker>,
}

impl<M> Inbox<M> {
    pub(super) fn push_call_once(&self, call: Waiting<M>) {
        let mut state = self.state.lock();
        if state.calls_once.waiting.len() >= WAITING_MAX {
            drop(state);
            return wire::discarding(|| Why::Full, || drop(call));
        }
        state.calls_once.waiting.push_back(call);
        state.calls_once.runner.take().into_iter().for_each(Waker::wake);
        self.changed.notify_one();
    }

    pub(crate) fn has_calls_once(&self) -> bool {
        !self.state.lock().calls_once.waiting.is_empty()
    }

    /// Returns the next request that has not expired.
    pub(crate) fn pop_call_once(&self) -> Option<Waiting<M>> {
        loop {
            let call = self.state.lock().calls_once.waiting.pop_front()?;
            if call.deadline > Instant::now() {
                return Some(call);
            }
            wire::discarding(|| Why::Expired, || drop(call));
        }
    }

    pub(crate) fn put_call_once_back(&self, call: Waiting<M>) {
        self.state.lock().calls_once.waiting.push_front(call);
    }

    /// Waits for a request. An actor that has to leave gets none.
    pub(crate) fn poll_call_once(&self, cx: &Context<'_>) -> Poll<Waiting<M>> {
        self.state.lock().calls_once.runner = Some(cx.waker().clone());
        if self.is_leaving() {
            self.reject_calls_once(&Why::Moving, |_| true);
        }
        let call = (!self.is_evicted()).then(|| self.pop_call_once()).flatten();
        call.map_or(Poll::Pending, Poll::Ready)
    }

    /// Refuses the requests whose deadlines are `chosen`.
    pub(super) fn reject_calls_once(&self, why: &Why, chosen: impl Fn(Instant) -> bool) {
        let mut state = self.state.lock();
        let waiting = std::mem::take(&mut state.calls_once.waiting).into_iter();
        let refused: VecDeque<_>;
        (refused, state.calls_once.waiting) = waiting.partition(|call| chosen(call.deadline));
        drop(state);
        wire::discarding_for(why, || drop(refused));
    }
}

impl<M> Default for CallsOnce<M> {
    fn default() -> Self {
        Self { waiting: VecDeque::new(), runner: None }
    }
}
