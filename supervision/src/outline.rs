//! A tree as a list of lines, for display.

use std::fmt;

use mobula_actors::id::ActorId;

use crate::info::{ChildInfo, Counts, Snapshot};
use crate::strategy::{ChildState, Strategy};
use crate::supervisor::Msg;
use crate::tree::Tree;

/// The maximum number of children listed per dynamic supervisor; the rest is counted.
const LISTED_MAX: usize = 20;

/// One line of a tree: the root, a child, or a count of omitted children.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Branch {
    /// The depth below the root.
    pub depth: usize,
    /// The id of the child; the name of the tree for the root.
    pub name: String,
    /// The actor; `None` for a count of omitted children.
    pub actor: Option<ActorId>,
    /// Information about the child; `None` for the root.
    pub child: Option<ChildInfo>,
    /// A summary of the children, for a running supervisor.
    pub below: Option<Below>,
    /// The number of omitted children that this line stands for; 0 for other lines.
    pub left_out: usize,
}

/// A summary of the children of a supervisor.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Below {
    /// The restart strategy.
    pub strategy: Strategy,
    /// The number of children.
    pub counts: Counts,
    /// The number of nodes that store the tree ([`Tree::copies`]); `None` if it cannot outlive its
    /// node, and for supervisors below the root.
    pub replicas: Option<usize>,
    /// Whether it is the root of a tree on the cluster that has given up, and pauses before it tries again.
    pub has_given_up: bool,
}

/// A line that is still to be added, with its depth: a child, or a number of omitted children.
type Next = (usize, Result<ChildInfo, usize>);

impl Tree {
    /// Lists the tree from the root, each child before its own children; empty once the tree has
    /// stopped. At most 20 children are listed per dynamic supervisor. After `lines_max` lines, one
    /// more line counts the omitted children.
    pub async fn outline(&self, lines_max: usize) -> Vec<Branch> {
        let Some(root) = self.snapshot().await else { return Vec::new() };
        let mut lines = vec![Branch {
            depth: 0,
            name: self.name(),
            actor: Some(self.actor()),
            child: None,
            below: Some(Below { replicas: self.recorded_replicas(), ..Below::of(&root) }),
            left_out: 0,
        }];
        let mut rest = Vec::new();
        push(&mut rest, root, 1);
        while let Some((depth, next)) = rest.pop() {
            if lines.len() >= lines_max {
                rest.push((depth, next));
                let count = |(_, next): &Next| next.as_ref().map_or_else(|left| *left, |_| 1);
                lines.push(Branch::left_out(0, rest.iter().map(count).sum()));
                break;
            }
            let child = match next {
                Ok(child) => child,
                Err(count) => {
                    lines.push(Branch::left_out(depth, count));
                    continue;
                }
            };
            let snapshot = self.snapshot_below(&child).await;
            lines.push(Branch::of(depth, child, snapshot.as_ref()));
            if let Some(snapshot) = snapshot {
                push(&mut rest, snapshot, depth + 1);
            }
        }
        lines
    }

    async fn snapshot(&self) -> Option<Snapshot> {
        self.ask(|reply| Msg::Snapshot { dynamic_max: LISTED_MAX, reply }).await.ok()
    }

    async fn snapshot_below(&self, child: &ChildInfo) -> Option<Snapshot> {
        if !child.is_supervisor || child.state != ChildState::Running {
            return None;
        }
        self.below(self.within(&child.id))?.snapshot().await
    }
}

/// Adds the children in reverse order, since the last element is listed next.
fn push(rest: &mut Vec<Next>, snapshot: Snapshot, depth: usize) {
    let Snapshot { counts, children, .. } = snapshot;
    let left_out = (counts.supervisors + counts.workers).saturating_sub(children.len());
    if left_out > 0 {
        rest.push((depth, Err(left_out)));
    }
    rest.extend(children.into_iter().rev().map(|child| (depth, Ok(child))));
}

impl Branch {
    fn of(depth: usize, child: ChildInfo, snapshot: Option<&Snapshot>) -> Self {
        Self {
            depth,
            name: child.id.rsplit('/').next().unwrap_or_default().into(),
            actor: Some(child.actor),
            child: Some(child),
            below: snapshot.map(Below::of),
            left_out: 0,
        }
    }

    fn left_out(depth: usize, left_out: usize) -> Self {
        Self { depth, name: String::new(), actor: None, child: None, below: None, left_out }
    }
}

impl Below {
    fn of(snapshot: &Snapshot) -> Self {
        let Snapshot { strategy, counts, has_given_up, .. } = *snapshot;
        Self { strategy, counts, replicas: None, has_given_up }
    }
}

impl fmt::Display for Below {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts = self.counts;
        let all = counts.supervisors + counts.workers;
        write!(f, "{}, {} of {all} running", self.strategy, counts.active)?;
        match self.replicas {
            Some(replicas) => write!(f, ", {replicas} replicas"),
            None => Ok(()),
        }
    }
}
