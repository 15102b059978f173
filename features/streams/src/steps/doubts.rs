//! What a stage or a step has done that may make results differ from what was meant.

use serde::{Deserialize, Serialize};

/// Each is counted, and becomes a warning. `python/mobula/_streams/stage.py` uses the same names.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Doubt {
    LeftOut,
    UnseenRevision,
    EndlessTimers,
    MixedResults,
    UnsentRevision,
    RepeatedTimer,
    DroppedRevision,
    StrayRevision,
    WithheldRevision,
    PartialWindow,
    OutOfOrder,
    UnsplitSession,
    BeyondLateness,
    SentOnce,
    LongPartialSession,
    SharedObject,
    MissingRow,
    ChangingName,
    FailedTimer,
    FailedResult,
    Unranked,
    UnmatchedRevision,
}

impl Doubt {
    /// Whether it counts in the total `left_out`.
    pub(crate) fn leaves_out(self) -> bool {
        matches!(
            self,
            Self::LeftOut
                | Self::WithheldRevision
                | Self::PartialWindow
                | Self::BeyondLateness
                | Self::SentOnce
        )
    }

    /// Returns the warning about the stage of this kind or the sink of this name, with the remedy.
    pub(crate) fn warning(self, kind: &str) -> String {
        let what = match self {
            Self::LeftOut => {
                "has left events out of its windows, which could no longer be revised: raise `lateness` or `disorder`, and let `keep` be longer than the lateness plus twice the gap of a session; for a sink that only appends, a window is revised only if the stream states `lateness` or `wake` looks at `ctx.revision`"
            }
            Self::UnseenRevision => {
                "has handled a revised result of a window like a new one: if it counts results, add them to a window, or look at `ctx.revision`"
            }
            Self::EndlessTimers => {
                "has timers that would go on for ever after the end of the input, so each has fired only once: let a periodic timer end when its key is quiet"
            }
            Self::MixedResults => {
                "closes unlike windows before it emits, so a later stage cannot tell which result a revision replaces: emit after each `close`"
            }
            Self::UnsentRevision => {
                "has emitted nothing for a revised window, so a later stage keeps an earlier result if there was one: emit every window, with 0 if need be"
            }
            Self::RepeatedTimer => {
                "has emitted from a timer that a late event has set for a past time, so a result may have come again with only a part of its events: keep them in a `Tumbling` or a `Session`, look at `ctx.is_late` in `wake`, or divert late events with `late`"
            }
            Self::DroppedRevision => {
                "has a revision that a `filter` or a `flat_map` has dropped, so sinks and later stages keep the earlier result: let every window pass, with a mark or with 0"
            }
            Self::StrayRevision => {
                "has got a revision under another key than its earlier result, which that key therefore keeps: take the key from fields that a revision does not change"
            }
            Self::UnmatchedRevision => {
                "has got a revision of an old window without its earlier result, so if the revision has changed its key, both keys count it: take the key from fields that a revision does not change"
            }
            Self::WithheldRevision => {
                "only appends, so revised windows were left out of it, and it lacks their late events: raise `disorder`, or if its readers keep the last result of each window, state `lateness` or look at `ctx.revision`"
            }
            Self::PartialWindow => {
                "has withheld windows of which it has seen only a part, as it does after a rewind, a `forget`, a failed `wake`, or a deploy that adds a window: to get them, rewind the stream to before their start"
            }
            Self::OutOfOrder => {
                "has emitted results for late events after later ones of their keys, so those results differ from the ones in the order of time: raise `disorder` or `idle_after`, look at `ctx.is_late` in `handle`, or divert late events with `late`"
            }
            Self::UnsplitSession => {
                "has a `Session` of results that a revision has moved, and which may therefore be too long: declare both windows with `group_by` and `sessions`, whose sessions split again"
            }
            Self::BeyondLateness => {
                "has left events out that came after the lateness had passed, or whose windows had ended before a quiet rewind or a deploy that changed the steps around them: raise `lateness` or `disorder`"
            }
            Self::LongPartialSession => {
                "has withheld a session that began before it did and lasted long, so the window of a later stage in which that ends lacks it: to get it, rewind the stream to before its start"
            }
            Self::SharedObject => {
                "has one object in two places of a state, which are two objects after a restart or a failed call: store a copy, or keep it in one place and refer to it by its key or index"
            }
            Self::FailedTimer => {
                "has set timers aside that failed, so their results are missing, and a key whose `wake` has failed may never set another: the latest bad records have the cause; if the stream has gone on, only a rewind brings those results back"
            }
            Self::FailedResult => {
                "or a step after it has set results of windows or timers aside, which are therefore missing: the latest bad records have the cause; if the stream has gone on, only a rewind brings them back"
            }
            Self::Unranked => {
                "has left results out of its lists whose score is null or NaN, as that of a new column is at first: if that is intended, drop them with `filter`"
            }
            Self::MissingRow => {
                "has found no row for the key of an event: if there should be one, compare how both spell the key"
            }
            Self::ChangingName => {
                "gets the ending `_right` only in some results, because only some events of the first side have that field: state a `prefix`"
            }
            Self::SentOnce => {
                "has left late events out, because it sends each result once: raise `disorder`, or let it retract results, for which `lateness` must not be 0, and only declared stages, PostgreSQL with `upsert`, or `changes()` may follow it"
            }
        };
        format!("{kind} {what}")
    }
}
