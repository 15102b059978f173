//! The facts of a charter, with their total size.

use std::collections::BTreeMap;
use std::ops::Deref;

use serde::{Deserialize, Serialize, Serializer};

use super::Fact;

/// Encoded as the plain map.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(from = "BTreeMap<String, Fact>")]
pub(super) struct Facts {
    by_key: BTreeMap<String, Fact>,
    bytes: usize,
}

impl Facts {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn insert(&mut self, key: String, fact: Fact) {
        self.remove(&key);
        self.bytes += key.len() + fact.value.len();
        self.by_key.insert(key, fact);
    }

    /// Returns the key if there was such a fact.
    pub(super) fn remove(&mut self, key: &str) -> Option<String> {
        let (key, fact) = self.by_key.remove_entry(key)?;
        self.bytes -= key.len() + fact.value.len();
        Some(key)
    }

    pub(super) fn extend(&mut self, newer: Self) {
        newer.by_key.into_iter().for_each(|(key, fact)| self.insert(key, fact));
    }

    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }
}

impl From<BTreeMap<String, Fact>> for Facts {
    fn from(by_key: BTreeMap<String, Fact>) -> Self {
        Self { bytes: by_key.iter().map(|(key, fact)| key.len() + fact.value.len()).sum(), by_key }
    }
}

impl Deref for Facts {
    type Target = BTreeMap<String, Fact>;

    fn deref(&self) -> &Self::Target {
        &self.by_key
    }
}

impl Serialize for Facts {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.by_key.serialize(serializer)
    }
}
