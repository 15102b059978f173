//! Two nodes that do not mean quite the same by a protocol (SP-1 to SP-3 have more tests beside the
//! code).

use mobula::actors::{CallError, Why};
use mobula::prelude::*;

use crate::support::{PATIENCE, cluster};

/// One version of a protocol, with an actor that takes it: all of one name.
macro_rules! version {
    ($module:ident: $number:ty $(, $more:ident)?) => {
        mod $module {
            use super::*;

            #[derive(Serialize, Deserialize)]
            pub enum SumMsg {
                Add($number),
                Get(Reply<$number>),
                $($more(Reply<$number>),)?
            }
            protocol!(SumMsg = "test.sum/1");

            pub struct Sum($number);

            impl Actor for Sum {
                type Args = ();
                type Msg = SumMsg;
                async fn start((): (), _: &mut Context<Self>) -> Result<Self, Fault> {
                    Ok(Self(0))
                }
                async fn handle(&mut self, msg: SumMsg, _: &mut Context<Self>) -> Result<(), Fault> {
                    match msg {
                        SumMsg::Add(n) => self.0 += n,
                        SumMsg::Get(reply) => reply.send(self.0),
                        $(SumMsg::$more(reply) => reply.send(2 * self.0),)?
                    }
                    Ok(())
                }
            }
        }
    };
}

version!(old: i64);
version!(newer: i64, Double);
version!(other: u64);

/// Two nodes, and an actor on the second one that takes messages of `A::Msg`.
async fn pair<A: Actor<Args = ()>>() -> (Vec<Node>, ActorRef<A::Msg>)
where
    A::Msg: Protocol,
{
    let nodes = cluster(2, |_, builder| builder).await;
    let actor = nodes[1].spawn(A::spec(())).await.unwrap();
    nodes[1].register("sum", &actor).await.unwrap();
    (nodes, actor)
}

fn why(refused: Result<i64, CallError>) -> String {
    match refused {
        Err(CallError::Rejected(Why::Incompatible(text))) => text,
        other => panic!("{other:?}"),
    }
}

/// SP-1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sender_that_lacks_the_newest_variants_is_understood() {
    let (nodes, _actor) = pair::<newer::Sum>().await;
    let sum = nodes[0].lookup::<old::SumMsg>("sum").await.unwrap();
    for n in 0..100 {
        sum.send(old::SumMsg::Add(n)).await.unwrap();
    }
    assert_eq!(sum.call(old::SumMsg::Get).timeout(PATIENCE).await, Ok(4_950));
    assert_eq!(nodes[1].incompatible(), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_variant_that_the_receiver_lacks_is_refused_and_the_others_go_on() {
    let (nodes, _actor) = pair::<old::Sum>().await;
    let sum = nodes[0].lookup::<newer::SumMsg>("sum").await.unwrap();
    sum.send(newer::SumMsg::Add(5)).await.unwrap();
    let text = why(sum.call(newer::SumMsg::Double).timeout(PATIENCE).await);
    assert!(text.starts_with("test.sum/1: SumMsg.Double: unknown variant"), "{text}");
    assert_eq!(sum.call(newer::SumMsg::Get).timeout(PATIENCE).await, Ok(5));
}

/// SP-2.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_number_of_another_type_is_read_if_it_fits_and_refused_otherwise() {
    let (nodes, actor) = pair::<other::Sum>().await;
    let sum = nodes[0].lookup::<old::SumMsg>("sum").await.unwrap();
    let mut dead_letters = nodes[0].dead_letters();
    for number in [101, -1] {
        sum.send(old::SumMsg::Add(number)).await.unwrap();
    }
    let refused = dead_letters.next().await.unwrap().why.to_string();
    assert!(refused.contains("test.sum/1: SumMsg.Add: ") && refused.contains("-1"), "{refused}");
    assert_eq!(sum.call(old::SumMsg::Get).timeout(PATIENCE).await, Ok(101));
    assert_eq!(nodes[1].incompatible(), 1);

    actor.send(other::SumMsg::Add(u64::MAX - 101)).await.unwrap();
    let answer = sum.call(old::SumMsg::Get).timeout(PATIENCE).await;
    assert!(matches!(answer, Err(CallError::Unknown(Lost::Undecodable { .. }))), "{answer:?}");
}

/// A release whose `Payment` may have a further field, with an actor that keeps the last one.
macro_rules! payments {
    ($module:ident { $($added:tt)* }) => {
        mod $module {
            use super::*;

            #[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
            pub struct Payment {
                $($added)*
                pub cents: i64,
            }

            #[derive(Serialize, Deserialize)]
            pub enum TillMsg {
                Pay(Payment, Payload, Reply<i64>),
                Last(Reply<Payment>),
                Total(Reply<i64>),
            }
            protocol!(TillMsg = "test.till/1");

            #[derive(Default)]
            pub struct Till(Payment, i64);

            impl Actor for Till {
                type Args = ();
                type Msg = TillMsg;
                async fn start((): (), _: &mut Context<Self>) -> Result<Self, Fault> {
                    Ok(Self::default())
                }
                async fn handle(&mut self, msg: TillMsg, _: &mut Context<Self>) -> Result<(), Fault> {
                    match msg {
                        TillMsg::Pay(payment, receipt, reply) => {
                            (self.1, self.0) = (self.1 + payment.cents, payment);
                            reply.send(receipt.0.len() as i64);
                        }
                        TillMsg::Last(reply) => reply.send(self.0.clone()),
                        TillMsg::Total(reply) => reply.send(self.1),
                    }
                    Ok(())
                }
            }
        }
    };
}

payments!(before {});
payments!(after { #[serde(default)] pub merchant: String, });

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_with_an_added_field_passes_both_ways() {
    let receipt = || Payload("abc".into());
    let (nodes, _actor) = pair::<before::Till>().await;
    let till = nodes[0].lookup::<after::TillMsg>("sum").await.unwrap();
    for cents in 1..=20 {
        let payment = after::Payment { merchant: "shop".into(), cents };
        assert_eq!(till.call(|reply| after::TillMsg::Pay(payment, receipt(), reply)).await, Ok(3));
    }
    let last = till.call(after::TillMsg::Last).await;
    assert_eq!(last, Ok(after::Payment { merchant: String::new(), cents: 20 }));
    assert_eq!((till.call(after::TillMsg::Total).await, nodes[1].incompatible()), (Ok(210), 0));

    let (nodes, actor) = pair::<after::Till>().await;
    let till = nodes[0].lookup::<before::TillMsg>("sum").await.unwrap();
    let pay = |reply| before::TillMsg::Pay(before::Payment { cents: 7 }, receipt(), reply);
    assert_eq!(till.call(pay).await, Ok(3));
    let last = actor.call(after::TillMsg::Last).await;
    assert_eq!(last, Ok(after::Payment { merchant: String::new(), cents: 7 }));
}
