//! The options of libpq for TLS.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use tokio_postgres::Config;
use tokio_postgres::config::{Host, SslMode};
use tokio_postgres_rustls::MakeRustlsConnect;

use super::options::{Options, invalid};
use crate::error::Result;

/// What `sslrootcert` is set to for the certificates of the operating system.
const SYSTEM: &str = "system";

pub(super) struct Tls {
    mode: Mode,
    roots: Option<PathBuf>,
    /// The certificate and the key of the client.
    identity: Option<(String, String)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    Disable,
    /// Like `VerifyFull`, but without TLS on this host unless root certificates are named.
    Default,
    NoVerify,
    VerifyCa,
    VerifyFull,
}

#[derive(Debug)]
struct Verifier {
    mode: Mode,
    roots: RootCertStore,
    /// The certificates of a file that the user has named. A server may present one of them itself.
    named: Vec<CertificateDer<'static>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Tls {
    /// Takes its options out of `options`. `roots` applies unless they name some.
    pub(super) fn take(options: &mut Options, roots: Option<&Path>) -> Result<Self> {
        let mode = match options.take("sslmode").as_deref() {
            None | Some("allow" | "prefer") => Mode::Default,
            Some("disable") => Mode::Disable,
            Some("no-verify") => Mode::NoVerify,
            Some("verify-ca") => Mode::VerifyCa,
            Some("require" | "verify-full") => Mode::VerifyFull,
            Some(_) => {
                return Err(invalid(
                    "sslmode must be disable, require, verify-ca, verify-full or no-verify",
                ));
            }
        };
        let identity = match (options.take("sslcert"), options.take("sslkey")) {
            (None, None) => None,
            (Some(certificate), Some(key)) => Some((certificate, key)),
            _ => return Err(invalid("sslcert and sslkey need each other")),
        };
        let roots =
            options.take("sslrootcert").map(PathBuf::from).or_else(|| roots.map(Path::to_owned));
        Ok(Self { mode, roots, identity })
    }

    pub(super) fn ssl_mode(&self, config: &Config) -> SslMode {
        let is_loopback = |name: &str| {
            name == "localhost" || name.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
        };
        let is_remote = |host: &Host| matches!(host, Host::Tcp(name) if !is_loopback(name));
        let is_local = !config.get_hosts().iter().any(is_remote)
            && config.get_hostaddrs().iter().all(IpAddr::is_loopback);
        let is_socket =
            config.get_hostaddrs().is_empty() && !matches!(config.get_hosts(), [Host::Tcp(_)]);
        let is_plain =
            self.mode == Mode::Default && self.roots.is_none() && self.identity.is_none();
        if self.mode == Mode::Disable || is_socket || (is_local && is_plain) {
            SslMode::Disable
        } else {
            SslMode::Require
        }
    }

    /// Reads the files, unless no connection uses TLS.
    pub(super) fn connector(&self, is_used: bool) -> Result<MakeRustlsConnect> {
        #[allow(deprecated, reason = "aws-lc would be one more library to build")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let (mut roots, mut named) = (RootCertStore::empty(), Vec::new());
        match self.roots.as_deref().filter(|file| *file != Path::new(SYSTEM)) {
            _ if !is_used || self.mode == Mode::NoVerify => {}
            Some(file) => named = certificates(file)?,
            // Anybody can get a certificate for some name from these.
            None if self.mode == Mode::VerifyCa => {
                return Err(invalid("verify-ca needs a file in sslrootcert"));
            }
            None => drop(
                roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs),
            ),
        }
        roots.add_parsable_certificates(named.iter().cloned());
        let algorithms = provider.signature_verification_algorithms;
        let config = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(invalid)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(Verifier {
                mode: self.mode,
                roots,
                named,
                algorithms,
            }));
        let Some((certificate, key)) = self.identity.as_ref().filter(|_| is_used) else {
            return Ok(MakeRustlsConnect::new(config.with_no_client_auth()));
        };
        let key = PrivateKeyDer::from_pem_file(key)
            .map_err(|error| invalid(format!("{key}: {error}")))?;
        let config = config.with_client_auth_cert(certificates(Path::new(certificate))?, key);
        config.map(MakeRustlsConnect::new).map_err(invalid)
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        // OpenSSL marks a self-signed certificate as that of an authority, which a server may not use.
        if self.mode != Mode::NoVerify && !self.named.contains(own) {
            let own = ParsedCertificate::try_from(own)?;
            verify_server_cert_signed_by_trust_anchor(
                &own,
                &self.roots,
                chain,
                now,
                self.algorithms.all,
            )?;
            if self.mode != Mode::VerifyCa {
                verify_server_name(&own, name)?;
            }
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

fn certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>> {
    let invalid = |why: &dyn std::fmt::Display| invalid(format!("{}: {why}", file.display()));
    let found = CertificateDer::pem_file_iter(file).map_err(|error| invalid(&error))?;
    let found: Vec<_> = found.map_while(Result::ok).collect();
    if found.is_empty() {
        Err(invalid(&"the file has no certificate in PEM format"))
    } else {
        Ok(found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_this_host_is_reached_without_tls_by_default() {
        let is_encrypted = |text: &str| {
            let mut options = Options::parse(text).unwrap();
            let tls = Tls::take(&mut options, None).unwrap();
            tls.ssl_mode(&options.configs().unwrap()[0]) == SslMode::Require
        };
        let plain =
            ["host=127.0.0.1", "host=db.invalid sslmode=disable", "host=/run sslmode=require"];
        let encrypted = [
            "host=db.invalid",
            "host=localhost sslrootcert=ca.pem",
            "host=localhost hostaddr=192.0.2.1",
        ];
        assert!(!plain.into_iter().any(is_encrypted) && encrypted.into_iter().all(is_encrypted));
    }
}
