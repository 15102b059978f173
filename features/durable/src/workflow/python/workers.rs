//! Where foreign code runs, and the calls to it.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use mobula_actors::limits::DEADLINE_MAX;
use mobula_actors::wire::detached;
use mobula_actors::{CallError, Fault, Lost, Reply, Why, Wire};
use mobula_environments::{EXIT_TIMEOUT, StartError};
use mobula_node::Node;
use serde_bytes::ByteBuf;
use tokio::time::{sleep, timeout};

use super::entities;
use super::pool::{Pool, ProcessLease};
use super::protocol::{Attempted, Begin, Handled, Invocation, Told, Turned, WorkerMsg};
use crate::codec::{Name, decode_sent, encode_unbounded};
use crate::entity::input::{EntityError, Request};
use crate::limits::{BACKOFF_MIN, REQUEST_TIMEOUT};
use crate::workflow::step_run::StepRun;

pub(crate) struct Workers {
    source: Source,
    executions: AtomicU64,
}

pub(crate) enum Source {
    Pool(Box<Pool>),
    #[cfg_attr(not(feature = "test-util"), expect(dead_code, reason = "only crash tests have one"))]
    Tester(Arc<dyn Tester>),
}

/// The process of a crash test, which runs the code itself and has no node.
pub(crate) trait Tester: Send + Sync {
    /// Returns the answer to an encoded message. It blocks, since virtual time passes whenever nothing does.
    fn exchange(&self, message: Vec<u8>) -> ByteBuf;
    /// Returns how long the next attempt waits, which shuffles concurrent steps.
    fn delay(&self) -> Duration;
    fn ask<'a>(
        &'a self,
        entity: &'a Name,
        request: &'a Request,
    ) -> BoxFuture<'a, Result<ByteBuf, EntityError>>;
}

enum Link {
    Process(ProcessLease),
    Tester(Arc<dyn Tester>),
}

/// The place of one workflow in a process. Dropping it unloads the code there.
pub(super) struct Worker {
    link: Link,
    execution: u64,
}

/// An attempt in a process. Dropping it before its end cancels its body.
pub(super) struct Running<'a> {
    worker: &'a Worker,
    step: u32,
    run: &'a StepRun,
    has_begun: bool,
    has_ended: bool,
}

impl Workers {
    pub(crate) fn new(source: Source) -> Self {
        Self { source, executions: AtomicU64::new(0) }
    }

    /// Starts the first process, and keeps the node from being ready until that has imported the code.
    pub(crate) fn preload(self: Arc<Self>, node: Node) {
        let loading = node.not_ready();
        tokio::spawn(async move {
            // The pool logs a failure, and the first workflow or entity tries again.
            let _ = self.link(Some(node), false).await;
            drop(loading);
        });
    }

    /// Returns a place in a running process, or why none starts. Waits forever if the node is stopping.
    pub(super) async fn take(&self, node: Option<Node>, alone: bool) -> Result<Worker, StartError> {
        let link = match self.link(node, alone).await {
            Err(StartError::Stopping) => return pending().await,
            link => link?,
        };
        Ok(Worker { link, execution: self.executions.fetch_add(1, Ordering::Relaxed) })
    }

    pub(super) async fn handle(
        &self,
        node: Option<Node>,
        entity: &Name,
        state: &Option<ByteBuf>,
        invocation: &Invocation,
    ) -> Result<Handled, Fault> {
        let link = self.shared_link(node).await?;
        let handled = link.call(REQUEST_TIMEOUT, |reply| WorkerMsg::Handle {
            kind: entity.kind.clone(),
            key: entity.name.clone(),
            state: state.clone(),
            invocation: invocation.clone(),
            reply,
        });
        let method = &invocation.method;
        match handled.await {
            Ok(handled) => Ok(handled),
            Err(CallError::Unknown(Lost::Deadline)) => {
                Err(Fault::new(format!("`{method}` has not returned within {REQUEST_TIMEOUT:?}")))
            }
            // The next message must not be given the same process.
            Err(error) => Err(Fault::new(match timeout(EXIT_TIMEOUT, link.ended()).await {
                Ok(()) => format!("the process of `{method}` has ended"),
                Err(_) => format!("the process of `{method}` has not answered: {error}"),
            })),
        }
    }

    /// Returns why the code of an entity could not handle this state or these calls.
    pub(super) async fn verify(
        &self,
        node: Option<Node>,
        kind: &str,
        state: &Option<ByteBuf>,
        invocations: &[Invocation],
    ) -> Result<Option<String>, Fault> {
        let verify = |reply| WorkerMsg::Verify {
            kind: kind.to_owned(),
            state: state.clone(),
            invocations: invocations.to_vec(),
            reply,
        };
        Ok(self.shared_link(node).await?.call(REQUEST_TIMEOUT, verify).await?)
    }

    async fn shared_link(&self, node: Option<Node>) -> Result<Link, Fault> {
        self.link(node, false).await.map_err(|error| match error {
            StartError::Stopping => Fault::new("its node is stopping"),
            StartError::Failed(why) => Fault::new(format!("its code cannot be loaded: {why}")),
        })
    }

    async fn link(&self, node: Option<Node>, alone: bool) -> Result<Link, StartError> {
        match &self.source {
            Source::Pool(pool) => pool.lease(node, alone).await.map(Link::Process),
            Source::Tester(tester) => Ok(Link::Tester(tester.clone())),
        }
    }
}

impl Worker {
    pub(super) async fn turn(
        &self,
        begin: Option<Begin>,
        events: Vec<Told>,
    ) -> Result<Turned, CallError> {
        let execution = self.execution;
        let turn = |reply| WorkerMsg::Turn {
            execution,
            begin: begin.clone(),
            events: events.clone(),
            reply,
        };
        self.link.call(DEADLINE_MAX, turn).await
    }

    pub(super) async fn check(
        &self,
        step: u32,
        value: ByteBuf,
    ) -> Result<Option<String>, CallError> {
        let execution = self.execution;
        let check = |reply| WorkerMsg::Check { execution, step, value: value.clone(), reply };
        self.link.call(DEADLINE_MAX, check).await
    }

    pub(super) async fn settle(
        &self,
        step: u32,
        value: ByteBuf,
    ) -> Result<Result<ByteBuf, String>, CallError> {
        let execution = self.execution;
        let settle = |reply| WorkerMsg::Settle { execution, step, value: value.clone(), reply };
        self.link.call(DEADLINE_MAX, settle).await
    }

    /// The body begins with the first call of [`Running::progress`].
    pub(super) async fn attempt<'a>(&'a self, step: u32, run: &'a StepRun) -> Running<'a> {
        if let Link::Tester(tester) = &self.link {
            sleep(tester.delay()).await;
        }
        Running { worker: self, step, run, has_begun: false, has_ended: false }
    }

    /// Returns the encoded answer of an entity.
    pub(super) async fn ask(
        &self,
        run: &StepRun,
        entity: &Name,
        request: &Request,
    ) -> Result<Result<ByteBuf, EntityError>, Fault> {
        Ok(match &self.link {
            Link::Process(_) => entities::ask(&run.node()?, entity, request).await,
            Link::Tester(tester) => tester.ask(entity, request).await,
        })
    }

    /// Waits until the process has ended.
    pub(super) async fn ended(&self) {
        self.link.ended().await;
    }

    pub(super) fn is_spare(&self) -> bool {
        matches!(&self.link, Link::Process(lease) if lease.is_spare())
    }
}

impl Running<'_> {
    /// Waits until the body has ended or has written something.
    pub(super) async fn progress(&mut self) -> Result<Attempted, CallError> {
        let (execution, step, run) = (self.worker.execution, self.step, self.run);
        let has_begun = std::mem::replace(&mut self.has_begun, true);
        let attempt = run.attempt();
        let message = |reply| match has_begun {
            true => WorkerMsg::Follow { execution, step, attempt, reply },
            false => WorkerMsg::Attempt { execution, step, key: run.key().into(), attempt, reply },
        };
        let attempted = self.worker.link.call(DEADLINE_MAX, message).await?;
        self.has_ended = attempted.outcome.is_some();
        Ok(attempted)
    }
}

impl Link {
    async fn call<T: Wire>(
        &self,
        timeout: Duration,
        message: impl Fn(Reply<T>) -> WorkerMsg,
    ) -> Result<T, CallError> {
        let actor = match self {
            Self::Process(lease) => lease.actor(),
            Self::Tester(tester) => {
                let message = detached::request(message, encode_unbounded);
                let answer = message.and_then(|message| decode_sent(&tester.exchange(message)));
                return answer
                    .map_err(|why| CallError::Unknown(Lost::Undecodable(why.to_string())));
            }
        };
        loop {
            match actor.call(&message).timeout(timeout).await {
                Err(CallError::Rejected(Why::Full | Why::TooManyCalls)) => sleep(BACKOFF_MIN).await,
                answer => return answer,
            }
        }
    }

    async fn ended(&self) {
        match self {
            Self::Process(lease) => lease.ended().await,
            Self::Tester(_) => pending().await,
        }
    }

    fn cast(&self, message: WorkerMsg) {
        match self {
            Self::Process(lease) => {
                if let Err(full) = lease.actor().cast(message) {
                    lease.actor().notify(full.message);
                }
            }
            Self::Tester(tester) => drop(encode_unbounded(&message).map(|it| tester.exchange(it))),
        }
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.link.cast(WorkerMsg::Unload { execution: self.execution });
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        if self.has_begun && !self.has_ended {
            let (execution, step, attempt) = (self.worker.execution, self.step, self.run.attempt());
            self.worker.link.cast(WorkerMsg::Abort { execution, step, attempt });
        }
    }
}
