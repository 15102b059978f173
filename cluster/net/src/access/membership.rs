//! Admission to the cluster, by an allowlist or by certificates.
//!
//! - **WM-1** A node with a certificate is a member only while the certificate is valid and not
//!   revoked. This is checked when it connects, and about once a second afterwards.
//! - **WM-2** A file that cannot be read, or is older than the version in use, is ignored.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use mobula_actors::id::PeerKey;
use parking_lot::{Mutex, MutexGuard};

use super::{
    allowlist::{Allowlist, AllowlistError},
    certificate::{Certificate, CertificateError, now_s},
    grant::Grant,
    revocations::Revocations,
};

/// Decides which nodes may connect. Two nodes can connect if each of them admits the other.
///
/// With an allowlist, the members are the keys on the list. Every node needs the same list, which
/// is read once. With certificates, every node presents its own, signed with the cluster key, so
/// nodes need not know each other in advance. A cluster uses one of the two.
#[derive(Clone, Debug)]
pub struct Membership(Rule);

#[derive(Clone, Debug)]
enum Rule {
    Listed(Allowlist),
    Certified(Arc<Certified>),
}

#[derive(Debug)]
struct Certified {
    certificate_file: Option<PathBuf>,
    grant_file: Option<PathBuf>,
    revocations_file: Option<PathBuf>,
    credentials: Mutex<Credentials>,
}

/// The contents of the files.
type Files = (Option<Certificate>, Option<Grant>, Option<Revocations>);

#[derive(Clone, Debug)]
struct Credentials {
    own: Certificate,
    grant: Option<Grant>,
    revocations: Option<Revocations>,
}

impl Membership {
    /// Admits the keys in a file, which [`Allowlist::load`] reads.
    ///
    /// # Errors
    /// [`AllowlistError`].
    pub fn allowlist(path: impl AsRef<Path>) -> Result<Self, AllowlistError> {
        Ok(Allowlist::load(path)?.into())
    }

    /// Admits nodes by certificate. The file contains the certificate of this node, as `mobula
    /// admit` writes it. The file is read again when it changes, so a certificate can be renewed
    /// while the node runs.
    ///
    /// # Errors
    /// [`CertificateError`].
    pub fn certificate(path: impl AsRef<Path>) -> Result<Self, CertificateError> {
        let path = path.as_ref();
        Ok(Self::certified(Certificate::load(path)?, Some(path.to_owned())))
    }

    /// Applies the revocation list in a file, as `mobula revoke` writes it. The file need not exist
    /// yet. It is read again when it changes, and the connections of revoked nodes are closed.
    ///
    /// # Errors
    /// [`CertificateError`], for example if the node uses an allowlist.
    pub fn revocations(self, path: impl AsRef<Path>) -> Result<Self, CertificateError> {
        self.with(|certified| certified.revocations_file = Some(path.as_ref().to_owned()))
    }

    /// Uses a grant from another member, which the file contains as `mobula grant` writes it. The
    /// file is read again when it changes.
    ///
    /// # Errors
    /// [`CertificateError`], for example if the node uses an allowlist.
    pub fn grant(self, path: impl AsRef<Path>) -> Result<Self, CertificateError> {
        self.with(|certified| certified.grant_file = Some(path.as_ref().to_owned()))
    }

    /// Returns the same membership with other files, which have been read.
    fn with(self, change: impl FnOnce(&mut Certified)) -> Result<Self, CertificateError> {
        let Rule::Certified(certified) = &self.0 else { return Err(CertificateError::Listed) };
        let mut changed = Certified {
            certificate_file: certified.certificate_file.clone(),
            grant_file: certified.grant_file.clone(),
            revocations_file: certified.revocations_file.clone(),
            credentials: Mutex::new(certified.credentials().clone()),
        };
        change(&mut changed);
        let membership = Self(Rule::Certified(Arc::new(changed)));
        membership.reload()?;
        Ok(membership)
    }

    fn certified(own: Certificate, certificate_file: Option<PathBuf>) -> Self {
        let credentials = Mutex::new(Credentials { own, grant: None, revocations: None });
        let (grant_file, revocations_file) = (None, None);
        let certified = Certified { certificate_file, grant_file, revocations_file, credentials };
        Self(Rule::Certified(Arc::new(certified)))
    }

    /// Reads the files again at once; a running node does so about once a second. Returns `true` if
    /// anything has changed. Connections that are no longer allowed are closed within a second.
    ///
    /// # Errors
    /// [`CertificateError`]; the previous contents stay in use.
    pub fn reload(&self) -> Result<bool, CertificateError> {
        let Rule::Certified(certified) = &self.0 else { return Ok(false) };
        let (own, grant, revocations) = certified.read_files()?;
        Ok(certified.credentials().renew(own, grant, revocations))
    }

    /// Whether it admits no node at all.
    pub(crate) fn is_empty(&self) -> bool {
        matches!(&self.0, Rule::Listed(list) if list.is_empty())
    }

    /// Whether there are files to read again.
    pub(crate) fn has_files(&self) -> bool {
        let Rule::Certified(certified) = &self.0 else { return false };
        let files =
            [&certified.certificate_file, &certified.grant_file, &certified.revocations_file];
        files.into_iter().any(Option::is_some)
    }

    /// Whether peers present certificates.
    pub(crate) fn by_certificate(&self) -> bool {
        matches!(self.0, Rule::Certified(_))
    }

    /// Whether the owner of this key can be a member, before its certificate is known.
    pub(crate) fn may_be_member(&self, key: &PeerKey) -> bool {
        match &self.0 {
            Rule::Listed(list) => list.contains(key),
            Rule::Certified(certified) => !certified.credentials().revokes(key, u64::MAX),
        }
    }

    /// The serial and the encoded form of this node's own certificate.
    pub(crate) fn own(&self) -> Option<(u64, Bytes)> {
        let Rule::Certified(certified) = &self.0 else { return None };
        let credentials = certified.credentials();
        Some((credentials.own.serial(), credentials.own.signed().clone()))
    }

    /// The serial and the encoded form of this node's own grant.
    pub(crate) fn own_grant(&self) -> Option<(u64, Vec<u8>)> {
        let Rule::Certified(certified) = &self.0 else { return None };
        let credentials = certified.credentials();
        credentials.grant.as_ref().map(|grant| (grant.serial(), grant.encode()))
    }

    /// Whether this node's own certificate or grant has a right.
    pub(crate) fn has_own_right(&self, right: super::rights::Verb) -> bool {
        let Rule::Certified(certified) = &self.0 else { return true };
        let credentials = certified.credentials();
        let granted = credentials.grant.as_ref().and_then(Grant::rights);
        granted
            .into_iter()
            .chain([credentials.own.rights()])
            .any(|rights| rights.may(right).is_ok())
    }

    /// The revocation list in use.
    pub(crate) fn known_revocations(&self) -> Option<Revocations> {
        let Rule::Certified(certified) = &self.0 else { return None };
        certified.credentials().revocations.clone()
    }

    /// Applies a revocation list that a peer sent (WM-2). If this node has a revocation file, the
    /// list is also written there, so that it survives a restart. Returns `true` if it is new.
    pub(crate) fn learn(&self, signed: &[u8]) -> Result<bool, CertificateError> {
        let Rule::Certified(certified) = &self.0 else { return Err(CertificateError::Listed) };
        let (cluster, known) = {
            let credentials = certified.credentials();
            (credentials.own.cluster(), credentials.revocations.as_ref().map(Revocations::version))
        };
        // Checked before the signature, which costs more.
        let version = Revocations::version_of(signed).ok_or(CertificateError::NoRevocations)?;
        if known.is_some_and(|known| version <= known) {
            return Ok(false);
        }
        let list = Revocations::received(signed, &cluster)?;
        let text = list.to_text();
        let new = certified.credentials().renew(None, None, Some(list));
        let file = certified.revocations_file.as_ref().filter(|_| new);
        let newest =
            |file: &&PathBuf| Revocations::load(file).is_ok_and(|there| there.version() >= version);
        if let Some(file) = file.filter(|file| !newest(file)) {
            // If writing fails, the list stays in use until the node stops.
            if let Err(error) = replace(file, &text, &certified.credentials().own.peer()) {
                tracing::warn!(target: "mobula::net", %error, "cannot save the new revocation list: it will be lost when the node stops");
            }
        }
        Ok(new)
    }

    /// Verifies a grant that a peer presented.
    pub(crate) fn verify_grant(
        &self,
        key: &PeerKey,
        bytes: &[u8],
    ) -> Result<Grant, CertificateError> {
        let Rule::Certified(certified) = &self.0 else { return Err(CertificateError::Listed) };
        let cluster = certified.credentials().own.cluster();
        let grant = Grant::decoded(bytes, &cluster)?;
        self.check_grant(key, &grant)?;
        Ok(grant)
    }

    /// Checks that a grant, whose signatures have been verified, gives the owner of `key` rights
    /// now.
    pub(crate) fn check_grant(&self, key: &PeerKey, grant: &Grant) -> Result<(), CertificateError> {
        let Rule::Certified(certified) = &self.0 else { return Err(CertificateError::Listed) };
        let credentials = certified.credentials();
        grant.holds(key, now_s(), |peer, serial| credentials.revokes(peer, serial))
    }

    /// Checks that the certificate of this node, whose key is `key`, is valid.
    pub(crate) fn check_own(&self, key: &PeerKey) -> Result<(), CertificateError> {
        let Rule::Certified(certified) = &self.0 else { return Ok(()) };
        let own = certified.credentials().own.clone();
        self.check(key, &own)
    }

    /// Verifies that the certificate that a peer presented makes it a member.
    pub(crate) fn verify(
        &self,
        key: &PeerKey,
        signed: &[u8],
    ) -> Result<Certificate, CertificateError> {
        let Rule::Certified(certified) = &self.0 else { return Err(CertificateError::Listed) };
        let cluster = certified.credentials().own.cluster();
        let certificate = Certificate::received(signed, &cluster)?;
        self.check(key, &certificate)?;
        Ok(certificate)
    }

    /// Checks that a certificate, whose signature has been verified, makes the owner of `key` a
    /// member now.
    pub(crate) fn check(
        &self,
        key: &PeerKey,
        certificate: &Certificate,
    ) -> Result<(), CertificateError> {
        certificate.holds(key, now_s())?;
        match &self.0 {
            Rule::Certified(certified)
                if certified.credentials().revokes(key, certificate.serial()) =>
            {
                Err(CertificateError::Revoked)
            }
            _ => Ok(()),
        }
    }
}

impl From<Allowlist> for Membership {
    fn from(list: Allowlist) -> Self {
        Self(Rule::Listed(list))
    }
}

/// Admits nodes by certificate, without files: nothing can be renewed or revoked.
impl From<Certificate> for Membership {
    fn from(own: Certificate) -> Self {
        Self::certified(own, None)
    }
}

impl Certified {
    /// Reads the files, and checks that they belong to the same node and cluster.
    fn read_files(&self) -> Result<Files, CertificateError> {
        let own = self.certificate_file.as_ref().map(Certificate::load).transpose()?;
        let grant = self.grant_file.as_ref().map(Grant::load).transpose()?;
        let there = self.revocations_file.as_ref().filter(|path| path.exists());
        let revocations = there.map(Revocations::load).transpose()?;
        let known = self.credentials().own.clone();
        if let Some(own) = &own {
            own.holds(&known.peer(), 0)?;
        }
        if let Some(grant) = &grant {
            grant.holds(&known.peer(), 0, |_, _| false)?;
        }
        let clusters = [
            own.as_ref().map(Certificate::cluster),
            grant.as_ref().map(Grant::cluster).transpose()?,
            revocations.as_ref().map(Revocations::cluster),
        ];
        if clusters.into_iter().flatten().any(|cluster| cluster != known.cluster()) {
            return Err(CertificateError::Signature);
        }
        Ok((own, grant, revocations))
    }

    fn credentials(&self) -> MutexGuard<'_, Credentials> {
        self.credentials.lock()
    }
}

impl Credentials {
    /// Takes over what is newer. Returns `true` if anything is.
    fn renew(
        &mut self,
        own: Option<Certificate>,
        grant: Option<Grant>,
        revocations: Option<Revocations>,
    ) -> bool {
        let held = self.grant.as_ref().map(Grant::serial);
        let grant = grant.filter(|grant| held.is_none_or(|held| grant.serial() > held));
        let own = own.filter(|own| own.serial() > self.own.serial());
        let known = self.revocations.as_ref().map(Revocations::version);
        let revocations =
            revocations.filter(|list| known.is_none_or(|known| list.version() > known));
        let renewed = own.is_some() || grant.is_some() || revocations.is_some();
        if let Some(own) = own {
            self.own = own;
        }
        if grant.is_some() {
            self.grant = grant;
        }
        if revocations.is_some() {
            self.revocations = revocations;
        }
        renewed
    }

    fn revokes(&self, key: &PeerKey, serial: u64) -> bool {
        self.revocations.as_ref().is_some_and(|list| list.revokes(key, serial))
    }
}

/// Replaces a file atomically: other nodes on this host may read or write it at any time.
fn replace(file: &Path, text: &str, by: &PeerKey) -> io::Result<()> {
    let mut name = file.file_name().unwrap_or_default().to_owned();
    name.push(format!(".{by:#}.new"));
    let new = file.with_file_name(name);
    fs::write(&new, text)?;
    fs::rename(&new, file)
}
