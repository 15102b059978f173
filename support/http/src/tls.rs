//! The certificate and the key of a listener.

use std::path::Path;
use std::sync::Arc;

use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};

use crate::error::ListenError;
use crate::files::read_text;

pub(crate) fn acceptor(chain_file: &Path, key_file: &Path) -> Result<TlsAcceptor, ListenError> {
    let chain: Result<Vec<_>, _> =
        CertificateDer::pem_slice_iter(read_text(chain_file)?.as_bytes()).collect();
    let Some(chain) = chain.ok().filter(|chain| !chain.is_empty()) else {
        return Err(ListenError::file(chain_file, "expected certificates in PEM format"));
    };
    let key = PrivateKeyDer::from_pem_slice(read_text(key_file)?.as_bytes())
        .map_err(|_| ListenError::file(key_file, "expected an unencrypted key in PEM format"))?;
    #[allow(deprecated, reason = "aws-lc would be one more library to build")]
    let mut config = ServerConfig::builder_with_provider(Arc::new(ring::default_provider()))
        .with_safe_default_protocol_versions()
        .and_then(|builder| builder.with_no_client_auth().with_single_cert(chain, key))
        .map_err(|error| {
            let reason = format!("it is not a usable key for {}: {error}", chain_file.display());
            ListenError::file(key_file, reason)
        })?;
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(Arc::new(config).into())
}
