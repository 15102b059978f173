//! Passes the requests of `call_once` to the actor of their key, one at a time, unless they are repeats.
//!
//! Such a message takes the way of a reminder. So it is handled between two checkpoints, and is never part of a
//! mailbox that moves: its caller sends it again instead.

use std::future::poll_fn;
use std::time::{Duration, Instant};

use mobula_actors::wire::{self, detached, stored};
use mobula_actors::{ActorRef, CallError, Kind, Why};
use serde_bytes::ByteBuf;
use tokio::time::{sleep, timeout};

use super::answers::Call;
use super::{CallOnceError, Outcome, Request, RequestId, Waiting};
use crate::journal::{OVERDUE_MARGIN, PATIENCE, patiently};
use crate::keeper::KeyCheckpoints;
use crate::runner::KeyRun;
use crate::sharding::Inbox;

/// How often a request looks whether the messages before it have been handled.
const TURN_POLL: Duration = Duration::from_millis(1);

impl<A: Kind> KeyRun<'_, A> {
    /// Serves the requests for as long as the actor runs.
    pub(crate) async fn serve_calls_once(&self) -> ! {
        loop {
            let request = poll_fn(|cx| {
                while self.keeper.poll_late_answers(cx).is_ready() {
                    ActorRef::ask_for_checkpoint(&self.actor);
                }
                self.inbox.poll_call_once(cx)
            });
            let request = request.await;
            // Most keys get none. The box keeps this future out of their memory.
            Box::pin(self.serve_call_once(request)).await;
        }
    }

    async fn serve_call_once(&self, Waiting { request, deadline }: Waiting<A::Msg>) {
        let Request { id, message, reply, .. } = request;
        let Some(reply) = self.keeper.join_late_call(&id, reply) else { return };
        match find(self.keeper, self.inbox, &id, deadline).await {
            Ok(None) => {}
            Ok(Some(answer)) => {
                self.keeper.send_when_stored(reply, answer);
                return ActorRef::ask_for_checkpoint(&self.actor);
            }
            Err(error) => return fail(reply, error),
        }
        let engine = self.runner.engine.clone();
        let (message, answer) = match detached::receive(|| stored::read_value(&engine, &message)) {
            (Ok(message), Some(answer)) => (message, answer),
            (Ok(_), None) => {
                return reply.send(Err(CallOnceError::Invalid("the message has no reply".into())));
            }
            (Err(why), _) => {
                return fail(reply, rejected(Why::Incompatible(why)));
            }
        };
        self.wait_for_earlier_messages().await;
        let (keeper, keep_for) = (self.keeper.clone(), self.runner.options.keep_answers);
        ActorRef::remind_once(&self.actor, move || {
            if deadline <= Instant::now() {
                fail(reply, rejected(Why::Expired));
                return None;
            }
            keeper.begin_call(Call { id, keep_for, engine, answer, replies: vec![reply] });
            Some(message)
        });
        if self.activity().await.is_none() {
            return std::future::pending().await;
        }
        // If its checkpoint has failed, the call has still changed the actor.
        self.keeper.finish_call();
    }

    async fn wait_for_earlier_messages(&self) {
        let waiting = || (self.inbox.len() + self.control.backlog()) as u64;
        let (earlier, mut first) = (waiting(), None);
        while earlier > 0
            && waiting() > 0
            && let Some(activity) = self.activity().await
            && activity.messages.wrapping_sub(*first.get_or_insert(activity.messages)) < earlier
        {
            sleep(TURN_POLL).await;
        }
    }
}

impl<M> Inbox<M> {
    /// Answers the waiting repeats of a key that has been deleted, since a start would bring it back.
    pub(crate) async fn answer_repeats(&self, keeper: &KeyCheckpoints) {
        while let Some(Waiting { request, deadline }) = self.pop_call_once() {
            match find(keeper, self, &request.id, deadline).await {
                Ok(Some(answer)) => request.reply.send(Ok(answer)),
                Ok(None) => return self.put_call_once_back(Waiting { request, deadline }),
                Err(error) => fail(request.reply, error),
            }
        }
    }
}

/// Returns the stored answer. If the journal is away, this gives up in time to tell the caller.
async fn find<M>(
    keeper: &KeyCheckpoints,
    inbox: &Inbox<M>,
    id: &RequestId,
    deadline: Instant,
) -> Result<Option<ByteBuf>, CallOnceError> {
    let Some(held) = &keeper.held else { return keeper.find_answer(id).await };
    let left = deadline.saturating_duration_since(Instant::now() + OVERDUE_MARGIN);
    let found = timeout(left.max(PATIENCE), patiently(held, inbox, keeper.find_answer(id))).await;
    found.unwrap_or_else(|_| Err(rejected(Why::denied_for_now(&held.delay()))))
}

fn rejected(why: Why) -> CallOnceError {
    CallError::Rejected(why).into()
}

/// A rejection fails only this attempt, so that the caller can weigh it against earlier ones.
fn fail(reply: Outcome, error: CallOnceError) {
    match error {
        CallOnceError::Call(CallError::Rejected(why)) => wire::discarding_for(&why, || drop(reply)),
        error => reply.send(Err(error)),
    }
}
