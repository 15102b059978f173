//! The bytes in a journal. All of this is part of the stored format.
//!
//! Values are MessagePack with the names of fields and variants. A body is one byte for its layout,
//! followed by
//! - layout 0: the CRC-32 of place and content (little-endian), and the content;
//! - layout 1: a nonce of 12 bytes, and the content sealed with AES-256-GCM. The key is the keyed
//!   BLAKE3 hash of the place, so that a body cannot be moved to another actor or record.

use std::borrow::Cow;
use std::path::Path;

use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_bytes::ByteBuf;

use crate::error::{JournalError, Result};
use crate::limits::{RESULT_BYTES_MAX, VALUE_BYTES_MAX};

const PLAIN: u8 = 0;
const ENCRYPTED: u8 = 1;

/// Encodes a value of the application.
pub(crate) fn encode<T: Serialize + ?Sized>(value: &T) -> Result<ByteBuf> {
    encode_within(value, VALUE_BYTES_MAX)
}

/// Encodes the result of a step or a workflow.
pub(crate) fn encode_result<T: Serialize + ?Sized>(value: &T) -> Result<ByteBuf> {
    encode_within(value, RESULT_BYTES_MAX)
}

/// Like [`encode`], but refuses a value that its own type could not read later.
pub(crate) fn encode_readable<T: Serialize + DeserializeOwned>(value: &T) -> Result<ByteBuf> {
    readable::<T>(encode(value)?)
}

/// Passes on the bytes of a value if its type can read them.
pub(crate) fn readable<T: DeserializeOwned>(bytes: ByteBuf) -> Result<ByteBuf> {
    match rmp_serde::from_slice::<T>(&bytes) {
        Ok(_) => Ok(bytes),
        Err(error) => Err(JournalError::Invalid(format!(
            "a {} could not be read after it is stored: {error}: its `Deserialize` must read what its `Serialize` writes in MessagePack",
            std::any::type_name::<T>()
        ))),
    }
}

fn encode_within<T: Serialize + ?Sized>(value: &T, limit: usize) -> Result<ByteBuf> {
    let bytes = encode_unbounded(value)?;
    if bytes.len() > limit {
        return Err(JournalError::Invalid(format!(
            "a value has {} bytes; the limit is {limit}: store it elsewhere and keep its name",
            bytes.len()
        )));
    }
    Ok(bytes.into())
}

pub(crate) fn encode_unbounded<T: Serialize + ?Sized>(value: &T) -> Result<Vec<u8>> {
    rmp_serde::to_vec_named(value).map_err(|error| {
        JournalError::Invalid(format!("cannot store a {}: {error}", std::any::type_name::<T>()))
    })
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T> {
    rmp_serde::from_slice(bytes).map_err(|error| {
        JournalError::Unreadable(format!("not a valid {}: {error}", std::any::type_name::<T>()))
    })
}

/// Like [`decode`], for what a Python process has sent. This reader needs much less code for each type.
#[cfg(feature = "python")]
pub(crate) fn decode_sent<T: DeserializeOwned>(bytes: &[u8]) -> Result<T> {
    mobula_actors::interchange::read(bytes).map_err(|error| {
        JournalError::Unreadable(format!("not a valid {}: {error}", std::any::type_name::<T>()))
    })
}

pub(crate) fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).expect("the operating system provides random numbers");
    bytes
}

/// Returns 32 random hexadecimal digits.
pub(crate) fn unique_id() -> String {
    format!("{:032x}", u128::from_le_bytes(random()))
}

/// Identifies an entity, a workflow or a sink.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, serde::Deserialize)]
pub(crate) struct Name {
    pub(crate) kind: String,
    pub(crate) name: String,
}

impl Name {
    pub(crate) fn new(kind: &str, name: &str) -> Self {
        Self { kind: kind.to_owned(), name: name.to_owned() }
    }

    /// Like `new`, for names from the application.
    pub(crate) fn checked(kind: &str, name: &str) -> Result<Self> {
        [kind, name]
            .into_iter()
            .try_for_each(mobula_keyed::sharding::check_key)
            .map_err(JournalError::Invalid)?;
        Ok(Self::new(kind, name))
    }
}

/// The row of an actor to which a body belongs.
#[derive(Clone, Copy)]
pub(crate) enum Slot {
    Record(i64),
    Snapshot(i64),
    Message,
    /// With a hash of its idempotency key.
    Answer(i64),
}

fn place(actor: &Name, slot: Slot) -> Vec<u8> {
    let (table, sequence) = match slot {
        Slot::Record(sequence) => (b'r', sequence),
        Slot::Snapshot(sequence) => (b's', sequence),
        Slot::Message => (b'm', 0),
        Slot::Answer(key) => (b'a', key),
    };
    [&[table][..], &sequence.to_le_bytes(), actor.kind.as_bytes(), &[0], actor.name.as_bytes()]
        .concat()
}

/// Protects bodies with a checksum, or encrypts them.
#[derive(Default)]
pub(crate) struct Sealer(Option<[u8; 32]>);

impl Sealer {
    pub(crate) fn from_key_file(file: &Path) -> Result<Self> {
        let invalid = |why: &str| JournalError::Invalid(format!("{}: {why}", file.display()));
        let text = std::fs::read_to_string(file).map_err(|error| invalid(&error.to_string()))?;
        let key =
            blake3::Hash::from_hex(text.trim_start_matches('\u{feff}').trim()).map_err(|_| {
                invalid("a key is 64 hexadecimal digits: create one with `openssl rand -hex 32`")
            })?;
        Ok(Self(Some(key.into())))
    }

    /// Identifies the key without revealing it; empty without a key.
    pub(crate) fn fingerprint(&self) -> String {
        self.0.map_or_default(|key| blake3::keyed_hash(&key, b"fingerprint").to_string())
    }

    pub(crate) fn seal(&self, actor: &Name, slot: Slot, content: &[u8]) -> Vec<u8> {
        let place = place(actor, slot);
        let Some(key) = self.key(&place) else {
            return [&[PLAIN][..], &checksum(&place, content), content].concat();
        };
        let (nonce, mut sealed) = (random(), content.to_vec());
        key.seal_in_place_append_tag(
            Nonce::assume_unique_for_key(nonce),
            Aad::empty(),
            &mut sealed,
        )
        .expect("a body is far below the 64 GiB that AES-GCM allows");
        [&[ENCRYPTED][..], &nonce, &sealed].concat()
    }

    pub(crate) fn open<T: DeserializeOwned>(
        &self,
        actor: &Name,
        slot: Slot,
        body: &[u8],
    ) -> Result<T> {
        decode(&self.unseal(actor, slot, body)?)
    }

    /// Returns the content of a body.
    pub(crate) fn unseal<'a>(
        &self,
        actor: &Name,
        slot: Slot,
        body: &'a [u8],
    ) -> Result<Cow<'a, [u8]>> {
        let damaged = || JournalError::Unreadable("its checksum is wrong".into());
        let place = place(actor, slot);
        match (body, self.key(&place)) {
            ([PLAIN, rest @ ..], None) => {
                let (sum, content) = rest.split_first_chunk().ok_or_else(damaged)?;
                if *sum == checksum(&place, content) { Ok(content.into()) } else { Err(damaged()) }
            }
            ([ENCRYPTED, rest @ ..], Some(key)) => {
                let (nonce, sealed) = rest.split_first_chunk::<NONCE_LEN>().ok_or_else(damaged)?;
                let (nonce, mut sealed) = (Nonce::assume_unique_for_key(*nonce), sealed.to_vec());
                let content = key.open_in_place(nonce, Aad::empty(), &mut sealed);
                let length = content.map_err(|_| damaged())?.len();
                sealed.truncate(length);
                Ok(sealed.into())
            }
            _ => Err(damaged()),
        }
    }

    fn key(&self, place: &[u8]) -> Option<LessSafeKey> {
        let key = blake3::keyed_hash(self.0.as_ref()?, place);
        Some(LessSafeKey::new(
            UnboundKey::new(&AES_256_GCM, key.as_bytes()).expect("a hash has 32 bytes"),
        ))
    }
}

fn checksum(place: &[u8], content: &[u8]) -> [u8; 4] {
    let mut sum = crc32fast::Hasher::new();
    sum.update(place);
    sum.update(content);
    sum.finalize().to_le_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_body_that_was_changed_cut_or_moved_is_refused() {
        let (anna, first) = (Name::new("account", "anna"), Slot::Record(1));
        for sealer in [Sealer(None), Sealer(Some([7; 32]))] {
            let body = sealer.seal(&anna, first, &encode("text").unwrap());
            assert_eq!(sealer.open(&anna, first, &body), Ok("text".to_owned()));
            assert!(sealer.open::<String>(&anna, Slot::Record(2), &body).is_err());
            assert!(sealer.open::<String>(&Name::new("account", "ben"), first, &body).is_err());
            for at in 0..body.len() {
                let mut changed = body.clone();
                changed[at] ^= 1;
                assert!(sealer.open::<String>(&anna, first, &changed).is_err());
                assert!(sealer.open::<String>(&anna, first, &body[..at]).is_err());
            }
        }
    }
}
