//! Ends an attempt whose code in Rust takes too long for one event or view. Python's processes have their own watch.

use std::sync::Arc;

use tokio::time::sleep;

use super::letters::Notice;
use super::post::Post;
use crate::error::StreamError;
use crate::steps::watch::{Stopwatch, pause_for};

pub(super) async fn enforce(post: Arc<Post>) {
    let deadline = post.graph.deadline;
    let mut stopwatches = Vec::new();
    loop {
        sleep(pause_for(deadline)).await;
        let watches = post.watches.lock().clone();
        stopwatches.resize_with(watches.len(), Stopwatch::new);
        for (watch, stopwatch) in watches.iter().zip(&mut stopwatches) {
            if stopwatch.is_over(watch.turn(), deadline)
                && let Some((halt, read)) = watch.overdue(deadline)
            {
                if let Some(id) = read {
                    // Otherwise its caller would ask again, and one more thread would be lost.
                    let answer = Err(StreamError::Stuck(halt.reason().to_owned()));
                    post.notify(Notice::Read { id, answer });
                }
                return post.notify(Notice::Halt(halt));
            }
        }
    }
}
