//! The executor for Rust functions.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use mobula_actors::carrier::BoxFuture;
use mobula_resources::store::Store;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use super::{ABANDONED_AFTER, Executor, Grant, Order};
use crate::error::TaskError;
use crate::limits::RECALL_AFTER;
use crate::protocol::{Assignment, AttemptId, Report};
use crate::scope::{SCOPE, Scope};
use crate::timeline::Lane;
use crate::value::Value;

/// A function from encoded arguments to an encoded result.
pub(crate) type Function =
    Arc<dyn Fn(Vec<Bytes>) -> BoxFuture<'static, Result<Bytes, TaskError>> + Send + Sync>;

pub(crate) fn executor(task: &'static str, function: Function) -> Executor {
    Box::new(move |grant| {
        let (task, function, lane) = (task.into(), function.clone(), grant.timeline.free_lane());
        let queue = VecDeque::new();
        Box::pin(Native { task, function, grant, lane, queue, is_closed: false }.serve())
    })
}

struct Native {
    task: Arc<str>,
    function: Function,
    grant: Grant,
    lane: Lane,
    queue: VecDeque<Assignment>,
    is_closed: bool,
}

impl Native {
    async fn serve(mut self) {
        while !self.is_closed {
            if let Some(Assignment { id, inputs, reply }) = self.queue.pop_front() {
                reply.send(self.run(id, inputs).await);
                self.lane.set_running(None);
                self.grant.reclaim_cores();
            } else {
                let order = timeout(ABANDONED_AFTER, self.grant.orders.recv()).await;
                self.obey(order.ok().flatten().unwrap_or(Order::Close));
            }
        }
    }

    async fn run(&mut self, id: AttemptId, inputs: Vec<Value>) -> Report {
        let (began, waiting) = (Instant::now(), Arc::new(Notify::new()));
        let scope = Scope { node: self.grant.node.clone(), waiting: Some(waiting.clone()) };
        let call = call(self.function.clone(), self.grant.store.clone(), inputs);
        let mut call = pin!(SCOPE.scope(scope, call));
        let mut has_waited = false;
        self.lane.set_running(Some((self.task.clone(), began)));
        loop {
            tokio::select! {
                biased;
                result = &mut call => return match result {
                    Ok(result) => {
                        let ended = Instant::now();
                        self.lane.record(&self.task, began, ended, result.is_err());
                        self.grant.report(result, ended - began).await
                    }
                    Err(not_started) => *not_started,
                },
                Some(order) = self.grant.orders.recv() => match order {
                    Order::Cancel(cancelled, _) if cancelled == id => {
                        return Report::failed(TaskError::Cancelled);
                    }
                    Order::Interrupt => {
                        self.obey(Order::Close);
                        return Report::Returned;
                    }
                    order => self.obey(order),
                },
                // Each poll of a waiting task notifies again.
                () = waiting.notified(), if !has_waited => {
                    has_waited = true;
                    self.grant.yield_room();
                }
                () = sleep(RECALL_AFTER), if !self.queue.is_empty() => self.return_queue(),
            }
        }
    }

    fn obey(&mut self, order: Order) {
        match order {
            Order::Run(_) if self.is_closed => order.decline(),
            Order::Run(assignment) => self.queue.push_back(assignment),
            Order::Cancel(id, _) => self.queue.retain(|queued| queued.id != id),
            Order::Close | Order::Leave | Order::Interrupt => {
                self.is_closed = true;
                self.return_queue();
            }
        }
    }

    fn return_queue(&mut self) {
        self.queue.drain(..).for_each(|queued| queued.reply.send(Report::Returned));
    }
}

/// Returns the result of the function, or the report for an input that could not be read.
async fn call(
    function: Function,
    store: Store,
    inputs: Vec<Value>,
) -> Result<Result<Value, TaskError>, Box<Report>> {
    let mut arguments = Vec::with_capacity(inputs.len());
    for (index, input) in inputs.iter().enumerate() {
        arguments.push(input.read().await.map_err(|why| Report::unreadable(index, why))?);
    }
    Ok(async { Value::store(&store, function(arguments).await?).await }.await)
}
