//! The bars with which an extension shows when its work has run.

use std::time::SystemTime;

use serde::{Deserialize, Serialize};

/// A piece of work in the timeline of the dashboard, such as one run of a task.
///
/// # Examples
/// ```
/// use std::time::{Duration, SystemTime};
///
/// use mobula_node::extension::TimelineBar;
///
/// let start = SystemTime::now() - Duration::from_secs(5);
/// let mut bar = TimelineBar::new("backup", "disk 1", start);
/// bar.end = Some(start + Duration::from_secs(3));
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TimelineBar {
    /// The name of the work. The bar links to the page with this name, and also appears there.
    pub name: String,
    /// What has done the work on its node, such as a process. Each has a row of the timeline.
    pub lane: String,
    /// When the work began.
    pub start: SystemTime,
    /// When it ended; `None` while it runs.
    pub end: Option<SystemTime>,
    /// The number of runs that the bar stands for.
    pub runs: u64,
    /// Whether they have failed.
    pub has_failed: bool,
}

impl TimelineBar {
    /// Creates the bar of one run that has not ended.
    pub fn new(name: impl Into<String>, lane: impl Into<String>, start: SystemTime) -> Self {
        Self { name: name.into(), lane: lane.into(), start, end: None, runs: 1, has_failed: false }
    }
}
