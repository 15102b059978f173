//! Keeps foreign web pages away from a listener without tokens.
//!
//! A browser lets any page post to any address, including loopback. By pointing its own DNS name at
//! that address (DNS rebinding), a page can also read the responses.

use std::net::IpAddr;

use axum::http::uri::Authority;
use axum::http::{HeaderMap, StatusCode, header};

use crate::error::HttpError;

pub(crate) struct Sites {
    /// The names that are accepted besides `localhost` and IP addresses; `None` for all.
    hosts: Option<Vec<String>>,
    origins: Vec<String>,
}

impl Sites {
    /// Unless they are given, the names of an address other than loopback are unknown.
    pub(crate) fn new(bound: IpAddr, hosts: Vec<String>, origins: Vec<String>) -> Self {
        let checks_host = bound.is_loopback() || !hosts.is_empty();
        Self { hosts: checks_host.then_some(hosts), origins }
    }

    pub(crate) fn check(&self, headers: &HeaderMap) -> Result<(), HttpError> {
        let text = |name| headers.get(name).map(|value| value.to_str().unwrap_or_default());
        let refusal = |message| HttpError::new(StatusCode::FORBIDDEN, message);
        let host = text(header::HOST);
        if host.is_some_and(|host| !self.allows_host(host)) {
            let message = "the server is not known by this name; use localhost or its IP address, \
                           or start it with tokens or with the name as an allowed host";
            return Err(refusal(message).field("host"));
        }
        match text(header::ORIGIN) {
            Some(origin) if !is_own(origin, host, headers) && !lists(&self.origins, origin) => {
                let message = "pages of this origin are not allowed; start the server with the \
                               origin in its CORS settings";
                Err(refusal(message).field("origin"))
            }
            _ => Ok(()),
        }
    }

    fn allows_host(&self, host: &str) -> bool {
        let Some(hosts) = &self.hosts else { return true };
        let Ok(authority) = host.parse::<Authority>() else { return false };
        let name = authority.host().trim_matches(['[', ']']).trim_end_matches('.');
        name.parse::<IpAddr>().is_ok()
            || name.rsplit('.').next().is_some_and(|top| top.eq_ignore_ascii_case("localhost"))
            || lists(hosts, name)
            || lists(hosts, host)
    }
}

/// Whether a page came from this server. Behind a proxy that rewrites `Host`, only the browser's
/// own header shows that.
fn is_own(origin: &str, host: Option<&str>, headers: &HeaderMap) -> bool {
    origin.split_once("://").is_some_and(|(_, authority)| Some(authority) == host)
        || headers.get("sec-fetch-site").is_some_and(|site| site == "same-origin")
}

fn lists(allowed: &[String], value: &str) -> bool {
    allowed.iter().any(|one| one == "*" || one.trim_end_matches('/').eq_ignore_ascii_case(value))
}
