//! Replies that wait for a checkpoint, and reports of checkpoints that fail.

use mobula_actors::{Actor, ActorRef, CallError, CheckpointError, Engine, Fault, Lost};
use tokio::runtime::Handle;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::task::JoinHandle;

use crate::checkpoints::{checkpoint, keeper, sum_in_postcard};
use crate::puppet::{Msg, Puppet, Script, next};

const UNKNOWN: Result<u32, CallError> = Err(CallError::Unknown(Lost::Dropped));

fn increment(actor: &ActorRef<Msg>) -> JoinHandle<Result<u32, CallError>> {
    tokio::spawn(actor.call(|reply| {
        Msg::act(|puppet, ctx| {
            puppet.sum += 1;
            ctx.reply_when_stored(reply, puppet.sum);
            Ok(())
        })
    }))
}

fn failures(actor: &ActorRef<Msg>) -> UnboundedReceiver<CheckpointError> {
    let (sender, failures) = unbounded_channel();
    let subscribe = Msg::act(|_, ctx| {
        ctx.on_checkpoint_failed(move |error| {
            let sender = sender.clone();
            Msg::act(move |_, _| Ok(sender.send(error)?))
        });
        Ok(())
    });
    actor.cast(subscribe).unwrap();
    failures
}

/// RP-1.
#[tokio::test]
async fn a_reply_is_sent_only_if_its_own_checkpoint_is_stored() {
    let mut nursery = keeper(sum_in_postcard).await;
    let mut failures = failures(&nursery.target);
    let first = increment(&nursery.target);
    let (.., store_first) = checkpoint(&mut nursery).await;
    let second = increment(&nursery.target);
    let (.., store_second) = checkpoint(&mut nursery).await;
    store_first();
    drop(store_second);
    assert_eq!(first.await.unwrap(), Ok(1));
    assert_eq!(second.await.unwrap(), UNKNOWN);
    assert_eq!(next(&mut failures).await, CheckpointError::Unconfirmed);
}

#[tokio::test]
async fn a_newer_checkpoint_answers_for_a_superseded_one_even_after_the_run() {
    let mut nursery = keeper(sum_in_postcard).await;
    let first = increment(&nursery.target);
    let superseded = checkpoint(&mut nursery).await;
    let second = increment(&nursery.target);
    let (.., store) = checkpoint(&mut nursery).await;
    drop(superseded);
    nursery.child.kill();
    nursery.ended().await;
    store();
    assert_eq!((first.await.unwrap(), second.await.unwrap()), (Ok(1), Ok(2)));
}

#[tokio::test]
async fn a_checkpoint_that_cannot_be_taken_fails_the_call_and_is_reported() {
    let failing = keeper(|_| Some(Err(Fault::new("not now")))).await;
    let stateless = keeper(|_| None).await;
    let engine = Engine::new(1, Handle::current());
    let unsupervised = engine.spawn(Puppet::spec(Script::new().0)).await.unwrap();
    for (actor, error) in [
        (&failing.target, CheckpointError::Failed(Fault::new("not now"))),
        (&stateless.target, CheckpointError::NoState),
        (&unsupervised, CheckpointError::Unsupervised),
    ] {
        let mut failures = failures(actor);
        let reason = Lost::NotStored(error.to_string());
        assert_eq!(increment(actor).await.unwrap(), Err(CallError::Unknown(reason)));
        assert_eq!(next(&mut failures).await, error);
    }
}
