//! The names of actors. Only its supervisor knows the name of a child, often on another node.

use std::collections::{BTreeMap, BTreeSet};

use mobula_actors::id::NodeId;

use super::model::Cell;
use crate::report::{ActorRow, Child, ChildFilter, LogEntry, Query, Registered};
use crate::source::Survey;
use crate::text;

#[derive(Default)]
pub(super) struct Names(BTreeMap<String, String>);

impl Names {
    /// Looks up the actors that occur in these rows and lines.
    pub(super) async fn of(
        survey: &Survey<'_>,
        actors: &[(NodeId, ActorRow)],
        entries: &[LogEntry],
    ) -> Self {
        let mut ids: BTreeSet<_> = actors.iter().map(|(_, actor)| actor.id.to_string()).collect();
        ids.extend(entries.iter().filter_map(|entry| entry.line.actor.clone()));
        Self::of_ids(survey, Vec::from_iter(ids)).await
    }

    pub(super) async fn of_ids(survey: &Survey<'_>, ids: Vec<String>) -> Self {
        if ids.is_empty() {
            return Self::default();
        }
        let (registered, children) = tokio::join!(
            survey.rows::<Registered>(Query::Names(ids.clone())),
            survey.children(ChildFilter::Named(ids))
        );
        let registered = registered.into_iter().map(|(_, one)| (one.actor.to_string(), one.name));
        let named =
            |child: Child| Some((child.line.actor?.to_string(), text::path(&child.path).into()));
        Self(registered.chain(children.into_iter().filter_map(named)).collect())
    }

    /// Links to an actor by its path in a tree, by its registered name, or by its id.
    pub(super) fn cell(&self, id: &str, registered: Option<&str>) -> Cell {
        Cell::actor(self.0.get(id).map(String::as_str).or(registered).unwrap_or(id), id)
    }
}
