//! Idempotency keys, by which a repeated request is told from a further one.

use serde::{Deserialize, Serialize};

/// A key that a client chooses for one request, and sends again with each repeat of it. It has 1 to 255
/// bytes and no NUL, and has to be unique only within one keyed actor, entity or workflow.
///
/// # Examples
/// ```
/// use mobula_keyed::IdempotencyKey;
///
/// let key = IdempotencyKey::from("payment-7");
/// // The message may differ between repeats, as long as the body that it is made from does not.
/// let key = key.for_content(br#"{"cents": 500}"#);
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IdempotencyKey {
    key: String,
    content: Option<blake3::Hash>,
}

/// A key together with a hash of its request.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RequestId {
    /// The idempotency key.
    pub key: String,
    /// The hash.
    pub fingerprint: String,
    /// For a call from Python, a hash of nothing but the values of its arguments.
    #[serde(default)]
    pub identity: Option<String>,
    /// The fingerprints that earlier releases gave to the same call.
    #[serde(default)]
    pub earlier: Vec<String>,
}

impl IdempotencyKey {
    /// States what a repeat must have in common with the first request. By default, that is the encoded
    /// message, which is not enough if it contains the time or a `HashMap`, or gains a field meanwhile.
    #[must_use]
    pub fn for_content(self, content: impl AsRef<[u8]>) -> Self {
        Self { content: Some(blake3::hash(content.as_ref())), ..self }
    }

    #[doc(hidden)]
    pub fn identify(self, message: &[u8]) -> Result<RequestId, String> {
        if self.key.is_empty() {
            return Err("the idempotency key is empty".into());
        }
        crate::sharding::check_key(&self.key).map_err(|why| format!("for idempotency, {why}"))?;
        let hash = self.content.unwrap_or_else(|| blake3::hash(message));
        Ok(RequestId { key: self.key, fingerprint: text_of(hash), identity: None, earlier: vec![] })
    }
}

/// Returns a hash as a fingerprint.
#[must_use]
pub fn text_of(hash: blake3::Hash) -> String {
    format!("{:.32}", hash.to_hex().as_str())
}

impl From<String> for IdempotencyKey {
    fn from(key: String) -> Self {
        Self { key, content: None }
    }
}

impl From<&str> for IdempotencyKey {
    fn from(key: &str) -> Self {
        key.to_owned().into()
    }
}
