//! TLS for the clients of the clouds' stores and of the model hub.

/// `reqwest` panics unless the process has a provider of cryptography.
pub(crate) fn ensure_provider() {
    // A provider that the program has already installed is just as good.
    #[allow(deprecated, reason = "aws-lc would be one more library to build")]
    let _ = rustls::crypto::ring::default_provider().install_default();
}
