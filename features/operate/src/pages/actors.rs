//! The most active actors, and the totals of each type.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use mobula_actors::id::NodeId;

use super::model::{Cell, Page, PageTable, Style, Tone};
use super::names::Names;
use super::{PAGE_ROWS, Params};
use crate::report::{ActorRow, EVERY_ACTOR, KindRow, Order, Query, ROWS_MAX};
use crate::source::Survey;
use crate::text;

const COLUMNS: [&str; 7] = ["Actor", "Type", "Node", "Busy", "Messages/s", "Mailbox", "Restarts"];
/// The orders of the last four columns.
const ORDERS: [(Order, &str); 4] = [
    (Order::Busy, "busy"),
    (Order::Messages, "messages"),
    (Order::Mailbox, "mailbox"),
    (Order::Restarts, "restarts"),
];

pub(super) async fn page(survey: &Survey<'_>, params: &Params) -> Page {
    let (order, limit) = (params.order, params.limit().min(ROWS_MAX));
    let found = survey.rows(Query::Actors { order, search: params.search.clone(), limit }).await;
    let actors = top(found, order, limit);
    let names = Names::of(survey, &actors, &[]).await;
    let mut table = table("Most active", survey, &names, &actors).page(params.page, PAGE_ROWS);
    for (column, (by, name)) in table.columns.iter_mut().skip(3).zip(ORDERS) {
        *column = column.clone().link("", "order", name);
        column.style = (by == order).then_some(Style::Sorted);
    }
    let (kinds, other_view) = if params.search == EVERY_ACTOR {
        (kinds(survey.rows(Query::AllKinds).await), Cell::new("Only yours").link("", "search", ""))
    } else {
        (
            kinds(survey.rows(Query::Kinds).await),
            Cell::new("With Mobula's own").link("", "search", EVERY_ACTOR),
        )
    };
    let table = table.link(other_view);
    Page::new("Actors", [table.or("No actor matches."), kinds.or("No actor has started yet.")])
}

pub(super) fn top(
    mut actors: Vec<(NodeId, ActorRow)>,
    order: Order,
    limit: usize,
) -> Vec<(NodeId, ActorRow)> {
    actors.sort_by_cached_key(|(_, actor)| order.key(actor));
    actors.truncate(limit);
    actors
}

pub(super) fn table(
    title: &str,
    survey: &Survey<'_>,
    names: &Names,
    actors: &[(NodeId, ActorRow)],
) -> PageTable {
    let row = |(node, actor): &(NodeId, ActorRow)| {
        [
            names.cell(&actor.id.to_string(), actor.name.as_deref()),
            Cell::new(text::type_name(&actor.kind)),
            Cell::node(survey.name(*node)),
            busy(actor),
            actor.load.map_or_else(unmeasured, |load| Cell::count(load.messages_per_s)),
            mailbox(actor),
            Cell::count(actor.restarts),
        ]
    };
    PageTable::new(title, COLUMNS, actors.iter().map(row))
}

pub(super) fn busy(actor: &ActorRow) -> Cell {
    let Some(load) = actor.load else { return unmeasured() };
    Cell::number(format!("{:.1}%", load.busy_ppm as f64 / 1e4)).bar(load.busy_ppm, 1_000_000)
}

pub(super) fn mailbox(actor: &ActorRow) -> Cell {
    if let Some(capacity) = actor.mailbox_capacity.filter(|_| actor.is_congested()) {
        let [messages, capacity] = [actor.mailbox.min(capacity), capacity].map(text::count);
        return Cell::number(format!("{messages} of {capacity}")).tone(Tone::Bad);
    }
    Cell::count(actor.mailbox)
}

fn unmeasured() -> Cell {
    Cell::number("…").tone(Tone::Muted)
}

fn kinds(rows: Vec<(NodeId, KindRow)>) -> PageTable {
    let mut totals: BTreeMap<String, [u64; 3]> = BTreeMap::new();
    for (_, KindRow { kind, actors, handled, failures }) in rows {
        let sums = totals.entry(kind).or_default();
        for (sum, value) in sums.iter_mut().zip([actors, handled, failures]) {
            *sum = sum.saturating_add(value);
        }
    }
    let mut totals = Vec::from_iter(totals);
    totals.sort_by_key(|(_, [actors, ..])| Reverse(*actors));
    let rows = totals.into_iter().take(ROWS_MAX).map(|(kind, sums)| {
        let [actors, handled, failures] = sums.map(Cell::count);
        let outer_type = kind.split('<').next().unwrap_or_default();
        [Cell::new(&kind).link("actors", "search", outer_type), actors, handled, failures]
    });
    PageTable::new("By type", ["Type", "Actors", "Messages handled", "Failures"], rows)
}
