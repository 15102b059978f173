//! What the entities, workflows and sinks of one node share.

use std::collections::{BTreeMap, HashSet};
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use mobula_actors::id::NodeId;
use mobula_keyed::sharding::may_host;
use mobula_node::{Member, Node, Standing, extension};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::attempts::Attempts;
use crate::backlog::Backlogs;
use crate::codec::Name;
use crate::committer::Committer;
use crate::context::Context;
use crate::journal::{Journal, ONE_MORE_ATTEMPT};
use crate::limits::SCAN_INTERVAL;
use crate::sink_names::SinkNames;
use crate::status::REFUSED_SIGNAL;
use crate::store::{Row, sql};
use crate::time::{Clock, Millis};

/// Is told the key, name and output of each step whose body has run.
pub(crate) type StepObserver = Box<dyn Fn(String, &str, Option<&[u8]>) + Send + Sync>;

pub(crate) struct Runtime {
    pub(crate) journal: Journal,
    pub(crate) committer: Committer,
    pub(crate) clock: Clock,
    pub(crate) scan_interval: Duration,
    /// How often a run may have been fenced without noticing: the hosts have changed, or an operator has erased an actor.
    pub(crate) doubts: AtomicU64,
    pub(crate) backlogs: Backlogs,
    pub(crate) attempts: Attempts,
    pub(crate) sinks: SinkNames,
    /// The kinds of the projections on this node, by the kind of their entities.
    pub(crate) projections: BTreeMap<&'static str, Vec<String>>,
    /// The name of this node in the journal.
    pub(crate) me: String,
    pub(crate) context: Context,
    pub(crate) step_observer: Option<StepObserver>,
    /// The actors for which messages were stored. Waking them only saves the wait for the next scan.
    wakes: Mutex<HashSet<Name>>,
    has_wakes: Notify,
}

/// The kind of the entities of schedules.
pub(crate) const SCHEDULE_KIND: &str = "mobula.schedule";

/// Returns the kind of the actors of a projection, which is also its name in `mobula_meta`.
pub(crate) fn projection_kind(name: &str) -> String {
    format!("projection:{name}")
}

/// Returns the label of the nodes that host a kind.
pub(crate) fn label(kind: &str) -> String {
    format!("durable:{kind}")
}

/// A host that has only just ended is still listed, and its requests wait for the next host.
pub(crate) fn is_hosted(node: &Node, kind: &str) -> bool {
    let label = label(kind);
    node.members().iter().any(|member| may_host(node, member, &label))
}

impl Runtime {
    pub(crate) fn new(journal: Journal, context: Context, clock: Clock) -> Self {
        let id = context.node().ok().and_then(|node| node.id());
        let me = id.as_ref().map_or_default(NodeId::to_string);
        Self {
            committer: Committer::start(journal.store.clone(), &me),
            journal,
            clock,
            scan_interval: SCAN_INTERVAL,
            doubts: AtomicU64::new(0),
            me,
            context,
            step_observer: None,
            backlogs: Backlogs::default(),
            attempts: Attempts::default(),
            sinks: SinkNames::default(),
            projections: BTreeMap::new(),
            wakes: Mutex::default(),
            has_wakes: Notify::new(),
        }
    }

    pub(crate) fn is_crash_test(&self) -> bool {
        self.step_observer.is_some()
    }

    pub(crate) fn node(&self) -> Option<Node> {
        self.context.node().ok()
    }

    pub(crate) fn members(&self) -> Vec<Member> {
        self.node().map_or_default(|node| node.members())
    }

    /// Returns the standing of a node, given its name in the journal.
    pub(crate) fn standing(&self, node: &str) -> Option<Standing> {
        Some(self.members().iter().find(|member| member.node.to_string() == node)?.standing)
    }

    pub(crate) fn is_living(&self, node: &str) -> bool {
        self.standing(node).is_some_and(|standing| standing != Standing::Gone)
    }

    pub(crate) async fn reaches_majority(&self) -> bool {
        let Some(answer) = self.node().map(|node| extension::reaches_majority(&node)) else {
            return false;
        };
        answer.await
    }

    pub(crate) fn wake(&self, actor: Name) {
        self.wakes.lock().insert(actor);
        self.has_wakes.notify_one();
    }

    pub(crate) async fn next_wakes(&self) -> HashSet<Name> {
        self.has_wakes.notified().await;
        std::mem::take(&mut self.wakes.lock())
    }

    /// Returns the actors of a kind that have work now or soon, except those that cannot be loaded.
    pub(crate) async fn due(&self, kind: &str) -> Vec<String> {
        self.names(sql!(
            "SELECT name FROM mobula_actor WHERE kind = $1 AND wake_at <= $2
             UNION ALL
             SELECT name FROM (SELECT DISTINCT name FROM mobula_message WHERE kind = $1 AND due_at <= $2) AS m
             WHERE (SELECT id FROM mobula_actor a WHERE a.kind = $1 AND a.name = m.name
                    AND status = 'stuck' AND wake_at IS NULL) IS NULL",
            kind, self.clock.horizon(),
        )).await
    }

    /// Returns the kinds that have work, each with the earliest time of that, and the earliest one beyond
    /// `horizon`. A kind can occur twice.
    pub(crate) async fn next_due(&self, horizon: Millis) -> Vec<(String, Millis, Option<Millis>)> {
        // The indexes begin with the kind, so this steps from one kind to the next.
        let query = sql!(
            "WITH RECURSIVE sleepers(kind) AS (
                 SELECT min(kind) FROM mobula_actor WHERE wake_at IS NOT NULL
                 UNION ALL
                 SELECT (SELECT min(a.kind) FROM mobula_actor a WHERE a.kind > k.kind AND wake_at IS NOT NULL)
                 FROM sleepers k WHERE k.kind IS NOT NULL
             ), receivers(kind) AS (
                 SELECT min(kind) FROM mobula_message
                 UNION ALL
                 SELECT (SELECT min(m.kind) FROM mobula_message m WHERE m.kind > k.kind)
                 FROM receivers k WHERE k.kind IS NOT NULL
             )
             SELECT kind,
                 (SELECT min(wake_at) FROM mobula_actor WHERE kind = k.kind AND wake_at IS NOT NULL),
                 (SELECT min(wake_at) FROM mobula_actor WHERE kind = k.kind AND wake_at > $1)
             FROM sleepers k WHERE kind IS NOT NULL
             UNION ALL
             SELECT kind,
                 (SELECT min(due_at) FROM mobula_message WHERE kind = k.kind AND due_at IS NOT NULL),
                 (SELECT min(due_at) FROM mobula_message WHERE kind = k.kind AND due_at > $1)
             FROM receivers k WHERE kind IS NOT NULL",
            horizon,
        );
        let times =
            |row: &Row| Some((row.text(0).ok()?.to_owned(), row.optional(1)?, row.optional(2)));
        self.committer.read(query).await.iter().filter_map(times).collect()
    }

    /// Returns the names of the stuck actors by their kind.
    pub(crate) async fn stuck(&self) -> BTreeMap<String, Vec<String>> {
        // Other code may also take a signal that a waiting workflow has refused.
        let query = sql!(
            "SELECT kind, name FROM mobula_actor WHERE status <> 'idle' AND status = 'stuck' UNION ALL
             SELECT kind, name FROM mobula_actor WHERE status <> 'idle' AND status = 'waiting' AND reason LIKE $1",
            format!("%{REFUSED_SIGNAL}%"),
        );
        let mut stuck = BTreeMap::<_, Vec<_>>::new();
        for row in self.committer.read(query).await {
            if let (Ok(kind), Ok(name)) = (row.text(0), row.text(1)) {
                stuck.entry(kind.to_owned()).or_default().push(name.to_owned());
            }
        }
        stuck
    }

    /// Returns the kinds that have an actor with this name.
    pub(crate) async fn kinds_with(&self, name: &str) -> Vec<String> {
        self.names(sql!(
            "WITH RECURSIVE kinds(kind) AS (
                 SELECT min(kind) FROM mobula_actor
                 UNION ALL
                 SELECT (SELECT min(a.kind) FROM mobula_actor a WHERE a.kind > k.kind)
                 FROM kinds k WHERE k.kind IS NOT NULL
             )
             SELECT kind FROM kinds k
             WHERE (SELECT id FROM mobula_actor WHERE kind = k.kind AND name = $1) IS NOT NULL",
            name,
        ))
        .await
    }

    /// Gives each message for these kinds that was set aside one more attempt.
    pub(crate) async fn offer_set_aside(&self, kinds: impl Iterator<Item = &String>) {
        let offer = "UPDATE mobula_message SET due_at = $2 WHERE kind = $1 AND due_at IS NULL";
        let offers = kinds.map(|kind| sql!(offer, &**kind, ONE_MORE_ATTEMPT));
        self.committer.execute(offers.collect()).await;
    }

    /// Logs an incident and stores it for `mobula flows`.
    pub(crate) async fn report(&self, cause: &str, detail: String) {
        tracing::error!(target: "mobula::durable", cause, "{detail}");
        let incident = sql!(
            "INSERT INTO mobula_incident VALUES ($1, 1, $2, $3) ON CONFLICT (cause)
             DO UPDATE SET times = mobula_incident.times + 1, last_at = $2, detail = $3",
            cause,
            self.clock.now(),
            detail,
        );
        self.committer.execute(vec![incident]).await;
    }

    pub(crate) async fn names(&self, query: crate::store::Statement) -> Vec<String> {
        let rows = self.committer.read(query).await;
        rows.iter().filter_map(|row| row.text(0).ok().map(str::to_owned)).collect()
    }
}
