//! Actors as HTTP services.
//!
//! A [`Service`] runs replicas of an actor, scales them with the load and replaces them without
//! losing a request. [`Http`] turns the variants of its message type into routes.
//!
//! ```no_run
//! # use mobula_actors::{Actor, Context, Fault, Reply, protocol};
//! # use mobula_node::Node;
//! # use mobula_serve::{Http, Service};
//! #[derive(serde::Serialize, serde::Deserialize)]
//! enum WordsMsg {
//!     Count(String, Reply<usize>),
//! }
//! protocol!(WordsMsg = "example.words/1");
//! # struct Words;
//! # impl Actor for Words {
//! #     type Args = ();
//! #     type Msg = WordsMsg;
//! #     async fn start((): (), _: &mut Context<Self>) -> Result<Self, Fault> { Ok(Self) }
//! #     async fn handle(&mut self, _: WordsMsg, _: &mut Context<Self>) -> Result<(), Fault> { Ok(()) }
//! # }
//!
//! # async fn run(node: Node) -> Result<(), Box<dyn std::error::Error>> {
//! let words = Service::new("words", Words::spec(())).replicas(1..=16).start(&node).await?;
//! Http::new().post("/count", &words, WordsMsg::Count).listen("8000").serve(&node).await?;
//! # Ok(())
//! # }
//! ```

mod balance;
#[cfg(feature = "cli")]
pub mod command;
mod control;
mod deadline;
mod error;
mod http;
pub mod limits;
#[cfg(feature = "cli")]
mod python;
mod service;
mod serving;
#[cfg(feature = "proxy")]
mod sidecar;
mod tables;

pub use balance::options::RequestOptions;
pub use balance::status::{ServiceStatus, VersionStatus};
pub use balance::stream::ServiceStream;
pub use deadline::ServeContext;
pub use error::{Failure, RequestError, ServiceError};
pub use http::Http;
#[cfg(feature = "durable")]
pub use http::keys::{entities::EntityRoutes, workflows::WorkflowRoutes};
#[cfg(feature = "keyed")]
pub use http::keys::{keyed::KeyedRoutes, messages::MessageRoutes};
pub use http::openai::{
    ChatItem, ChatMessage, ChatRequest, EmbeddingRequest, Embeddings, FinishReason, FullChatRequest,
};
pub use http::upload::{Part, Upload};
pub use mobula_http::{
    Closing, Endless, HttpError, Limits, ListenError, Listener, Metrics, Server, axum,
};
pub use service::{Service, ServiceBuilder};
pub use serving::Serving;
#[cfg(feature = "proxy")]
pub use sidecar::{ProxyMsg, ServerCommand, Sidecar};
