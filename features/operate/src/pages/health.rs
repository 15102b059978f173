//! Judges whether a cluster is healthy, and lists what needs attention.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use mobula_actors::id::NodeId;
use mobula_node::{StatusTable, StatusValue, TreeLine};

use super::model::{Cell, Section, Tone};
use crate::report::{
    DECLARED_ACTORS, Departure, HISTORY, Problem, Query, ROWS_MAX, Summary, Topic, declared_actors,
    now_us, row_name,
};
use crate::source::Survey;
use crate::text::{kind, path, plural, total, type_name};

/// The number of problems that are listed.
const LISTED_MAX: usize = 6;

pub(super) async fn verdict(survey: &Survey<'_>, summaries: &[(NodeId, Summary)]) -> Section {
    let (mut details, past) = node_problems(survey, summaries);
    let ((lasting, failed), absent) = tokio::join!(service_problems(survey), absent_actors(survey));
    details.extend([absent, lasting, actor_problems(summaries)].concat());
    // What is over comes last.
    details.extend(failed.into_iter().chain(past).chain(recent_failures(summaries)));
    let tone = details.iter().filter_map(|detail| detail.tone).max().unwrap_or(Tone::Good);
    let headline = match details.len() {
        0 => "The cluster is healthy".into(),
        1 => "1 problem needs attention".into(),
        count => format!("{count} problems need attention"),
    };
    if details.len() > LISTED_MAX {
        details.truncate(LISTED_MAX);
        let others = "The others are under Failures, Tasks, Services and Workflows";
        details.push(Cell::new(format!("{others}, and in `mobula top --services`.")));
    }
    Section::Verdict { tone, headline, details }
}

/// Returns each node that has left once, the latest first.
pub(super) fn departures(summaries: &[(NodeId, Summary)]) -> Vec<&Departure> {
    let mut reports: Vec<_> = summaries.iter().flat_map(|(_, node)| &node.departures).collect();
    // Some nodes have an outdated copy of the log. The most recent one replaces theirs.
    reports.sort_by_key(|report| report.last_line.number);
    let unique: BTreeMap<_, _> = reports.into_iter().map(|report| (report.node, report)).collect();
    let mut departures = Vec::from_iter(unique.into_values());
    departures.sort_by_key(|departure| Reverse(departure.unix_us));
    departures
}

/// Returns the present problems, and those that have healed.
fn node_problems(survey: &Survey<'_>, summaries: &[(NodeId, Summary)]) -> (Vec<Cell>, Vec<Cell>) {
    let problem = |name: &str, what| {
        Cell::new(format!("Node {name} {what}")).link("node", "node", name).tone(Tone::Bad)
    };
    let since_us = now_us().saturating_sub(HISTORY.as_micros() as u64);
    let departures = departures(summaries);
    let deaths = departures.iter().filter(|node| !node.graceful && node.unix_us > since_us);
    let silent = survey.silent().into_iter().map(|name| problem(&name, "does not answer"));
    let is_back = |name: &str| survey.nodes.iter().any(|node| survey.name(node.node) == name);
    let (back, dead): (Vec<_>, Vec<_>) = deaths.map(|node| &node.name).partition(|it| is_back(it));
    let healed = back.iter().map(|it| problem(it, "has died, and runs again").tone(Tone::Warning));
    (silent.chain(dead.iter().map(|name| problem(name, "has died"))).collect(), healed.collect())
}

/// Returns one problem for each name that a table of an extension has with a warning: those that last,
/// and those that have happened, the latest first.
async fn service_problems(survey: &Survey<'_>) -> (Vec<Cell>, Vec<Cell>) {
    let mut reported = survey.rows::<Problem>(Query::Problems).await;
    reported.sort_by_key(|(_, problem)| problem.time.map(Reverse));
    let mut seen = BTreeSet::new();
    let problems = reported.into_iter().map(|(_, problem)| problem);
    let unique =
        problems.filter(|problem| seen.insert((problem.table.clone(), problem.name.clone())));
    let describe = |Problem { table, name, warning, .. }| {
        let warning = warning.lines().next().unwrap_or_default().to_owned();
        match name {
            Some(name) => Cell::entry(format!("{table}: {name}: {warning}"), &name),
            None => Cell::new(format!("{table}: {warning}")).link_page(Topic::of(&table).page()),
        }
    };
    let cells =
        |all: Vec<_>| Vec::from_iter(all.into_iter().map(|it| describe(it).tone(Tone::Warning)));
    let (lasting, failed) = unique.partition(|problem| problem.time.is_none());
    (cells(lasting), cells(failed))
}

/// An actor is absent if each node that declares it says that it does not run there.
async fn absent_actors(survey: &Survey<'_>) -> Vec<Cell> {
    let mut declarers: BTreeMap<&str, usize> = BTreeMap::new();
    for (name, _) in survey.nodes.iter().flat_map(|node| declared_actors(&node.labels)) {
        *declarers.entry(name).or_default() += 1;
    }
    if declarers.is_empty() {
        return Vec::new();
    }
    let query =
        Query::Tables { topic: Some(Topic::Services), search: String::new(), limit: ROWS_MAX };
    let tables = survey.rows::<StatusTable>(query).await;
    let rows =
        tables.iter().filter(|(_, it)| it.title == DECLARED_ACTORS).flat_map(|(_, it)| &it.rows);
    let idle = Vec::from_iter(
        rows.filter(|row| row.contains(&StatusValue::Count(0))).filter_map(|row| row_name(row)),
    );
    declarers.retain(|name, nodes| idle.iter().filter(|it| *it == name).count() == *nodes);
    let problem = |name| {
        Cell::actor(format!("The declared actor {name} runs on no node"), name).tone(Tone::Bad)
    };
    declarers.into_keys().map(problem).collect()
}

fn recent_failures(summaries: &[(NodeId, Summary)]) -> Option<Cell> {
    let failures = total(summaries.iter().map(|(_, node)| node.recent_failures));
    let text = format!("{} in the last ten minutes", plural(failures, "actor failure"));
    (failures > 0).then(|| Cell::new(text).link_page("failures").tone(Tone::Warning))
}

fn actor_problems(summaries: &[(NodeId, Summary)]) -> Vec<Cell> {
    let nodes = || summaries.iter().map(|(_, summary)| summary);
    let mut problems = Vec::new();
    for child in nodes().flat_map(|node| &node.not_running) {
        let id = child.line.actor.map_or_else(|| child.path.clone(), |actor| actor.to_string());
        let problem = match child.line.state.as_str() {
            TreeLine::GIVEN_UP => "has given up, and tries again after a pause",
            _ => "is not running",
        };
        problems.push(Cell::actor(format!("{} {problem}", path(&child.path)), id));
    }
    for group in nodes().flat_map(|node| &node.pending) {
        let text = format!("No node has room for an actor of kind {}", kind(&group.kind));
        problems.push(Cell::new(text).link_page("waiting"));
    }
    for actor in nodes().flat_map(|node| &node.congested) {
        let text = format!(
            "An actor of type {} has little or no room in its mailbox",
            type_name(&actor.kind)
        );
        problems.push(Cell::actor(text, actor.id));
    }
    problems.into_iter().map(|problem| problem.tone(Tone::Warning)).collect()
}
