//! Finds references to pending calls and kept values in a message that is not delivered, so that
//! they can be answered and released.

use std::fmt;

use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};

use super::{Data, KEPT, PAYLOAD, REPLY, STREAM, format};
use crate::wire::REPLIES_PER_MESSAGE_MAX;

/// Returns the numbers of all calls in `message`, whatever its type; empty if it is not a valid
/// value.
#[must_use]
pub fn calls(message: &[u8]) -> Vec<u64> {
    let mut found = numbers(message, &[REPLY, STREAM]);
    found.truncate(REPLIES_PER_MESSAGE_MAX);
    found
}

/// Returns the numbers of the values in `message` that its sender [keeps](super::Kept).
#[must_use]
pub fn kept(message: &[u8]) -> Vec<u64> {
    numbers(message, &[KEPT])
}

/// Returns the segments and sizes of the payloads of `message` in shared memory.
#[must_use]
pub fn shared(message: &[u8]) -> Vec<(u64, u64)> {
    let found = numbers(message, &[PAYLOAD]);
    found.as_chunks().0.iter().map(|&[segment, bytes]| (segment, bytes)).collect()
}

fn numbers(message: &[u8], kinds: &[i8]) -> Vec<u64> {
    let mut found = Vec::new();
    format::visit(message, Search { kinds, found: &mut found });
    found
}

/// Collects the numbers in extensions of certain types.
struct Search<'a> {
    kinds: &'a [i8],
    found: &'a mut Vec<u64>,
}

impl Search<'_> {
    fn again(&mut self) -> Search<'_> {
        Search { kinds: self.kinds, found: self.found }
    }
}

impl<'de> DeserializeSeed<'de> for Search<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_any(self)
    }
}

macro_rules! passed_over {
    ($($visit:ident $value:ty),* $(,)?) => {$(
        fn $visit<E: Error>(self, _: $value) -> Result<(), E> {
            Ok(())
        }
    )*};
}

impl<'de> Visitor<'de> for Search<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("anything")
    }

    passed_over! {
        visit_bool bool, visit_i64 i64, visit_u64 u64, visit_f64 f64, visit_str &str,
        visit_bytes &[u8],
    }

    fn visit_unit<E: Error>(self) -> Result<(), E> {
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut elements: A) -> Result<(), A::Error> {
        while elements.next_element_seed(self.again())?.is_some() {}
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut entries: A) -> Result<(), A::Error> {
        while entries.next_key_seed(self.again())?.is_some() {
            entries.next_value_seed(self.again())?;
        }
        Ok(())
    }

    fn visit_newtype_struct<D: Deserializer<'de>>(self, extension: D) -> Result<(), D::Error> {
        let (kind, data) = Data::any(extension)?;
        if self.kinds.contains(&kind) {
            let (numbers, _) = data.as_chunks::<8>();
            self.found.extend(numbers.iter().map(|number| u64::from_le_bytes(*number)));
        }
        Ok(())
    }
}
