//! Numbers the versions of a service, and describes its deployments for the dashboard.

use std::collections::BTreeMap;
use std::time::{SystemTime, UNIX_EPOCH};

use mobula_actors::Protocol;

use crate::balance::STABLE;
use crate::balance::listing::{ListedVersion, Listing};
use crate::control::deployment::Deployment;
use crate::control::record::RecordedHistory;
use crate::control::reports::Followers;
use crate::control::version::Version;

/// The versions that are deployed or still have replicas.
#[derive(Default)]
pub(crate) struct History {
    versions: Vec<(Version, ListedVersion)>,
    deployed: u64,
}

impl History {
    /// Continues the numbers of an earlier controller, whose versions these are.
    pub(crate) fn resume(recorded: &RecordedHistory, versions: &BTreeMap<u64, Version>) -> Self {
        let listed = |(&number, version): (&u64, &Version)| {
            let deployed =
                recorded.deployed.get(&number).and_then(|it| UNIX_EPOCH.checked_add(*it));
            let deployed = deployed.unwrap_or_else(SystemTime::now);
            let is_declared = version.is_declared();
            (version.clone(), ListedVersion { number, is_declared, deployed, pool: None })
        };
        Self { versions: versions.iter().map(listed).collect(), deployed: recorded.last_number }
    }

    pub(crate) fn record(&self) -> RecordedHistory {
        let entry = |(_, listed): &(_, ListedVersion)| {
            (listed.number, listed.deployed.duration_since(UNIX_EPOCH).unwrap_or_default())
        };
        let deployed = self.versions.iter().map(entry).collect();
        RecordedHistory { last_number: self.deployed, deployed }
    }

    /// Gives a version the next number, unless it has one from its time as the canary.
    pub(crate) fn add(&mut self, version: &Version) {
        if self.number(version) == 0 {
            self.deployed += 1;
            let (number, deployed) = (self.deployed, SystemTime::now());
            let listed =
                ListedVersion { number, is_declared: version.is_declared(), deployed, pool: None };
            self.versions.push((version.clone(), listed));
        }
    }

    /// Gives the next number to a version that stands for something else now.
    #[cfg(feature = "cli")]
    pub(crate) fn renumber(&mut self, version: &Version) {
        self.versions.retain(|(known, _)| known != version);
        self.add(version);
    }

    pub(crate) fn listing<M: Protocol>(
        &mut self,
        deployments: &[Deployment<M>; 2],
        followers: &Followers,
    ) -> Listing {
        self.versions.retain_mut(|(version, listed)| {
            listed.pool = deployments.iter().position(|it| it.rollout.version() == Some(version));
            deployments.iter().any(|deployment| deployment.rollout.uses(version))
        });
        let number = |version: &Version| self.number(version);
        Listing {
            versions: self.versions.iter().rev().map(|(_, listed)| *listed).collect(),
            replicas: deployments.iter().flat_map(|it| it.listed(number, followers)).collect(),
            range: deployments[STABLE].scaler.range(),
            last_failure: deployments.iter().filter_map(|it| it.last_failure.clone()).max(),
        }
    }

    /// Returns 0 for an unknown version.
    pub(crate) fn number(&self, version: &Version) -> u64 {
        self.versions.iter().find(|(known, _)| known == version).map_or(0, |(_, it)| it.number)
    }
}
