//! References in messages.

use std::borrow::Cow;
use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;

use serde::de::{DeserializeSeed, Error as _, IgnoredAny, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer, ser};

use crate::carrier::{Address, Carrier, KeyAddress};
use crate::error::Why;
use crate::id::{ActorId, Epoch, NodeId};
use crate::interchange::{Borrowed, Extension, REFERENCE, extension, is_reading};
use crate::reference::exported::ExportedCell;
use crate::reference::{ActorRef, Route};
use crate::wire::{ACTOR_REF, Protocol, made_up_reference, with_decoding, with_encoding};

/// The encoded address. Fields that equal the sending node are omitted.
#[derive(Serialize, Deserialize)]
struct WireAddress {
    actor: ActorId,
    epoch: Epoch,
    node: Option<NodeId>,
    home: Home,
}

/// How the current run is found. The first two variants are encoded like an `Option`.
#[derive(Serialize, Deserialize)]
enum Home {
    Sender,
    Node(NodeId),
    Key(KeyAddress),
}

enum EncodedRef {
    ForNode(WireAddress),
    ForProcess(u32),
}

// These are not part of the traits, whose methods are compiled again for each format.
impl<M: Protocol> ActorRef<M> {
    fn encoded(&self) -> Result<EncodedRef, Cow<'static, str>> {
        with_encoding(|context| match (context.carrier.interchange(), &self.0) {
            (Some(interchange), _) => interchange.lend(self).map(EncodedRef::ForProcess),
            (None, Route::Routed(router)) => WireAddress::of_key(router.id(), router.key()),
            (None, _) => WireAddress::of(self.address(context.carrier), context.carrier.node()),
        })
    }

    fn decoded(wire: &WireAddress) -> Result<Self, &'static str> {
        with_decoding(|context| {
            let engine = context.carrier.engine();
            let home = match &wire.home {
                Home::Sender => context.from,
                Home::Node(home) => *home,
                Home::Key(key) => {
                    return Self::from_received_key(&engine, key.clone())
                        .ok_or("only a node in a cluster can receive a reference to a key");
                }
            };
            let address = Address {
                actor: wire.actor,
                epoch: wire.epoch,
                node: wire.node.unwrap_or(context.from),
                home,
            };
            // An actor on this node that cannot move is reached directly.
            let here = context.carrier.node();
            if address.node == here
                && address.home == here
                && !engine.is_movable(address.actor)
                && let Some(inbound) = engine.exported(address.actor)
            {
                let exported = inbound.as_any().downcast_ref::<ExportedCell<M>>();
                let cell = exported.ok_or("the actor takes other messages")?.0.clone();
                return Ok(Self(Route::Local(cell)));
            }
            Ok(Self::at(&engine, context.carrier.clone(), address))
        })
    }
}

impl WireAddress {
    fn of(address: Option<Address>, here: NodeId) -> Result<EncodedRef, Why> {
        let Address { actor, epoch, node, home } = address.ok_or_else(group_stays)?;
        let elsewhere = |node| (node != here).then_some(node);
        let home = elsewhere(home).map_or(Home::Sender, Home::Node);
        Ok(EncodedRef::ForNode(Self { actor, epoch, node: elsewhere(node), home }))
    }

    fn of_key(actor: ActorId, key: Option<&KeyAddress>) -> Result<EncodedRef, Why> {
        let home = Home::Key(key.ok_or_else(group_stays)?.clone());
        Ok(EncodedRef::ForNode(Self { actor, epoch: Epoch(1), node: None, home }))
    }
}

fn group_stays() -> Why {
    let text = "the address of a group cannot be sent to another node; send that of a member";
    Why::Incompatible(text.into())
}

impl Serialize for EncodedRef {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::ForNode(address) => address.serialize(serializer),
            Self::ForProcess(number) => {
                Extension(REFERENCE, &number.to_le_bytes()).serialize(serializer)
            }
        }
    }
}

impl<M: Protocol> Serialize for ActorRef<M> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.encoded().map_err(ser::Error::custom)?.serialize(serializer)
    }
}

impl<'de, M: Protocol> Deserialize<'de> for ActorRef<M> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if is_reading() {
            let number = u32::from_le_bytes(extension(deserializer, REFERENCE)?);
            return borrowed(number).map_err(D::Error::custom);
        }
        deserializer.deserialize_newtype_struct(ACTOR_REF, RefVisitor(PhantomData))
    }
}

/// Returns the reference for a number that the other side of an interchange has sent.
fn borrowed<M: Protocol>(number: u32) -> Result<ActorRef<M>, &'static str> {
    let carrier = decoding_carrier()?;
    let interchange =
        carrier.interchange().ok_or("the connection does not support actor numbers")?;
    let there = |address| ActorRef::at(&carrier.engine(), carrier.clone(), address);
    match interchange.borrowed(number) {
        Some(Borrowed::Here(actor)) => {
            let actor = actor.as_any().downcast_ref::<ActorRef<M>>().cloned();
            actor.ok_or("the actor takes other messages")
        }
        Some(Borrowed::There(address)) => Ok(there(address)),
        Some(Borrowed::Unknown(address)) => {
            let stand_in = there(address).with_stand_in(&carrier.engine());
            interchange.stand_in(number, &stand_in);
            Ok(stand_in)
        }
        None => Err("unknown actor number"),
    }
}

fn decoding_carrier() -> Result<Arc<dyn Carrier>, &'static str> {
    with_decoding(|context| Ok(context.carrier.clone()))
}

struct RefVisitor<M>(PhantomData<fn() -> M>);

impl<'de, M: Protocol> Visitor<'de> for RefVisitor<M> {
    type Value = ActorRef<M>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the address of an actor")
    }

    fn visit_newtype_struct<D: Deserializer<'de>>(
        self,
        address: D,
    ) -> Result<ActorRef<M>, D::Error> {
        ActorRef::decoded(&WireAddress::deserialize(address)?).map_err(D::Error::custom)
    }

    /// Called while its type is traced, when only the protocol is visible.
    fn visit_seq<A: SeqAccess<'de>>(self, mut seen: A) -> Result<ActorRef<M>, A::Error> {
        seen.next_element_seed(ProtocolName(M::NAME))?;
        made_up_reference().ok_or_else(|| A::Error::custom("no type is being traced"))
    }
}

/// Reports the name of a protocol to a trace.
struct ProtocolName(&'static str);

impl<'de> DeserializeSeed<'de> for ProtocolName {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_unit_struct(self.0, IgnoredAny).map(|_| ())
    }
}
