//! The settings of the HTTP clients for the API of Kubernetes and for collectors of traces.

use std::path::Path;
use std::time::Duration;

use reqwest::redirect::Policy;
use reqwest::{Certificate, Client, ClientBuilder, Url};

use crate::error::{Context, OperateError, Result};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Prepares a client for the server at `url`. It trusts the `authorities` in a PEM file, or else those of the system.
///
/// Its requests have credentials and mostly stay within the cluster, so it uses no proxy and follows no redirect.
pub(crate) fn client(url: &Url, authorities: Option<&Path>) -> Result<ClientBuilder> {
    // A provider that the program has already installed is just as good.
    #[allow(deprecated, reason = "aws-lc would be one more library to build")]
    let _ = rustls::crypto::ring::default_provider().install_default();
    let client = Client::builder().no_proxy().redirect(Policy::none()).timeout(REQUEST_TIMEOUT);
    Ok(match (url.scheme(), authorities) {
        ("https", Some(file)) => client.tls_certs_only(certificates(file)?),
        ("https", None) => client,
        // A small image has no authorities, and reqwest would fail for want of them.
        _ => client.tls_certs_only([]),
    })
}

/// Returns the text of an error with its causes, which reqwest leaves out.
pub(crate) fn explained(error: &dyn std::error::Error) -> OperateError {
    match error.source() {
        Some(cause) => OperateError::new(format!("{error}: {}", explained(cause))),
        None => OperateError::new(error),
    }
}

fn certificates(file: &Path) -> Result<Vec<Certificate>> {
    let pem = std::fs::read(file).context(file.display())?;
    let certificates = Certificate::from_pem_bundle(&pem).context(file.display())?;
    if certificates.is_empty() {
        return Err("there is no certificate of an authority to trust").context(file.display());
    }
    Ok(certificates)
}
