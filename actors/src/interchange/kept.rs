//! Values that stay on one side of a connection, while the other side refers to them by number.

use std::any::Any;
use std::fmt;
use std::sync::Arc;

use serde::de::Visitor;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de, ser};

use super::{Data, EXTENSION, Extension, KEPT, KEPT_BY_RECEIVER, exactly};
use crate::carrier::Carrier;
use crate::error::Why;
use crate::wire::{Rollback, with_decoding, with_encoding};

/// A value that one side of a connection keeps as long as the other side uses it. It is sent to a
/// process as a number, and cannot be sent to another node.
#[derive(Clone)]
pub enum Kept {
    /// The value is on this side.
    Here(Arc<dyn Any + Send + Sync>),
    /// The value is on the other side, which keeps it until the last clone of this is dropped.
    There(Arc<Hold>),
}

/// Keeps a value alive on the other side of a connection.
pub struct Hold {
    carrier: Arc<dyn Carrier>,
    number: u64,
}

impl Drop for Hold {
    fn drop(&mut self) {
        if let Some(interchange) = self.carrier.interchange() {
            interchange.let_go(self.number);
        }
    }
}

/// A kept value in a message that may not be sent.
struct Entered {
    carrier: Arc<dyn Carrier>,
    number: u64,
}

impl Rollback for Entered {
    fn roll_back(&self) {
        if let Some(interchange) = self.carrier.interchange() {
            interchange.unkeep(self.number);
        }
    }
}

impl Serialize for Kept {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let (kind, number) = with_encoding(|context| {
            let carrier = context.carrier;
            let stays = || Why::Incompatible("a kept value cannot be sent to another node".into());
            let interchange = carrier.interchange().ok_or_else(stays)?;
            match self {
                Self::Here(value) => {
                    let number = interchange.keep(value.clone())?;
                    context.rollbacks.push(Arc::new(Entered { carrier: carrier.clone(), number }));
                    Ok((KEPT, number))
                }
                Self::There(hold) if is_same(&hold.carrier, carrier) => {
                    Ok((KEPT_BY_RECEIVER, hold.number))
                }
                Self::There(_) => Err(stays()),
            }
        })
        .map_err(ser::Error::custom)?;
        Extension(kind, &number.to_le_bytes()).serialize(serializer)
    }
}

fn is_same(one: &Arc<dyn Carrier>, other: &Arc<dyn Carrier>) -> bool {
    std::ptr::addr_eq(Arc::as_ptr(one), Arc::as_ptr(other))
}

impl<'de> Deserialize<'de> for Kept {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_newtype_struct(EXTENSION, Number)
    }
}

struct Number;

impl<'de> Visitor<'de> for Number {
    type Value = Kept;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the number of a kept value")
    }

    fn visit_newtype_struct<D: Deserializer<'de>>(self, inside: D) -> Result<Kept, D::Error> {
        let (kind, data) = Data::any(inside)?;
        let number = u64::from_le_bytes(exactly(data)?);
        with_decoding(|context| {
            let carrier = context.carrier;
            let interchange =
                carrier.interchange().ok_or("the connection does not support kept values")?;
            match kind {
                KEPT => Ok(Kept::There(Arc::new(Hold { carrier: carrier.clone(), number }))),
                KEPT_BY_RECEIVER => {
                    interchange.kept(number).map(Kept::Here).ok_or("unknown number of a kept value")
                }
                _ => Err("an extension of another type"),
            }
        })
        .map_err(de::Error::custom)
    }
}

impl fmt::Debug for Kept {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Here(_) => f.write_str("Here"),
            Self::There(hold) => write!(f, "There({})", hold.number),
        }
    }
}

impl fmt::Debug for Hold {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Hold({})", self.number)
    }
}
