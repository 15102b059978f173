//! The answers of a running node to `mobula check`.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::check::{Description, Direction, Effect, Finding, Outline, Rehearsal};
use crate::cluster::Cluster;

/// How long a node looks through what its keys have stored. The check waits three times as long for an answer.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the types of this node.
pub(super) async fn outline(cluster: Arc<Cluster>) -> Option<Outline> {
    described(cluster, Some(Instant::now() + SEARCH_TIMEOUT), |own| own.outline()).await
}

/// Returns what this node makes of the types of a new program, and the names of the trees whose roots are
/// here. These trees are the program's, and others with the same kinds as one of them.
pub(super) async fn judge(
    cluster: Arc<Cluster>,
    new: Rehearsal,
) -> Option<(Vec<Finding>, Vec<String>)> {
    let Rehearsal { outline, trees, .. } = new;
    let mut findings =
        described(cluster.clone(), None, move |own| own.read(&outline, Direction::NewToOld))
            .await?;
    // The rehearsal may have ended before the program got to a tree, and only its user knows that.
    for name in cluster.trees.of_programs() {
        if trees.iter().all(|(declared, _)| *declared != name) {
            let text = "it is running, and the new program has not declared it during the check";
            findings.push(Finding::new(Effect::Unchecked, format!("tree {name}"), text));
        }
    }
    let mut roots = Vec::new();
    for (name, spec) in trees {
        roots.extend(cluster.trees.alike(&spec));
        if let Some(changes) = cluster.trees.findings(&name, &spec) {
            findings.extend(changes);
            roots.push(name);
        }
    }
    Some((findings, roots))
}

/// This runs code of the user's types, which must not hold up the runtime of the network.
async fn described<T: Send + 'static>(
    cluster: Arc<Cluster>,
    searches_until: Option<Instant>,
    work: impl FnOnce(Description) -> T + Send + 'static,
) -> Option<T> {
    let runtime = cluster.peers.engine.runtime().clone();
    let describe = move || {
        let mut own = Description::of_kinds(&cluster.peers.engine, cluster.hosting.kinds.values());
        own.searches_until = searches_until;
        cluster.extensions.describe(&mut own);
        cluster.topics.types().into_iter().for_each(|(name, analyse)| own.topic(&name, analyse));
        work(own)
    };
    runtime.spawn_blocking(describe).await.ok()
}
