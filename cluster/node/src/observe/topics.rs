//! The topics of a node in the dashboard.

use crate::observe::table::{StatusTable, StatusValue};
use crate::topics::Topics;

/// Returns the topics that are in use on a node, if there are any.
pub(crate) fn table(topics: &Topics) -> Option<StatusTable> {
    let columns = ["Topic", "Subscribers", "Present", "Waiting", "Published", "Missed", "Obstacle"];
    let mut table = StatusTable::new("Topics", columns);
    for topic in topics.figures() {
        table.push([
            topic.name.into(),
            topic.subscribers.into(),
            topic.present.into(),
            topic.waiting.into(),
            topic.published.into(),
            topic.missed.into(),
            topic.obstacle.map(|why| StatusValue::Warning(why.to_string())).into(),
        ]);
    }
    Some(table).filter(|table| !table.rows.is_empty())
}
