//! Supervision trees, and what is waiting to start.

use mobula_actors::id::NodeId;
use mobula_decisions::placement::PendingDemand;
use mobula_node::TreeLine;

use super::model::{Cell, Page, PageTable, Tone};
use super::{PAGE_ROWS, Params, obstacles};
use crate::report::{Child, ChildFilter, Query, ROWS_MAX};
use crate::source::Survey;
use crate::text;

const COLUMNS: [&str; 6] = ["Name", "Kind", "State", "Node", "Restarts", "Details"];
/// The deepest level that is indented further.
const DEPTH_MAX: usize = 16;

pub(super) async fn page(survey: &Survey<'_>, params: &Params) -> Page {
    let children = survey.children(ChildFilter::All).await;
    let rows = children.iter().map(|Child { line, .. }| {
        let mut cells = row(survey, &line.name, line);
        cells[0].depth = Some(line.depth.min(DEPTH_MAX));
        cells
    });
    let table = PageTable::new("All trees", COLUMNS, rows).page(params.page, ROWS_MAX);
    Page::new("Supervision trees", [table.or("No supervision tree is running.")])
}

pub(super) async fn waiting_page(survey: &Survey<'_>, params: &Params) -> Page {
    let children = survey.children(ChildFilter::NotRunning).await;
    let children = table("Supervised actors that are not running", survey, &children);
    let pending = pending_table(survey, &survey.rows(Query::Pending).await);
    let sections = [
        children.page(params.page, PAGE_ROWS).or("No supervised actor is waiting to start."),
        pending.page(params.page, PAGE_ROWS).or("Nothing is waiting for capacity."),
    ];
    Page::new("Waiting", sections)
}

pub(super) fn table(title: &str, survey: &Survey<'_>, children: &[Child]) -> PageTable {
    PageTable::new(
        title,
        COLUMNS,
        children.iter().map(|child| row(survey, text::path(&child.path), &child.line)),
    )
}

fn pending_table(survey: &Survey<'_>, groups: &[(NodeId, PendingDemand)]) -> PageTable {
    let rows = groups.iter().map(|(node, group)| {
        [
            Cell::actor(text::kind(&group.kind), &group.kind),
            Cell::new(text::demand(&group.demand)),
            Cell::node(survey.name(*node)),
            Cell::count(group.waiting as u64),
            Cell::count(group.impossible as u64),
            Cell::number(text::duration(group.oldest)),
            Cell::message(obstacles::summary(survey, group)),
        ]
    });
    let columns = ["Kind", "Needs", "Requested by", "Waiting", "Refused", "Oldest", "Reason"];
    PageTable::new("Demand that no node has room for", columns, rows)
}

pub(super) fn state(state: &str) -> Cell {
    let tone = match state {
        "running" => Tone::Good,
        "stopped" => Tone::Muted,
        _ => Tone::Warning,
    };
    Cell::badge(state, tone)
}

fn row(survey: &Survey<'_>, name: &str, line: &TreeLine) -> [Cell; 6] {
    if line.left_out > 0 {
        let mut cells: [Cell; 6] = Default::default();
        cells[0] = Cell::new(format!("and {} more", text::count(line.left_out as u64)));
        return cells;
    }
    let last_exit = line.last_exit.as_ref().map(|exit| format!("last exit: {exit}"));
    let details = line.waits.clone().or_else(|| line.below.clone()).or(last_exit);
    [
        line.actor.map_or_else(|| Cell::new(name), |actor| Cell::actor(name, actor)),
        Cell::new(text::type_name(text::kind(&line.kind))),
        state(&line.state),
        Cell::node(survey.name(line.node)),
        Cell::count(line.restarts),
        Cell::message(details.unwrap_or_default()).tone(Tone::Muted),
    ]
}
