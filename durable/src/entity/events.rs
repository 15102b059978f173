//! Reads the events of an entity for those who follow it.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use mobula_actors::{Reply, SpawnBoxed};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use tokio::runtime::Handle;
use tokio::sync::watch;

use super::state::Record;
use crate::codec::decode;
use crate::error::{JournalError, Result};
use crate::journal::queries;
use crate::limits::{FOLLOW_WAIT, VALUE_BYTES_MAX};
use crate::run::{Records, Run};

/// The number of records that are read for one page.
const PAGE_RECORDS: i64 = 32;
/// What an event adds to a page besides its own bytes, at most.
const EVENT_OVERHEAD_BYTES: usize = 20;

/// A place in the history of one entity. Later places are greater, and the default is its beginning.
///
/// As text, it is the number of a commit and of an event within it, such as `12.1`.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct EventId {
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
    pub(crate) fn after_commit(commit: i64) -> Self {
        Self { commit: commit + 1, event: 0 }
    }

    /// Returns the latest commit whose events all lie before this place.
    pub(crate) fn last_whole_commit(self) -> i64 {
        self.commit.max(1) - 1
    }
}

impl fmt::Display for EventId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.commit, self.event)
    }
}

impl FromStr for EventId {
    type Err = JournalError;

    /// Also takes `0` for the beginning.
    fn from_str(text: &str) -> Result<Self> {
        let parse = |(commit, event): (&str, &str)| {
            Some(Self { commit: commit.parse().ok()?, event: event.parse().ok()? })
        };
        let id =
            if text == "0" { Some(Self::default()) } else { text.split_once('.').and_then(parse) };
        let invalid =
            || JournalError::Invalid("expected the id of an event, such as 12.1, or 0".into());
        id.filter(|id| id.commit >= 0).ok_or_else(invalid)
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
            let (id, size) = (EventId { commit, event }, bytes.len() + EVENT_OVERHEAD_BYTES);
            if id <= self.next {
                continue;
            }
            if size > *room && !self.events.is_empty() {
                return false;
            }
            (*room, self.next) = (room.saturating_sub(size), id);
            self.events.push((id, bytes.clone()));
        }
        self.next = EventId::after_commit(commit);
        true
    }
}

/// Those who wait for the events of an active entity. Each has a task, so that none delays the entity.
#[derive(Default)]
pub(super) struct Followers(Option<watch::Sender<Latest>>);

/// The number of the latest commit, and its events if someone was following then.
type Latest = (i64, Option<Arc<Vec<ByteBuf>>>);

impl Followers {
    /// Answers with the events after a place, or with none after a while. Without a place, this answers
    /// with the present one.
    pub(super) fn add(
        &mut self,
        run: &Run,
        after: Option<EventId>,
        reply: Reply<Result<Page, String>>,
    ) {
        let Some(after) = after else {
            return reply.send(Ok(Page::empty(EventId::after_commit(run.sequence))));
        };
        let latest = self.0.get_or_insert_with(|| watch::Sender::new((run.sequence, None)));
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
    }

    pub(super) fn publish(&self, sequence: i64, events: Vec<ByteBuf>) {
        if let Some(latest) = &self.0 {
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
        _ if after.last_whole_commit() > records.sequence => page.has_gap = true,
        Some(events) if after.commit == records.sequence => {
            page.add(records.sequence, &events, &mut room);
        }
        _ => page = Page::read(records, after, room).await?,
    }
    if page.has_gap {
        (page.events, page.next) = (Vec::new(), EventId::after_commit(records.sequence));
    }
    Ok(page)
}
