//! The answers and the errors of a declared service, by the release of the replica that has had the request.

use metrics::{counter, gauge};
use mobula_actors::Protocol;
use mobula_actors::id::NodeId;
use mobula_node::{Member, WeakNode};

use crate::balance::{Balancer, STABLE};
use crate::control::replica::node_of;

/// Stands for the code of a declared service that was deployed with a command.
const BY_HAND: &str = "by hand";
/// Each release is a label of metrics. Further releases share the name `other`.
const RELEASES_MAX: usize = 32;

/// What the requests of this node have met with in one release.
#[derive(Clone, Default)]
pub(crate) struct Release {
    pub(crate) name: String,
    /// Its replicas that take requests.
    pub(crate) replicas: usize,
    pub(crate) requests: u64,
    /// The requests that failed, or were answered with a status of 500 or more.
    pub(crate) errors: u64,
    /// The last two, as the metrics have them.
    reported: (u64, u64),
}

impl Release {
    /// Returns the position of a release, which is added if it is new.
    pub(super) fn find(all: &mut Vec<Self>, name: &str) -> usize {
        let is_known = all.iter().any(|it| it.name == name);
        let name = if is_known || all.len() < RELEASES_MAX { name } else { "other" };
        all.iter().position(|it| it.name == name).unwrap_or_else(|| {
            all.push(Self { name: name.to_owned(), ..Self::default() });
            all.len() - 1
        })
    }

    /// Returns a copy to [report](Self::report).
    pub(super) fn take_news(&mut self) -> Self {
        let news = self.clone();
        self.reported = (self.requests, self.errors);
        news
    }

    pub(super) fn report(&self, service: &str) {
        let labels = [("service", service.to_owned()), ("release", self.name.clone())];
        let (requests, errors) = (self.requests - self.reported.0, self.errors - self.reported.1);
        gauge!("mobula_serve_release_replicas", &labels).set(self.replicas as f64);
        counter!("mobula_serve_release_requests_total", &labels).increment(requests);
        counter!("mobula_serve_release_errors_total", &labels).increment(errors);
    }
}

impl<M: Protocol> Balancer<M> {
    /// Finds the releases of new replicas, if this node declares the service. Unless the replica on a node
    /// `runs_declared` code, it was deployed by hand.
    pub(crate) fn find_releases(
        &self,
        node: &WeakNode,
        runs_declared: impl Fn(NodeId) -> Option<bool>,
    ) {
        if !self.policy().is_declared {
            return;
        }
        for replica in self.pools[STABLE].without_release() {
            let members = node.upgrade().map_or_default(|node| node.members());
            let host = node_of(node, &replica);
            let host = members.iter().find(|member| Some(member.node) == host);
            let release = host.and_then(|host| match runs_declared(host.node)? {
                true => release_of(host, &self.name),
                false => Some(BY_HAND),
            });
            release
                .iter()
                .for_each(|release| self.pools[STABLE].set_release(replica.id(), release));
        }
    }
}

/// Returns the release of a service that a member declares. That is what the replicas on it run (OWD-1).
#[cfg(feature = "cli")]
pub(crate) fn release_of<'a>(member: &'a Member, service: &str) -> Option<&'a str> {
    mobula_command::declared::version_of(member, service)
}

/// Only the command `mobula` declares services.
#[cfg(not(feature = "cli"))]
pub(crate) fn release_of<'a>(_: &'a Member, _: &str) -> Option<&'a str> {
    None
}
