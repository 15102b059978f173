//! Stores keyed actors that have the option `journal`.
//!
//! A key is an actor like any other, with the same fence. Each of its records is a whole checkpoint, so only the
//! latest counts. A resident key also has a message that is never due, by which the index finds it.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use mobula_actors::id::NodeId;
use mobula_actors::{Engine, SpawnError};
use mobula_keyed::journal::{
    Answer, Claim, Journals, KIND_PREFIX, KeyPage, Reading, Record, Store, Waking,
};
use mobula_node::Node;
use mobula_node::extension::{self, Prepare};

use crate::changes::Changes;
use crate::codec::{Name, Slot, encode_unbounded};
use crate::entity::answers::slot;
use crate::error::Result;
use crate::journal::{Journal, queries};
use crate::run::{Halt, Run};
use crate::runtime::Runtime;
use crate::status::{Condition, Status};
use crate::store::sql;
use crate::time::Millis;

/// The shortest time between two searches for stranded keys.
const STRANDED_INTERVAL: Duration = Duration::from_secs(60);
/// The reason in the row of a key from its deletion until its release.
const DELETED: &str = "deleted";
/// The number of keys that one query lists.
const PAGE_KEYS: usize = 1_000;
/// The size from which the earlier records of a running key are deleted. For a server, that further statement costs
/// as much as ten commits.
const EARLIER_BYTES_MAX: usize = 64 << 10;
/// The same in SQLite, where it is cheap, and the commits of a small table change fewer pages.
const EARLIER_BYTES_MAX_EMBEDDED: usize = 4 << 10;
/// What a record counts beside its state.
const RECORD_BYTES: usize = 256;

/// Tells the keyed actors of a node that it has a journal, before any of them starts.
#[derive(Debug)]
pub(crate) struct Announcement(pub(crate) Journal);

pub(crate) struct KeyStore(Arc<Runtime>);

struct KeyClaim {
    run: Run,
    is_resident: bool,
    /// The size of the records that have not been deleted.
    bytes: usize,
    is_fenced: bool,
}

impl Journal {
    /// Returns the kinds of keyed actors that have switched to the journal, with their prefix.
    pub(crate) async fn keyed_kinds(&self) -> Result<Vec<String>> {
        let kinds =
            sql!("SELECT name FROM mobula_meta WHERE name LIKE $1", format!("{KIND_PREFIX}%"));
        self.select(kinds, |row| Ok(row.text(0)?.to_owned())).await
    }
}

impl Prepare for Announcement {
    fn prepare<'a>(
        &'a self,
        engine: &'a Engine,
        _: NodeId,
    ) -> BoxFuture<'a, Result<(), SpawnError>> {
        Box::pin(async move {
            // If the database is away, its kinds follow when it is opened.
            let kinds = match self.0.id.get() {
                Some(_) => self.0.keyed_kinds().await.unwrap_or_default(),
                None => Vec::new(),
            };
            Journals::of(engine).announce(kinds);
            Ok(())
        })
    }
}

/// Has the running keys check their claims, if an operator may have erased them.
pub(crate) async fn doubt_erased(keyed: &Journals) {
    let Some(store) = keyed.store() else { return };
    for (kind, host) in keyed.hosts() {
        let residents = HashSet::<String>::from_iter(store.residents(&kind).await);
        host.doubt(&|key| residents.contains(key));
    }
}

/// Finds the keys that a node has left awake although it was dead to this node already. It looks a while after the
/// journal has changed, so an idle cluster sends no queries.
pub(crate) async fn find_stranded(keyed: Arc<Journals>, mut changes: Changes) {
    loop {
        changes.next(None).await;
        tokio::time::sleep(STRANDED_INTERVAL).await;
        keyed.hosts().values().for_each(|host| host.look_for_residents());
    }
}

impl KeyStore {
    pub(crate) fn open(runtime: &Arc<Runtime>, node: &Node, kinds: Vec<String>) -> Arc<Self> {
        let (store, journals) =
            (Arc::new(Self(runtime.clone())), Journals::of(extension::engine(node)));
        journals.announce(kinds);
        journals.open(Arc::downgrade(&store) as _);
        store
    }

    async fn latest(&self, key: &Name) -> Result<Option<Record>> {
        let query = sql!(
            "SELECT sequence, body FROM mobula_record
             WHERE actor = (SELECT id FROM mobula_actor WHERE kind = $1 AND name = $2) ORDER BY sequence DESC LIMIT 1",
            &*key.kind,
            &*key.name,
        );
        let Some(row) = self.0.committer.read(query).await.pop() else { return Ok(None) };
        self.0.journal.sealer.open(key, Slot::Record(row.integer(0)?), row.bytes(1)?).map(Some)
    }
}

impl Store for KeyStore {
    fn add_kind<'a>(&'a self, kind: &'a str) -> BoxFuture<'a, ()> {
        let add = sql!("INSERT INTO mobula_meta VALUES ($1, '') ON CONFLICT DO NOTHING", kind);
        Box::pin(async move { drop(self.0.committer.execute(vec![add]).await) })
    }

    fn claim<'a>(
        &'a self,
        kind: &'a str,
        key: &'a str,
    ) -> Reading<'a, (Box<dyn Claim>, Option<Record>)> {
        Box::pin(async move {
            let Some(run) = Run::try_begin(&self.0, &Name::new(kind, key)).await else {
                return Ok(None);
            };
            let record = if run.sequence == 0 { Ok(None) } else { self.latest(&run.name).await };
            match record {
                Ok(record) => {
                    let bytes =
                        RECORD_BYTES * usize::try_from(run.sequence + 1 - run.first).unwrap_or(0);
                    let claim =
                        KeyClaim { is_resident: run.had_messages, run, bytes, is_fenced: false };
                    Ok(Some((Box::new(claim) as _, record)))
                }
                Err(error) => {
                    let reason =
                        format!("the key cannot be read: {error}\nrestore a backup, or erase it");
                    run.end(Err(Halt::Stuck(reason.clone()))).await;
                    Err(reason.replace('\n', "; "))
                }
            }
        })
    }

    fn read<'a>(&'a self, kind: &'a str, key: &'a str) -> Reading<'a, Record> {
        Box::pin(
            async move { self.latest(&Name::new(kind, key)).await.map_err(|it| it.to_string()) },
        )
    }

    fn answer<'a>(&'a self, kind: &'a str, key: &'a str, id: &'a str) -> Reading<'a, Answer> {
        Box::pin(async move {
            let select =
                "SELECT body FROM mobula_answer WHERE kind = $1 AND name = $2 AND request = $3";
            let row = self.0.committer.read(sql!(select, kind, key, id)).await.pop();
            let sealer = &self.0.journal.sealer;
            let answer = row.map(|row| sealer.open(&Name::new(kind, key), slot(id), row.bytes(0)?));
            answer.transpose().map_err(|error| error.to_string())
        })
    }

    fn keys<'a>(&'a self, kind: &'a str, from: &'a str) -> BoxFuture<'a, KeyPage> {
        Box::pin(async move {
            let mut keys = self.0.names(sql!(
                "SELECT name FROM mobula_actor a WHERE kind = $1 AND name >= $2 AND reason <> $4
                 AND EXISTS (SELECT 1 FROM mobula_record WHERE actor = a.id) ORDER BY name LIMIT $3",
                kind, from, PAGE_KEYS as i64 + 1, DELETED,
            )).await;
            let next = if keys.len() > PAGE_KEYS { keys.pop() } else { None };
            KeyPage { keys, next }
        })
    }

    fn residents<'a>(&'a self, kind: &'a str) -> BoxFuture<'a, Vec<String>> {
        let select = "SELECT name FROM mobula_message WHERE kind = $1 AND due_at = $2";
        Box::pin(self.0.names(sql!(select, kind, Millis::MAX)))
    }

    fn wake_unchanged<'a>(&'a self, kind: &'a str, millis: u64) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let mut from = Some(String::new());
            // A page at a time, so that no transaction is long.
            while let Some(first) = from {
                let KeyPage { mut keys, next } = self.keys(kind, &first).await;
                let Some(last) = keys.pop() else { return };
                let advance = sql!(
                    "UPDATE mobula_actor SET wake_at = changed_at + $4
                     WHERE kind = $1 AND name >= $2 AND name <= $3 AND node = '' AND status = 'idle'
                     AND (wake_at IS NULL OR wake_at > changed_at + $4)",
                    kind,
                    first,
                    last,
                    time(millis).min(Millis::MAX / 2),
                );
                let statements = [advance].into_iter().chain(self.0.journal.store.announcement());
                self.0.committer.execute(statements.collect()).await;
                from = next;
            }
        })
    }

    fn horizon(&self) -> u64 {
        self.0.clock.horizon().unsigned_abs()
    }

    fn problem(&self) -> Option<String> {
        self.0.committer.health.problem()
    }
}

impl Claim for KeyClaim {
    fn waking(&self) -> Waking {
        let at = self.run.condition.wake_at.map(i64::unsigned_abs);
        Waking { at, is_resident: self.is_resident }
    }

    fn commit<'a>(
        &'a mut self,
        record: &'a Record,
        answers: &'a [Answer],
        waking: Waking,
    ) -> BoxFuture<'a, bool> {
        Box::pin(async move {
            self.stage_waking(waking, if record.is_deleted() { DELETED } else { "" });
            let is_embedded = self.run.runtime.journal.store.embedded().is_some();
            let max = if is_embedded { EARLIER_BYTES_MAX_EMBEDDED } else { EARLIER_BYTES_MAX };
            if self.bytes >= max || (self.bytes > 0 && !record.is_awake) {
                self.run.forget_records();
                self.bytes = 0;
            }
            self.bytes += RECORD_BYTES + record.state.as_ref().map_or(0, |state| state.len());
            let staged = answers.iter().try_for_each(|answer| self.stage_answer(answer));
            self.is_fenced = staged.is_err() || self.run.commit(record).await.is_err();
            !self.is_fenced
        })
    }

    fn is_current(&self) -> BoxFuture<'_, bool> {
        Box::pin(async {
            let Run { runtime, name, sequence, .. } = &self.run;
            let latest = crate::run::Records::find(runtime, name).await.map_or(0, |it| it.sequence);
            latest >= *sequence && self.run.check().await.is_ok()
        })
    }

    fn release(mut self: Box<Self>, deletes: bool) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            if deletes && self.run.sequence > 0 {
                // Journals had no answers in format 2, so this leaves them.
                queries::erase(&self.run.name, 2).into_iter().for_each(|it| self.run.stage(it));
                if self.run.commit(&()).await.is_ok() {
                    return;
                }
            }
            self.run.end(if self.is_fenced { Err(Halt::Fenced) } else { Ok(()) }).await;
        })
    }
}

impl KeyClaim {
    fn stage_waking(&mut self, Waking { at, is_resident }: Waking, reason: &str) {
        self.run.set_condition(Condition::new(Status::Idle, reason, at.map(time)));
        if std::mem::replace(&mut self.is_resident, is_resident) == is_resident {
            return;
        }
        let (kind, name) = (&*self.run.name.kind, &*self.run.name.name);
        self.run.stage(match is_resident {
            true => sql!(
                "INSERT INTO mobula_message (kind, name, timer, due_at, body) VALUES ($1, $2, 'resident', $3, $4)",
                kind, name, Millis::MAX, Vec::new(),
            ),
            false => sql!("DELETE FROM mobula_message WHERE kind = $1 AND name = $2", kind, name),
        });
    }

    fn stage_answer(&mut self, answer: &Answer) -> Result<()> {
        let Run { runtime, name, .. } = &self.run;
        let body = runtime.journal.sealer.seal(name, slot(&answer.id), &encode_unbounded(answer)?);
        // It may follow a late answer's placeholder, or one that has expired.
        self.run.stage(sql!(
            "INSERT INTO mobula_answer (kind, name, request, expires_at, body) VALUES ($1, $2, $3, $4, $5)
             ON CONFLICT (kind, name, request) DO UPDATE SET expires_at = $4, body = $5",
            &*name.kind, &*name.name, &*answer.id, time(answer.expires_at), body,
        ));
        Ok(())
    }
}

fn time(millis: u64) -> Millis {
    millis.try_into().unwrap_or(Millis::MAX)
}
