//! Messages that are put off.

use std::time::Duration;

use mobula_actors::{Actor, ActorRef, CallError, Context, Engine, Fault, Lost, Reply, Why};
use tokio::runtime::Handle;

enum Msg {
    Pass(u32, Reply<Vec<u32>>),
    Open,
    Passed(Reply<Vec<u32>>),
}

/// Lets nothing pass until it is opened.
#[derive(Default)]
struct Gate {
    is_open: bool,
    passed: Vec<u32>,
}

impl Actor for Gate {
    type Args = ();
    type Msg = Msg;

    async fn start((): (), _: &mut Context<Self>) -> Result<Self, Fault> {
        Ok(Self::default())
    }

    async fn handle(&mut self, msg: Msg, ctx: &mut Context<Self>) -> Result<(), Fault> {
        match msg {
            Msg::Pass(..) if !self.is_open => ctx.stash(msg),
            Msg::Pass(number, reply) => {
                self.passed.push(number);
                reply.send(self.passed.clone());
            }
            Msg::Open => {
                self.is_open = true;
                ctx.unstash_all();
            }
            Msg::Passed(reply) => reply.send(self.passed.clone()),
        }
        Ok(())
    }
}

async fn gate(mailbox: usize) -> (Engine, ActorRef<Msg>) {
    let engine = Engine::new(1, Handle::current());
    let gate = engine.spawn(Gate::spec(()).mailbox(mailbox)).await.unwrap();
    (engine, gate)
}

fn pass(number: u32) -> Msg {
    Msg::Pass(number, Reply::unwanted())
}

/// SA-1.
#[tokio::test(start_paused = true)]
async fn stashed_messages_come_back_in_order_and_without_those_that_have_expired() {
    let (_engine, gate) = gate(8).await;
    let late = gate.call(|reply| Msg::Pass(0, reply)).timeout(Duration::from_secs(1));
    // The cast behind the call must not inherit its deadline.
    let (late, cast) = tokio::join!(late, async { gate.cast(pass(1)) });
    assert_eq!((late, cast.is_ok()), (Err(CallError::Unknown(Lost::Deadline)), true));
    tokio::time::advance(Duration::from_secs(1)).await;
    for message in [pass(2), Msg::Open, pass(3)] {
        gate.cast(message).unwrap();
    }
    assert_eq!(gate.call(Msg::Passed).await, Ok(vec![1, 2, 3]));
}

#[tokio::test]
async fn a_drain_handles_what_comes_back_from_the_stash_and_what_waited_behind_it() {
    let (_engine, gate) = gate(8).await;
    gate.cast(pass(1)).unwrap();
    assert_eq!(gate.call(Msg::Passed).await, Ok(vec![]));
    gate.cast(Msg::Open).unwrap();
    let (last, _) =
        tokio::join!(gate.call(|reply| Msg::Pass(2, reply)), async { gate.drain().await });
    assert_eq!(last, Ok(vec![1, 2]));
}

/// SA-2. The tests of `#[mobula::actor]` show the restart and the move.
#[tokio::test]
async fn a_stashed_call_is_rejected_when_its_actor_ends() {
    let (_engine, gate) = gate(8).await;
    let stop = async {
        gate.call(Msg::Passed).await.unwrap();
        gate.stop();
    };
    let (answer, ()) = tokio::join!(gate.call(|reply| Msg::Pass(1, reply)), stop);
    assert_eq!(answer, Err(CallError::Rejected(Why::Stopped)));
}

/// SA-3.
#[tokio::test]
async fn a_full_stash_refuses_further_messages() {
    let (_engine, gate) = gate(2).await;
    for number in [1, 2] {
        gate.send(pass(number)).await.unwrap();
    }
    assert_eq!(gate.call(|reply| Msg::Pass(3, reply)).await, Err(CallError::Rejected(Why::Full)));
    gate.send(Msg::Open).await.unwrap();
    assert_eq!(gate.call(Msg::Passed).await, Ok(vec![1, 2]));
}
