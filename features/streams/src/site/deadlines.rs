//! Names an event for which code in Rust takes long, and ends the attempt if that outlasts a deadline. Python's
//! processes have their own watch.

use std::sync::Arc;

use tokio::time::sleep;

use super::letters::Notice;
use super::post::Post;
use crate::error::StreamError;
use crate::limits::DEADLINE_DEFAULT;
use crate::steps::watch::{Stopwatch, pause_for};

pub(super) async fn enforce(post: Arc<Post>) {
    let deadline = post.graph.deadline.unwrap_or(DEADLINE_DEFAULT);
    let mut stopwatches = Vec::new();
    loop {
        sleep(pause_for(deadline)).await;
        let watches = post.watches.lock().clone();
        stopwatches.resize_with(watches.len(), Stopwatch::new);
        for ((child, watch), stopwatch) in watches.iter().zip(&mut stopwatches) {
            stopwatch.look(watch.turn(), pause_for(deadline));
            if let Some(remark) = stopwatch.remark(|| watch.culprit()) {
                post.notify(Notice::Remark(*child, remark));
            }
            if stopwatch.elapsed() >= deadline
                && let Some((halt, read)) = watch.overdue(post.graph.deadline)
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
