//! The supervision trees of a node. Trees that have ended are remembered, so that their children can
//! still be found by name after a supervisor has given up.

use std::collections::VecDeque;

use mobula_node::Node;
use parking_lot::Mutex;

use crate::report::{Child, ChildFilter, TREE_ENDED};

const ENDED_CHILDREN_MAX: usize = 1_000;

#[derive(Default)]
pub(super) struct Trees {
    last_seen: Mutex<Vec<Child>>,
    /// The latest first, each path once.
    ended: Mutex<VecDeque<Child>>,
}

impl Trees {
    pub(super) async fn select(&self, node: &Node, filter: &ChildFilter) -> Vec<Child> {
        self.refresh(node).await;
        let selected = |child: &&Child| is_selected(child, filter);
        let mut found: Vec<_> = self.last_seen.lock().iter().filter(selected).cloned().collect();
        if matches!(filter, ChildFilter::Named(_)) {
            for child in self.ended.lock().iter().filter(selected) {
                if found.iter().all(|living| living.path != child.path) {
                    found.push(child.clone());
                }
            }
        }
        found
    }

    pub(super) async fn refresh(&self, node: &Node) {
        let children = children(node).await;
        let before = std::mem::replace(&mut *self.last_seen.lock(), children);
        let has_ended =
            |tree: &&[Child]| tree[0].line.actor.is_some_and(|root| node.inspect(root).is_none());
        let trees = before.chunk_by(|_, next| next.line.depth > 0);
        let mut ended = self.ended.lock();
        for mut child in trees.filter(has_ended).flatten().cloned() {
            child.line.state = TREE_ENDED.into();
            (child.line.waits, child.line.last_exit) = (None, None);
            ended.retain(|older| older.path != child.path);
            ended.push_front(child);
        }
        ended.truncate(ENDED_CHILDREN_MAX);
    }
}

async fn children(node: &Node) -> Vec<Child> {
    let mut ancestors = Vec::new();
    let children = node.tree_lines().await.into_iter().map(|line| {
        ancestors.truncate(line.depth);
        ancestors.push(line.name.clone());
        Child { path: ancestors.join("/"), line }
    });
    children.collect()
}

fn is_selected(child: &Child, filter: &ChildFilter) -> bool {
    match filter {
        ChildFilter::All => true,
        ChildFilter::NotRunning => match child.line.state.as_str() {
            "running" | "stopping" | "stopped" => false,
            _ => child.line.left_out == 0,
        },
        ChildFilter::Named(names) => child.line.actor.is_some_and(|actor| {
            let is_boundary = |rest: &str| rest.is_empty() || rest.ends_with('/');
            names.contains(&actor.to_string())
                || names.iter().any(|name| child.path.strip_suffix(name).is_some_and(is_boundary))
        }),
    }
}
