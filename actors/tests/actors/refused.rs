//! Messages to another node that are refused at first and sent later.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Waker;

use mobula_actors::carrier::Carrier;
use mobula_actors::{Actor, Context, Fault, Reply, Why, protocol};
use serde::{Deserialize, Serialize, Serializer};

use crate::fake_net::nodes;
use crate::puppet::soon;

/// Counts how often it is encoded. A reference to an object keeps the object each time.
#[derive(Clone, Default, Deserialize)]
struct Counted(#[serde(skip)] Arc<AtomicUsize>, ());

impl Serialize for Counted {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.fetch_add(1, Ordering::Relaxed);
        serializer.serialize_unit()
    }
}

#[derive(Serialize, Deserialize)]
enum Msg {
    Cast(Counted),
    Call(Counted, Reply<u32>),
}
protocol!(Msg = "test.refused/1");

/// Answers with the number of casts.
struct Casts(u32);

impl Actor for Casts {
    type Args = ();
    type Msg = Msg;

    async fn start((): (), _: &mut Context<Self>) -> Result<Self, Fault> {
        Ok(Self(0))
    }

    async fn handle(&mut self, msg: Msg, _: &mut Context<Self>) -> Result<(), Fault> {
        match msg {
            Msg::Cast(_) => self.0 += 1,
            Msg::Call(_, reply) => reply.send(self.0),
        }
        Ok(())
    }
}

#[tokio::test]
async fn a_message_that_waits_for_credit_is_encoded_once() {
    let [here, there] = nodes();
    let target = here.refer(&there, &there.engine().spawn(Casts::spec(())).await.unwrap());
    let (sent, called) = (Counted::default(), Counted::default());
    here.refusal.send_replace(Some(Why::NoCredit));
    let mut send = pin!(target.send(Msg::Cast(sent.clone())));
    let mut call = pin!(target.call(|reply| Msg::Call(called.clone(), reply)));
    let mut cx = std::task::Context::from_waker(Waker::noop());
    assert!(send.as_mut().poll(&mut cx).is_pending() && call.as_mut().poll(&mut cx).is_pending());
    here.refusal.send_replace(None);
    soon(send).await.unwrap();
    assert_eq!(soon(call).await, Ok(1));
    assert_eq!([sent, called].map(|counted| counted.0.load(Ordering::Relaxed)), [1, 1]);
}
