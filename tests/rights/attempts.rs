//! What a member tries in the shop, and the rights that each attempt needs.

use futures::future::LocalBoxFuture;
use mobula::cluster::Verb::{self, Checkpoint, End, Find, Members, Message, Name, Objects, Start};
use mobula::durable::{Feed, Schedule};
use mobula::prelude::*;
use mobula::serve::Service;
use mobula::streams::{Rewind, StreamError};

use crate::shop::{Account, Deposit, Order, Shop, Till, TillMsg, Total};

type Attempt = for<'a> fn(&'a Node, &'a Shop) -> LocalBoxFuture<'a, Result<(), Fault>>;

/// An attempt needs one verb of each inner list.
type Needs = &'static [&'static [Verb]];

macro_rules! attempts {
    ($member:ident, $shop:ident; $($name:literal needs $($($verb:ident)|+),+ => $body:expr;)*) => {
        &[$(($name, &[$(&[$($verb),+]),+], |$member, $shop| {
            let _ = $shop;
            Box::pin(async move { $body.map(drop).map_err(|error| Fault::new(error.to_string())) })
        })),*]
    };
}

pub(crate) const ATTEMPTS: &[(&str, Needs, Attempt)] = attempts! {
    member, shop;
    "start an actor" needs Start
        => member.spawn(Till::spec("mine".into()).on(shop.node.id().unwrap())).await;
    "call an actor" needs Find, Message
        => member.lookup("till").await?.call(TillMsg::Owner).await;
    "read an object" needs Find, Message, Objects
        => member.lookup("till").await?.call(TillMsg::Receipt).await?.get().await;
    "register a name" needs Name
        => member.register("mine", &member.spawn(Till::spec("mine".into())).await?).await;
    "list the members" needs Members
        => member.members_of(shop.node.id().unwrap()).await;
    "look at a tree" needs Start, Members
        => member.cluster_tree("tills").status().await;
    "find a child" needs Start, Find
        => member.cluster_tree("tills").child::<TillMsg>("first").await;
    "remove a child" needs Start, End
        => member.cluster_tree("tills").remove("first").await;
    "call a service" needs Find, Message
        => Service::find(member, "tills").await?.call(TillMsg::Owner).await;

    "call a key" needs Message
        => member.keyed::<Till>("anna").call(TillMsg::Owner).await;
    "delete a key" needs Checkpoint
        => mobula::keyed::delete::<Till>(member, "ben").await;
    "call an entity" needs Message
        => member.entity::<Account>("ben").call(|reply| Deposit(1, Some(reply))).await;
    "feed an entity" needs Message, Start | End
        => Feed::<Account>::open(member, &shop.journal, "deposits").await?
            .send([(0, "cleo".into(), Deposit(5, None))]).await;
    "erase an entity" needs Message, End
        => member.erase::<Account>("anna").await;
    "start and signal a workflow" needs Message
        => member.workflow::<Order>("mine").start(()).await?.signal("paid", true).await;
    "cancel a workflow" needs Message, End
        => member.workflow::<Order>("open").cancel().await;
    "set a schedule" needs Message, Start | End
        => Schedule::new(member, "yearly").set::<Order>("0 0 1 1 *", ()).await;

    "read a stream" needs Message
        => member.stream("totals").read::<Total>("all").await;
    "skip an event" needs End
        => has_reached_the_stream(member.stream("totals").skip().await, "not stuck");
    "rewind a stream" needs End
        => has_reached_the_stream(member.stream("totals").rewind(0, Rewind::Repeat).await, "time");
    "reset a source" needs End
        => has_reached_the_stream(member.stream("totals").reset("none", None).await, "no source");
};

/// The stream of the shop is not stuck and reads a file, so it has its own reason to decline.
fn has_reached_the_stream(
    outcome: Result<(), StreamError>,
    reason: &str,
) -> Result<(), StreamError> {
    outcome.or_else(|error| if error.to_string().contains(reason) { Ok(()) } else { Err(error) })
}
