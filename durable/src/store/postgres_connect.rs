//! Opens connections to PostgreSQL.

use std::future::poll_fn;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use mobula_actors::Fault;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, RootCertStore};
use tokio::task::JoinSet;
use tokio_postgres::config::{Host, SslMode, TargetSessionAttrs};
use tokio_postgres::{AsyncMessage, Client, Config};
use tokio_postgres_rustls::MakeRustlsConnect;

use crate::error::{JournalError, Result};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// An idle node sends no queries, so only TCP can notice that the server is gone.
const KEEPALIVE: Duration = Duration::from_secs(10);

/// The timeout releases the locks of a node that was paused inside a transaction. Plans are cached,
/// so one that was made for empty tables must still use the indexes.
const SETTINGS: &str = "SET idle_in_transaction_session_timeout = '10s';
    SET default_transaction_isolation = 'read committed';
    SET enable_seqscan = off; SET jit = off; SET plan_cache_mode = force_generic_plan;
    SELECT set_config('synchronous_commit', 'on', false) WHERE current_setting('synchronous_commit') = 'off'";

pub(super) struct Connector {
    config: Config,
    tls: MakeRustlsConnect,
}

impl Connector {
    pub(super) fn new(url: &str, root_certificates: Option<&Path>) -> Result<Self> {
        let mut config: Config = url.parse().map_err(failed)?;
        if let (None, Ok(password)) = (config.get_password(), std::env::var("PGPASSWORD")) {
            config.password(password);
        }
        if config.get_connect_timeout().is_none() {
            config.connect_timeout(CONNECT_TIMEOUT);
        }
        config.keepalives_idle(config.get_keepalives_idle().min(KEEPALIVE));
        config.keepalives_interval(config.get_keepalives_interval().unwrap_or(KEEPALIVE));
        let mode = ssl_mode(&config, root_certificates)?;
        config.ssl_mode(mode).target_session_attrs(TargetSessionAttrs::ReadWrite);
        let tls =
            ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
                .with_safe_default_protocol_versions()
                .map_err(failed)?
                .with_root_certificates(
                    root_certificates.map_or_else(|| Ok(RootCertStore::empty()), roots)?,
                )
                .with_no_client_auth();
        Ok(Self { config, tls: MakeRustlsConnect::new(tls) })
    }

    /// Returns a client and the task that drives it. Dropping the task closes the connection.
    pub(super) async fn connect(
        &self,
        notifications: Arc<AtomicU64>,
    ) -> Result<(Client, JoinSet<()>), tokio_postgres::Error> {
        let (client, mut connection) = self.config.connect(self.tls.clone()).await?;
        let mut task = JoinSet::new();
        // The client reports the end of the connection with its next request.
        task.spawn(async move {
            while let Some(Ok(message)) = poll_fn(|cx| connection.poll_message(cx)).await {
                if matches!(message, AsyncMessage::Notification(_)) {
                    notifications.fetch_add(1, Ordering::SeqCst);
                }
            }
        });
        client.batch_execute(SETTINGS).await?;
        Ok((client, task))
    }
}

pub(super) fn failed(error: impl std::error::Error) -> JournalError {
    JournalError::Store(format!("PostgreSQL: {}", Fault::from(error)))
}

fn ssl_mode(config: &Config, root_certificates: Option<&Path>) -> Result<SslMode> {
    let is_remote = |host: &Host| matches!(host, Host::Tcp(name) if name != "localhost" && !name.parse().is_ok_and(|ip: IpAddr| ip.is_loopback()));
    let is_local = !config.get_hosts().iter().any(is_remote)
        && config.get_hostaddrs().iter().all(IpAddr::is_loopback);
    match (config.get_ssl_mode(), root_certificates) {
        (SslMode::Disable, _) => Ok(SslMode::Disable),
        (_, Some(_)) => Ok(SslMode::Require),
        (SslMode::Prefer, None) if is_local => Ok(SslMode::Disable),
        _ => Err(JournalError::Invalid(
            "this connection to PostgreSQL needs TLS: name the root certificates of the server in \
             PGSSLROOTCERT, or add sslmode=disable if the network is private"
                .into(),
        )),
    }
}

fn roots(file: &Path) -> Result<RootCertStore> {
    let invalid = |why: String| JournalError::Invalid(format!("{}: {why}", file.display()));
    let certificates =
        CertificateDer::pem_file_iter(file).map_err(|error| invalid(error.to_string()))?;
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(certificates.map_while(Result::ok));
    if roots.is_empty() {
        Err(invalid("the file has no certificate in PEM format".into()))
    } else {
        Ok(roots)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_loopback_is_unencrypted_by_default() {
        let mode = |url: &str, roots: Option<&str>| {
            ssl_mode(&url.parse().unwrap(), roots.map(Path::new)).ok()
        };
        assert_eq!(mode("host=127.0.0.1", None), Some(SslMode::Disable));
        assert_eq!(mode("host=db.invalid", None), None);
        assert_eq!(mode("host=db.invalid", Some("roots.pem")), Some(SslMode::Require));
        assert_eq!(mode("host=db.invalid sslmode=disable", None), Some(SslMode::Disable));
    }
}
