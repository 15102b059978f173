//! Serde's own code for the forms in which it buffers a struct.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::types::Dynamic;

#[derive(Clone, Copy, Debug)]
pub(super) enum Form {
    InternallyTagged,
    AdjacentlyTagged,
    Untagged,
    Flattened,
}

#[derive(Serialize, Deserialize)]
#[serde(tag = "tag")]
enum InternallyTagged<T> {
    Only(T),
}

#[derive(Serialize, Deserialize)]
#[serde(tag = "tag", content = "content")]
enum AdjacentlyTagged<T> {
    Only(T),
}

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Untagged<T> {
    Only(T),
}

#[derive(Serialize, Deserialize)]
struct Flattened<T> {
    #[serde(flatten)]
    inner: T,
}

impl Form {
    pub(super) const ALL: [Self; 4] =
        [Self::InternallyTagged, Self::AdjacentlyTagged, Self::Untagged, Self::Flattened];

    pub(super) fn serialize<S: Serializer>(
        self,
        inner: impl Serialize,
        out: S,
    ) -> Result<S::Ok, S::Error> {
        match self {
            Self::InternallyTagged => InternallyTagged::Only(inner).serialize(out),
            Self::AdjacentlyTagged => AdjacentlyTagged::Only(inner).serialize(out),
            Self::Untagged => Untagged::Only(inner).serialize(out),
            Self::Flattened => Flattened { inner }.serialize(out),
        }
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        self,
        input: D,
    ) -> Result<Dynamic, D::Error> {
        match self {
            Self::InternallyTagged => {
                Deserialize::deserialize(input).map(|InternallyTagged::Only(inner)| inner)
            }
            Self::AdjacentlyTagged => {
                Deserialize::deserialize(input).map(|AdjacentlyTagged::Only(inner)| inner)
            }
            Self::Untagged => Deserialize::deserialize(input).map(|Untagged::Only(inner)| inner),
            Self::Flattened => Deserialize::deserialize(input).map(|Flattened { inner }| inner),
        }
    }
}
