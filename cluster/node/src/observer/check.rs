//! The questions of `mobula check`. Internal: no promise of stability.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{Observer, ObserverError};
use crate::check::{Effect, Finding, Outline, Rehearsal};
use crate::observe::status::StatusQuery;

impl Observer {
    /// Returns the types of each version that runs.
    #[doc(hidden)]
    pub async fn outlines(&self, timeout: Duration) -> Result<Vec<Outline>, ObserverError> {
        let (nodes, _) = self.all(timeout, |outline| StatusQuery::Outline { outline }).await?;
        let mut versions = Vec::new();
        for outline in nodes.into_values() {
            if !versions.contains(&outline) {
                versions.push(outline);
            }
        }
        Ok(versions)
    }

    /// Adds the findings of the running nodes to those of a new program.
    #[doc(hidden)]
    pub async fn judge(
        &self,
        mut new: Rehearsal,
        timeout: Duration,
    ) -> Result<Vec<Finding>, ObserverError> {
        let mut findings = BTreeSet::from_iter(std::mem::take(&mut new.findings));
        let (nodes, silent) = self
            .all(timeout, |findings| StatusQuery::Judge { new: Box::new(new.clone()), findings })
            .await?;
        let mut trees = BTreeSet::from_iter(new.trees.iter().map(|(name, _)| name));
        for (found, roots) in nodes.into_values() {
            findings.extend(found);
            trees.retain(|name| !roots.contains(name));
        }
        for node in &silent {
            let text = "it has not answered, or is of a release that cannot be checked";
            findings.insert(Finding::new(Effect::Unchecked, format!("node {node}"), text));
        }
        let started = |name| Finding::new(Effect::Changed, format!("tree {name}"), "it is started");
        findings.extend(trees.into_iter().filter(|_| silent.is_empty()).map(started));
        Ok(findings.into_iter().collect())
    }
}
