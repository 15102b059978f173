//! Compares two specs of a tree.

use std::fmt;

use mobula_actors::wire::stored;

use crate::trees::retained::RETENTION;
use crate::trees::stored_spec::{StoredChild, StoredSpec};

/// One difference between the spec of a tree and another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    /// The strategy, the intensity, the back-off or the automatic shutdown.
    Rules,
    /// Children that both have start in another order.
    Order,
    Add(String),
    Remove(String),
    /// The child has another kind, and so is another actor.
    Kind(String),
    Args(String),
    Settings(String),
}

/// Whether arguments differ if they have the same elements in another order. Each process gives a hash map
/// an order of its own.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Elements {
    InOrder,
    InAnyOrder,
}

impl StoredSpec {
    /// Returns what it takes to turn this spec into `next`.
    pub(crate) fn changes(&self, next: &Self, elements: impl Fn(&str) -> Elements) -> Vec<Change> {
        let mut changes = Vec::from_iter((self.rules() != next.rules()).then_some(Change::Rules));
        let (old, new) = (self.by_id(), next.by_id());
        let kept =
            self.parts.children.iter().map(|child| &*child.id).filter(|id| new.contains_key(id));
        let next_ids = next.parts.children.iter().map(|child| &*child.id);
        if kept.ne(next_ids.filter(|id| old.contains_key(id))) {
            changes.push(Change::Order);
        }
        for child in &next.parts.children {
            let change = match old.get(&*child.id) {
                None => Change::Add,
                Some(old) if old.kind != child.kind => Change::Kind,
                Some(old) if !old.has_args_of(child, elements(&child.id)) => Change::Args,
                Some(old) if old.settings != child.settings => Change::Settings,
                Some(_) => continue,
            };
            changes.push(change(child.id.clone()));
        }
        // Children stop in reverse order, and after the children that may take their place have started.
        let removed =
            self.parts.children.iter().rev().filter(|child| !new.contains_key(&*child.id));
        changes.extend(removed.map(|child| Change::Remove(child.id.clone())));
        changes
    }
}

impl StoredChild {
    pub(super) fn has_args_of(&self, other: &Self, elements: Elements) -> bool {
        if stored::names(&self.args).is_none() || stored::names(&other.args).is_none() {
            return stored::by_position(&self.args) == stored::by_position(&other.args);
        }
        let (own, theirs) = (stored::digests(&self.args), stored::digests(&other.args));
        own == theirs || (elements == Elements::InAnyOrder && own.1 == theirs.1)
    }
}

/// Describes changes in one line.
pub(crate) fn described(changes: &[Change]) -> String {
    const LISTED_MAX: usize = 8;
    let mut texts = Vec::from_iter(changes.iter().take(LISTED_MAX).map(Change::to_string));
    if changes.len() > LISTED_MAX {
        texts.push(format!("{} more changes", changes.len() - LISTED_MAX));
    }
    texts.join("; ")
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let days = RETENTION.as_secs() / 86_400;
        let rollback = format!("which a rollback finds for {days} days");
        match self {
            Self::Rules => write!(f, "the strategy or the limits of restarts change"),
            Self::Order => write!(f, "the order of the children changes, from the next root on"),
            Self::Add(id) => write!(f, "the child {id:?} is added"),
            Self::Remove(id) => write!(f, "the child {id:?} is removed with its state, {rollback}"),
            Self::Kind(id) => {
                write!(f, "the child {id:?} gets another kind and loses its state, {rollback}")
            }
            Self::Args(id) => write!(f, "the child {id:?} gets other arguments"),
            Self::Settings(id) => write!(f, "the child {id:?} gets other settings"),
        }
    }
}
