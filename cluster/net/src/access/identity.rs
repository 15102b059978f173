//! The identity of a node: an ed25519 key in a file that is secret.

use std::{fmt, fs, io, io::Write, path::Path};

use data_encoding::HEXLOWER;
use libp2p::{
    PeerId,
    identity::{Keypair, PublicKey, ed25519},
};
use mobula_actors::id::PeerKey;
use serde::Serialize;
use thiserror::Error;
use zeroize::Zeroizing;

use super::{cluster_key::signed, encoding::from_hex};
use crate::limits::KEY_FILE_BYTES_MAX;

/// The secret key of a node. Its public half identifies the node across restarts. `Debug` never
/// prints the secret.
///
/// # Examples
///
/// ```
/// # mod mobula { pub use mobula_net as net; }
/// use mobula::net::{Identity, IdentityError};
///
/// # fn main() -> Result<(), IdentityError> {
/// let file = std::env::temp_dir().join(format!("example-{}.key", std::process::id()));
/// let identity = Identity::generate();
/// identity.save(&file)?;
/// assert_eq!(Identity::load(&file)?.peer_key(), identity.peer_key());
/// assert!(identity.save(&file).is_err(), "a key is never overwritten");
/// # std::fs::remove_file(file)?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Identity {
    pair: ed25519::Keypair,
}

impl Identity {
    /// Generates a new key from the random numbers of the operating system.
    #[must_use]
    pub fn generate() -> Self {
        Self { pair: ed25519::Keypair::generate() }
    }

    /// Reads a key that [`save`](Self::save) wrote. Fails if the group or other users can access
    /// the file. The group may read a file of root, such as a mounted secret, if this process
    /// does not run as root.
    ///
    /// # Errors
    /// [`IdentityError`].
    pub fn load(path: impl AsRef<Path>) -> Result<Self, IdentityError> {
        Self::from_secret(read_secret(path.as_ref())?.trim())
    }

    /// Parses a secret key, written as 64 hexadecimal digits.
    ///
    /// # Errors
    /// [`IdentityError::Malformed`].
    pub fn from_secret(digits: &str) -> Result<Self, IdentityError> {
        let mut seed = from_hex(digits).ok_or(IdentityError::Malformed)?;
        let secret =
            ed25519::SecretKey::try_from_bytes(&mut seed).map_err(|_| IdentityError::Malformed)?;
        Ok(Self { pair: secret.into() })
    }

    /// The secret key as 64 hexadecimal digits, for example to pass it to a child process through a
    /// pipe. A process that has it can act as this node.
    #[must_use]
    pub fn secret(&self) -> String {
        HEXLOWER.encode(self.pair.secret().as_ref())
    }

    /// Writes the key to a new file with mode 0600. Fails if the file exists: a key is never
    /// overwritten.
    ///
    /// # Errors
    /// [`IdentityError`].
    pub fn save(&self, path: impl AsRef<Path>) -> Result<(), IdentityError> {
        write_secret(path.as_ref(), &format!("{}\n", self.secret()))
    }

    /// The public key as 64 hexadecimal digits, as `mobula keygen` prints it: for a line of an
    /// allowlist, or for `mobula admit`.
    ///
    /// # Examples
    /// Two nodes that admit each other by a file:
    /// ```
    /// # mod mobula { pub use mobula_net as net; }
    /// use mobula::net::{Allowlist, Identity};
    ///
    /// # fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let file = std::env::temp_dir().join(format!("mobula-members-{}", std::process::id()));
    /// let (a, b) = (Identity::generate(), Identity::generate());
    /// std::fs::write(&file, format!("{}\n{}\n", a.public(), b.public()))?;
    /// assert!(Allowlist::load(&file)?.contains(&a.peer_key()));
    /// # std::fs::remove_file(file)?;
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn public(&self) -> String {
        format!("{:#}", self.peer_key())
    }

    /// The public key, which identifies the node across restarts. `{}` formats it shortened, and
    /// `{:#}` as [`public`](Self::public) does.
    #[must_use]
    pub fn peer_key(&self) -> PeerKey {
        PeerKey(self.pair.public().to_bytes())
    }

    /// Signs a body, and returns the signature followed by the encoded body.
    pub(crate) fn sign(&self, title: &str, body: &impl Serialize) -> Vec<u8> {
        signed(&self.pair, title, body)
    }

    pub(crate) fn keypair(&self) -> Keypair {
        self.pair.clone().into()
    }
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Identity({}, secret withheld)", self.peer_key())
    }
}

/// Why a key file could not be read or written. Nothing has changed.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum IdentityError {
    /// Other users could read the secret.
    #[error(
        "other users can access the key file (mode {mode:04o}): set its mode to 0600, or to 0440 if it belongs to root and this process runs as another user, and create a new key if it leaked; the key of a node can also be passed as text, with `Identity::from_secret`"
    )]
    Shared {
        /// Its permission bits.
        mode: u32,
    },
    /// The file does not contain 64 hexadecimal digits.
    #[error("not the secret key of a node: create one with `mobula keygen`")]
    Malformed,
    /// The file is not the key of a cluster.
    #[error("not the key file of a cluster: create one with `mobula keygen --cluster`")]
    NoClusterKey,
    /// The file already exists. An overwritten key would be lost.
    #[error("the key file already exists and was not changed: choose another name")]
    Exists,
    /// The file could not be read or written.
    #[error("cannot access the key file: {0}")]
    Io(#[from] io::Error),
}

/// Reads a file that [`is_secret`].
pub(crate) fn read_secret(path: &Path) -> Result<Zeroizing<String>, IdentityError> {
    let file = fs::File::open(path)?;
    refuse_shared(&file.metadata()?)?;
    // It never grows, which would leave a copy behind.
    let mut text = Zeroizing::new(String::with_capacity(KEY_FILE_BYTES_MAX as usize));
    io::Read::read_to_string(&mut io::Read::take(file, KEY_FILE_BYTES_MAX), &mut text)?;
    Ok(text)
}

/// Writes a new file that only its owner can access.
pub(crate) fn write_secret(path: &Path, text: &str) -> Result<(), IdentityError> {
    let mut options = fs::OpenOptions::new();
    options.write(true).create_new(true);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    let opened = options.open(path);
    let mut file = opened.map_err(|error| match error.kind() {
        io::ErrorKind::AlreadyExists => IdentityError::Exists,
        _ => error.into(),
    })?;
    file.write_all(text.as_bytes())?;
    Ok(file.sync_all()?)
}

#[cfg(unix)]
fn refuse_shared(metadata: &fs::Metadata) -> Result<(), IdentityError> {
    use std::os::unix::fs::MetadataExt;

    let (mode, reader) = (metadata.mode() & 0o777, rustix::process::geteuid().as_raw());
    if is_secret(mode, metadata.uid(), reader) {
        Ok(())
    } else {
        Err(IdentityError::Shared { mode })
    }
}

/// Whether a file is secret for the user who reads it. Only its owner can access it, or it belongs to
/// root, who could read it anyway, and gives the reader's group no more than the right to read it: this
/// is how orchestrators mount secrets for programs that do not run as root.
#[cfg(unix)]
fn is_secret(mode: u32, owner: u32, reader: u32) -> bool {
    const ROOT: u32 = 0;
    mode & 0o077 == 0 || (owner == ROOT && reader != ROOT && mode & 0o037 == 0)
}

#[cfg(not(unix))]
fn refuse_shared(_: &fs::Metadata) -> Result<(), IdentityError> {
    Ok(())
}

/// The libp2p peer ID of a key. `None` if the bytes are not a point on the curve.
pub(crate) fn peer_id(key: &PeerKey) -> Option<PeerId> {
    let public = ed25519::PublicKey::try_from_bytes(&key.0).ok()?;
    Some(PeerId::from_public_key(&PublicKey::from(public)))
}

/// The ed25519 key inside a libp2p peer ID. `None` for every other kind of key.
pub(crate) fn peer_key(peer: &PeerId) -> Option<PeerKey> {
    const IDENTITY_HASH: u64 = 0;
    let hash = peer.as_ref();
    if hash.code() != IDENTITY_HASH {
        return None;
    }
    let public = PublicKey::try_decode_protobuf(hash.digest()).ok()?;
    Some(PeerKey(public.try_into_ed25519().ok()?.to_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_saved_key_loads_and_is_readable_by_its_owner_only() {
        let folder = std::env::temp_dir().join(format!("mobula-key-{}", std::process::id()));
        fs::create_dir_all(&folder).unwrap();
        let path = folder.join("key");
        let _ = fs::remove_file(&path);
        let identity = Identity::generate();
        identity.save(&path).unwrap();
        assert_eq!(Identity::load(&path).unwrap().peer_key(), identity.peer_key());
        assert!(matches!(identity.save(&path), Err(IdentityError::Exists)), "never overwritten");
        let open = std::os::unix::fs::PermissionsExt::from_mode(0o640);
        fs::set_permissions(&path, open).unwrap();
        assert!(matches!(Identity::load(&path), Err(IdentityError::Shared { mode: 0o640 })));
        fs::remove_dir_all(&folder).unwrap();
    }

    #[test]
    fn the_group_may_read_a_key_of_root_that_another_user_loads() {
        const USER: u32 = 1_000;
        for mode in [0o400, 0o600] {
            assert!(is_secret(mode, USER, USER) && is_secret(mode, 0, 0), "{mode:o}");
        }
        for mode in [0o440, 0o640] {
            assert!(is_secret(mode, 0, USER), "{mode:o}");
            assert!(!is_secret(mode, USER, USER) && !is_secret(mode, 0, 0), "{mode:o}");
            assert!(!is_secret(mode, USER, USER + 1), "{mode:o}");
        }
        for mode in [0o444, 0o644, 0o460, 0o660, 0o450, 0o441] {
            assert!(!is_secret(mode, 0, USER), "{mode:o}");
        }
    }

    #[test]
    fn the_secret_is_not_printed() {
        let identity = Identity::generate();
        let secret: String =
            identity.pair.secret().as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
        assert!(!format!("{identity:?}").contains(&secret[..16]));
    }

    #[test]
    fn keys_and_libp2p_names_translate_both_ways() {
        let key = Identity::generate().peer_key();
        assert_eq!(peer_key(&peer_id(&key).unwrap()), Some(key));
        // A name that is a hash holds no key.
        assert_eq!(peer_key(&PeerId::random()), None);
    }
}
