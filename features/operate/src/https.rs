//! A small HTTP client for the API of Kubernetes and for collectors of traces.
//!
//! It makes one connection for each request, follows no redirect, and uses no proxy.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Limited};
use hyper::http::request::Builder;
use hyper::{Request, Response, Uri, header};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

use crate::error::{Context, OperateError, Result};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const ANSWER_BYTES_MAX: usize = 4 << 20;

pub(crate) struct HttpClient {
    host: String,
    port: u16,
    authority: String,
    tls: Option<TlsConnector>,
}

trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Socket for T {}

impl HttpClient {
    /// Creates the client for the server of `url`. With `https`, it trusts only the `roots`.
    pub(crate) fn new(
        url: &Uri,
        roots: impl FnOnce() -> Result<Vec<CertificateDer<'static>>>,
    ) -> Result<Self> {
        let malformed = || OperateError::new("expected http://HOST:PORT or https://HOST:PORT");
        let authority = url.authority().filter(|it| !it.as_str().contains('@'));
        let authority = authority.ok_or_else(malformed)?;
        let (port, tls) = match url.scheme_str() {
            Some("http") => (80, None),
            Some("https") => (443, Some(connector(roots()?)?)),
            _ => return Err(malformed()),
        };
        Ok(Self {
            host: authority.host().trim_matches(['[', ']']).to_owned(),
            port: authority.port_u16().unwrap_or(port),
            authority: authority.to_string(),
            tls,
        })
    }

    /// Sends a request whose URI is a path, and returns the answer, whatever its status.
    pub(crate) async fn send(&self, head: Builder, body: String) -> Result<Response<Bytes>> {
        let request = head.header(header::HOST, &self.authority).body(body);
        let answer = self.exchange(request.context("the request is invalid")?);
        let answer = tokio::time::timeout(REQUEST_TIMEOUT, answer).await;
        answer.context(&self.authority)?.context(&self.authority)
    }

    async fn exchange(
        &self,
        request: Request<String>,
    ) -> Result<Response<Bytes>, Box<dyn std::error::Error + Send + Sync>> {
        let socket = TcpStream::connect((self.host.as_str(), self.port)).await?;
        let socket: Box<dyn Socket> = match &self.tls {
            Some(tls) => {
                Box::new(tls.connect(ServerName::try_from(self.host.clone())?, socket).await?)
            }
            None => Box::new(socket),
        };
        let (mut sender, connection) =
            hyper::client::conn::http1::handshake(TokioIo::new(socket)).await?;
        let answer = async move {
            let (head, body) = sender.send_request(request).await?.into_parts();
            let body = Limited::new(body, ANSWER_BYTES_MAX).collect().await?;
            Ok(Response::from_parts(head, body.to_bytes()))
        };
        // The connection ends with its sender, and its errors also reach the answer.
        tokio::join!(answer, connection).0
    }
}

fn connector(roots: Vec<CertificateDer<'static>>) -> Result<TlsConnector> {
    let mut store = RootCertStore::empty();
    store.add_parsable_certificates(roots);
    if store.is_empty() {
        return Err(OperateError::new("there is no certificate of an authority to trust"));
    }
    #[allow(deprecated, reason = "aws-lc would be one more library to build")]
    let config = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()))
        .with_safe_default_protocol_versions()
        .context("cannot set up TLS")?;
    Ok(Arc::new(config.with_root_certificates(store).with_no_client_auth()).into())
}
