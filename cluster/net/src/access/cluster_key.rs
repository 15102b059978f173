//! The cluster key, which signs certificates and revocation lists. Nodes know only its public half.
//!
//! - **CK-1** Every signature covers a title that states its purpose. A signature made under one
//!   title is invalid under any other, and in any other protocol.

use std::{fmt, path::Path};

use data_encoding::HEXLOWER;
use libp2p::identity::ed25519;
use mobula_actors::id::PeerKey;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::{
    certificate::{Certificate, CertificateError, now_s},
    encoding,
    identity::{IdentityError, read_secret, write_secret},
    revocations::Revocations,
    rights::Rights,
};

const TITLE: &str = "mobula cluster key 1";
pub(crate) const SIGNATURE_BYTES: usize = 64;

/// The secret key of a cluster, which signs certificates and revocation lists. No node needs it:
/// keep it offline. `Debug` never prints the secret.
///
/// # Examples
///
/// ```
/// use std::time::Duration;
///
/// # mod mobula { pub use mobula_net as net; }
/// use mobula::net::{CertificateError, ClusterKey, Identity};
///
/// # fn main() -> Result<(), CertificateError> {
/// let (cluster, node) = (ClusterKey::generate(), Identity::generate().peer_key());
/// let certificate = cluster.admit(node, Duration::from_secs(90 * 86_400));
/// assert_eq!(certificate.cluster(), cluster.id());
///
/// // The key of the node was stolen: revoke it for good.
/// let revocations = cluster.revoke_nobody().revoke(&cluster, node, u64::MAX)?;
/// assert!(revocations.revokes(&node, certificate.serial()));
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct ClusterKey {
    pair: ed25519::Keypair,
}

/// The public half of a cluster key, which identifies the cluster.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterId(pub(crate) [u8; 32]);

impl ClusterKey {
    /// Generates a new key from the random numbers of the operating system.
    #[must_use]
    pub fn generate() -> Self {
        Self { pair: ed25519::Keypair::generate() }
    }

    /// Reads a key that [`save`](Self::save) wrote. Fails if the file is not secret, as
    /// [`Identity::load`](crate::Identity::load) does.
    ///
    /// # Errors
    /// [`IdentityError`].
    pub fn load(path: impl AsRef<Path>) -> Result<Self, IdentityError> {
        let text = read_secret(path.as_ref())?;
        let mut seed = encoding::read(TITLE, &text).ok_or(IdentityError::NoClusterKey)?;
        let secret = ed25519::SecretKey::try_from_bytes(&mut seed)
            .map_err(|_| IdentityError::NoClusterKey)?;
        Ok(Self { pair: secret.into() })
    }

    /// Writes the key to a new file with mode 0600. Fails if the file exists: a key is never
    /// overwritten.
    ///
    /// # Errors
    /// [`IdentityError`].
    pub fn save(&self, path: impl AsRef<Path>) -> Result<(), IdentityError> {
        write_secret(path.as_ref(), &encoding::write(TITLE, self.pair.secret().as_ref()))
    }

    /// The public half of the key.
    #[must_use]
    pub fn id(&self) -> ClusterId {
        ClusterId(self.pair.public().to_bytes())
    }

    /// Signs a certificate that makes a node a member with all rights. It expires `lifetime` from
    /// now, in whole seconds.
    #[must_use]
    pub fn admit(&self, peer: PeerKey, lifetime: std::time::Duration) -> Certificate {
        self.certify(peer, lifetime, Rights::all())
    }

    /// Signs a certificate that makes a node a member with these rights. It expires `lifetime` from
    /// now, in whole seconds.
    ///
    /// # Errors
    /// [`CertificateError::Wordy`]: the rights name too many kinds, or kinds with long names.
    pub fn admit_with(
        &self,
        peer: PeerKey,
        lifetime: std::time::Duration,
        rights: Rights,
    ) -> Result<Certificate, CertificateError> {
        if rights.is_short() {
            return Ok(self.certify(peer, lifetime, rights));
        }
        Err(CertificateError::Wordy)
    }

    fn certify(&self, peer: PeerKey, lifetime: std::time::Duration, rights: Rights) -> Certificate {
        let expires_s = now_s().saturating_add(lifetime.as_secs());
        Certificate::issue(self, peer, expires_s, rights)
    }

    /// An empty revocation list. Add nodes to it with [`Revocations::revoke`].
    #[must_use]
    pub fn revoke_nobody(&self) -> Revocations {
        Revocations::none(self)
    }

    /// Signs a body, and returns the signature followed by the encoded body.
    pub(crate) fn sign(&self, title: &str, body: &impl Serialize) -> Vec<u8> {
        signed(&self.pair, title, body)
    }
}

impl ClusterId {
    /// Verifies that this cluster signed the bytes under `title`, and only then decodes them.
    pub(crate) fn open<T: DeserializeOwned>(&self, title: &str, signed: &[u8]) -> Option<T> {
        opened(&self.0, title, signed)
    }
}

/// Signs a body under a title, and returns the signature followed by the encoded body.
pub(crate) fn signed(pair: &ed25519::Keypair, title: &str, body: &impl Serialize) -> Vec<u8> {
    // Encoding plain structs of numbers and lists into memory cannot fail. Every reader rejects an
    // empty body.
    let body = postcard::to_vec(body).unwrap_or_default();
    let mut signed = pair.sign(&message(title, &body));
    signed.extend_from_slice(&body);
    signed
}

/// Verifies that the owner of `key` signed the bytes under a title, and only then decodes them.
pub(crate) fn opened<T: DeserializeOwned>(key: &[u8; 32], title: &str, signed: &[u8]) -> Option<T> {
    let (signature, body) = signed.split_at_checked(SIGNATURE_BYTES)?;
    let key = ed25519::PublicKey::try_from_bytes(key).ok()?;
    if !key.verify(&message(title, body), signature) {
        return None;
    }
    peek(signed)
}

/// Decodes the body without verifying the signature.
pub(crate) fn peek<T: DeserializeOwned>(signed: &[u8]) -> Option<T> {
    let (_, body) = signed.split_at_checked(SIGNATURE_BYTES)?;
    match postcard::take_from_bytes(body) {
        Ok((value, [])) => Some(value),
        _ => None,
    }
}

/// Titles contain no zero byte, so no title is a prefix of another.
fn message(title: &str, body: &[u8]) -> Vec<u8> {
    [title.as_bytes(), &[0], body].concat()
}

impl fmt::Debug for ClusterKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ClusterKey({}, secret withheld)", self.id())
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&HEXLOWER.encode(&self.0))
    }
}

impl fmt::Debug for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ClusterId({self})")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_signature_holds_under_its_title_key_and_bytes_only() {
        // CK-1
        let key = ClusterKey::generate();
        let signed = key.sign("mobula thing 1", &7_u64);
        assert_eq!(key.id().open("mobula thing 1", &signed), Some(7_u64));
        assert_eq!(key.id().open::<u64>("mobula thing 2", &signed), None);
        assert_eq!(ClusterKey::generate().id().open::<u64>("mobula thing 1", &signed), None);
        for place in 0..signed.len() {
            let mut changed = signed.clone();
            changed[place] ^= 1;
            assert_eq!(key.id().open::<u64>("mobula thing 1", &changed), None, "byte {place}");
            assert_eq!(key.id().open::<u64>("mobula thing 1", &signed[..place]), None);
        }
        let padded = [&signed[..], &[0]].concat();
        assert_eq!(key.id().open::<u64>("mobula thing 1", &padded), None);
    }
}
