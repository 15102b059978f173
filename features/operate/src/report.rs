//! The queries that a node answers about itself, and their answers. None affects its actors.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use mobula_actors::id::{ActorId, NodeId};
use mobula_decisions::placement::PendingDemand;
use mobula_node::{StatusTable, StatusValue, TreeLine};
use serde::{Deserialize, Serialize};

/// The most rows of one list in an answer, which keeps it below the size limit of a message.
pub(crate) const ROWS_MAX: usize = 200;
/// How long figures are kept, and for how long a failure counts as recent.
pub(crate) const HISTORY: Duration = Duration::from_secs(600);
pub(crate) const PROFILE_DURATION: Duration = Duration::from_secs(5);
/// The search that finds all actors, also Mobula's own.
pub(crate) const EVERY_ACTOR: &str = "*";
/// The state of a child whose tree no longer exists.
pub(crate) const TREE_ENDED: &str = "ended";
/// The title of the table in which a node says which of its declared actors run on it.
pub(crate) const DECLARED_ACTORS: &str = "Declared actors";

/// Each variant names the type of its answer.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Query {
    /// `Summary`, with one sample for every `step_s` seconds and lists of at most `limit` rows.
    Summary { step_s: u64, limit: usize },
    /// `Vec<ActorRow>`: the user's most active actors, or all that match a search.
    Actors { order: Order, search: String, limit: usize },
    /// `Vec<KindRow>`, for the user's types.
    Kinds,
    /// `Vec<Child>`.
    Children(ChildFilter),
    /// `Vec<Registered>`: the registrations with one of these names or ids.
    Names(Vec<String>),
    /// `Vec<LogEntry>`.
    Log(LogFilter),
    /// `Vec<PendingDemand>`.
    Pending,
    /// `StoreStatus`.
    Objects { limit: usize },
    /// `Vec<StatusTable>`.
    Tables { topic: Option<Topic>, search: String, limit: usize },
    /// `Option<Recording>`, from the node that runs the actor. It records a profile unless it has
    /// one that is newer than `after_us`.
    Profile { actor: String, after_us: u64 },
    /// `Vec<Problem>`.
    Problems,
    /// `Vec<StatusTable>`: the rows with this name, including their details.
    Entry(String),
    /// `Vec<StatusTable>`: the further tables that extensions have for this name.
    Details(String),
    /// `Vec<TimelineBar>`.
    Timeline(NameFilter),
    /// `Vec<KindRow>`, also for Mobula's own types.
    AllKinds,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum NameFilter {
    Containing(String),
    Exactly(String),
}

/// A row of the table of an extension that has a warning.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Problem {
    pub(crate) table: String,
    pub(crate) name: Option<String>,
    pub(crate) warning: String,
    /// When it happened; `None` for a condition that lasts.
    pub(crate) time: Option<SystemTime>,
}

/// Returns the actors that a node with these labels declares, each with the label that it demands; see
/// `command/declared/actor.rs`.
pub(crate) fn declared_actors(labels: &[String]) -> impl Iterator<Item = (&str, &str)> {
    labels.iter().filter_map(|label| Some((label.strip_prefix("runs=")?, label.as_str())))
}

/// Whether a table has text of many lines, which only the page behind a row shows.
pub(crate) fn has_details(table: &StatusTable) -> bool {
    table.rows.iter().flatten().any(|value| matches!(value, StatusValue::Detail(_)))
}

/// Returns the first time in a row of an extension's table.
pub(crate) fn row_time(row: &[StatusValue]) -> Option<SystemTime> {
    row.iter().find_map(|value| match value {
        StatusValue::Time(time) => Some(*time),
        _ => None,
    })
}

/// Returns the name of a row of an extension's table, which is its first text.
pub(crate) fn row_name(row: &[StatusValue]) -> Option<&str> {
    row.iter().find_map(|value| match value {
        StatusValue::Text(text) if !text.is_empty() => Some(text.as_str()),
        _ => None,
    })
}

/// The page on which the table of an extension appears.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Topic {
    Tasks,
    Services,
    Workflows,
}

impl Topic {
    pub(crate) fn of(title: &str) -> Self {
        let topic = |word: &str| match word {
            "task" | "tasks" | "jobs" | "pipelines" | "workers" => Some(Self::Tasks),
            "workflow" | "workflows" | "journal" => Some(Self::Workflows),
            _ => None,
        };
        title.to_lowercase().split(' ').find_map(topic).unwrap_or(Self::Services)
    }

    pub(crate) fn page(self) -> &'static str {
        match self {
            Self::Tasks => "tasks",
            Self::Services => "services",
            Self::Workflows => "workflows",
        }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Recording {
    NotAllowed,
    InProgress,
    Finished { unix_us: u64, frames: Result<Vec<Frame>, String> },
}

/// A function in a call tree, which lists each caller before its callees.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Frame {
    pub(crate) name: String,
    pub(crate) depth: u8,
    /// The number of samples to its left in a flame graph.
    pub(crate) offset: u32,
    pub(crate) samples: u32,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Summary {
    pub(crate) now: Sample,
    pub(crate) history: Vec<Sample>,
    pub(crate) recent_failures: u64,
    pub(crate) hot: Vec<ActorRow>,
    pub(crate) congested: Vec<ActorRow>,
    pub(crate) failures: Vec<LogEntry>,
    pub(crate) not_running: Vec<Child>,
    pub(crate) pending: Vec<PendingDemand>,
    pub(crate) departures: Vec<Departure>,
}

/// The figures of a node at one time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Sample {
    pub(crate) unix_s: u64,
    pub(crate) actors: u64,
    pub(crate) messages_per_s: u64,
    pub(crate) cpu_milli: u64,
    pub(crate) memory_bytes: u64,
    /// Failures since the node started.
    pub(crate) failures: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ActorRow {
    pub(crate) id: ActorId,
    pub(crate) name: Option<String>,
    pub(crate) kind: String,
    pub(crate) state: String,
    pub(crate) mailbox: u64,
    pub(crate) mailbox_capacity: Option<u64>,
    pub(crate) handled: u64,
    pub(crate) restarts: u64,
    /// `None` until the node has been watched for a second.
    pub(crate) load: Option<Load>,
}

impl ActorRow {
    /// Whether the mailbox is at least nine tenths full.
    pub(crate) fn is_congested(&self) -> bool {
        self.mailbox_capacity.is_some_and(|capacity| self.mailbox >= capacity - capacity / 10)
    }
}

/// What an actor did in the last second.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Load {
    /// Millionths of a thread.
    pub(crate) busy_ppm: u64,
    pub(crate) messages_per_s: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "cli", derive(clap::ValueEnum))]
#[serde(rename_all = "lowercase")]
pub(crate) enum Order {
    #[default]
    Busy,
    Messages,
    Mailbox,
    Restarts,
}

impl Order {
    /// Returns the sort key of an actor; the smallest comes first.
    pub(crate) fn key(self, actor: &ActorRow) -> impl Ord + use<> {
        let load = actor.load.unwrap_or_default();
        let value = match self {
            Self::Busy => load.busy_ppm,
            Self::Messages => load.messages_per_s,
            Self::Mailbox => actor.mailbox,
            Self::Restarts => actor.restarts,
        };
        (std::cmp::Reverse((value, actor.mailbox)), is_built_in(&actor.kind), actor.id)
    }
}

/// Whether actors of this type do the work of Mobula, and not that of its user.
pub(crate) fn is_built_in(kind: &str) -> bool {
    let stands_for_user = ["mobula_actors::guest::", "mobula_data::models::"];
    let crates = [
        "actors",
        "data",
        "durable",
        "keyed",
        "node",
        "operate",
        "resources",
        "serve",
        "streams",
        "supervision",
        "tasks",
    ];
    let name = kind.strip_prefix("mobula_").and_then(|path| path.split("::").next());
    name.is_some_and(|name| crates.contains(&name))
        && !stands_for_user.iter().any(|path| kind.starts_with(path))
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct KindRow {
    pub(crate) kind: String,
    pub(crate) actors: u64,
    pub(crate) handled: u64,
    pub(crate) failures: u64,
}

/// A cluster-wide name that an actor has, or had.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Registered {
    pub(crate) name: String,
    pub(crate) actor: ActorId,
    pub(crate) unix_us: u64,
}

/// A line of a supervision tree with its path, such as `shop/carts/7`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Child {
    pub(crate) path: String,
    pub(crate) line: TreeLine,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum ChildFilter {
    All,
    NotRunning,
    /// By id, by path, or by the end of the path.
    Named(Vec<String>),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "cli", derive(clap::ValueEnum))]
#[serde(rename_all = "lowercase")]
pub(crate) enum Level {
    #[default]
    Debug,
    Info,
    Warning,
    Error,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct LogLine {
    /// Counts the lines of one node, from 1.
    pub(crate) number: u64,
    pub(crate) unix_us: u64,
    pub(crate) level: Level,
    pub(crate) actor: Option<String>,
    /// The type of the actor, if the line reports its failure.
    pub(crate) failed_kind: Option<String>,
    pub(crate) text: String,
}

/// A line with the node that wrote it, which may no longer exist.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct LogEntry {
    pub(crate) node: NodeId,
    pub(crate) node_name: String,
    pub(crate) line: LogLine,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct LogFilter {
    /// The ids of actors; empty for all lines.
    pub(crate) actors: Vec<String>,
    /// The name of a node; empty for all.
    pub(crate) node: String,
    pub(crate) text: String,
    pub(crate) level: Level,
    pub(crate) failures_only: bool,
    pub(crate) before_us: Option<u64>,
    /// If set, selects the oldest lines after these numbers instead of the newest lines.
    pub(crate) after: Option<BTreeMap<NodeId, u64>>,
    pub(crate) limit: usize,
}

/// A node that has stopped or died.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Departure {
    pub(crate) node: NodeId,
    pub(crate) name: String,
    pub(crate) unix_us: u64,
    pub(crate) graceful: bool,
    pub(crate) last_line: LogLine,
}

pub(crate) fn unix_us(time: SystemTime) -> u64 {
    let since = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_micros()).unwrap_or(u64::MAX)
}

pub(crate) fn now_us() -> u64 {
    unix_us(SystemTime::now())
}
