//! The page of one actor, which begins with why it is not running, or slow.

use std::collections::BTreeSet;

use mobula_actors::id::NodeId;
use mobula_decisions::placement::PendingDemand;
use mobula_node::TreeLine;

use super::model::{Cell, Page, Section, Tone};
use super::names::Names;
use super::{PAGE_ROWS, Params, actors, entry, logs, obstacles, overview, trees};
use crate::report::{
    ActorRow, Child, ChildFilter, LogEntry, LogFilter, Order, Query, Registered, TREE_ENDED,
};
use crate::source::Survey;
use crate::text::{self, plural};

/// The number of waiting messages from which an actor counts as slow.
const BACKLOG_MIN: u64 = 8;
/// The share of a thread from which an actor counts as limited by the CPU.
const BUSY_PPM_MIN: u64 = 700_000;

const NOT_FOUND: &str =
    "Nothing has this id, name or type. It may have ended normally, or have a longer name.";

/// What the cluster knows under an id, a name, a path in a tree, a type or a kind.
pub(crate) struct Evidence {
    registered: Option<Registered>,
    children: Vec<Child>,
    actors: Vec<(NodeId, ActorRow)>,
    pending: Vec<(NodeId, PendingDemand)>,
    last_failure: Option<LogEntry>,
}

/// A judgement that follows the name of the actor, and the sentences that explain it.
type Finding = (Tone, &'static str, Vec<String>);

pub(super) async fn page(survey: &Survey<'_>, params: &Params) -> Page {
    let wanted = params.actor.trim();
    let evidence = Evidence::gather(survey, wanted).await;
    let ids = evidence.ids();
    // The actors behind a service or a workflow have similar names, but say less about it.
    if evidence.children.is_empty()
        && let Some(page) = entry::page(survey, params, wanted).await
    {
        return page;
    }
    if ids.is_empty() && evidence.children.is_empty() && overview::is_node(survey, wanted).await {
        return overview::node(survey, &Params { node: wanted.into(), ..Params::default() }).await;
    }
    if ids.len() > 1 {
        return Page::new(&params.actor, [evidence.choices(survey).await]);
    }
    let name = evidence.name().map_or(params.actor.as_str(), |name| text::path(name));
    let (tone, judgement, reasons) = evidence.finding();
    let details = reasons.into_iter().map(Cell::new).collect();
    let headline = format!("{name} {judgement}");
    let mut sections = vec![Section::Verdict { tone, headline, details }];
    sections.extend(ids.first().map(|id| evidence.facts(survey, id)));
    sections.extend(evidence.pending.first().map(|(_, group)| obstacles::section(survey, group)));
    if !ids.is_empty() {
        sections.push(logs::section(survey, params, ids).await);
    }
    Page::new(name, sections)
}

impl Evidence {
    pub(crate) async fn gather(survey: &Survey<'_>, name: &str) -> Self {
        let registered = survey.rows::<Registered>(Query::Names(vec![name.into()])).await;
        let registered = registered.into_iter().map(|(_, one)| one).max_by_key(|one| one.unix_us);
        let id = registered.as_ref().map(|one| one.actor.to_string());
        let name = id.as_deref().unwrap_or(name);
        let mut children = survey.children(ChildFilter::Named(vec![name.into()])).await;
        children.truncate(PAGE_ROWS);
        let child = children.first().map(|child| &child.line);
        let search =
            child.and_then(|line| line.actor).map_or_else(|| name.into(), |id| id.to_string());
        let actors = find_actors(survey, &search).await;
        let mut pending = Vec::new();
        if actors.iter().all(|(_, actor)| actor.state != "running") {
            pending = survey.rows::<PendingDemand>(Query::Pending).await;
            pending.retain(|(_, group)| group.kind == child.map_or(name, |line| &line.kind));
        }
        let search = actors.first().map_or(search, |(_, actor)| actor.id.to_string());
        Self {
            last_failure: last_failure(survey, search).await,
            registered,
            children,
            actors,
            pending,
        }
    }

    /// Returns the ids of the actors that were found.
    pub(crate) fn ids(&self) -> Vec<String> {
        let children = self.children.iter().filter_map(|child| child.line.actor);
        let living = children.chain(self.actors.iter().map(|(_, actor)| actor.id));
        let failed = self.last_failure.iter().filter_map(|entry| entry.line.actor.clone());
        let ids: BTreeSet<_> = living.map(|id| id.to_string()).chain(failed).collect();
        ids.into_iter().collect()
    }

    fn name(&self) -> Option<&String> {
        let path = self.children.first().map(|child| &child.path);
        let local = self.actors.first().and_then(|(_, actor)| actor.name.as_ref());
        path.or_else(|| Some(&self.registered.as_ref()?.name)).or(local)
    }

    async fn choices(&self, survey: &Survey<'_>) -> Section {
        let title = "Several actors match";
        if self.children.len() > 1 {
            return Section::Table(trees::table(title, survey, &self.children));
        }
        let names = Names::of(survey, &self.actors, &[]).await;
        Section::Table(actors::table(title, survey, &names, &self.actors))
    }

    fn finding(&self) -> Finding {
        let child = self.children.first().map(|child| &child.line);
        let actor = self.actors.first().map(|(_, actor)| actor);
        let (tone, judgement, mut reasons) = match (actor, child, self.pending.first()) {
            (Some(actor), ..) if actor.state == "running" => running(actor),
            (Some(actor), ..) if actor.state == "starting" => {
                (Tone::Warning, "is starting", vec!["Its start function has not returned.".into()])
            }
            (_, _, Some((_, group))) if child.is_none_or(may_lack_room) => return unplaced(group),
            (_, Some(child), _) => supervised(child),
            (Some(_), ..) => not_running("Its supervisor has not restarted it yet."),
            _ if self.last_failure.is_some() => not_running("It failed and was not restarted."),
            _ => (Tone::Muted, "was not found", vec![NOT_FOUND.into()]),
        };
        let failure = self.last_failure.as_ref().map(|entry| &entry.line.text);
        let exit = child.and_then(|child| child.last_exit.as_ref()).or(failure);
        reasons.extend(exit.map(|exit| format!("Last exit: {exit}")));
        (tone, judgement, reasons)
    }

    fn facts(&self, survey: &Survey<'_>, id: &str) -> Section {
        let mut facts = vec![("Id", Cell::new(id))];
        if let Some((node, actor)) = self.actors.first() {
            // Only its supervisor can tell a restart from a move.
            let restarts =
                self.children.first().map_or(actor.restarts, |child| child.line.restarts);
            facts.extend([
                ("Type", Cell::new(text::type_name(&actor.kind))),
                ("Node", Cell::node(survey.name(*node))),
                ("Busy", actors::busy(actor)),
                ("Mailbox", actors::mailbox(actor)),
                ("Messages handled", Cell::count(actor.handled)),
                ("Restarts", Cell::count(restarts)),
                ("CPU profile", Cell::new("Flame graph").link("profile", "actor", id)),
            ]);
        } else if let Some(Child { line, .. }) = self.children.first() {
            facts.extend([
                ("Kind", Cell::new(text::kind(&line.kind))),
                ("State", trees::state(&line.state)),
                ("Restarts", Cell::count(line.restarts)),
            ]);
        }
        Section::Facts { facts }
    }
}

/// Finds actors by id, type or a part of their name, unless some have exactly this name.
async fn find_actors(survey: &Survey<'_>, search: &str) -> Vec<(NodeId, ActorRow)> {
    let query = Query::Actors { order: Order::Busy, search: search.into(), limit: PAGE_ROWS };
    let mut found = survey.rows::<ActorRow>(query).await;
    let is_exact = |(_, actor): &(NodeId, ActorRow)| actor.name.as_deref() == Some(search);
    if found.iter().any(is_exact) {
        found.retain(is_exact);
    }
    let mut found = actors::top(found, Order::Busy, PAGE_ROWS);
    // An actor that has just moved is still listed on its previous node.
    found.sort_by_key(|(_, actor)| actor.state != "running");
    found
}

/// Finds the last failure by the id of the actor, by the name that it had, or by its type.
async fn last_failure(survey: &Survey<'_>, search: String) -> Option<LogEntry> {
    let filter = LogFilter { failures_only: true, limit: 1, ..LogFilter::default() };
    if text::parse_actor_id(&search).is_some() {
        return survey.log(LogFilter { actors: vec![search], ..filter }).await.into_iter().next();
    }
    let quoted = format!("{search:?} ");
    let entries = survey.log(LogFilter { text: search.clone(), limit: PAGE_ROWS, ..filter }).await;
    entries.into_iter().find(|LogEntry { line, .. }| {
        line.text.starts_with(&quoted) || line.failed_kind.as_ref() == Some(&search)
    })
}

fn running(actor: &ActorRow) -> Finding {
    let is_behind = actor.mailbox >= BACKLOG_MIN.min(actor.mailbox_capacity.unwrap_or(u64::MAX));
    let backlog = format!("Its mailbox holds {}.", plural(actor.mailbox, "message"));
    let (judgement, reason) = match actor.load {
        Some(load) if load.busy_ppm >= BUSY_PPM_MIN => (
            "is limited by its thread",
            "Its handler computes or blocks almost all the time. Spread the work over more actors.",
        ),
        Some(load) if load.messages_per_s == 0 && actor.mailbox > 0 => (
            "is stuck in a handler",
            "It took no message in the last second. Look for a call or a lock that it waits for.",
        ),
        Some(_) if is_behind => (
            "is falling behind",
            "It spends most of its time waiting: for calls, for I/O or for a free thread.",
        ),
        None if is_behind => ("has a backlog", "Its load is being measured."),
        _ => return (Tone::Good, "is running", Vec::new()),
    };
    (Tone::Warning, judgement, vec![backlog, reason.into()])
}

/// Pending demand is known by kind only, so it must not be blamed for a sibling that has failed.
fn may_lack_room(child: &TreeLine) -> bool {
    let was_refused = child.last_exit.as_ref().is_some_and(|exit| exit.starts_with("no capacity"));
    child.state == "starting" || (child.state != "running" && was_refused)
}

fn unplaced(group: &PendingDemand) -> Finding {
    let reasons = vec![
        format!("No node has room for it. It needs {}.", text::demand(&group.demand)),
        "Add a node that fits, free some capacity, or lower the demand.".into(),
    ];
    (Tone::Bad, "is not running", reasons)
}

fn supervised(child: &TreeLine) -> Finding {
    match (child.state.as_str(), &child.waits) {
        (_, Some(reason)) => not_running(&format!("Its start is waiting: {reason}.")),
        ("running", _) => {
            let reason = "Its supervisor lists it as running, but its node has not reported it.";
            (Tone::Warning, "cannot be inspected", vec![reason.into()])
        }
        ("restarting", _) => not_running("Its supervisor will restart it after a back-off."),
        (TreeLine::GIVEN_UP, _) => not_running(
            "It has given up, and tries again after a pause. `mobula retry` ends the pause.",
        ),
        (TREE_ENDED, _) => not_running(
            "Its supervision tree has ended: it was stopped, or gave up after too many restarts.",
        ),
        ("stopped", _) => not_running("It has ended, and its supervisor will not restart it."),
        (state, _) => not_running(&format!("Its supervisor is {state} it.")),
    }
}

fn not_running(reason: &str) -> Finding {
    (Tone::Bad, "is not running", vec![reason.into()])
}
