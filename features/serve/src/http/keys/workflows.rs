//! Routes to workflows.

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;

use axum::http::StatusCode;
use axum::response::Response;
use axum::routing::MethodFilter;
use mobula_actors::{Lost, Wire};
use mobula_durable::{
    DurableNode, SignalOutcome, Status, Workflow, WorkflowError, WorkflowInfo, WorkflowList,
    WorkflowPage, WorkflowRef, WorkflowStatus,
};
use mobula_http::HttpError;
use mobula_node::Node;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::follow::{LAST_EVENT_ID, Start};
use super::request::{IDEMPOTENCY_KEY, KeyRequest};
use super::{Prefix, stream};
use crate::error::RequestError;
use crate::http::openapi::Operation;
use crate::http::routes::respond;
use crate::http::schema::schema_of;
use crate::http::{Http, json};

/// The routes of workflows of the type `W`, from [`Http::workflow`]. There are only those that you add.
///
/// A workflow that does not exist gives 404. Adding a route panics if its path is in use.
#[must_use = "return it to add its routes"]
pub struct WorkflowRoutes<W> {
    prefix: Prefix,
    workflow: PhantomData<fn() -> W>,
}

#[derive(Serialize, Deserialize)]
struct SignalKey {
    key: String,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Selection {
    status: Option<Status>,
    waits_for: Option<String>,
    from: Option<u64>,
}

impl Http {
    /// Adds routes to the workflows of the type `W`. The one parameter of `path` is the id.
    ///
    /// # Panics
    /// Panics if the path has not exactly one parameter.
    ///
    /// # Examples
    /// ```
    /// # use mobula_serve::Http;
    /// fn routes<Refund: mobula_durable::Workflow>(node: &mobula_node::Node) -> Http {
    ///     Http::new().workflow::<Refund>(node, "/refunds/{id}", |refund| {
    ///         refund.start().status().signal::<bool>("approval").cancel()
    ///     })
    /// }
    /// ```
    #[track_caller]
    pub fn workflow<W: Workflow>(
        self,
        node: &Node,
        path: &str,
        routes: impl FnOnce(WorkflowRoutes<W>) -> WorkflowRoutes<W>,
    ) -> Self {
        let prefix = Prefix::new(self, node, path, W::KIND);
        routes(WorkflowRoutes { prefix, workflow: PhantomData }).prefix.http
    }
}

impl<W: Workflow> WorkflowRoutes<W> {
    /// Adds `POST` at the path itself, which starts the workflow with the body as its input and answers like
    /// [`status`](Self::status). A repeat changes nothing, and one with another input gets 409.
    #[track_caller]
    pub fn start(self) -> Self {
        self.start_with_budget(&[])
    }

    /// Like [`start`](Self::start), with a [budget](WorkflowRef::budget) for each of these units.
    #[track_caller]
    pub fn start_with_budget(self, budget: &[(&str, u64)]) -> Self {
        let budget: Arc<[_]> =
            budget.iter().map(|&(unit, amount)| (unit.to_owned(), amount)).collect();
        let operation = Operation::json(schema_of::<W::Input>()).answers(Self::status_schema());
        self.route(MethodFilter::POST, "", operation, move |workflow, request| {
            let workflow =
                budget.iter().fold(workflow, |it, (unit, amount)| it.budget(unit, *amount));
            async move {
                let input: W::Input = json::parse(&request.body)?;
                let workflow = workflow.start_exactly(input).await.map_err(response_for)?;
                respond(workflow.status().await.map_err(after_effect)?)
            }
        })
    }

    /// Adds `GET` at the path itself, which answers with a [`WorkflowStatus`] at once. Its reason names
    /// steps and quotes their errors.
    #[track_caller]
    pub fn status(self) -> Self {
        let operation = Operation::query(&schema_of::<()>()).answers(Self::status_schema());
        self.route(MethodFilter::GET, "", operation, async |workflow, _| {
            respond(workflow.status().await.map_err(response_for)?)
        })
    }

    /// Adds `POST /NAME`, which sends the body as the signal with that name. With an `Idempotency-Key`, repeats
    /// send no further signal. A workflow that has ended gives 409.
    #[track_caller]
    pub fn signal<T: Wire>(self, name: &'static str) -> Self {
        let operation = Operation::json(schema_of::<T>()).parameter("header", IDEMPOTENCY_KEY);
        self.route(
            MethodFilter::POST,
            &format!("/{name}"),
            operation,
            move |workflow, request| async move {
                let value: T = json::parse(&request.body)?;
                let sent = match request.idempotency_key()? {
                    Some(key) => workflow.signal_once(key, name, value).await,
                    None => workflow.signal(name, value).await,
                };
                respond(sent.map_err(response_for)?)
            },
        )
    }

    /// Adds `GET /info`, which answers with a [`WorkflowInfo`]: what the workflow waits for, all that it has
    /// published, and its warnings.
    #[track_caller]
    pub fn info(self) -> Self {
        let operation = Operation::query(&schema_of::<()>()).answers(schema_of::<WorkflowInfo>());
        self.route(MethodFilter::GET, "/info", operation, async |workflow, _| {
            respond(workflow.info().await.map_err(response_for)?)
        })
    }

    /// Adds `GET /NAME`, which answers with the value that the workflow has
    /// [published](mobula_durable::Flow::publish) under that name, or with `null`.
    #[track_caller]
    pub fn published<T: Wire>(self, name: &'static str) -> Self {
        let operation = Operation::query(&schema_of::<()>()).answers(schema_of::<Option<T>>());
        self.route(
            MethodFilter::GET,
            &format!("/{name}"),
            operation,
            move |workflow, _| async move {
                respond(workflow.published::<T>(name).await.map_err(response_for)?)
            },
        )
    }

    /// Adds `GET /signals?key=KEY`, which answers with the [`SignalOutcome`] of the signal that was sent with
    /// that `Idempotency-Key`.
    #[track_caller]
    pub fn signal_outcome(self) -> Self {
        let operation =
            Operation::query(&schema_of::<SignalKey>()).answers(schema_of::<SignalOutcome>());
        self.route(MethodFilter::GET, "/signals", operation, async |workflow, request| {
            let SignalKey { key } = json::query(&request.uri)?;
            respond(workflow.signal_outcome(&key).await.map_err(response_for)?)
        })
    }

    /// Adds `GET` at the path without the id, such as `/refunds`, which answers with a [`WorkflowPage`] of all
    /// versions of this kind. `?status=` and `?waits_for=SIGNAL` select workflows, and `?from=` takes the `next`
    /// of the previous page. Whoever may call it sees what every workflow has published.
    ///
    /// # Panics
    /// Panics if the id is not the last part of the path.
    #[track_caller]
    pub fn list(mut self) -> Self {
        let operation =
            Operation::query(&schema_of::<Selection>()).answers(schema_of::<WorkflowPage>());
        self.prefix = self.prefix.collection(operation, |node, uri| {
            Box::pin(async move {
                let Selection { status, waits_for, from } = json::query(&uri)?;
                let list = WorkflowList::of::<W>(&node);
                let list = status.into_iter().fold(list, WorkflowList::status);
                let list = waits_for.iter().fold(list, |list, signal| list.waits_for(signal));
                respond(list.page(from.unwrap_or(0)).await.map_err(response_for)?)
            })
        });
        self
    }

    /// Adds `POST /cancel`, which [cancels](WorkflowRef::cancel) the workflow. It may still complete, so its
    /// status tells how it has ended.
    #[track_caller]
    pub fn cancel(self) -> Self {
        let operation = Operation::json(schema_of::<()>());
        self.route(MethodFilter::POST, "/cancel", operation, async |workflow, _| {
            respond(workflow.cancel().await.map_err(response_for)?)
        })
    }

    /// Adds `GET /stream`, which sends what the steps [write](mobula_durable::StepRun::write) as server-sent
    /// events, from the beginning or from `?after=ID`. A browser that reconnects misses and repeats nothing.
    ///
    /// A `message` has the `step`, the `writer` and the `value`. `retry` names a `writer` whose items no longer
    /// count, `gap` stands for events that are no longer kept, and `end` has the `status`. A request after
    /// that gets 204, which stops a browser.
    #[track_caller]
    pub fn stream<T: Wire>(self) -> Self {
        let operation = Operation::query(&schema_of::<Start>()).parameter("header", LAST_EVENT_ID);
        let operation = operation.streams(schema_of::<stream::Item<T>>());
        let prefix = self.prefix.route(MethodFilter::GET, "/stream", operation, |request| {
            let workflow = request.node.workflow::<W>(&request.key);
            Box::pin(async move { stream::respond::<W, T>(workflow, &request).await })
        });
        Self { prefix, ..self }
    }

    fn status_schema() -> Value {
        schema_of::<WorkflowStatus<W::Output>>()
    }

    #[track_caller]
    fn route<Fut: Future<Output = Result<Response, HttpError>> + Send + 'static>(
        self,
        method: MethodFilter,
        path: &str,
        operation: Operation,
        answer: impl Fn(WorkflowRef<W>, KeyRequest) -> Fut + Send + Sync + 'static,
    ) -> Self {
        let prefix = self.prefix.route(method, path, operation, move |request| {
            let (workflow, timeout) = (request.node.workflow(&request.key), request.timeout);
            let answer = tokio::time::timeout(timeout, answer(workflow, request));
            Box::pin(async { answer.await.map_err(|_| RequestError::Unknown(Lost::Deadline))? })
        });
        Self { prefix, ..self }
    }
}

pub(super) fn response_for(error: WorkflowError) -> HttpError {
    let with = |status| HttpError::new(status, error.to_string());
    match error {
        WorkflowError::Call(error) => RequestError::from(error).into(),
        WorkflowError::NotFound => with(StatusCode::NOT_FOUND),
        WorkflowError::Ended | WorkflowError::IdTaken => with(StatusCode::CONFLICT),
        WorkflowError::KeyReused => with(StatusCode::UNPROCESSABLE_ENTITY).field(IDEMPOTENCY_KEY),
        WorkflowError::Invalid(_) => with(StatusCode::UNPROCESSABLE_ENTITY),
        _ => with(StatusCode::INTERNAL_SERVER_ERROR),
    }
}

/// The status must not tell the client that nothing has run.
fn after_effect(error: WorkflowError) -> HttpError {
    let message = format!("the workflow has started, but cannot be read: {error}");
    HttpError::new(StatusCode::BAD_GATEWAY, message)
}

impl<W> fmt::Debug for WorkflowRoutes<W> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("WorkflowRoutes").field(&self.prefix.path).finish()
    }
}
