//! References in messages.

use std::borrow::Cow;
use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;

use serde::de::{DeserializeSeed, Error as _, IgnoredAny, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer, ser};

use crate::carrier::{Address, Carrier, ExportedActor, KeyAddress};
use crate::engine::Engine;
use crate::error::Why;
use crate::id::{ActorId, Epoch, NodeId};
use crate::interchange::{AnyRef, Borrowed, Extension, REFERENCE, extension, is_reading};
use crate::reference::exported::ExportedCell;
use crate::reference::keyed::{KeyResolver, KeyRoute};
use crate::reference::{ActorRef, Route};
use crate::wire::{ACTOR_REF, Protocol, made_up_reference, with_decoding, with_encoding};

/// The encoded address. By position, fields that equal the sending node are omitted.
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
    #[inline(never)]
    fn encoded(&self) -> Result<EncodedRef, Cow<'static, str>> {
        let key = match &self.0 {
            Route::Routed(router) => Some(router.key()),
            _ => None,
        };
        encoded(self, key, &|carrier| self.address(carrier))
    }

    #[inline(never)]
    fn decoded(wire: &WireAddress) -> Result<Self, &'static str> {
        match wire.resolve()? {
            Resolved::Here(actor) => {
                let exported = actor.as_any().downcast_ref::<ExportedCell<M>>();
                Ok(Self(Route::Local(exported.ok_or_else(other_protocol)?.0.clone())))
            }
            Resolved::At(engine, carrier, address) => Ok(Self::at(&engine, carrier, address)),
            Resolved::Key(engine, key, route) => Ok(Self::to_key(&engine, key, route)),
        }
    }
}

/// Where a received reference leads.
enum Resolved {
    Here(Arc<dyn ExportedActor>),
    At(Engine, Arc<dyn Carrier>, Address),
    Key(Engine, KeyAddress, KeyRoute),
}

/// Encodes a reference. `key` is that of its router, if it has a router.
fn encoded(
    actor: &dyn AnyRef,
    key: Option<Option<&KeyAddress>>,
    address: &dyn Fn(&Arc<dyn Carrier>) -> Option<Address>,
) -> Result<EncodedRef, Cow<'static, str>> {
    with_encoding(|context| match (context.carrier.interchange(), key) {
        (Some(interchange), _) => interchange.lend(actor).map(EncodedRef::ForProcess),
        (None, Some(key)) => WireAddress::of_key(actor.id(), key),
        (None, None) => {
            // Bytes with names may be kept, and be passed on by other nodes.
            let sender = (!context.mode.is_named).then(|| context.carrier.node());
            WireAddress::of(address(context.carrier), sender)
        }
    })
}

impl WireAddress {
    fn resolve(&self) -> Result<Resolved, &'static str> {
        with_decoding(|context| {
            let engine = context.carrier.engine();
            let home = match &self.home {
                Home::Sender => context.from,
                Home::Node(home) => *home,
                Home::Key(key) => {
                    let route = KeyResolver::route(&engine, key)
                        .ok_or("only a node in a cluster can receive a reference to a key")?;
                    return Ok(Resolved::Key(engine, key.clone(), route));
                }
            };
            let node = self.node.unwrap_or(context.from);
            let address = Address { actor: self.actor, epoch: self.epoch, node, home };
            // An actor on this node that cannot move is reached directly.
            let here = context.carrier.node();
            if address.node == here
                && address.home == here
                && !engine.is_movable(address.actor)
                && let Some(actor) = engine.exported(address.actor)
            {
                return Ok(Resolved::Here(actor));
            }
            Ok(Resolved::At(engine, context.carrier.clone(), address))
        })
    }

    fn of(address: Option<Address>, sender: Option<NodeId>) -> Result<EncodedRef, Why> {
        let Address { actor, epoch, node, home } = address.ok_or_else(group_stays)?;
        let elsewhere = |node| (Some(node) != sender).then_some(node);
        let home = elsewhere(home).map_or(Home::Sender, Home::Node);
        Ok(EncodedRef::ForNode(Self { actor, epoch, node: elsewhere(node), home }))
    }

    fn of_key(actor: ActorId, key: Option<&KeyAddress>) -> Result<EncodedRef, Why> {
        let home = Home::Key(key.ok_or_else(group_stays)?.clone());
        Ok(EncodedRef::ForNode(Self { actor, epoch: Epoch(1), node: None, home }))
    }
}

/// Refuses the message that is being decoded, which keeps the reason.
#[cold]
fn other_protocol() -> &'static str {
    const WHY: &str = "the actor takes other messages";
    with_decoding(|_| Err(WHY)).unwrap_or_else(|why| why)
}

fn group_stays() -> Why {
    let text = "the address of a group cannot be sent to another node; send that of a member";
    Why::Incompatible(text.into())
}

impl Serialize for EncodedRef {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::ForNode(address) => serializer.serialize_newtype_struct(ACTOR_REF, address),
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
#[inline(never)]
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
