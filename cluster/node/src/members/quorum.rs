//! Checks whether this node can reach a majority of the cluster.
//!
//! The view that a node has of the others is some seconds old. In a partition, a node declares the first of
//! them dead while the rest, on the same far side, still count as alive. An operation that must not run in
//! the minority therefore asks the other nodes first.
//!
//! - **QU-1** A positive answer means that a majority replied after this check began.

use std::time::Duration;

use futures::{StreamExt, stream::FuturesUnordered};
use mobula_actors::carrier::BoxFuture;
use mobula_actors::id::NodeId;
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::members::peers::Peers;
use crate::members::protocol::MemberMsg;

/// How long the other nodes have to answer.
const ANSWER_WITHIN: Duration = Duration::from_secs(1);

/// The start and the result of the last round of requests. A caller that arrives during a round waits for
/// the next one, and shares it with all others that arrived in the meantime.
#[derive(Default)]
pub(crate) struct Quorum(Mutex<Option<(Instant, Result<(), Minority>)>>);

/// The reachable nodes are not a majority of the known ones.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Minority {
    pub(crate) seen: usize,
    pub(crate) known: usize,
}

impl Peers {
    /// Returns an error unless a majority of the known nodes answers (QU-1).
    // Boxed, so that it is compiled only in this crate.
    #[inline(never)]
    pub(crate) fn most_are_there(&self) -> BoxFuture<'_, Result<(), Minority>> {
        Box::pin(async move {
            self.wait_briefly_to_join().await;
            let asked = Instant::now();
            let mut last = self.quorum.0.lock().await;
            if let Some((began, found)) = *last
                && began >= asked
            {
                return found;
            }
            let began = Instant::now();
            let found = self.ask_all().await;
            *last = Some((began, found));
            found
        })
    }

    async fn ask_all(&self) -> Result<(), Minority> {
        let (seen, known) = self.membership.seen();
        // Behind the seeds of a node that has not joined, there may be any number of others.
        let known = if self.membership.has_joined() { known } else { known.max(2 * seen) };
        if 2 * seen <= known {
            return Err(Minority { seen, known });
        }
        let others = self.membership.residents().into_iter().filter(|node| *node != self.id);
        let mut answers: FuturesUnordered<_> = others.map(|node| self.is_there(node)).collect();
        let mut seen = 1;
        while 2 * seen <= known {
            match answers.next().await {
                Some(is_there) => seen += usize::from(is_there),
                None => return Err(Minority { seen, known }),
            }
        }
        Ok(())
    }

    async fn is_there(&self, node: NodeId) -> bool {
        let Some(service) = self.module(node) else { return false };
        service.call(|reply| MemberMsg::Ping { reply }).timeout(ANSWER_WITHIN).await.is_ok()
    }
}
