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

    /// Adds the findings of the running nodes to the findings of a new program.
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
        let declared = BTreeSet::from_iter(new.trees.iter().map(|(name, _)| name.clone()));
        let mut running = BTreeSet::new();
        for (found, roots) in nodes.into_values() {
            findings.extend(found);
            running.extend(roots);
        }
        for node in &silent {
            let text = "it has not answered, or is of a release that cannot be checked";
            findings.insert(Finding::new(Effect::Unchecked, format!("node {node}"), text));
        }
        for name in declared.difference(&running).filter(|_| silent.is_empty()) {
            findings.insert(Finding::new(Effect::Changed, format!("tree {name}"), "it is started"));
            // This is what a new name for a tree looks like.
            for other in running.difference(&declared) {
                let text = format!(
                    "the new program does not declare it, and starts {name:?} without its state"
                );
                findings.insert(Finding::new(Effect::Lost, format!("tree {other}"), text));
            }
        }
        Ok(findings.into_iter().collect())
    }
}
