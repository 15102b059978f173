//! The charts of a service: the requests, the errors and the latency of its routes, on all nodes together.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use mobula_actors::id::NodeId;
use mobula_node::{StatusTable, StatusValue};

use super::model::{Chart, Section};
use crate::report::{now_us, unix_us};
use crate::text;

/// The table of `features/serve/src/tables.rs`, and the length of its periods.
const TITLE: &str = "Traffic";
const PERIOD_S: u64 = 30;
const ROUTES_MAX: usize = 8;
const TOTAL_NOTE: &str = "in 10 min; each point is 30 s";

/// The figures of one route in one period.
#[derive(Clone, Copy, Default)]
struct Figures {
    requests: u64,
    errors: u64,
    /// That of the slowest node.
    p99_us: u64,
}

/// Takes the tables of traffic out of the details of a page, and returns a row of charts for each route.
pub(super) fn take_charts(details: &mut Vec<(NodeId, StatusTable)>) -> Vec<Section> {
    let mut routes: BTreeMap<String, BTreeMap<u64, Figures>> = BTreeMap::new();
    let is_traffic = |(_, table): &mut (NodeId, StatusTable)| {
        table.title == TITLE && table.columns.first().is_some_and(|column| column == "Route")
    };
    for row in details.extract_if(.., is_traffic).flat_map(|(_, table)| table.rows) {
        use StatusValue::{Count, Text, Time};
        let [Text(route), Time(began), Count(requests), Count(errors), StatusValue::Duration(p99)] =
            &row[..]
        else {
            continue;
        };
        let sum = routes
            .entry(route.clone())
            .or_default()
            .entry(unix_us(*began) / 1_000_000)
            .or_default();
        sum.requests = sum.requests.saturating_add(*requests);
        sum.errors = sum.errors.saturating_add(*errors);
        sum.p99_us = sum.p99_us.max(p99.as_micros() as u64);
    }
    let mut routes = Vec::from_iter(routes);
    routes.sort_by_key(|(_, periods)| {
        let total = |of: fn(&Figures) -> u64| text::total(periods.values().map(of));
        Reverse((total(|it| it.errors), total(|it| it.requests)))
    });
    routes.iter().take(ROUTES_MAX).map(|(route, periods)| charts(route, periods)).collect()
}

fn charts(route: &str, periods: &BTreeMap<u64, Figures>) -> Section {
    let now_s = now_us() / 1_000_000;
    let first_s =
        periods.keys().next().map_or(now_s, |first| *first.max(&now_s.saturating_sub(900)));
    let chart =
        |title: &str, note, of: fn(&Figures) -> u64, value: u64, format: fn(u64) -> String| {
            // A period without requests is not reported.
            let times = (first_s..=now_s).step_by(PERIOD_S as usize);
            let points = Vec::from_iter(times.map(|time| (time, periods.get(&time).map_or(0, of))));
            let peak = format(periods.values().map(of).max().unwrap_or(0));
            Chart { title: format!("{route}: {title}"), value: format(value), note, peak, points }
        };
    let total = |of: fn(&Figures) -> u64| text::total(periods.values().map(of));
    let latest_us = periods.values().next_back().map_or(0, |it| it.p99_us);
    let time = |micros| text::duration(Duration::from_micros(micros));
    let charts = vec![
        chart("requests", TOTAL_NOTE, |it| it.requests, total(|it| it.requests), text::count),
        chart("errors", TOTAL_NOTE, |it| it.errors, total(|it| it.errors), text::count),
        chart("p99", "latest, of the slowest node", |it| it.p99_us, latest_us, time),
    ];
    Section::Charts { title: format!("Route {route}, on all nodes"), charts }
}
