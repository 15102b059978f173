//! Answers the queries about the tables and timelines of a node's extensions.

use std::cmp::Reverse;
use std::path::Path;

use mobula_node::extension::TimelineBar;
use mobula_node::{Node, StatusTable, StatusValue};

use crate::report::{NameFilter, Problem, ROWS_MAX, Topic, has_details, row_name, row_time};
use crate::text;

const CELL_BYTES_MAX: usize = 500;
/// With these two, the page behind a row stays below the size limit of a message.
const DETAIL_BYTES_MAX: usize = 32 << 10;
const ENTRY_ROWS_MAX: usize = 5;

/// Returns the tables without their details, which only the page of an [`entry`] shows.
pub(super) async fn of_topic(
    node: &Node,
    topic: Option<Topic>,
    search: &str,
    limit: usize,
) -> Vec<StatusTable> {
    let mut tables = node.extension_tables().await;
    tables.retain(|table| topic.is_none_or(|topic| topic == Topic::of(&table.title)));
    let matches = |value: &StatusValue| match value {
        StatusValue::Text(text) | StatusValue::Warning(text) => text.contains(search),
        _ => search.is_empty(),
    };
    for table in &mut tables {
        remove_details(table);
        select(table, |row| row.iter().any(matches), limit.min(ROWS_MAX));
    }
    tables
}

pub(super) async fn entry(node: &Node, name: &str) -> Vec<StatusTable> {
    // The name of a pipeline is its output folder, of which the end is enough.
    let is_wanted = |other: &str| !name.is_empty() && Path::new(other).ends_with(name);
    let mut tables = node.extension_tables().await;
    for table in &mut tables {
        select(table, |row| row_name(row).is_some_and(is_wanted), ENTRY_ROWS_MAX);
    }
    tables.retain(|table| !table.rows.is_empty());
    tables
}

pub(super) async fn details(node: &Node, name: &str) -> Vec<StatusTable> {
    let mut tables = node.extension_details(name).await;
    for table in &mut tables {
        let limit = if has_details(table) { ENTRY_ROWS_MAX } else { ROWS_MAX };
        select(table, |_| true, limit);
    }
    tables
}

pub(super) fn timeline(node: &Node, filter: &NameFilter) -> Vec<TimelineBar> {
    let mut bars = node.extension_timeline();
    bars.retain(|bar| match filter {
        NameFilter::Containing(part) => bar.name.contains(part),
        NameFilter::Exactly(name) => bar.name == *name,
    });
    bars.sort_by_key(|bar| bar.end.map(Reverse));
    bars.truncate(ROWS_MAX);
    for bar in &mut bars {
        text::truncate(&mut bar.name, CELL_BYTES_MAX);
        text::truncate(&mut bar.lane, CELL_BYTES_MAX);
    }
    bars
}

pub(super) async fn problems(node: &Node) -> Vec<Problem> {
    let mut problems = Vec::new();
    for mut table in node.extension_tables().await {
        select(&mut table, |row| warning(row).is_some(), ROWS_MAX);
        problems.extend(table.rows.iter().map(|row| Problem {
            table: table.title.clone(),
            name: row_name(row).map(str::to_owned),
            warning: warning(row).unwrap_or_default().to_owned(),
            time: row_time(row),
        }));
    }
    problems.truncate(ROWS_MAX);
    problems
}

fn warning(row: &[StatusValue]) -> Option<&str> {
    row.iter().find_map(|value| match value {
        StatusValue::Warning(text) => Some(text.as_str()),
        _ => None,
    })
}

fn select(table: &mut StatusTable, is_wanted: impl Fn(&[StatusValue]) -> bool, limit: usize) {
    table.rows.retain(|row| is_wanted(row));
    table.rows.truncate(limit);
    for value in table.rows.iter_mut().flatten() {
        match value {
            StatusValue::Text(text) | StatusValue::Warning(text) => {
                text::truncate(text, CELL_BYTES_MAX)
            }
            StatusValue::Detail(text) => text::truncate(text, DETAIL_BYTES_MAX),
            _ => {}
        }
    }
}

fn remove_details(table: &mut StatusTable) {
    for column in (0..table.columns.len()).rev() {
        if table.rows.iter().any(|row| matches!(row.get(column), Some(StatusValue::Detail(_)))) {
            table.columns.remove(column);
            table
                .rows
                .iter_mut()
                .filter(|row| row.len() > column)
                .for_each(|row| drop(row.remove(column)));
        }
    }
}
