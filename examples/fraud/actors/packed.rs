//! Saves a large field without the names inside it, which is faster but fixes its type.

use serde::{Deserializer, Serialize, Serializer, de, ser};

pub fn serialize<S: Serializer>(value: &impl Serialize, to: S) -> Result<S::Ok, S::Error> {
    to.serialize_bytes(&postcard::to_vec(value).map_err(ser::Error::custom)?)
}

pub fn deserialize<'a, D: Deserializer<'a>, T: de::DeserializeOwned>(
    from: D,
) -> Result<T, D::Error> {
    postcard::from_bytes(&serde_bytes::deserialize::<Vec<u8>, D>(from)?).map_err(de::Error::custom)
}
