//! Opens connections to PostgreSQL.

use std::future::poll_fn;
use std::io;
use std::path::Path;
use std::time::Duration;

use mobula_actors::Fault;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_postgres::config::{SslMode, TargetSessionAttrs};
use tokio_postgres::{AsyncMessage, Client, Config, Error};
use tokio_postgres_rustls::MakeRustlsConnect;

use super::options::Options;
use super::tls::Tls;
use crate::error::{JournalError, Result};

/// The default for each host, from the first packet until the server is ready.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// An idle node sends no queries, so only TCP can notice that the server is gone.
const KEEPALIVE: Duration = Duration::from_secs(10);

/// The servers that a URL names, and how to reach them.
#[allow(missing_debug_implementations, reason = "it has passwords")]
pub struct Connector {
    hosts: Vec<Config>,
    tls: MakeRustlsConnect,
}

/// A client and the task that drives it. Dropping the task closes the connection.
pub(super) type Connection = (Client, JoinSet<()>);

impl Connector {
    /// Checks the URL and loads the certificates.
    pub fn new(url: &str, root_certificates: Option<&Path>) -> Result<Self> {
        let mut options = Options::parse(url)?;
        let tls = Tls::take(&mut options, root_certificates)?;
        let mut hosts = options.configs()?;
        for config in &mut hosts {
            if let (None, Ok(password)) = (config.get_password(), std::env::var("PGPASSWORD")) {
                config.password(password);
            }
            config.keepalives_idle(config.get_keepalives_idle().min(KEEPALIVE));
            config.keepalives_interval(config.get_keepalives_interval().unwrap_or(KEEPALIVE));
            let mode = tls.ssl_mode(config);
            config.ssl_mode(mode).target_session_attrs(TargetSessionAttrs::ReadWrite);
        }
        let uses_tls = hosts.iter().any(|config| config.get_ssl_mode() != SslMode::Disable);
        Ok(Self { hosts, tls: tls.connector(uses_tls)? })
    }

    /// Connects to the first host that allows writes, and counts its notifications.
    pub async fn connect(&self, notifications: &watch::Sender<u64>) -> Result<Connection> {
        let (mut errors, mut is_outage) = (Vec::new(), true);
        for config in &self.hosts {
            let limit = config.get_connect_timeout().copied().unwrap_or(CONNECT_TIMEOUT);
            match timeout(limit, Box::pin(self.connect_to(config, notifications.clone()))).await {
                Ok(Ok(connection)) => return Ok(connection),
                Ok(Err(error)) => {
                    is_outage &= is_away(&error);
                    errors.push(with_remedy(Fault::from(error).to_string()));
                }
                Err(_) => errors.push(format!("no answer within {limit:?}")),
            }
        }
        let end = if is_outage { JournalError::OUTAGE } else { "" };
        Err(JournalError::Store(format!("PostgreSQL: {}{end}", errors.join("; the next host: "))))
    }

    /// Ends what the server does for a connection. Closing that does not end a wait for a standby.
    pub(super) async fn cancel(&self, client: &Client) {
        // A server that does not answer has nothing to cancel.
        let _ =
            timeout(CONNECT_TIMEOUT, client.cancel_token().cancel_query(self.tls.clone())).await;
    }

    async fn connect_to(
        &self,
        config: &Config,
        notifications: watch::Sender<u64>,
    ) -> Result<Connection, Error> {
        let (client, mut connection) = config.connect(self.tls.clone()).await?;
        let mut task = JoinSet::new();
        // The client reports the end of the connection with its next request.
        task.spawn(async move {
            while let Some(Ok(message)) = poll_fn(|cx| connection.poll_message(cx)).await {
                if matches!(message, AsyncMessage::Notification(_)) {
                    notifications.send_modify(|count| *count += 1);
                }
            }
        });
        Ok((client, task))
    }
}

/// Errors of the classes 22 and 54 are about the data of a statement, so it would fail again.
pub(super) fn failed(error: Error) -> JournalError {
    let is_permanent =
        error.code().is_some_and(|it| matches!(it.code().get(..2), Some("22" | "54")));
    let text = format!("PostgreSQL: {}", Fault::from(error));
    if is_permanent { JournalError::Invalid(text) } else { JournalError::Store(text) }
}

/// Whether a connection has failed without a refusal of the user, the password, the database or a certificate. The two
/// classes of errors are those of a lack of resources, and of a server that starts or stops.
fn is_away(error: &Error) -> bool {
    let cause = std::error::Error::source(error).and_then(|it| it.downcast_ref::<io::Error>());
    match (error.code(), cause) {
        (Some(code), _) => matches!(code.code().get(..2), Some("53" | "57")),
        // These are the kinds for a refused certificate, and for a database that is read-only.
        (None, Some(cause)) => !matches!(
            cause.kind(),
            io::ErrorKind::InvalidData
                | io::ErrorKind::InvalidInput
                | io::ErrorKind::PermissionDenied
        ),
        (None, None) => error.is_closed(),
    }
}

fn with_remedy(error: String) -> String {
    if error.contains("invalid peer certificate") {
        error + " (name the root certificate of the server with sslrootcert=FILE or PGSSLROOTCERT)"
    } else if error.contains("does not support TLS") {
        error + " (add sslmode=disable if the network is private)"
    } else {
        error
    }
}
