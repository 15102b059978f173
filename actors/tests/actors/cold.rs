//! Cold protocols, which only differ from others in their speed.

use bytes::Bytes;
use mobula_actors::carrier::{Address, Carrier};
use mobula_actors::id::{ActorId, Epoch};
use mobula_actors::wire::{Schema, pass_on};
use mobula_actors::{
    Actor, ActorRef, CallError, Context, Fault, Lost, Payload, Protocol, Reply, protocol,
};
use serde::{Deserialize, Serialize};

use crate::fake_net::{FakeNode, nodes};
use crate::puppet::soon;

/// Declares the same messages and actor in a module of their own.
macro_rules! desk {
    ($module:ident $(, $marker:tt)?) => {
        mod $module {
            use super::*;

            #[derive(Serialize, Deserialize)]
            pub(super) enum DeskMsg {
                Note { text: String, tags: Vec<(u16, Option<f64>)>, file: Payload },
                Swap(Payload, Reply<(i64, Payload)>),
                Pass(ActorRef<Self>, Reply<(i64, Payload)>),
                Ignore(Reply<()>),
            }
            protocol!(DeskMsg = "test.desk/1" $(, $marker)?);

            pub(super) struct Desk;

            impl Actor for Desk {
                type Args = ();
                type Msg = DeskMsg;

                async fn start((): (), _: &mut Context<Self>) -> Result<Self, Fault> {
                    Ok(Self)
                }

                async fn handle(&mut self, msg: DeskMsg, _: &mut Context<Self>) -> Result<(), Fault> {
                    match msg {
                        DeskMsg::Note { .. } | DeskMsg::Ignore(_) => {}
                        DeskMsg::Swap(file, reply) => reply.send((-7, file)),
                        DeskMsg::Pass(next, reply) => {
                            next.cast(DeskMsg::Swap(file(), reply)).map_err(|it| it.why)?;
                        }
                    }
                    Ok(())
                }
            }

            /// Encodes one message of each variant on a new node.
            pub(super) async fn encoded() -> Vec<Parts> {
                let [node] = nodes();
                let desk = node.engine().spawn(Desk::spec(())).await.unwrap();
                let tags = vec![(300, Some(0.5)), (1, None)];
                let note = DeskMsg::Note { text: "Zürich".into(), tags, file: file() };
                let mut all = vec![parts(&node, &note)];
                let mut keep = |message| {
                    all.push(parts(&node, &message));
                    message
                };
                drop(desk.call(|reply| keep(DeskMsg::Swap(file(), reply))));
                drop(desk.call(|reply| keep(DeskMsg::Pass(desk.clone(), reply))));
                drop(desk.call(|reply| keep(DeskMsg::Ignore(reply))));
                all
            }

            /// Calls the desk of `other`, whichever of the two protocols that has.
            pub(super) async fn use_desk(node: &FakeNode, other: &FakeNode, desk: ActorId) {
                let (there, epoch) = (other.node(), Epoch(1));
                let address = Address { actor: desk, epoch, node: there, home: there };
                let desk = ActorRef::at(&node.engine(), node.carrier(), address);
                let own = node.engine().spawn(Desk::spec(())).await.unwrap();
                let swapped = desk.call(|reply| DeskMsg::Swap(file(), reply));
                assert_eq!(soon(swapped).await, Ok((-7, file())));
                let passed = desk.call(|reply| DeskMsg::Pass(own, reply));
                assert_eq!(soon(passed).await, Ok((-7, file())));
                let ignored = soon(desk.call(DeskMsg::Ignore)).await;
                assert_eq!(ignored, Err(CallError::Unknown(Lost::Dropped)));
                assert_eq!(node.pending_calls(), 0);
            }

            pub(super) async fn open(node: &FakeNode) -> ActorId {
                let desk = node.engine().spawn(Desk::spec(())).await.unwrap();
                node.engine().export_as(desk.id(), &desk);
                desk.id()
            }
        }
    };
}
desk!(hot);
desk!(cold, cold);

/// The head and the payloads of a message.
type Parts = (Vec<u8>, Vec<Bytes>);

fn parts(node: &FakeNode, message: &impl Protocol) -> Parts {
    let outgoing = pass_on(&node.carrier(), message).unwrap();
    (outgoing.head, outgoing.payloads.into_vec())
}

fn file() -> Payload {
    Payload(Bytes::from_static(b"file"))
}

#[tokio::test]
async fn a_cold_protocol_has_the_same_bytes_and_shape_as_a_hot_one() {
    const { assert!(cold::DeskMsg::IS_COLD && !hot::DeskMsg::IS_COLD) };
    assert_eq!(cold::encoded().await, hot::encoded().await);
    let [node] = nodes();
    let schemas = [Schema::of::<cold::DeskMsg>(), Schema::of::<hot::DeskMsg>()];
    let [cold, hot] = schemas.map(|schema| schema.shape(&node.engine()).encode());
    assert_eq!(cold, hot);
}

#[tokio::test]
async fn nodes_need_not_agree_on_whether_a_protocol_is_cold() {
    let [one, other] = nodes();
    cold::use_desk(&one, &other, hot::open(&other).await).await;
    hot::use_desk(&one, &other, cold::open(&other).await).await;
    cold::use_desk(&one, &other, cold::open(&other).await).await;
}
