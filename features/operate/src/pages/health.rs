//! Judges whether a cluster is healthy, and lists what needs attention.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use mobula_actors::id::NodeId;
use mobula_node::TreeLine;

use super::model::{Cell, Section, Tone};
use crate::report::{Departure, HISTORY, Problem, Query, Summary, Topic, now_us};
use crate::source::Survey;
use crate::text::{kind, path, plural, total, type_name};

/// The number of problems that are listed.
const LISTED_MAX: usize = 6;

pub(super) async fn verdict(survey: &Survey<'_>, summaries: &[(NodeId, Summary)]) -> Section {
    let mut details = node_problems(survey, summaries);
    details.extend(service_problems(survey).await);
    details.extend(actor_problems(summaries));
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

fn node_problems(survey: &Survey<'_>, summaries: &[(NodeId, Summary)]) -> Vec<Cell> {
    let problem = |name: &str, what| {
        Cell::new(format!("Node {name} {what}")).link("node", "node", name).tone(Tone::Bad)
    };
    let since_us = now_us().saturating_sub(HISTORY.as_micros() as u64);
    let departures = departures(summaries);
    let deaths = departures.iter().filter(|node| !node.graceful && node.unix_us > since_us);
    let silent = survey.silent().into_iter().map(|name| problem(&name, "does not answer"));
    let is_back = |name: &str| survey.nodes.iter().any(|node| survey.name(node.node) == name);
    let death = |Departure { name, .. }: &Departure| match is_back(name) {
        true => problem(name, "has died, and runs again").tone(Tone::Warning),
        false => problem(name, "has died"),
    };
    silent.chain(deaths.map(|node| death(node))).collect()
}

/// Returns one problem for each name that a table of an extension has with a warning: first those that
/// last, and then the latest.
async fn service_problems(survey: &Survey<'_>) -> Vec<Cell> {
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
    unique.map(|problem| describe(problem).tone(Tone::Warning)).collect()
}

fn actor_problems(summaries: &[(NodeId, Summary)]) -> Vec<Cell> {
    let nodes = || summaries.iter().map(|(_, summary)| summary);
    let mut problems = Vec::new();
    let failures = total(nodes().map(|node| node.recent_failures));
    if failures > 0 {
        let text = format!("{} in the last ten minutes", plural(failures, "actor failure"));
        problems.push(Cell::new(text).link_page("failures"));
    }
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
