//! The right that each request of Mobula's own protocols needs, and the worst that it can do.
//!
//! A request to an actor also needs `message`, as does every message of a user's protocol. `SECURITY.md` has
//! this table by verb, and a test compares the two.
//!
//! Invariants:
//! - **RQ-1** A request of another node enters a mailbox only if its row permits that. A request without a
//!   row is refused.
//! - **RQ-2** No request that destroys state or runs code is open to every member or to a plain client,
//!   unless it takes a secret.

use mobula_net::Verb;

use self::Effect::{DestroysState, Ordinary, RunsCode};
use self::Guard::{Anybody, Code, Either, Handler, Right, Secret};
use Verb::{Checkpoint, End, Find, Locate, Members, Message, Name, Objects, Start, Watch};

/// Requests with the same guard and effect. Each is named by its variant, or by the path to it, as in
/// `Ask.Rewind`. A `*` stands for the whole protocol.
pub type Row = (&'static [&'static str], Guard, Effect);

/// What a member needs to send a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Guard {
    /// Nothing. The request concerns the sender itself, or follows from a request that was permitted
    /// earlier.
    Anybody,
    /// A secret that the request carries, and that only the owner of the work hands out.
    Secret,
    /// This right.
    Right(Verb),
    /// One of these two rights.
    Either(Verb, Verb),
    /// This right, which the handler checks, since the answer depends on more than the sender.
    Handler(Verb),
    /// The right `code`, which the receiver needs as well (CR-1).
    Code,
}

/// The worst that a request can do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// It reads, or changes something in the way that its receiver offers to all callers.
    Ordinary,
    /// It can end work, or erase or overwrite state.
    DestroysState,
    /// It or its answer carries code, or drives a process that runs it.
    RunsCode,
}

const CODE: &[Row] = &[(&["*"], Code, RunsCode)];

const ENTITY: &[Row] = &[
    (&["Message", "Request", "Events"], Right(Message), Ordinary),
    // The entity skips all later items of the feed up to the offset that the sender names.
    (&["Feed"], Either(Start, End), DestroysState),
    (&["Erase"], Right(End), DestroysState),
];

/// The protocols by name, with their requests. A protocol without any takes nothing from other nodes.
#[rustfmt::skip]
pub const REQUESTS: &[(&str, &[Row])] = &[
    // The node itself.
    ("mobula.bundle/1", &[]),
    ("mobula.groups/1", &[
        (&["Changed"], Right(Name), Ordinary),
        (&["Since"], Right(Find), Ordinary),
        (&["Spread"], Right(Message), Ordinary),
        (&["Uses", "Subscribe"], Either(Name, Find), Ordinary),
    ]),
    ("mobula.hosting/1", &[
        (&["Reserve", "Probe"], Handler(Start), Ordinary),
        // A claim pre-empts actors of a lower priority.
        (&["Claim"], Handler(Start), DestroysState),
        // The kinds that run code need `code` as well (CR-2).
        (&["Start"], Handler(Start), RunsCode),
        // A home needs no right to end what it has started.
        (&["End", "Drain"], Handler(End), DestroysState),
        (&["Release", "Renew", "Retire", "Forward"], Anybody, Ordinary),
        (&["Waited", "WaitedWithAliases"], Right(Message), Ordinary),
        (&["Groups"], Right(Name), Ordinary),
        (&["State"], Right(Checkpoint), Ordinary),
    ]),
    ("mobula.keys/1", &[
        (&["Settle", "Leaving", "List", "Full"], Anybody, Ordinary),
        (&["Room"], Right(Message), Ordinary),
        (&["Keys", "State", "Reminders"], Right(Checkpoint), Ordinary),
        (&["Kill"], Right(End), DestroysState),
    ]),
    ("mobula.loans/1", &[
        (&["Read", "Add"], Secret, Ordinary),
        (&["Write"], Secret, DestroysState),
    ]),
    ("mobula.members/1", &[
        (&["List"], Right(Members), Ordinary),
        (&["Ping", "Section", "KeepAlive", "JoinState", "Fates"], Anybody, Ordinary),
        // A minority that goes on starts from empty state.
        (&["Retire"], Right(End), DestroysState),
    ]),
    ("mobula.monitors/1", &[
        (&["Watch"], Handler(Watch), Ordinary),
        (&["Unwatch", "Fired", "Absent"], Anybody, Ordinary),
    ]),
    ("mobula.names/1", &[
        (&["Claim", "Update"], Right(Name), Ordinary),
        (&["Find"], Right(Find), Ordinary),
        (&["Lost"], Anybody, Ordinary),
    ]),
    ("mobula.objects/1", &[
        (&["Hold", "Copy", "Pull", "Stop", "Connect"], Right(Objects), Ordinary),
        (&["Beside", "Source", "Pulled"], Right(Objects), Ordinary),
    ]),
    ("mobula.reservation/1", &[
        (&["Status"], Right(Message), Ordinary),
        (&["Release"], Either(Start, End), DestroysState),
    ]),
    // A list is accepted by its signature.
    ("mobula.revocations/1", &[(&["Version", "List"], Anybody, Ordinary)]),
    ("mobula.routing/1", &[
        (&["Locate"], Right(Locate), Ordinary),
        (&["Checkpoint"], Right(Checkpoint), DestroysState),
        (&["Succeeded", "Roots"], Right(Start), Ordinary),
        // The frame within needs its own rights as well.
        (&["Oversized"], Right(Objects), Ordinary),
        (&["Moved", "Ended", "Flush"], Anybody, Ordinary),
    ]),
    ("mobula.status/1", &[
        (&["Nodes", "Actors", "Trees", "Objects", "Pending", "Majority"], Right(Members), Ordinary),
        (&["Service", "Query", "Outline", "Judge"], Right(Members), Ordinary),
    ]),
    ("mobula.store/1", &[(&["Put", "Get"], Right(Objects), Ordinary)]),
    ("mobula.topics/1", &[
        (&["Joined"], Right(Name), Ordinary),
        (&["Deliver"], Right(Message), Ordinary),
        (&["HandOver"], Right(Name), DestroysState),
    ]),
    ("mobula.trees/1", &[
        (&["Find", "Claim", "Orphans", "Declared", "Declaration"], Right(Start), Ordinary),
        (&["Withdraw", "Pass", "Founded", "Root.Retry"], Right(Start), Ordinary),
        (&["Adopt", "Council", "Root.Retain"], Right(Start), DestroysState),
        (&["Root.Status", "Root.SpecDiffers", "Retained"], Right(Members), Ordinary),
        (&["Root.Child"], Right(Find), Ordinary),
        (&["Root.Remove", "Root.Stop", "Root.DeleteRetained"], Right(End), DestroysState),
    ]),

    // Keyed actors, entities and workflows. The first two names stand for the protocols of all kinds.
    ("mobula.keyed/1", &[
        (&["Read", "Leavers", "Pass", "Traces"], Right(Checkpoint), Ordinary),
        (&["Claim", "Store", "Discard", "HandOver"], Right(Checkpoint), DestroysState),
        (&["Confirm", "Delete", "Keep"], Right(Checkpoint), DestroysState),
    ]),
    ("mobula.entity/1", ENTITY),
    ("mobula.entity.foreign/1", ENTITY),
    ("mobula.durable/1", &[
        (&["Wake", "Ask"], Right(Message), Ordinary),
        (&["Child"], Right(Find), Ordinary),
    ]),
    // LangGraph keeps its checkpoints there, and can import and call what they name.
    ("mobula.map/1", CODE),
    ("mobula.queue/1", &[]),
    ("mobula.schedule/1", &[(&["*"], Either(Start, End), DestroysState)]),
    ("mobula.sink/1", &[]),
    ("mobula.workflow/1", &[
        (&["Start", "Command.Start", "Command.Signal"], Right(Message), Ordinary),
        (&["Watch", "Status", "Input", "Output", "Read"], Right(Message), Ordinary),
        (&["Command.Cancel"], Right(End), DestroysState),
    ]),
    ("mobula.workflow.worker/1", CODE),

    // Tasks, and actors in Python.
    ("mobula.code.actors/1", CODE),
    ("mobula.code.files/1", CODE),
    ("mobula.code.founder/1", CODE),
    ("mobula.code.key/1", CODE),
    ("mobula.code.reserver/1", CODE),
    ("mobula.python/1", &[]),
    ("mobula.tasks/1", &[
        (&["Resolve"], Secret, Ordinary),
        (&["Cancel", "CancelWith", "CancelAttempt", "CancelAttemptWith"], Secret, DestroysState),
        (&["AwaitsReport"], Anybody, Ordinary),
        // Their answers lead to Python actors, and are given only to a member that may start `code`.
        (&["Lookup", "Find", "Actor", "Actors"], Handler(Start), RunsCode),
    ]),
    ("mobula.tasks.job/1", CODE),
    // The lease of a kind that runs code needs `code` as well.
    ("mobula.tasks.lease/1", &[
        (&["Locate"], Right(Message), Ordinary),
        (&["Join"], Secret, Ordinary),
        (&["Run"], Secret, RunsCode),
        (&["Cancel", "CancelWith", "End"], Secret, DestroysState),
    ]),
    ("mobula.tasks.name/2", &[(&["*"], Right(Message), Ordinary)]),

    // Services.
    ("mobula.code.services/1", CODE),
    ("mobula.serve/1", &[(&["*"], Right(Start), Ordinary)]),
    // The replica of an internal service unpickles only what is signed with its token.
    ("mobula.serve.class/2", &[
        (&["Describe", "Call", "Batch", "Stream", "Chat"], Right(Message), Ordinary),
        (&["Embed", "Health"], Right(Message), Ordinary),
    ]),
    // The routes of a model server outside of `/v1` need `start` as well.
    ("mobula.serve.proxy/1", &[(&["Forward", "Write", "AwaitHealth"], Right(Message), Ordinary)]),
    ("mobula.serve.reports/2", &[
        (&["Report", "Leave"], Right(Message), Ordinary),
        // Both sides must be allowed to start the kind of the replicas, since the answer has their spec.
        (&["StandBy"], Handler(Start), RunsCode),
    ]),

    // Streams and pipelines.
    ("mobula.streams/1", &[
        (&["Status", "Ask.Read"], Right(Message), Ordinary),
        (&["Released"], Right(Start), Ordinary),
        (&["StartSite"], Right(Start), DestroysState),
        (&["Ask.Repair", "Ask.Rewind", "Ask.Reset"], Right(End), DestroysState),
    ]),
    ("mobula.streams.site/2", &[(&["Connect", "Frame", "End"], Right(Start), DestroysState)]),
    ("mobula.streams.worker/1", CODE),
    ("mobula.data.claims/1", &[(&["Has"], Right(Message), Ordinary)]),
    ("mobula.data.embedder/1", &[(&["Embed"], Right(Message), Ordinary)]),
    ("mobula.data.python/1", CODE),
    // SQL can read and write files.
    ("mobula.data.query/1", CODE),
    ("mobula.pipelines/1", &[]),

    // Operating.
    ("mobula.autoscaler/1", &[]),
    ("mobula.code.declarations/1", CODE),
    ("mobula.code.jobs/1", CODE),
    ("mobula.dashboard/1", &[]),
    ("mobula.declared/1", &[]),
    ("mobula.job-step/1", &[]),
    ("mobula.jobs/1", &[
        (&["Read"], Right(Members), Ordinary),
        (&["Cancel"], Right(End), DestroysState),
    ]),
    ("mobula.lifecycle/1", &[]),
    ("mobula.otlp/1", &[]),
    ("mobula.profiler/1", &[]),
    ("mobula.recorder/1", &[
        (&["Query"], Right(Members), Ordinary),
        (&["Keep"], Anybody, Ordinary),
    ]),
    ("mobula.scaling/1", &[
        (&["Load"], Right(Members), Ordinary),
        (&["Drain"], Right(End), DestroysState),
    ]),
];

/// Returns the rows of a protocol whose name begins with `mobula.`. A protocol that is not listed needs
/// `code`.
pub(crate) fn rows_of(protocol: &str) -> &'static [Row] {
    REQUESTS.iter().find(|(name, _)| *name == protocol).map_or(CODE, |(_, rows)| rows)
}
