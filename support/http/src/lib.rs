//! The HTTP listener of Mobula. It serves any [`axum::Router`] over HTTP/1.1, and adds TLS, bearer
//! tokens, [limits](Limits), request ids, an access log and a shutdown that loses no request.
//!
//! The listener answers three paths itself:
//!
//! | path | answer | needs a token |
//! |---|---|---|
//! | `/healthz` | 200; 503 if it [is not alive](Listener::alive_when) | no |
//! | `/readyz` | 200; 503 while it drains or [is not ready](Listener::ready_when) | no |
//! | `/metrics` | Prometheus text, if it has [`Metrics`] | yes |
//!
//! ```no_run
//! use mobula_http::Listener;
//! use mobula_http::axum::{Router, routing::get};
//!
//! # async fn run() -> Result<(), mobula_http::ListenError> {
//! let router = Router::new().route("/", get(async || "hello"));
//! let server = Listener::new("8000").tokens("tokens.txt").start(router).await?;
//! println!("listening on {}", server.url());
//! server.drain_on_signal().await
//! # }
//! ```

mod accept;
mod activity;
mod budget;
mod connections;
mod descriptors;
mod endless;
mod error;
mod files;
mod forwarded;
mod front;
mod limits;
mod listener;
mod metrics;
mod routes;
mod server;
mod sites;
mod timeouts;
mod tls;
mod tokens;
mod trace;
mod tunnel;
mod upgrade;
mod warnings;

/// The version of `axum` that the listener serves.
pub use axum;
pub use endless::Endless;
pub use error::{HttpError, ListenError};
pub use forwarded::set_forwarded_headers;
pub use front::REQUEST_ID;
pub use limits::Limits;
pub use listener::Listener;
pub use metrics::Metrics;
pub use server::{Server, ServerHandle, shutdown_signal};
pub use sites::refuse_foreign_link;
pub use tunnel::Tunnel;
pub use upgrade::Closing;
