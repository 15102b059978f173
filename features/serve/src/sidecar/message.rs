//! Requests and responses as they travel between a listener and a sidecar.

use std::fmt;

use axum::http::{HeaderMap, HeaderName, HeaderValue, header};
use mobula_actors::id::NodeId;
use mobula_actors::{Payload, Reply, StreamSender, protocol};
use mobula_resources::store::ObjectRef;
use serde::{Deserialize, Serialize};

use crate::balance::health::Verdict;

/// Headers that concern only one connection.
const HOP_BY_HOP: [&str; 7] = [
    "connection",
    "expect",
    "keep-alive",
    "proxy-connection",
    "te",
    "trailer",
    "transfer-encoding",
];

/// The messages of a [`Sidecar`](crate::Sidecar). Only the routes of
/// [`Http::proxy`](crate::Http::proxy) make them.
#[derive(Serialize, Deserialize)]
pub struct ProxyMsg(pub(crate) Message);
protocol!(ProxyMsg = "mobula.serve.proxy/1");

#[derive(Serialize, Deserialize)]
pub(crate) enum Message {
    Forward(Forwarded, StreamSender<Piece>),
    /// Passes bytes of the client on, through the tunnel with this number. Answers whether it is open.
    Write(u64, Payload, Reply<bool>),
    /// Answers once the server passes its health checks.
    AwaitHealth(Reply<Verdict>),
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Forwarded {
    /// The node that has sent it, if it has been encoded.
    #[serde(skip, default = "mobula_actors::wire::sender")]
    pub(crate) by: Option<NodeId>,
    pub(crate) method: String,
    /// The path and the query.
    pub(crate) target: String,
    pub(crate) headers: Headers,
    pub(crate) body: Content,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Content {
    Inline(Payload),
    /// A body that may not fit into a message between nodes.
    Stored(ObjectRef),
}

/// A response is a head and then chunks.
#[derive(Serialize, Deserialize)]
pub(crate) enum Piece {
    Head { status: u16, headers: Headers, body: Following },
    Chunk(Payload),
}

/// What follows a head.
#[derive(Serialize, Deserialize)]
pub(crate) enum Following {
    Whole(Payload),
    Chunks,
    /// The chunks are the bytes of another protocol, and the client answers through this tunnel.
    Tunnel(u64),
}

/// Lines of the form `name:value`, so that all headers take one allocation.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Headers(Vec<u8>);

impl Headers {
    /// Keeps the headers that are meant for the other end, and the request for a WebSocket.
    pub(crate) fn of(headers: &HeaderMap) -> Self {
        let mut lines = Self(Vec::with_capacity(256));
        let upgrade = headers.get(header::UPGRADE).map(HeaderValue::as_bytes);
        let is_websocket =
            upgrade.is_some_and(|protocol| protocol.eq_ignore_ascii_case(b"websocket"));
        for (name, value) in headers {
            if name != header::UPGRADE && !HOP_BY_HOP.contains(&name.as_str()) {
                lines.push(name.as_str(), value.as_bytes());
            }
        }
        if is_websocket {
            lines.push("upgrade", b"websocket");
            lines.push("connection", b"upgrade");
        }
        lines
    }

    pub(crate) fn to_map(&self) -> HeaderMap {
        let parse = |line: &[u8]| {
            let (name, value) = line.split_at(line.iter().position(|&byte| byte == b':')?);
            Some((HeaderName::from_bytes(name).ok()?, HeaderValue::from_bytes(&value[1..]).ok()?))
        };
        self.0.split(|&byte| byte == b'\n').filter_map(parse).collect()
    }

    pub(crate) fn push(&mut self, name: &str, value: &[u8]) {
        for part in [name.as_bytes(), b":", value, b"\n"] {
            self.0.extend_from_slice(part);
        }
    }
}

/// Removes the headers that the sender has declared to be for its own connection only.
pub(crate) fn remove_connection_options(headers: &mut HeaderMap) {
    let lists = headers.get_all(header::CONNECTION).into_iter();
    let options = lists.flat_map(|list| list.as_bytes().split(|&byte| byte == b','));
    let names = options.filter_map(|option| HeaderName::from_bytes(option.trim_ascii()).ok());
    for name in Vec::from_iter(names.filter(|name| name != header::UPGRADE)) {
        headers.remove(name);
    }
}

/// Whether a path has a segment `..`, in any spelling.
pub(crate) fn has_dot_segments(path: &str) -> bool {
    let decoded = path.to_ascii_lowercase().replace("%2e", ".").replace("%2f", "/");
    decoded.split('/').any(|segment| segment == "..")
}

impl fmt::Debug for ProxyMsg {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ProxyMsg").finish_non_exhaustive()
    }
}
