//! The page behind the rows with one name: a task, a service, a pipeline, a job, a workflow or an entity.

use std::cmp::Reverse;

use mobula_actors::id::NodeId;
use mobula_node::{StatusTable, StatusValue};

use super::model::{Cell, Page, PageTable, Section, Tone};
use super::services::{self, cell};
use super::{Params, logs, timeline, traffic};
use crate::report::{NameFilter, Query, has_details, row_time};
use crate::source::Survey;

/// The number of rows whose details are shown.
const DETAILED_MAX: usize = 5;

struct Row<'a> {
    node: NodeId,
    table: &'a StatusTable,
    values: &'a [StatusValue],
}

/// Returns `None` if neither an extension nor the log knows this name.
pub(crate) async fn page(survey: &Survey<'_>, params: &Params, name: &str) -> Option<Page> {
    let (listed, mut details, timeline, log) = tokio::join!(
        survey.rows(Query::Entry(name.into())),
        survey.rows(Query::Details(name.into())),
        timeline::section(survey, NameFilter::Exactly(name.into())),
        logs::of_owner(survey, params, name),
    );
    let mut all = sections(survey, listed);
    let charts = traffic::take_charts(&mut details);
    let errors =
        if charts.is_empty() { Vec::new() } else { logs::latest_errors(survey, name).await };
    all.extend(sections(survey, details));
    all.extend(charts);
    all.extend(timeline);
    all.extend(errors);
    all.extend(log);
    (!all.is_empty()).then(|| Page::new(name, all))
}

pub(super) fn missing(name: &str) -> Page {
    let details = vec![Cell::new("It may have ended, or its node may have left.")];
    let headline = format!("{name} is no longer listed");
    Page::new(name, [Section::Verdict { tone: Tone::Muted, headline, details }])
}

/// Returns the plain tables, and then the latest rows that have details.
fn sections(survey: &Survey<'_>, tables: Vec<(NodeId, StatusTable)>) -> Vec<Section> {
    let (detailed, plain): (Vec<_>, Vec<_>) =
        tables.into_iter().partition(|(_, table)| has_details(table));
    let mut rows = Vec::new();
    for (node, table) in &detailed {
        rows.extend(table.rows.iter().map(|values| Row { node: *node, table, values }));
    }
    rows.sort_by_key(|row| Reverse(row_time(row.values)));
    // Several nodes may have a copy of a row, as of the output of a job.
    rows.dedup_by(|one, other| one.values == other.values);
    let titles: Vec<_> = plain.iter().map(|(_, table)| table.title.clone()).collect();
    let mut plain: Vec<_> = services::tables(survey, plain).collect();
    plain.sort_by_key(|table| titles.iter().position(|title| *title == table.title));
    // The rows of this page have no pages of their own.
    for cell in plain.iter_mut().flat_map(|table| &mut table.rows).flatten() {
        if cell.links_to("entry") {
            cell.link = None;
        }
    }
    let detailed = rows.iter().take(DETAILED_MAX).flat_map(|row| row.sections(survey));
    plain.into_iter().map(|table| table.or("")).chain(detailed).collect()
}

impl Row<'_> {
    /// Returns the row as a table, followed by its details.
    fn sections(&self, survey: &Survey<'_>) -> Vec<Section> {
        let (mut columns, mut cells, mut details) = (Vec::new(), Vec::new(), Vec::new());
        for (title, value) in self.table.columns.iter().cloned().zip(self.values.iter().cloned()) {
            match value {
                StatusValue::Detail(text) if text.is_empty() => {}
                StatusValue::Detail(text) => details.push(Section::Text { title, text }),
                value => {
                    columns.push(Cell::new(title));
                    cells.push(cell(survey, value));
                }
            }
        }
        columns.push(Cell::new("Reported by"));
        cells.push(Cell::node(survey.name(self.node)));
        let table = PageTable {
            title: self.table.title.clone(),
            columns,
            rows: vec![cells],
            ..PageTable::default()
        };
        [Section::Table(table)].into_iter().chain(details).collect()
    }
}
