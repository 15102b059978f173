//! Formats a tree as text.

use std::fmt::Write;

use crate::info::ChildInfo;
use crate::outline::Branch;
use crate::tree::Tree;

/// One line of the text: indented name, state, type and details.
struct Row {
    name: String,
    state: &'static str,
    what: String,
    more: String,
}

impl Tree {
    /// Formats the tree as text. Each supervisor has a line with its strategy and the number of
    /// running children. Its children follow, indented, with their id, state and type (or kind).
    /// Further details are the node if it is another one, the number of restarts, what a start is
    /// waiting for, and how the last run ended. At most 20 children are printed per dynamic
    /// supervisor.
    ///
    /// ```text
    /// tree            running     one for one, 2 of 3 running
    ///   intake        running     Intake
    ///   pricing       running     supervisor, rest for one, 1 of 2 running
    ///     rates       restarting  Rates        restarted 3 times, last: failed: no route
    ///     quotes      running     Quotes
    ///   cleaner       stopped     Cleaner      last: normal
    /// ```
    pub async fn print(&self) -> String {
        let lines: Vec<Row> = self.outline(usize::MAX).await.into_iter().map(Row::of).collect();
        if lines.is_empty() { "the tree has stopped\n".into() } else { text(&lines) }
    }
}

impl Row {
    fn of(branch: Branch) -> Self {
        let Branch { depth, name, child, below, left_out, .. } = branch;
        let indent = depth * 2;
        if left_out > 0 {
            let name = format!("{:indent$}and {left_out} more", "");
            return Self { name, state: "", what: String::new(), more: String::new() };
        }
        let what = match (&below, &child) {
            (Some(below), Some(_)) => format!("supervisor, {below}"),
            (Some(below), None) => below.to_string(),
            (None, Some(child)) if child.is_supervisor => "supervisor".into(),
            (None, child) => child.as_ref().map_or("", |child| short(child.kind)).into(),
        };
        let state = child.as_ref().map_or("running", |child| child.state.name());
        let more = child.as_ref().map_or_default(more);
        Self { name: format!("{:indent$}{name}", ""), state, what, more }
    }
}

/// Returns the name of a type without its module path.
fn short(kind: &str) -> &str {
    let end = kind.find('<').unwrap_or(kind.len());
    kind[..end].rsplit("::").next().unwrap_or(kind)
}

fn more(child: &ChildInfo) -> String {
    let mut parts = Vec::new();
    if let Some(node) = child.node {
        parts.push(format!("on {node}"));
    }
    match child.restarts {
        0 => {}
        1 => parts.push("restarted once".into()),
        times => parts.push(format!("restarted {times} times")),
    }
    if let Some(why) = &child.waits {
        parts.push(format!("waiting: {why}"));
    }
    if let Some(exit) = &child.last_exit {
        // The message may have several lines.
        let exit = exit.to_string();
        parts.push(format!("last: {}", exit.lines().next().unwrap_or_default()));
    }
    parts.join(", ")
}

/// Aligns the rows in columns.
fn text(lines: &[Row]) -> String {
    let width = |column: fn(&Row) -> &str| {
        lines.iter().map(|line| column(line).chars().count()).max().unwrap_or_default()
    };
    let (name, state, what) =
        (width(|line| &line.name), width(|line| line.state), width(|line| &line.what));
    let mut text = String::new();
    for line in lines {
        let padded = format!(
            "{:name$}  {:state$}  {:what$}  {}",
            line.name, line.state, line.what, line.more
        );
        // Writing to a `String` cannot fail.
        let _ = writeln!(text, "{}", padded.trim_end());
    }
    text
}
