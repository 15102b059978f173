//! The tables that extensions provide, such as those of tasks, workflows and the autoscaler.

use std::collections::{BTreeMap, BTreeSet};

use mobula_actors::id::NodeId;
use mobula_node::{StatusTable, StatusValue};

use super::model::{Cell, Page, PageTable, Tone};
use super::{PAGE_ROWS, Params, timeline, totals};
use crate::report::{NameFilter, Query, Topic, row_name, unix_us};
use crate::source::Survey;
use crate::text;

const BY_NODE: &str = "A row has the requests of one node, and the replicas of the whole cluster.";

/// A row, and the nodes that have reported it.
pub(super) type Reported = (Vec<StatusValue>, Vec<NodeId>);

/// Shows the tables of one topic, or all of them.
pub(super) async fn page(survey: &Survey<'_>, params: &Params, topic: Option<Topic>) -> Page {
    let query = Query::Tables { topic, search: params.search.clone(), limit: params.limit() };
    let sections = merged(survey, survey.rows(query).await, params.limit(), &totals::SUMMED)
        .map(|table| table.page(params.page, PAGE_ROWS).or("There is nothing to show."));
    let (mut sections, (title, hint)) = (Vec::from_iter(sections), title_and_hint(topic));
    if topic == Some(Topic::Tasks) {
        let timeline =
            timeline::section(survey, NameFilter::Containing(params.search.clone())).await;
        sections.splice(0..0, timeline);
    }
    if sections.is_empty() {
        sections.push(PageTable::new("Not in use", [], []).or(hint));
    }
    Page::new(title, sections)
}

/// Merges the tables of all nodes that have the same title and columns.
pub(super) fn tables(
    survey: &Survey<'_>,
    reported: Vec<(NodeId, StatusTable)>,
) -> impl Iterator<Item = PageTable> {
    merged(survey, reported, usize::MAX, &totals::SUMMED[1..]).map(|table| match &*table.title {
        totals::SERVICES => table.link(Cell::new(BY_NODE).tone(Tone::Muted)),
        _ => table,
    })
}

/// In the tables whose titles are among `summed`, the rows with one name are joined too.
fn merged(
    survey: &Survey<'_>,
    reported: Vec<(NodeId, StatusTable)>,
    limit: usize,
    summed: &'static [&str],
) -> impl Iterator<Item = PageTable> {
    // The columns of a table without rows may include details.
    let with_rows: BTreeSet<_> = reported
        .iter()
        .filter(|(_, it)| !it.rows.is_empty())
        .map(|(_, it)| it.title.clone())
        .collect();
    let mut tables: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (node, table) in reported {
        if !table.rows.is_empty() || !with_rows.contains(&table.title) {
            let rows = table.rows.into_iter().enumerate().map(|(rank, row)| (rank, node, row));
            tables.entry((table.title, table.columns)).or_default().extend(rows);
        }
    }
    tables.into_iter().rev().map(move |((title, columns), rows)| {
        let (rows, is_summed) = (merge(rows, limit), summed.contains(&title.as_str()));
        let rows = if is_summed { totals::sum_up(&columns, &rows) } else { rows };
        table(survey, title, columns, rows, is_summed)
    })
}

fn title_and_hint(topic: Option<Topic>) -> (&'static str, &'static str) {
    match topic {
        Some(Topic::Tasks) => ("Tasks", "No node runs tasks or accepts jobs."),
        Some(Topic::Workflows) => ("Workflows", "No node has a journal."),
        _ => (
            "Services",
            "No node has an autoscaler, keyed actors or the extension Serving for HTTP.",
        ),
    }
}

/// Puts the most important rows of every node first. Equal rows of several nodes become one.
fn merge(mut rows: Vec<(usize, NodeId, Vec<StatusValue>)>, limit: usize) -> Vec<Reported> {
    rows.sort_by_key(|(rank, ..)| *rank);
    let mut merged: Vec<Reported> = Vec::new();
    for (_, node, row) in rows {
        match merged.iter().position(|(known, nodes)| *known == row && !nodes.contains(&node)) {
            Some(known) => merged[known].1.push(node),
            None if merged.len() < limit => merged.push((row, vec![node])),
            None => {}
        }
    }
    merged
}

fn table(
    survey: &Survey<'_>,
    title: String,
    columns: Vec<String>,
    rows: Vec<Reported>,
    is_summed: bool,
) -> PageTable {
    let rows = rows.into_iter().map(|(mut row, nodes)| {
        row.resize(columns.len(), "".into());
        let name = row_name(&row).map(StatusValue::from);
        let name = row.iter().position(|value| Some(value) == name.as_ref());
        row.push(match nodes[..] {
            [node] => StatusValue::Node(node),
            _ if is_summed => format!("{} nodes together", nodes.len()).into(),
            _ => format!("each of {} nodes", nodes.len()).into(),
        });
        let mut cells: Vec<_> = row.into_iter().map(|value| cell(survey, value)).collect();
        if let Some(name) = name {
            cells[name] = Cell::entry(text::kind(&cells[name].text), &cells[name].text);
        }
        cells
    });
    let rows = rows.collect();
    let columns = columns.into_iter().chain(["Reported by".into()]).map(Cell::new).collect();
    PageTable { title, columns, rows, ..PageTable::default() }
}

pub(super) fn cell(survey: &Survey<'_>, value: StatusValue) -> Cell {
    match value {
        StatusValue::Text(text) => Cell::new(text),
        StatusValue::Warning(text) => Cell::new(text).tone(Tone::Bad),
        StatusValue::Count(count) => Cell::count(count),
        StatusValue::Number(number) => Cell::number(format!("{number:.2}")),
        StatusValue::Bytes(bytes) => Cell::number(text::bytes(bytes)),
        StatusValue::Duration(duration) => Cell::number(text::duration(duration)),
        StatusValue::Time(time) => Cell::time(unix_us(time)),
        StatusValue::Node(node) => Cell::node(survey.name(node)),
        StatusValue::Actor(actor) => Cell::actor(actor.to_string(), actor),
        other => Cell::new(format!("{other:?}")),
    }
}
