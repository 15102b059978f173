//! Keeps what tells each source from a later one of the same name.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::Store;
use crate::error::Halt;
use crate::format::History;
use crate::graph::Graph;
use crate::limits::STOP_TIMEOUT;

impl Store {
    /// Asks the sources again after a pause, since an identity may rest on records that expire. It returns the
    /// name and the identity of each source that has answered in time, and has not changed or moved.
    pub(in crate::coordinator) fn identities_after(
        &self,
        pause: Duration,
        graph: Arc<Graph>,
    ) -> impl Future<Output = Vec<(String, String)>> + use<> {
        let known = Vec::from_iter(graph.source_names().iter().map(|it| self.history.identity(it)));
        async move {
            sleep(pause).await;
            let mut found = Vec::new();
            for (source, earlier) in graph.sources.iter().zip(known).filter(|it| it.1.is_some()) {
                let answer = timeout(STOP_TIMEOUT, source.input.identify(earlier.as_deref())).await;
                if let Ok(Ok(Some(identity))) = answer
                    && earlier.is_none_or(|earlier| !source.input.has_moved(&earlier, &identity))
                {
                    found.push((source.input.name(), identity));
                }
            }
            found
        }
    }

    /// Stores the latest identities, before the node leaves.
    pub(in crate::coordinator) async fn identify_sources(
        &mut self,
        graph: Arc<Graph>,
    ) -> Result<(), Halt> {
        let found = self.identities_after(Duration::ZERO, graph).await;
        self.history.note_identities(found);
        if self.history.identities.is_empty() { Ok(()) } else { self.save().await }
    }
}

impl History {
    pub(super) fn identity(&self, source: &str) -> Option<String> {
        let rest = self.identity_details.get(source).map_or("", String::as_str);
        self.identities.get(source).map(|first| format!("{first}{rest}"))
    }

    pub(in crate::coordinator) fn note_identities(
        &mut self,
        found: impl IntoIterator<Item = (String, String)>,
    ) {
        for (source, mut identity) in found {
            let details = identity.split_off(identity.find('\t').unwrap_or(identity.len()));
            self.identity_details.insert(source.clone(), details);
            self.identities.insert(source, identity);
        }
    }
}
