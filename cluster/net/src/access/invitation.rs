//! Invitations: all that another machine needs to join a cluster, in one line of text.

use std::fmt;
use std::time::Duration;

use data_encoding::{BASE64URL_NOPAD, HEXLOWER};
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::certificate::{Certificate, CertificateError, now_s};
use super::cluster_key::ClusterKey;
use super::date::utc_date;
use super::encoding::from_hex;
use super::identity::Identity;
use super::rights::Rights;

/// The addresses of a cluster, and some keys with their certificates. It is a secret.
///
/// Two running nodes cannot share a key, so each process of the invited machine takes another one.
///
/// # Examples
/// ```
/// use std::time::Duration;
///
/// use mobula_net::{ClusterKey, Invitation, Rights};
///
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let (cluster, addresses) = (ClusterKey::generate(), vec!["10.0.0.7:7000".to_owned()]);
/// let issued = Invitation::issue(&cluster, addresses, 8, Duration::from_hours(24), &Rights::all())?;
///
/// let invitation = Invitation::parse(&issued.secret())?;
/// assert_eq!(invitation.keys().len(), 8);
/// # Ok(())
/// # }
/// ```
pub struct Invitation {
    addresses: Vec<String>,
    keys: Vec<(Identity, Certificate)>,
}

/// Why an invitation cannot be used.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum InvitationError {
    /// The text is not that of an invitation.
    #[error("the invitation is incomplete or damaged: copy the whole line of `mobula invite`")]
    Malformed,
    /// Its certificates have expired, at this Unix time in seconds.
    #[error("the invitation expired at {}: get a new one with `mobula invite`", utc_date(*.0))]
    Expired(u64),
}

#[derive(Serialize, Deserialize)]
struct Encoded {
    addresses: Vec<String>,
    /// Secret keys, and their signed certificates.
    keys: Vec<([u8; 32], Vec<u8>)>,
}

impl Invitation {
    /// The start of the text of every invitation.
    pub const PREFIX: &str = "mobula1:";

    /// Generates `keys` keys, and admits them with these rights for `lifetime`.
    ///
    /// # Errors
    /// As for [`ClusterKey::admit_with`].
    pub fn issue(
        cluster: &ClusterKey,
        addresses: Vec<String>,
        keys: usize,
        lifetime: Duration,
        rights: &Rights,
    ) -> Result<Self, CertificateError> {
        let admit = |identity: Identity| {
            let certificate = cluster.admit_with(identity.peer_key(), lifetime, rights.clone())?;
            Ok((identity, certificate))
        };
        let keys = std::iter::repeat_with(Identity::generate).take(keys).map(admit);
        Ok(Self { addresses, keys: keys.collect::<Result<_, CertificateError>>()? })
    }

    /// Parses the output of [`secret`](Self::secret). Spaces and line breaks in it are ignored.
    ///
    /// # Errors
    /// Returns [`InvitationError::Malformed`].
    pub fn parse(text: &str) -> Result<Self, InvitationError> {
        Self::decode(&text.split_whitespace().collect::<String>()).ok_or(InvitationError::Malformed)
    }

    /// Checks that it is still valid.
    ///
    /// # Errors
    /// Returns [`InvitationError::Expired`].
    pub fn check(&self) -> Result<(), InvitationError> {
        match self.keys.iter().map(|(_, certificate)| certificate.expires_s()).min() {
            Some(expires_s) if expires_s <= now_s() => Err(InvitationError::Expired(expires_s)),
            _ => Ok(()),
        }
    }

    /// Returns it as one word. Whoever has that can join the cluster.
    #[must_use]
    pub fn secret(&self) -> String {
        let encode = |(identity, certificate): &(Identity, Certificate)| {
            (from_hex(&identity.secret()).unwrap_or_default(), certificate.signed().to_vec())
        };
        let keys = self.keys.iter().map(encode).collect();
        let bytes = postcard::to_vec(&Encoded { addresses: self.addresses.clone(), keys });
        // Encoding into a vector cannot fail.
        Self::PREFIX.to_owned() + &BASE64URL_NOPAD.encode(&bytes.unwrap_or_default())
    }

    /// Returns the addresses of the nodes to join.
    #[must_use]
    pub fn addresses(&self) -> &[String] {
        &self.addresses
    }

    /// Returns the keys, each with its certificate.
    #[must_use]
    pub fn keys(&self) -> &[(Identity, Certificate)] {
        &self.keys
    }

    fn decode(text: &str) -> Option<Self> {
        let bytes = BASE64URL_NOPAD.decode(text.strip_prefix(Self::PREFIX)?.as_bytes()).ok()?;
        let Encoded { addresses, keys } = postcard::from_bytes(&bytes).ok()?;
        let decode = |(secret, signed): ([u8; 32], Vec<u8>)| {
            let identity = Identity::from_secret(&HEXLOWER.encode(&secret)).ok()?;
            let certificate = Certificate::received(&signed, &Certificate::cluster_of(&signed)?);
            let certificate = certificate.ok().filter(|it| it.peer() == identity.peer_key())?;
            Some((identity, certificate))
        };
        Some(Self { addresses, keys: keys.into_iter().map(decode).collect::<Option<_>>()? })
    }
}

impl fmt::Debug for Invitation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Invitation").field("addresses", &self.addresses).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Version 1, for a cluster whose key no longer exists.
    const FIXTURE: &str = include_str!("../../corpus/invitation-1.txt");

    #[test]
    fn an_invitation_of_version_1_is_read_even_if_a_mail_program_has_wrapped_it() {
        let (start, end) = FIXTURE.trim().split_at(70);
        let invitation = Invitation::parse(&format!(" {start}\r\n{end}\r\n")).unwrap();
        assert!(invitation.addresses()[0].starts_with("/ip4/127.0.0.1/tcp/"));
        assert_eq!(invitation.secret(), FIXTURE.trim());
    }

    #[test]
    fn an_invitation_that_is_cut_short_or_has_expired_says_so() {
        let fixture = FIXTURE.trim();
        for length in (0..fixture.len()).step_by(7) {
            let parsed = Invitation::parse(&fixture[..length]);
            assert!(matches!(parsed, Err(InvitationError::Malformed)), "{length}");
        }
        let issue = |lifetime| {
            Invitation::issue(&ClusterKey::generate(), Vec::new(), 1, lifetime, &Rights::all())
                .unwrap()
        };
        assert!(matches!(issue(Duration::ZERO).check(), Err(InvitationError::Expired(_))));
        assert!(issue(Duration::from_hours(1)).check().is_ok());
    }
}
