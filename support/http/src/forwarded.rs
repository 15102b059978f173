//! The headers that tell a server behind the listener who its client is.
//!
//! Invariant **FH-1**: unless a request comes from a trusted proxy, the last address in `X-Forwarded-For`
//! is that of its connection, and no other header of this family has a value that the client has chosen.

use std::net::{IpAddr, SocketAddr};

use axum::extract::{ConnectInfo, Request};
use axum::http::{HeaderName, HeaderValue};
use ipnet::IpNet;

use crate::error::ListenError;

const FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");

/// Prepares a request for a server that believes `X-Forwarded-For` and its relatives.
///
/// The address of the connection is appended to `X-Forwarded-For`, and `X-Forwarded-Proto` gets the scheme
/// of the listener. `Forwarded`, `X-Real-IP` and all other `X-Forwarded-*` headers are removed. A request of
/// a [trusted proxy](crate::Listener::trust_proxy) keeps its headers, and gets only those two if it lacks them.
///
/// # Examples
/// ```
/// use mobula_http::axum::{body::Body, extract::Request};
///
/// let mut request = Request::builder().header("x-forwarded-proto", "https").body(Body::empty())?;
/// mobula_http::set_forwarded_headers(&mut request);
/// assert_eq!(request.headers()["x-forwarded-proto"], "http");
/// # Ok::<_, mobula_http::axum::http::Error>(())
/// ```
pub fn set_forwarded_headers(request: &mut Request) {
    let hop = request.extensions().get::<Hop>().copied().unwrap_or_default();
    let peer = request.extensions().get::<ConnectInfo<SocketAddr>>();
    let peer = peer.map_or_else(|| "unknown".into(), |it| it.0.ip().to_canonical().to_string());
    let headers = request.headers_mut();
    let earlier = headers.get_all(FOR).iter().map(HeaderValue::as_bytes);
    let chain = Vec::from_iter(earlier.chain([peer.as_bytes()])).join(&b", "[..]);
    if !hop.is_trusted {
        let claims = Vec::from_iter(headers.keys().filter(|name| is_claim(name)).cloned());
        claims.into_iter().for_each(|name| drop(headers.remove(name)));
    }
    // Its parts are valid values.
    if let Ok(chain) = HeaderValue::from_bytes(&chain) {
        headers.entry(FOR).or_insert(chain);
    }
    let scheme = if hop.has_tls { "https" } else { "http" };
    headers.entry(PROTO).or_insert(HeaderValue::from_static(scheme));
}

/// How a request has reached the listener. Requests carry it only if it differs from the default.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Hop {
    pub(crate) is_trusted: bool,
    pub(crate) has_tls: bool,
}

/// The addresses of trusted proxies.
pub(crate) struct Proxies(Vec<IpNet>);

impl Proxies {
    pub(crate) fn parse(texts: Vec<String>) -> Result<Self, ListenError> {
        let parse = |text: String| {
            let single = || text.parse::<IpAddr>().map(IpNet::from);
            text.parse().or_else(|_| single()).map_err(|_| ListenError::Proxy(text.clone()))
        };
        texts.into_iter().map(parse).collect::<Result<_, _>>().map(Self)
    }

    pub(crate) fn contains(&self, peer: IpAddr) -> bool {
        self.0.iter().any(|network| network.contains(&peer.to_canonical()))
    }
}

fn is_claim(name: &HeaderName) -> bool {
    // Servers in the tradition of CGI do not tell an underscore from a hyphen.
    let name = name.as_str().replace('_', "-");
    name.starts_with("x-forwarded-") || name == "forwarded" || name == "x-real-ip"
}
