//! What the readers of all brokers have in common.

use std::fmt;
use std::time::Duration;

use mobula_actors::Fault;

use crate::{LIKELY_SECONDS, parse_time};

/// How long an answer of a broker shows that it has no further records.
pub(crate) const ANSWER_LIFETIME: Duration = Duration::from_secs(1);
/// How long a broker may be silent before that is reported.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(3);

/// The cause for a source that its server has replaced.
pub(crate) const CREATED_ANEW: &str = "it was deleted and created anew";
const REPETITION: &str = ", so that records which were read before count twice";

/// Where a stream begins that has never read its source.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Start {
    #[default]
    Oldest,
    End,
    Time(i64),
    Group(String),
}

/// A position, which is written as `12`, or as `12/5000` within a backlog.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Place {
    /// The offset of the next record.
    pub(crate) next: u64,
    /// Where the partition ended when the stream began to read it. The stream has begun where retention
    /// deletes, so it is not stuck if the records before this offset expire.
    pub(crate) backlog_end: u64,
}

impl Start {
    /// Parses the value of the option `start`.
    pub(crate) fn parse(connector: &str, value: &str) -> Result<Self, String> {
        match (value, value.strip_prefix("group:"), parse_time(value)) {
            ("oldest", ..) => Ok(Self::Oldest),
            ("end", ..) => Ok(Self::End),
            (_, Some(group), _) if !group.is_empty() => Ok(Self::Group(group.into())),
            (.., Some(time)) if LIKELY_SECONDS.contains(&time) => Err(format!(
                "the `start` of {connector} is {value}, which looks like seconds: give milliseconds"
            )),
            (.., Some(time)) => Ok(Self::Time(time)),
            _ => Err(format!(
                "the `start` of {connector} must be `oldest`, `end`, `group:NAME`, milliseconds since 1970 or a time such as `2025-03-01T12:00:00Z`, not {value:?}"
            )),
        }
    }
}

impl Place {
    pub(crate) fn at(next: u64) -> Self {
        Self { next, backlog_end: 0 }
    }

    pub(crate) fn parse(position: &str) -> Result<Self, Fault> {
        let (next, backlog_end) = position.split_once('/').unwrap_or((position, "0"));
        match (next.parse(), backlog_end.parse()) {
            (Ok(next), Ok(backlog_end)) => Ok(Self { next, backlog_end }),
            _ => Err(Fault::permanent(format!(
                "its position {position:?} is no offset: restore the journal"
            ))),
        }
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.next < self.backlog_end {
            write!(f, "{}/{}", self.next, self.backlog_end)
        } else {
            write!(f, "{}", self.next)
        }
    }
}

/// Returns the fault of a reader that cannot continue at its position. `goes_back` says that the oldest record
/// lies before that position.
pub(crate) fn records_lost(cause: &str, goes_back: bool) -> Fault {
    let effect = if goes_back { REPETITION } else { "" };
    Fault::permanent(format!(
        "{cause}: to continue with the oldest record that is left{effect}, set the option `auto.offset.reset` to `earliest`"
    ))
}

/// Returns the warning of a reader that continues although records are lost.
pub(crate) fn records_passed(cause: &str, goes_back: bool) -> String {
    let effect = if goes_back {
        REPETITION
    } else {
        ": to avoid such a gap, raise the retention, or give a new stream a later `start`"
    };
    format!("{cause}, and the stream continues with the oldest record that is left{effect}")
}
