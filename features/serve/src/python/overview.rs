//! What `mobula services` shows beside the status of the services that keepers run.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use mobula_command::declared::declared_by;
use mobula_node::{Member, Node, Standing, TreeLine, extension};
use serde::Serialize;

use super::declared::offers::{ask, by_version};
use super::settings::Interface;
use crate::control::record::LABELS;
use crate::control::tree::service_of;

/// All by the name of the service.
#[derive(Serialize)]
pub(super) struct Overview {
    /// The latest version comes first.
    declared: BTreeMap<String, Vec<DeclaredVersion>>,
    /// The running replicas of all services, also of those in Rust.
    replicas: BTreeMap<String, usize>,
}

#[derive(Serialize)]
struct DeclaredVersion {
    version: String,
    /// The names of its nodes, by their ids.
    nodes: BTreeMap<String, String>,
    /// These three are missing while no node has read the declaration.
    interface: Option<Interface>,
    target: Option<String>,
    replicas: Option<(usize, usize)>,
    /// Why nodes do not run it, by their names.
    problems: BTreeMap<String, String>,
}

impl Overview {
    pub(super) async fn of(node: &Node) -> Self {
        let mut members = node.members();
        members.retain(|member| member.standing == Standing::Alive);
        let mut declared = BTreeMap::new();
        for (service, _) in BTreeSet::from_iter(members.iter().flat_map(declared_by)) {
            if !declared.contains_key(service) {
                let versions = by_version(&members, service);
                let versions = versions.iter().map(|(it, on)| describe(node, service, it, on));
                declared.insert(service.to_owned(), join_all(versions).await);
            }
        }
        let trees = join_all(members.iter().map(|it| extension::trees_of(node, it.node))).await;
        let replicas = trees.iter().flatten().flat_map(|lines| count_replicas(lines)).collect();
        Self { declared, replicas }
    }
}

async fn describe(
    node: &Node,
    service: &str,
    version: &str,
    members: &[&Member],
) -> DeclaredVersion {
    let answers = join_all(members.iter().map(|member| ask(node, member.node, service))).await;
    let problems = members.iter().zip(&answers).filter_map(|(member, answer)| {
        let silent = || Some("it has not read the declaration yet, or does not answer".to_owned());
        Some((member.name(), answer.as_ref().map_or_else(silent, |it| it.problem.clone())?))
    });
    let first = answers.iter().flatten().next();
    DeclaredVersion {
        version: version.to_owned(),
        nodes: members.iter().map(|member| (member.node.to_string(), member.name())).collect(),
        interface: first.map(|it| it.interface),
        target: first.map(|it| it.target.clone()),
        replicas: first.map(|it| it.range),
        problems: problems.collect(),
    }
}

fn count_replicas(lines: &[TreeLine]) -> impl Iterator<Item = (String, usize)> {
    let is_ready = |line: &&TreeLine| {
        line.depth == 1 && line.state == "running" && line.name.starts_with(LABELS[0])
    };
    lines.chunk_by(|_, next| next.depth > 0).filter_map(move |tree| {
        Some((service_of(&tree[0].name)?.to_owned(), tree.iter().filter(is_ready).count()))
    })
}
