//! Answers queries. Lists are filtered, sorted and cut here, on the node that has the data.

use std::cmp::Reverse;

use mobula_actors::Inspection;
use mobula_decisions::placement::PendingDemand;
use mobula_node::{Node, StoreStatus};
use postcard::to_vec as encode;

use super::Records;
use super::hot::is_internal;
use super::log::{NAME_BYTES_MAX, shorten};
use super::tables;
use crate::report::{
    ActorRow, ChildFilter, EVERY_ACTOR, LogEntry, LogFilter, Order, Query, ROWS_MAX, Recording,
    Summary, is_built_in,
};
use crate::text;

/// The number of actors, besides the active ones, that a search by name or type inspects.
const SEARCHED_MAX: usize = 10_000;

impl Records {
    /// Returns `None` if the query is malformed or the node is not running.
    pub(super) async fn answer(&self, query: &[u8]) -> Option<Vec<u8>> {
        let node = &self.node()?;
        let answer = match postcard::from_bytes(query).ok()? {
            Query::Summary { step_s, limit } => encode(&self.summary(node, step_s, limit).await),
            Query::Actors { order, search, limit } => {
                encode(&self.actors(node, order, &search, limit))
            }
            Query::Kinds => encode(&self.activity.kinds(|kind| !is_built_in(kind))),
            Query::AllKinds => encode(&self.activity.kinds(|_| true)),
            Query::Children(filter) => encode(&self.trees.select(node, &filter).await),
            Query::Names(keys) => encode(&self.activity.names.lock().find(&keys)),
            Query::Log(filter) => encode(&self.entries(node, &filter)),
            Query::Pending => encode(&pending(node)),
            Query::Objects { limit } => encode(&objects(node, limit)),
            Query::Tables { topic, search, limit } => {
                encode(&tables::of_topic(node, topic, &search, limit).await)
            }
            Query::Profile { actor, after_us } => encode(&self.profile(node, &actor, after_us)),
            Query::Problems => encode(&tables::problems(node).await),
            Query::Entry(name) => encode(&tables::entry(node, &name).await),
            Query::Details(name) => encode(&tables::details(node, &name).await),
            Query::Timeline(filter) => encode(&tables::timeline(node, &filter)),
        };
        answer.ok()
    }

    async fn summary(&self, node: &Node, step_s: u64, limit: usize) -> Summary {
        let not_running = self.trees.select(node, &ChildFilter::NotRunning).await;
        let filter = LogFilter { failures_only: true, limit, ..LogFilter::default() };
        let (hot, failures) =
            (self.actors(node, Order::Busy, "", limit), self.entries(node, &filter));
        let (pending, departures) = (pending(node), self.copies.lock().departures());
        let mut congested = self.actors(node, Order::Mailbox, EVERY_ACTOR, limit);
        congested.retain(ActorRow::is_congested);
        let mut samples = self.history.lock();
        let (now, recent_failures) = (samples.latest(), samples.recent_failures());
        let history = samples.averages(step_s);
        Summary {
            now,
            history,
            recent_failures,
            hot,
            congested,
            failures,
            not_running,
            pending,
            departures,
        }
    }

    fn actors(&self, node: &Node, order: Order, search: &str, limit: usize) -> Vec<ActorRow> {
        self.activity.hot.watch();
        if text::parse_actor_id(search).is_some() {
            let found = self.activity.resolve(search).and_then(|actor| node.inspect(actor));
            return found.map(|actor| self.row(actor)).into_iter().collect();
        }
        let (limit, active) = (limit.min(ROWS_MAX), self.activity.hot.candidates());
        let matches = |actor: &Inspection| {
            let is_named = || actor.names.iter().any(|name| name.contains(search));
            let outer_type = actor.kind.split('<').next().unwrap_or_default();
            let kind = outer_type.rsplit(':').next().unwrap_or_default();
            match search {
                _ if is_internal(actor.kind) => false,
                "" => !is_built_in(actor.kind),
                EVERY_ACTOR => true,
                _ => kind.contains(search) || is_named(),
            }
        };
        let others = |built_in: bool| {
            let all = node.actors().take(SEARCHED_MAX).filter(|actor| !active.contains(&actor.id));
            all.filter(move |actor| is_built_in(actor.kind) == built_in).filter(matches)
        };
        let found = active.iter().filter_map(|actor| node.inspect(*actor)).filter(matches);
        let found = found.chain(others(false).chain(others(true)).take(limit));
        let mut rows: Vec<_> = found.map(|actor| self.row(actor)).collect();
        rows.sort_by_cached_key(|row| order.key(row));
        rows.truncate(limit);
        rows
    }

    #[cfg_attr(not(feature = "profiling"), expect(unused_variables))]
    fn profile(&self, node: &Node, actor: &str, after_us: u64) -> Option<Recording> {
        let actor = node.inspect(self.activity.resolve(actor)?)?.id;
        #[cfg(feature = "profiling")]
        if let Some(profiler) = node.extension::<crate::profiler::Profiler>() {
            return Some(profiler.request(actor, after_us, self.activity.hot.profiled.clone()));
        }
        Some(Recording::NotAllowed)
    }

    fn row(&self, actor: Inspection) -> ActorRow {
        let mut name = actor.names.into_iter().next();
        name.iter_mut().for_each(|name| text::truncate(name, NAME_BYTES_MAX));
        ActorRow {
            id: actor.id,
            name,
            kind: actor.kind.into(),
            state: actor.state.to_string(),
            mailbox: actor.mailbox_messages as u64,
            mailbox_capacity: actor.mailbox_capacity.map(|capacity| capacity as u64),
            handled: actor.handled,
            restarts: actor.restarts,
            load: self.activity.hot.load(actor.id),
        }
    }

    fn entries(&self, node: &Node, filter: &LogFilter) -> Vec<LogEntry> {
        let own = if filter.failures_only { &self.log().failures } else { &self.log().lines };
        let mut entries = self.copies.lock().select(filter);
        if let (Some(id), Some(name)) = (node.id(), self.name.get()) {
            entries.extend(own.lock().select(id, name, filter));
        }
        entries.sort_by_key(|entry| entry.line.unix_us);
        if filter.after.is_none() {
            entries.reverse();
        }
        entries.truncate(filter.limit.min(ROWS_MAX));
        shorten(&mut entries);
        entries
    }
}

fn pending(node: &Node) -> Vec<PendingDemand> {
    let mut groups = node.pending();
    groups.sort_by_key(|group| Reverse(group.oldest));
    groups.truncate(ROWS_MAX);
    groups
}

fn objects(node: &Node, limit: usize) -> StoreStatus {
    let mut largest = node.store().objects();
    largest.sort_by_key(|object| (Reverse(object.bytes), object.id));
    largest.truncate(limit.min(ROWS_MAX));
    StoreStatus { usage: node.store().usage(), largest }
}
