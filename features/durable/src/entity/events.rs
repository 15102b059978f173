//! Reads the events of an entity for those who follow it.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use mobula_actors::{Reply, SpawnBoxed};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::Instant;

use super::state::Record;
use crate::codec::decode;
use crate::error::{JournalError, Result};
use crate::journal::queries;
use crate::limits::{FOLLOW_WAIT, VALUE_BYTES_MAX};
use crate::run::{Halt, Records, Run};

/// The number of records that are read for one page.
const PAGE_RECORDS: i64 = 32;
/// What an event adds to a page besides its own bytes, at most.
const EVENT_OVERHEAD_BYTES: usize = 20;

/// A place in the history of one entity. Later places are greater, and the default is its beginning.
///
/// As text, it is the number of a commit and of an event within it, such as `12.1`. For followers, a number
/// comes first that changes when the entity is erased.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct EventId {
    /// The row of the entity, or 0 for whichever it has.
    life: i64,
    commit: i64,
    /// Events count from 1, so 0 stands for the place before the commit.
    event: u32,
}

/// Consecutive events of an entity, from [`EntityRef::events`](crate::EntityRef::events).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Events<T> {
    /// The events with their ids, oldest first.
    pub events: Vec<(EventId, T)>,
    /// The place after which to continue.
    pub next: EventId,
    /// Whether the events that were asked for are gone, because snapshots have replaced them or the
    /// entity was erased. Read its state again then.
    pub has_gap: bool,
}

pub(crate) type Page = Events<ByteBuf>;

impl EventId {
    /// Returns the place after a commit in the same history.
    pub(crate) fn after_commit(self, commit: i64) -> Self {
        Self { commit: commit + 1, event: 0, ..self }
    }

    /// Returns the latest commit whose events all lie before this place.
    pub(crate) fn last_whole_commit(self) -> i64 {
        self.commit.max(1) - 1
    }
}

impl fmt::Display for EventId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.life != 0 {
            write!(f, "{}.", self.life)?;
        }
        write!(f, "{}.{}", self.commit, self.event)
    }
}

impl FromStr for EventId {
    type Err = JournalError;

    /// Also takes `0` for the beginning.
    fn from_str(text: &str) -> Result<Self> {
        let numbers: Option<Vec<u64>> = text.split('.').map(|part| part.parse().ok()).collect();
        let id = |life: u64, commit: u64, event: u64| {
            let (life, commit) = (life.try_into().ok()?, commit.try_into().ok()?);
            Some(Self { life, commit, event: event.try_into().ok()? })
        };
        let id = match numbers.as_deref() {
            Some([0]) => Some(Self::default()),
            Some(&[commit, event]) => id(0, commit, event),
            Some(&[life, commit, event]) => id(life, commit, event),
            _ => None,
        };
        let invalid =
            || JournalError::Invalid("expected the id of an event, such as 7.12.1, or 0".into());
        id.ok_or_else(invalid)
    }
}

impl Page {
    pub(crate) fn empty(next: EventId) -> Self {
        Self { events: Vec::new(), next, has_gap: false }
    }

    /// Reads the events after a place, or from the oldest that is kept. It has at least one, if there is one.
    pub(crate) async fn read(
        records: Records<'_>,
        after: EventId,
        bytes_max: usize,
    ) -> Result<Self> {
        let (mut page, mut room) = (Self::empty(after), bytes_max);
        let query = queries::some_records(records.id, after.last_whole_commit(), PAGE_RECORDS);
        for row in records.runtime.committer.read(query).await {
            let commit = row.integer(0)?;
            if commit > records.sequence {
                break;
            }
            page.has_gap |= commit != page.next.last_whole_commit() + 1;
            if !page.add(commit, &records.open::<Record>(&row)?.events, &mut room) {
                break;
            }
        }
        // Snapshots or an erasure have come in between.
        page.has_gap |= page.next == after && after.commit <= records.sequence;
        Ok(page)
    }

    pub(crate) fn decode<T: DeserializeOwned>(self) -> Result<Events<T>> {
        let events = self.events.iter().map(|(id, event)| Ok((*id, decode(event)?)));
        Ok(Events {
            events: events.collect::<Result<_>>()?,
            next: self.next,
            has_gap: self.has_gap,
        })
    }

    /// Adds the events of a commit, and returns whether there was room for all of them.
    fn add(&mut self, commit: i64, events: &[ByteBuf], room: &mut usize) -> bool {
        for (event, bytes) in (1..).zip(events) {
            let (id, size) =
                (EventId { commit, event, ..self.next }, bytes.len() + EVENT_OVERHEAD_BYTES);
            if id <= self.next {
                continue;
            }
            if size > *room && !self.events.is_empty() {
                return false;
            }
            (*room, self.next) = (room.saturating_sub(size), id);
            self.events.push((id, bytes.clone()));
        }
        self.next = self.next.after_commit(commit);
        true
    }
}

/// The followers that wait for the events of an active entity. Each has a task, so that none delays the
/// entity.
#[derive(Default)]
pub(super) struct Followers {
    latest: Option<watch::Sender<Latest>>,
    /// When the run was last known to have the entity.
    confirmed_at: Option<Instant>,
}

/// The number of the latest commit, and its events if someone was following then.
type Latest = (i64, Option<Arc<Vec<ByteBuf>>>);

impl Followers {
    /// Answers with the events after a place, or with none after a while. Without a place, this answers
    /// with the present one.
    pub(super) async fn add(
        &mut self,
        run: &Run,
        after: Option<EventId>,
        reply: Reply<Result<Page, String>>,
    ) -> Result<(), Halt> {
        let present = EventId { life: run.id, ..EventId::default() }.after_commit(run.sequence);
        let Some(after) = after else {
            reply.send(Ok(Page::empty(present)));
            return Ok(());
        };
        // An entity without records gets another row each time it is loaded.
        let has_begun = after.commit > 1 || after.event > 0;
        let was_erased = has_begun && ![0, run.id].contains(&after.life);
        let after = EventId { life: run.id, ..after };
        let has_gap = was_erased || after.commit > present.commit;
        if has_gap || self.confirmed_at.is_none_or(|at| at.elapsed() > FOLLOW_WAIT / 2) {
            run.check().await?;
            self.confirmed_at = Some(Instant::now());
        }
        if has_gap {
            reply.send(Ok(Page { has_gap, ..Page::empty(present) }));
            return Ok(());
        }
        let latest = self.latest.get_or_insert_with(|| watch::Sender::new((run.sequence, None)));
        let (runtime, name, id, mut latest) =
            (run.runtime.clone(), run.name.clone(), run.id, latest.subscribe());
        Handle::current().spawn_boxed(async move {
            let is_past = |(sequence, _): &Latest| *sequence != after.last_whole_commit();
            let news = async { latest.wait_for(is_past).await.map(|latest| latest.clone()) };
            let Ok(Ok((sequence, events))) = tokio::time::timeout(FOLLOW_WAIT, news).await else {
                return reply.send(Ok(Page::empty(after)));
            };
            let records = Records { runtime: &runtime, name: &name, id, sequence };
            reply.send(next_page(records, events, after).await.map_err(|error| error.to_string()));
        });
        Ok(())
    }

    /// Returns how long the entity stays in memory without a message, so that followers can ask again.
    pub(super) fn idle_timeout(&self) -> Duration {
        let are_waiting = self.latest.as_ref().is_some_and(|latest| !latest.is_closed());
        if are_waiting { 2 * FOLLOW_WAIT } else { Duration::ZERO }
    }

    pub(super) fn publish(&mut self, sequence: i64, events: Vec<ByteBuf>) {
        if let Some(latest) = &self.latest {
            self.confirmed_at = Some(Instant::now());
            latest.send_replace((sequence, Some(Arc::new(events))));
        }
    }
}

/// After a gap, a follower reads the state again, so older events are of no use to it.
async fn next_page(
    records: Records<'_>,
    latest: Option<Arc<Vec<ByteBuf>>>,
    after: EventId,
) -> Result<Page> {
    let (mut page, mut room) = (Page::empty(after), VALUE_BYTES_MAX);
    match latest {
        Some(events) if after.commit == records.sequence => {
            page.add(records.sequence, &events, &mut room);
        }
        _ => page = Page::read(records, after, room).await?,
    }
    if page.has_gap {
        (page.events, page.next) = (Vec::new(), after.after_commit(records.sequence));
    }
    Ok(page)
}
