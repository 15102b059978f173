//! Tables in which an extension describes its state to people.

use std::time::{Duration, SystemTime};

use mobula_actors::id::{ActorId, NodeId};
use serde::{Deserialize, Serialize};

/// How long a failure counts as a problem of the cluster.
const RECENT: Duration = Duration::from_secs(600);

/// A table that an [`Extension`](crate::Extension) shows in the dashboard. Tables with the same title and
/// columns are merged across nodes.
///
/// The first text of a row is its name. The dashboard has a page for each name with all its rows,
/// which search and `mobula why` find. A row with a [warning](StatusValue::Warning) is listed among
/// the problems of the cluster.
///
/// # Examples
/// ```
/// use mobula_node::{StatusTable, StatusValue};
///
/// let mut queues = StatusTable::new("Queues", ["Queue", "Waiting", "Size"]);
/// queues.push(["mail".into(), 12_u64.into(), StatusValue::Bytes(4_096)]);
/// ```
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct StatusTable {
    /// The heading.
    pub title: String,
    /// The headings of the columns.
    pub columns: Vec<String>,
    /// The rows, most important first.
    pub rows: Vec<Vec<StatusValue>>,
}

/// A cell of a [`StatusTable`]. Its variant determines how it is formatted.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum StatusValue {
    /// Plain text, which is never interpreted as markup.
    Text(String),
    /// Text about something that needs attention now, such as an error.
    Warning(String),
    /// A whole number.
    Count(u64),
    /// A fractional number, such as a rate.
    Number(f64),
    /// A size in bytes.
    Bytes(u64),
    /// A length of time.
    Duration(Duration),
    /// A date and time.
    Time(SystemTime),
    /// A link to a node.
    Node(NodeId),
    /// A link to an actor.
    Actor(ActorId),
    /// Text of many lines, such as a traceback. Its column is left out of the table, and shown on
    /// the page behind the row.
    Detail(String),
}

impl StatusTable {
    /// Creates a table without rows.
    pub fn new<'a>(title: impl Into<String>, columns: impl IntoIterator<Item = &'a str>) -> Self {
        let columns = columns.into_iter().map(str::to_owned).collect();
        Self { title: title.into(), columns, rows: Vec::new() }
    }

    /// Appends a row with one value for each column.
    pub fn push(&mut self, row: impl IntoIterator<Item = StatusValue>) {
        self.rows.push(row.into_iter().collect());
    }
}

impl StatusValue {
    /// Describes a failure that happened `age` ago: as a warning for ten minutes, and then as text.
    pub fn failure(text: impl Into<String>, age: Duration) -> Self {
        if age < RECENT { Self::Warning(text.into()) } else { Self::Text(text.into()) }
    }
}

/// A missing value is an empty cell.
impl<T: Into<Self>> From<Option<T>> for StatusValue {
    fn from(value: Option<T>) -> Self {
        value.map_or_else(|| "".into(), Into::into)
    }
}

impl From<&str> for StatusValue {
    fn from(text: &str) -> Self {
        Self::Text(text.to_owned())
    }
}

impl From<String> for StatusValue {
    fn from(text: String) -> Self {
        Self::Text(text)
    }
}

impl From<u64> for StatusValue {
    fn from(count: u64) -> Self {
        Self::Count(count)
    }
}

impl From<usize> for StatusValue {
    fn from(count: usize) -> Self {
        Self::Count(count as u64)
    }
}

impl From<Duration> for StatusValue {
    fn from(duration: Duration) -> Self {
        Self::Duration(duration)
    }
}

/// Returns the latest dead letters of a node, if it has had any.
pub(crate) fn dead_letters(engine: &mobula_actors::Engine) -> Option<StatusTable> {
    let mut table = StatusTable::new("Dead letters", ["Receiver", "Messages", "Reason"]);
    for letter in engine.recent_dead_letters() {
        let place = letter.refused_by.map_or_default(|node| format!("refused by node {node}: "));
        table.push([
            letter.receiver.into(),
            letter.messages.into(),
            format!("{place}{}", letter.why).into(),
        ]);
    }
    Some(table).filter(|table| !table.rows.is_empty())
}

/// Returns a problem if dead members have cost a node its majority.
pub(crate) fn lost_majority(majority: &crate::Majority) -> Option<StatusTable> {
    let crate::Majority { counted, reachable, dead } = majority;
    let problem = format!(
        "only {reachable} of {counted} members answer, which is no majority: bring the dead ones back, or if they \
         are gone for good, run `mobula retire`"
    );
    let mut table = StatusTable::new("Majority", ["Dead members", "Problem"]);
    table.push([dead.len().into(), StatusValue::Warning(problem)]);
    (majority.spare().is_none() && !dead.is_empty()).then_some(table)
}
