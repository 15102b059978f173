//! What the two halves of a declared service share: the labels of its nodes, and the terms of its declaration.
//!
//! `mobula-operate` reads the declarations of a node, and `mobula-serve` runs them.

use mobula_node::Member;
use serde::{Deserialize, Serialize};

const SERVICE_PREFIX: &str = "serves=";
const VERSION_PREFIX: &str = "mobula.declares=";
/// Stands for all services of a node in the label of a version.
pub const ALL_SERVICES: &str = "";

/// What a node knows about its declaration beside the flags of `mobula serve`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Terms {
    /// The class, the application or the program.
    pub target: String,
    /// Whether the node is large enough for a replica.
    pub fits_here: bool,
}

/// What a node hands over with a declaration.
#[doc(hidden)]
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Handover {
    pub terms: Terms,
    /// Whether the node has yet to show that a replica starts with its real demands.
    pub needs_proof: bool,
}

/// Returns the label of all nodes that declare a service.
#[must_use]
pub fn service_label(service: &str) -> String {
    format!("{SERVICE_PREFIX}{service}")
}

/// Returns the label of the nodes that declare one version of it.
#[must_use]
pub fn version_label(service: &str, version: &str) -> String {
    format!("{VERSION_PREFIX}{service}@{version}")
}

/// Returns whether a label is that of a version.
#[must_use]
pub fn is_version_label(label: &str) -> bool {
    label.starts_with(VERSION_PREFIX)
}

/// Returns the services that a member declares, each with its version.
pub fn declared_by(member: &Member) -> impl Iterator<Item = (&str, &str)> {
    let services = member.labels.iter().filter_map(|label| label.strip_prefix(SERVICE_PREFIX));
    services.filter_map(|service| Some((service, version_of(member, service)?)))
}

/// Returns the version of a service that a member declares.
#[must_use]
pub fn version_of<'a>(member: &'a Member, service: &str) -> Option<&'a str> {
    Some(version_label_of(member, service)?.rsplit_once('@')?.1)
}

/// Returns the label that has this version.
#[must_use]
pub fn version_label_of<'a>(member: &'a Member, service: &str) -> Option<&'a str> {
    let names_it = |label: &&String| {
        let parts = label.strip_prefix(VERSION_PREFIX).and_then(|rest| rest.rsplit_once('@'));
        parts.is_some_and(|(name, _)| name == service || name == ALL_SERVICES)
    };
    let label = member.labels.iter().find(names_it)?;
    member.labels.contains(&service_label(service)).then_some(label)
}
