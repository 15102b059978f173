//! The stored answers to requests with an idempotency key. The names of fields are part of the format.
//!
//! Invariant **DAN-1**: the answer to a step does not expire while that step is open, or can be retried.

use std::collections::HashMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use crate::codec::{Name, Slot, encode_unbounded};
use crate::error::Result;
use crate::run::Run;
use crate::runtime::Runtime;
use crate::store::{Statement, sql};
use mobula_keyed::answers::RequestId;

/// The number of answers that one statement deletes.
const EXPIRED_AT_A_TIME: i64 = 1_000;

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct StoredAnswer {
    fingerprint: String,
    /// `None` if the handler has not answered.
    pub(super) answer: Option<ByteBuf>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    identity: Option<String>,
}

impl StoredAnswer {
    /// Whether a request with the same key is a repeat of the one that has got this answer.
    pub(super) fn is_for(&self, id: &RequestId) -> bool {
        self.fingerprint == id.fingerprint
            || match self.identity {
                Some(_) => self.identity == id.identity,
                None => id.earlier.contains(&self.fingerprint),
            }
    }
}

/// The answers that go with the next commit, by their keys.
#[derive(Default)]
pub(super) struct Answers(HashMap<String, StoredAnswer>);

impl Answers {
    pub(super) async fn find(&self, run: &Run, key: &str) -> Result<Option<StoredAnswer>> {
        if let Some(staged) = self.0.get(key) {
            return Ok(Some(staged.clone()));
        }
        let query = sql!(
            "SELECT body FROM mobula_answer WHERE kind = $1 AND name = $2 AND request = $3",
            &*run.name.kind,
            &*run.name.name,
            key,
        );
        let row = run.runtime.committer.read(query).await.pop();
        row.map(|row| run.runtime.journal.sealer.open(&run.name, slot(key), row.bytes(0)?))
            .transpose()
    }

    pub(super) fn stage(
        &mut self,
        run: &mut Run,
        RequestId { key, fingerprint, identity, .. }: RequestId,
        answer: Option<ByteBuf>,
        keep: Duration,
    ) -> Result<()> {
        let stored = StoredAnswer { fingerprint, answer, identity };
        let body =
            run.runtime.journal.sealer.seal(&run.name, slot(&key), &encode_unbounded(&stored)?);
        run.stage(sql!(
            "INSERT INTO mobula_answer (kind, name, request, expires_at, body) VALUES ($1, $2, $3, $4, $5)
             ON CONFLICT DO NOTHING",
            &*run.name.kind, &*run.name.name, &*key, run.runtime.clock.after(keep), body,
        ));
        self.0.insert(key, stored);
        Ok(())
    }
}

/// Returns the statement that lets the answer to a step expire, for the commit that ends the step (DAN-1). It stays
/// for a while, since an earlier attempt may still be on its way, and beyond that for `keep`.
pub(crate) fn release(runtime: &Runtime, entity: &Name, key: &str, keep: Duration) -> Statement {
    const LINGER: Duration = Duration::from_hours(24);
    sql!(
        "UPDATE mobula_answer SET expires_at = $4 WHERE kind = $1 AND name = $2 AND request = $3",
        &*entity.kind,
        &*entity.name,
        key,
        runtime.clock.after(LINGER.saturating_add(keep)),
    )
}

/// Returns the statement that deletes the answer to a step. It is only for an answer that has had no effect.
#[cfg(feature = "python")]
pub(crate) fn forget(entity: &Name, key: &str) -> Statement {
    let delete = "DELETE FROM mobula_answer WHERE kind = $1 AND name = $2 AND request = $3";
    sql!(delete, &*entity.kind, &*entity.name, key)
}

pub(crate) async fn delete_expired(runtime: &Runtime) {
    let delete = sql!(
        "DELETE FROM mobula_answer WHERE id IN (SELECT id FROM mobula_answer WHERE expires_at < $1 LIMIT $2)
         RETURNING id",
        runtime.clock.now(),
        EXPIRED_AT_A_TIME,
    );
    while runtime.committer.execute(vec![delete.clone()]).await.len() as i64 == EXPIRED_AT_A_TIME {}
}

pub(crate) fn slot(key: &str) -> Slot {
    let mut hash = [0; 8];
    hash.copy_from_slice(&blake3::hash(key.as_bytes()).as_bytes()[..8]);
    Slot::Answer(i64::from_le_bytes(hash))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fingerprints_of_earlier_releases_count_only_for_an_answer_without_an_identity() {
        let repeat = RequestId {
            key: "order".into(),
            fingerprint: "bytes".into(),
            identity: Some("values".into()),
            earlier: vec!["earlier bytes".into()],
        };
        for (fingerprint, identity, is_repeat) in [
            ("bytes", None, true),
            ("earlier bytes", None, true),
            ("other bytes", None, false),
            ("other bytes", Some("values"), true),
            ("earlier bytes", Some("other values"), false),
        ] {
            let (fingerprint, identity) = (fingerprint.to_owned(), identity.map(str::to_owned));
            let stored = StoredAnswer { fingerprint, answer: None, identity };
            assert_eq!(stored.is_for(&repeat), is_repeat, "{}", stored.fingerprint);
        }
    }
}
