//! The settings of a listener, and its start.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::{fmt, io};

use axum::Router;
use tokio::net::{TcpListener, TcpSocket};
use tower_http::compression::CompressionLayer;

use crate::budget::Budget;
use crate::descriptors::Capacity;
use crate::error::ListenError;
use crate::files::reloaded;
use crate::forwarded::Proxies;
use crate::front::{Front, ReadyCheck, Refusal};
use crate::limits::Limits;
use crate::metrics::Metrics;
use crate::routes::{self, Layers, Routes};
use crate::server::Server;
use crate::sites::Sites;
use crate::tls;
use crate::tokens::Tokens;

/// Connections that the operating system holds until they are accepted.
const BACKLOG: u32 = 4096;

/// The settings of an HTTP listener. See the [crate] for an example.
///
/// Each request is logged as a `tracing` event with the target `mobula::http::access`. Handlers
/// find the client's address in axum's `ConnectInfo<SocketAddr>`.
#[must_use = "nothing listens until it is started"]
pub struct Listener {
    address: String,
    tls_files: Option<(PathBuf, PathBuf)>,
    token_file: Option<PathBuf>,
    token: Option<String>,
    public_paths: Vec<String>,
    origins: Vec<String>,
    hosts: Vec<String>,
    proxies: Vec<String>,
    shares_port: bool,
    is_open_to_all: bool,
    compresses: bool,
    begins_traces: bool,
    limits: Limits,
    metrics: Option<Metrics>,
    ready_checks: Vec<Refusal>,
    alive_checks: Vec<ReadyCheck>,
}

impl Listener {
    /// Listens on `HOST:PORT`, or on loopback if `address` is only a port. Port 0 picks a free one.
    pub fn new(address: impl Into<String>) -> Self {
        Self {
            address: address.into(),
            tls_files: None,
            token_file: None,
            token: None,
            public_paths: Vec::new(),
            origins: Vec::new(),
            hosts: Vec::new(),
            proxies: Vec::new(),
            shares_port: false,
            is_open_to_all: false,
            compresses: false,
            begins_traces: false,
            limits: Limits::default(),
            metrics: None,
            ready_checks: Vec::new(),
            alive_checks: Vec::new(),
        }
    }

    /// Serves HTTPS with a certificate chain and a key from PEM files. They are read again every
    /// second; while they are invalid, the previous pair stays in use.
    pub fn tls(self, certificates: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Self {
        Self { tls_files: Some((certificates.into(), key.into())), ..self }
    }

    /// Requires `Authorization: Bearer TOKEN`. The file has one token on each line, may have
    /// comment lines that begin with `#`, and is read again every second.
    ///
    /// A malformed line is an error at the start; later it is skipped with a warning. If the file
    /// cannot be read three times in a row, its tokens are revoked until it can be read again.
    ///
    /// A token consists of printable ASCII without spaces. A web page offers it as a protocol of its
    /// WebSocket, where browsers refuse the characters `"(),/:;<=>?@[\]{}`. Hexadecimal digits work
    /// everywhere, whereas Base64 does not.
    pub fn tokens(self, file: impl Into<PathBuf>) -> Self {
        Self { token_file: Some(file.into()), ..self }
    }

    /// Requires `Authorization: Bearer TOKEN` with this fixed token, or with one of the
    /// [file](Self::tokens) if there is one. By default no token is required.
    ///
    /// # Examples
    /// ```no_run
    /// # fn main() -> Result<(), std::env::VarError> {
    /// let listener = mobula_http::Listener::new("8000").token(std::env::var("API_TOKEN")?);
    /// # Ok(())
    /// # }
    /// ```
    pub fn token(self, token: impl Into<String>) -> Self {
        Self { token: Some(token.into()), ..self }
    }

    /// Whether requests need a token.
    pub fn has_tokens(&self) -> bool {
        self.token.is_some() || self.token_file.is_some()
    }

    /// Lets other listeners of this user with the same setting use the same port. Linux spreads new
    /// connections over them, so that one can end without closing the port.
    #[cfg(unix)]
    pub fn share_port(self) -> Self {
        Self { shares_port: true, ..self }
    }

    /// States that other hosts are meant to need no token, as for probes. By default the log warns of that.
    pub fn open_to_all(self) -> Self {
        Self { is_open_to_all: true, ..self }
    }

    /// Serves exactly this path without a token.
    pub fn public(mut self, path: impl Into<String>) -> Self {
        self.public_paths.push(path.into());
        self
    }

    /// Allows requests from web pages of an origin, such as `https://app.example`, or `*` for all.
    /// Without tokens, requests from pages of other origins get a 403, except
    /// [links](crate::refuse_foreign_link).
    pub fn cors(mut self, origin: impl Into<String>) -> Self {
        self.origins.push(origin.into());
        self
    }

    /// Accepts this name in the header `Host`, such as that of a reverse proxy, or `*` for all.
    ///
    /// `localhost` and IP addresses are always accepted. To prevent DNS rebinding, other names get
    /// a 403 if the listener has no tokens, and is on loopback or has been given a name.
    pub fn allow_host(mut self, name: impl Into<String>) -> Self {
        self.hosts.push(name.into());
        self
    }

    /// Believes what a proxy says about its clients in [`X-Forwarded-For` and its
    /// relatives](crate::set_forwarded_headers). `address` is an IP address, or a network such as
    /// `10.0.0.0/8`. By default no proxy is trusted.
    pub fn trust_proxy(mut self, address: impl Into<String>) -> Self {
        self.proxies.push(address.into());
        self
    }

    /// Compresses responses for clients that accept gzip, except images and event streams.
    pub fn compression(self) -> Self {
        Self { compresses: true, ..self }
    }

    /// Gives every request a `tracing` span. By default, only requests with the header `traceparent` get
    /// one. The routes of a service do this by themselves if their node exports traces.
    pub fn begin_traces(self) -> Self {
        Self { begins_traces: true, ..self }
    }

    /// Replaces the default limits.
    pub fn limits(self, limits: Limits) -> Self {
        Self { limits, ..self }
    }

    /// Serves these metrics at `/metrics`.
    pub fn metrics(self, metrics: Metrics) -> Self {
        Self { metrics: Some(metrics), ..self }
    }

    /// Whether [`metrics`](Self::metrics) was called.
    pub fn has_metrics(&self) -> bool {
        self.metrics.is_some()
    }

    /// Adds a condition for `/readyz`. It must not block.
    pub fn ready_when(mut self, is_ready: impl Fn() -> bool + Send + Sync + 'static) -> Self {
        self.ready_checks.push(Box::new(move || (!is_ready()).then(|| "not ready\n".into())));
        self
    }

    /// Like [`ready_when`](Self::ready_when), with a reason that anybody may read.
    ///
    /// Internals: no promise of stability.
    #[doc(hidden)]
    pub fn ready_unless(
        mut self,
        reason: impl Fn() -> Option<String> + Send + Sync + 'static,
    ) -> Self {
        self.ready_checks.push(Box::new(move || reason().map(|it| format!("not ready: {it}\n"))));
        self
    }

    /// Adds a condition for `/healthz`, which fails only if the process needs a restart. It must not
    /// block.
    pub fn alive_when(mut self, is_alive: impl Fn() -> bool + Send + Sync + 'static) -> Self {
        self.alive_checks.push(Box::new(is_alive));
        self
    }

    /// Binds the address, and serves `router` in the background on the current tokio runtime.
    ///
    /// # Errors
    /// Returns [`ListenError`] if the address, a file, the token, an origin or a proxy cannot be used.
    pub async fn start(self, router: Router) -> Result<Server, ListenError> {
        let tokens = self.load_tokens()?;
        let cors = (!self.origins.is_empty()).then(|| routes::cors(&self.origins)).transpose()?;
        let compression = self.compresses.then(CompressionLayer::new);
        let routes = Routes::new(router, Layers { compression, tokens: tokens.clone(), cors });
        let Self {
            address,
            tls_files,
            hosts,
            proxies,
            origins,
            limits,
            metrics,
            ready_checks,
            alive_checks,
            begins_traces,
            shares_port,
            is_open_to_all,
            ..
        } = self;
        let tls = tls_files.map(|(chain, key)| reloaded(move || tls::acceptor(&chain, &key)));
        let (tls, proxies) = (tls.transpose()?, Proxies::parse(proxies)?);
        let bound = bind(&address, shares_port)
            .await
            .map_err(|error| ListenError::Address { address, error })?;
        if tokens.is_none() && !is_open_to_all && !bound.1.ip().is_loopback() {
            let address = bound.1;
            tracing::warn!(target: "mobula::http", %address, "other hosts need no token");
        }
        let sites = tokens.is_none().then(|| Sites::new(bound.1.ip(), hosts, origins));
        let is_draining = false.into();
        let front = Front {
            routes,
            limits,
            capacity: Capacity::claim(limits.connections_max),
            budget: Arc::new(Budget::new(&limits)),
            tokens,
            sites,
            proxies,
            has_tls: tls.is_some(),
            metrics,
            ready_checks,
            alive_checks,
            begins_traces,
            is_draining,
        };
        Ok(Server::spawn(bound, front, tls))
    }

    fn load_tokens(&self) -> Result<Option<Arc<Tokens>>, ListenError> {
        if !self.has_tokens() {
            return Ok(None);
        }
        let (token, file) = (self.token.as_deref(), self.token_file.as_deref());
        Ok(Some(Arc::new(Tokens::load(token, file, self.public_paths.clone())?)))
    }
}

impl From<&str> for Listener {
    fn from(address: &str) -> Self {
        Self::new(address)
    }
}

impl From<String> for Listener {
    fn from(address: String) -> Self {
        Self::new(address)
    }
}

impl fmt::Debug for Listener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Listener").field("address", &self.address).finish_non_exhaustive()
    }
}

#[cfg_attr(not(unix), expect(unused_variables))]
async fn bind(address: &str, shares_port: bool) -> io::Result<(TcpListener, SocketAddr)> {
    let address = match address.trim_start_matches(':').parse() {
        Ok(port) => SocketAddr::from(([127, 0, 0, 1], port)),
        Err(_) => {
            let found = tokio::net::lookup_host(address).await?;
            found.min_by_key(SocketAddr::is_ipv6).ok_or(io::ErrorKind::AddrNotAvailable)?
        }
    };
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    #[cfg(unix)]
    socket.set_reuseaddr(true)?;
    #[cfg(unix)]
    socket.set_reuseport(shares_port)?;
    socket.bind(address)?;
    let bound = socket.local_addr()?;
    Ok((socket.listen(BACKLOG)?, bound))
}
