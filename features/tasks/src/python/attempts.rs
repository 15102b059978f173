//! The attempts that a worker has not answered, in the order that tells which of them is running.

use std::collections::VecDeque;
use std::sync::Arc;

use mobula_actors::Reply;
use tokio::time::Instant;

use crate::error::TaskError;
use crate::protocol::{AttemptId, Change, Report};

#[derive(Default)]
pub(super) struct Attempts {
    /// In the order in which the worker starts them.
    pub(super) queued: VecDeque<Attempt>,
    /// The offers of the open channels, except that on which the worker has begun its latest call. That
    /// one is the first in the queue.
    pub(super) channels: Vec<Attempt>,
}

pub(super) struct Attempt {
    pub(super) id: AttemptId,
    pub(super) reply: Reply<Report>,
    /// The name of its task, as far as the worker has told.
    pub(super) task: Option<Arc<str>>,
    pub(super) is_sent: bool,
    pub(super) cancelled: Option<Instant>,
    pub(super) state: Option<Box<Result<State, TaskError>>>,
    is_channel: bool,
}

/// The state that a call has left.
pub(super) enum State {
    /// The number of a checkpoint for which its answer waits.
    Saved(u64),
    OfKey(Change),
}

impl Attempts {
    pub(super) fn push(&mut self, id: AttemptId, reply: Reply<Report>, task: Option<Arc<str>>) {
        let (is_sent, cancelled, state, is_channel) = Default::default();
        self.queued.push_back(Attempt { id, reply, task, is_sent, cancelled, state, is_channel });
    }

    /// Returns the attempt that runs, or is the next to.
    pub(super) fn first(&self) -> Option<&Attempt> {
        self.queued.front()
    }

    pub(super) fn is_first(&self, id: AttemptId) -> bool {
        self.first().is_some_and(|first| first.id == id)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.queued.is_empty() && self.channels.is_empty()
    }

    pub(super) fn has_channels(&self) -> bool {
        !self.channels.is_empty() || self.first().is_some_and(|first| first.is_channel)
    }

    /// Whether the worker has work that it can begin only after the first attempt.
    pub(super) fn has_waiting(&self) -> bool {
        self.queued.get(1).is_some_and(|second| second.is_sent) || !self.channels.is_empty()
    }

    pub(super) fn get(&mut self, id: AttemptId) -> Option<&mut Attempt> {
        self.queued.iter_mut().chain(&mut self.channels).find(|attempt| attempt.id == id)
    }

    pub(super) fn remove(&mut self, id: AttemptId) -> Option<Attempt> {
        match self.queued.iter().position(|attempt| attempt.id == id) {
            Some(index) => self.queued.remove(index),
            None => self.channels.extract_if(.., |channel| channel.id == id).next(),
        }
    }

    /// Records that the worker has accepted an offer.
    pub(super) fn open_channel(&mut self, id: AttemptId) {
        let offer = self.remove(id);
        self.channels.extend(offer.map(|offer| Attempt { is_channel: true, ..offer }));
    }

    /// The worker says when it turns to a channel or back, so the first attempt is still the one that runs.
    /// Returns whether that is another attempt now.
    pub(super) fn switch_to(&mut self, id: AttemptId) -> bool {
        let left = self.queued.pop_front_if(|first| first.is_channel);
        let has_left = left.is_some();
        self.channels.extend(left);
        let Some(index) = self.channels.iter().position(|channel| channel.id == id) else {
            return has_left;
        };
        self.queued.push_front(self.channels.swap_remove(index));
        true
    }

    /// Gives an attempt and all behind it the name of their task.
    pub(super) fn name_from(&mut self, id: AttemptId, task: &Arc<str>) {
        for attempt in self.queued.iter_mut().skip_while(|attempt| attempt.id != id) {
            attempt.task = Some(task.clone());
        }
    }
}
