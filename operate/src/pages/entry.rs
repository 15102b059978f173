//! The page behind the rows with one name: a task, a service, a pipeline, a job or a workflow.

use std::cmp::Reverse;

use mobula_actors::id::NodeId;
use mobula_node::{StatusTable, StatusValue};

use super::model::{Cell, Page, Section, Table, Tone};
use super::services::{self, cell};
use crate::report::{Query, row_time};
use crate::source::Survey;

/// The number of rows whose details are shown.
const DETAILED_MAX: usize = 5;

struct Row<'a> {
    node: NodeId,
    table: &'a StatusTable,
    values: &'a [StatusValue],
}

/// Returns `None` if no table has a row with this name.
pub(super) async fn page(survey: &Survey<'_>, name: &str) -> Option<Page> {
    let tables = survey.rows_if_known::<StatusTable>(Query::Entry(name.into())).await;
    let (detailed, plain): (Vec<_>, Vec<_>) = tables.into_iter().partition(|(_, table)| {
        table.rows.iter().flatten().any(|value| matches!(value, StatusValue::Detail(_)))
    });
    let mut rows = Vec::new();
    for (node, table) in &detailed {
        rows.extend(table.rows.iter().map(|values| Row { node: *node, table, values }));
    }
    rows.sort_by_key(|row| Reverse(row_time(row.values)));
    let mut sections: Vec<_> =
        services::tables(survey, plain, usize::MAX).map(|table| table.or("")).collect();
    sections.extend(rows.iter().take(DETAILED_MAX).flat_map(|row| row.sections(survey)));
    (!sections.is_empty()).then(|| Page::new(name, sections))
}

pub(super) fn missing(name: &str) -> Page {
    let details = vec![Cell::new("It may have ended, or its node may have left.")];
    let headline = format!("{name} is no longer listed");
    Page::new(name, [Section::Verdict { tone: Tone::Muted, headline, details }])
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
        let table = Table {
            title: self.table.title.clone(),
            columns,
            rows: vec![cells],
            ..Table::default()
        };
        [Section::Table(table)].into_iter().chain(details).collect()
    }
}
