//! The first page, and the same for a single node.

use std::collections::BTreeMap;

use mobula_actors::id::NodeId;
use mobula_decisions::placement::Dimension;
use mobula_node::{NodeStatus, Standing};

use super::model::{Cell, Chart, Meter, NodeCard, Page, PageTable, Section, Tone};
use super::names::Names;
use super::{Params, actors, health, logs};
use crate::report::{ActorRow, Order, Query, Sample, Summary, now_us};
use crate::source::{Survey, merge_logs};
use crate::text;

/// The number of rows of the short lists.
const LISTED: usize = 5;

pub(super) async fn cluster(survey: &Survey<'_>) -> Page {
    let summaries = summaries(survey).await;
    let failures = summaries.iter().flat_map(|(_, summary)| summary.failures.clone());
    let mut failures = merge_logs(failures);
    failures.truncate(LISTED);
    let hot = hottest(&summaries);
    let names = Names::of(survey, &hot, &failures).await;
    let (visitors, nodes): (Vec<_>, Vec<_>) =
        survey.nodes.iter().partition(|node| node.is_visitor());
    let nodes = nodes.into_iter().map(|node| card(survey, node, &summaries)).collect();
    let hot = actors::table("Busiest actors", survey, &names, &hot);
    let failures = logs::failures_table("Latest failures", &names, &failures);
    let sections = [
        health::verdict(survey, &summaries).await,
        charts("The whole cluster", &summaries),
        Section::Nodes { nodes },
        hot.link(Cell::new("All actors").link_page("actors")).or("No actor is running."),
        failures.link(Cell::new("All failures").link_page("failures")).or("No actor has failed."),
    ];
    Page::new("Overview", Vec::from_iter(sections.into_iter().chain(scripts(survey, &visitors))))
}

pub(super) async fn node(survey: &Survey<'_>, params: &Params) -> Page {
    let mut sections = Vec::new();
    if let Some(node) = survey.nodes.iter().find(|node| survey.name(node.node) == params.node) {
        let mut summaries = summaries(survey).await;
        summaries.retain(|(id, _)| *id == node.node);
        let hot = hottest(&summaries);
        let names = Names::of(survey, &hot, &[]).await;
        let hot = actors::table("Busiest actors", survey, &names, &hot).or("No actor is running.");
        let nodes = vec![card(survey, node, &summaries)];
        sections.extend([
            charts("This node", &summaries),
            Section::Nodes { nodes },
            facts(node),
            hot,
        ]);
    } else {
        let headline = "This node is not a member of the cluster".into();
        let details = vec![Cell::new("If it has stopped or died, its last log lines are below.")];
        sections.push(Section::Verdict { tone: Tone::Warning, headline, details });
    }
    sections.push(logs::section(survey, params, Vec::new()).await);
    Page::new(&params.node, sections)
}

/// Whether a member has this name, or had it until it left.
pub(super) async fn is_node(survey: &Survey<'_>, name: &str) -> bool {
    survey.nodes.iter().any(|node| survey.name(node.node) == name)
        || health::departures(&summaries(survey).await).iter().any(|node| node.name == name)
}

/// The more nodes there are and the longer they have run, the coarser the history that each sends.
async fn summaries(survey: &Survey<'_>) -> Vec<(NodeId, Summary)> {
    let first_boot_ms = survey.nodes.iter().map(|node| node.node.boot).min().unwrap_or(0);
    let is_young = (now_us() / 1_000).saturating_sub(first_boot_ms) < 120_000;
    let step_s = (survey.nodes.len() as u64 / 3).clamp(if is_young { 2 } else { 5 }, 60);
    survey.ask(Query::Summary { step_s, limit: LISTED }).await
}

/// Scripts and commands join the cluster while they run, but offer it nothing.
fn scripts(survey: &Survey<'_>, visitors: &[&NodeStatus]) -> Option<Section> {
    let rows = visitors.iter().map(|visitor| {
        [Cell::node(survey.name(visitor.node)), Cell::time(visitor.node.boot.saturating_mul(1_000))]
    });
    (!visitors.is_empty()).then(|| PageTable::new("Scripts", ["Script", "Started"], rows).or(""))
}

fn hottest(summaries: &[(NodeId, Summary)]) -> Vec<(NodeId, ActorRow)> {
    let all = summaries.iter().flat_map(|(id, node)| node.hot.iter().map(|row| (*id, row.clone())));
    actors::top(all.collect(), Order::Busy, LISTED)
}

fn charts(title: &str, summaries: &[(NodeId, Summary)]) -> Section {
    let chart = |title, of: fn(&Sample) -> u64, format: fn(u64) -> String| {
        let mut sums: BTreeMap<u64, u64> = BTreeMap::new();
        for sample in summaries.iter().flat_map(|(_, summary)| &summary.history) {
            let sum = sums.entry(sample.unix_s).or_default();
            *sum = sum.saturating_add(of(sample));
        }
        let now = text::total(summaries.iter().map(|(_, summary)| of(&summary.now)));
        // Not every node has reached the last step yet.
        sums.values_mut().rev().take(1).for_each(|last| *last = now);
        let peak = format(sums.values().copied().max().unwrap_or(0));
        Chart {
            title: str::to_owned(title),
            value: format(now),
            note: "now",
            peak,
            points: sums.into_iter().collect(),
        }
    };
    let charts = vec![
        chart("Actors", |sample| sample.actors, text::count),
        chart("Messages per second", |sample| sample.messages_per_s, text::count),
        chart("CPU in use", |sample| sample.cpu_milli, text::cores),
        chart("Memory in use", |sample| sample.memory_bytes, text::bytes),
    ];
    Section::Charts { title: title.into(), charts }
}

fn card(survey: &Survey<'_>, node: &NodeStatus, summaries: &[(NodeId, Summary)]) -> NodeCard {
    let now = summaries.iter().find(|(id, _)| *id == node.node).map(|(_, summary)| summary.now);
    let state = match node.standing {
        Standing::Suspect => Cell::badge("suspect", Tone::Warning),
        Standing::Unreachable | Standing::Gone => Cell::badge("unreachable", Tone::Bad),
        Standing::Alive if node.draining => Cell::badge("draining", Tone::Warning),
        Standing::Alive if now.is_none() => Cell::badge("no data", Tone::Warning),
        Standing::Alive => Cell::badge("alive", Tone::Good),
    };
    let activity = now.map_or_else(String::new, |now| {
        let messages = text::plural(now.messages_per_s, "message");
        format!("{}, {messages}/s", text::plural(now.actors, "actor"))
    });
    NodeCard {
        name: Cell::node(survey.name(node.node)),
        state,
        activity,
        meters: meters(node, now),
    }
}

fn meters(node: &NodeStatus, now: Option<Sample>) -> Vec<Meter> {
    let meter = |title, dimension, used: Option<u64>, format: fn(u64) -> String| {
        let total = node.total.of(&dimension);
        let part = |amount| Cell::new(format(amount)).bar(amount, total);
        let reserved = part(total.saturating_sub(node.free.of(&dimension)));
        Meter { title, total: format(total), reserved, used: used.map(part) }
    };
    let mut meters = vec![
        meter("CPU", Dimension::Cpu, now.map(|now| now.cpu_milli), text::cores),
        meter("Memory", Dimension::Memory, now.map(|now| now.memory_bytes), text::bytes),
    ];
    if !node.total.devices.is_empty() {
        meters.push(meter("Device memory", Dimension::Vram, None, text::bytes));
    }
    meters
}

fn facts(node: &NodeStatus) -> Section {
    // `mobula status` lists Mobula's own too.
    let of_user = |names: &[String]| {
        let names = names.iter().map(String::as_str).filter(|name| !name.contains("mobula."));
        Cell::new(Vec::from_iter(names).join(", "))
    };
    let facts = vec![
        ("Started", Cell::time(node.node.boot.saturating_mul(1_000))),
        ("Hosted kinds", of_user(&node.kinds)),
        ("Labels", of_user(&node.labels)),
        ("Address", Cell::message(&node.address)),
    ];
    Section::Facts { facts }
}
