//! Ends an attempt whose code in Rust takes too long for one event. Python's processes have their own watch.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::letters::Notice;
use super::post::Post;

/// Counts pauses and not the clock, so that a machine that was suspended blames no event.
pub(super) async fn enforce(post: Arc<Post>) {
    let deadline = post.graph.deadline;
    let pause = (deadline / 4).clamp(Duration::from_millis(1), Duration::from_secs(1));
    let mut seen: Vec<(Option<u64>, Duration)> = Vec::new();
    loop {
        sleep(pause).await;
        let watches = post.watches.lock().clone();
        seen.resize(watches.len(), Default::default());
        for (watch, (turn, waited)) in watches.iter().zip(&mut seen) {
            let before = std::mem::replace(turn, watch.turn());
            *waited =
                if turn.is_some() && *turn == before { *waited + pause } else { Duration::ZERO };
            if *waited >= deadline
                && let Some(halt) = watch.overdue(deadline)
            {
                return post.notify(Notice::Halt(halt));
            }
        }
    }
}
