//! Log lines and failures.

use std::path::Path;

use super::model::{Cell, Page, PageTable, Section, Tone};
use super::names::Names;
use super::{PAGE_ROWS, Params, health};
use crate::report::{Departure, HISTORY, Level, LogEntry, LogFilter, Query};
use crate::source::Survey;
use crate::text;

/// The number of errors that a page shows above its log.
const ERRORS_MAX: usize = 3;

pub(super) async fn page(survey: &Survey<'_>, params: &Params) -> Page {
    Page::new("Logs", [section(survey, params, Vec::new()).await])
}

/// The log of these actors, or all lines if there are none.
pub(super) async fn section(survey: &Survey<'_>, params: &Params, actors: Vec<String>) -> Section {
    let (entries, links) = fetch(survey, LogFilter { actors, ..filter(params) }).await;
    let names = Names::of(survey, &[], &entries).await;
    let rows = entries.iter().map(|entry| {
        let [time, actor, node, message] = cells(&names, entry);
        [time, level(entry.line.level), node, actor, message]
    });
    let table = PageTable::new("Log", ["Time", "Level", "Node", "Actor", "Message"], rows);
    PageTable { links, ..table }.or("There are no log lines to show.")
}

/// Returns the log of a service, a workflow, a stream, a pipeline or a stage, if that has any lines.
pub(super) async fn of_owner(survey: &Survey<'_>, params: &Params, name: &str) -> Option<Section> {
    let actors = owner_names(name);
    let newest = LogFilter { actors: actors.clone(), limit: 1, ..LogFilter::default() };
    if actors.is_empty() || survey.log(newest).await.is_empty() {
        return None;
    }
    Some(section(survey, params, actors).await)
}

/// Returns the latest errors of such an owner, each with its whole traceback.
pub(super) async fn latest_errors(survey: &Survey<'_>, name: &str) -> Vec<Section> {
    let actors = owner_names(name);
    if actors.is_empty() {
        return Vec::new();
    }
    let filter =
        LogFilter { actors, level: Level::Error, limit: ERRORS_MAX, ..LogFilter::default() };
    let describe = |LogEntry { node_name, line, .. }| Section::Text {
        title: format!("Error on {node_name} at {}", text::date(line.unix_us)),
        text: line.text,
    };
    survey.log(filter).await.into_iter().take(ERRORS_MAX).map(describe).collect()
}

/// Returns the names under which the Python processes of `name` log. An id is the name of no owner.
pub(crate) fn owner_names(name: &str) -> Vec<String> {
    if name.is_empty() || text::parse_actor_id(name).is_some() {
        return Vec::new();
    }
    // The name of a pipeline is its output folder, whose lines have only the last part of that.
    let is_folder = Path::new(name).is_absolute() || name.ends_with('/');
    let folder = Path::new(name).file_name().filter(|_| is_folder);
    vec![folder.map_or_else(|| name.into(), |folder| folder.to_string_lossy().into())]
}

pub(super) async fn failures_page(survey: &Survey<'_>, params: &Params) -> Page {
    let (entries, links) = fetch(survey, LogFilter { failures_only: true, ..filter(params) }).await;
    let names = Names::of(survey, &[], &entries).await;
    let failures = PageTable { links, ..failures_table("Actors that failed", &names, &entries) };
    let summaries = survey.ask(Query::Summary { step_s: HISTORY.as_secs(), limit: 0 }).await;
    let rows = health::departures(&summaries).into_iter().take(PAGE_ROWS).map(departure);
    let nodes = PageTable::new("Nodes that left", ["Time", "Node", "How", "Last log line"], rows);
    Page::new("Failures", [nodes.or("No node has left."), failures.or("No failure was found.")])
}

pub(super) fn failures_table(title: &str, names: &Names, entries: &[LogEntry]) -> PageTable {
    let rows = entries.iter().map(|entry| {
        let [time, actor, node, reason] = cells(names, entry);
        let kind = Cell::new(entry.line.failed_kind.clone().unwrap_or_default());
        [time, actor, kind, node, reason.tone(Tone::Bad)]
    });
    PageTable::new(title, ["Time", "Actor", "Type", "Node", "Reason"], rows)
}

fn filter(params: &Params) -> LogFilter {
    LogFilter {
        node: params.node.clone(),
        text: params.search.clone(),
        level: params.level,
        before_us: params.before,
        limit: PAGE_ROWS + 1,
        ..LogFilter::default()
    }
}

/// Returns one page of lines, and the links to other pages.
async fn fetch(survey: &Survey<'_>, filter: LogFilter) -> (Vec<LogEntry>, Vec<Cell>) {
    let mut links =
        Vec::from_iter(filter.before_us.map(|_| Cell::new("Newest").link("", "before", "")));
    let mut entries = survey.log(filter).await;
    if entries.len() > PAGE_ROWS {
        entries.truncate(PAGE_ROWS);
        links.push(Cell::new("Older").link("", "before", entries[PAGE_ROWS - 1].line.unix_us));
    }
    (entries, links)
}

fn cells(names: &Names, LogEntry { node_name, line, .. }: &LogEntry) -> [Cell; 4] {
    let actor = line.actor.as_ref().map(|id| match id.split_once('/') {
        Some((owner, _)) => Cell::actor(owner, owner),
        None => names.cell(id, None),
    });
    let actor = actor.unwrap_or_default();
    [Cell::time(line.unix_us), actor, Cell::node(node_name.clone()), Cell::message(&line.text)]
}

fn level(level: Level) -> Cell {
    let tone = match level {
        Level::Debug | Level::Info => Tone::Muted,
        Level::Warning => Tone::Warning,
        Level::Error => Tone::Bad,
    };
    Cell::badge(&format!("{level:?}").to_lowercase(), tone)
}

fn departure(node: &Departure) -> [Cell; 4] {
    let (how, tone) = if node.graceful { ("stopped", Tone::Muted) } else { ("died", Tone::Bad) };
    let last_line = Cell::message(&node.last_line.text);
    [Cell::time(node.unix_us), Cell::node(node.name.clone()), Cell::badge(how, tone), last_line]
}
