//! Runs a stream to the end of its input, on one node and without a journal.

use std::sync::Arc;
use std::time::Instant;

use mobula_node::Node;

use super::attempt::Attempt;
use super::sites::{Hosts, Sites};
use super::store::Store;
use crate::error::{Halt, StreamError};
use crate::graph::Graph;
use crate::limits::REQUEST_TIMEOUT;
use crate::status::StreamStatus;
use crate::time::now;

pub(crate) async fn run_once(graph: Graph, node: &Node) -> Result<StreamStatus, StreamError> {
    graph.check().map_err(StreamError::Invalid)?;
    let status = Box::pin(attempt(Arc::new(graph), node)).await.map_err(|halt| match halt {
        Halt::Transient(reason) => StreamError::Unavailable(reason),
        halt => StreamError::Stuck(halt.reason().to_owned()),
    })?;
    if let Some(latest) = status.latest_bad.last() {
        tracing::warn!(target: "mobula::streams", count = status.bad, %latest, "records were set aside");
    }
    if status.late > 0 {
        tracing::warn!(target: "mobula::streams", count = status.late, "events were late, and may have revised windows: sort the source, or raise `disorder`");
    }
    Ok(status)
}

async fn attempt(graph: Arc<Graph>, node: &Node) -> Result<StreamStatus, Halt> {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let hosts = Hosts { node: node.downgrade(), others: Vec::new(), cores: vec![cores] };
    // Sinks keep their progress by name, and each run begins afresh.
    let name = format!("run-{}-{:x}", now(), mobula_node::extension::engine(node).next_id().number);
    let mut store = Store::new(None);
    store.begin(&name, &graph).await?;
    let mut attempt = Attempt::new(Sites::start(&name, &graph, hosts, &store).await?, &mut store);
    let mut last_healthy = Instant::now();
    loop {
        let pause = attempt.advance().await?;
        if attempt.is_finished() {
            return Ok(attempt.status());
        }
        attempt.listen(pause).await?;
        match attempt.problem() {
            Some(reason) if last_healthy.elapsed() > REQUEST_TIMEOUT => {
                return Err(Halt::Transient(reason.clone()));
            }
            Some(_) => {}
            None => last_healthy = Instant::now(),
        }
    }
}
