//! Reads stored entities with the code of this program, before it is deployed. No handler runs.

use std::collections::BTreeSet;

use futures::stream::{self, StreamExt};
use mobula_node::check::{Effect, Finding};

use crate::codec::{Name, Slot};
use crate::error::Result;
use crate::host::Host;
use crate::run::Records;
use crate::runtime::Runtime;
use crate::status::WARNING;
use crate::store::{Statement, sql};

/// How many entities of a kind are read of the oldest, of the newest, and of those with messages or timers.
const SAMPLE: i64 = 500;
/// The number of messages and timers that are read of one entity.
const MESSAGES_MAX: i64 = 100;
/// The number of entities that are read at a time.
const CONCURRENCY: usize = 32;

/// Returns a finding if the code of a kind could not continue one of its entities, and one if it would warn.
pub(crate) async fn rehearse(runtime: &Runtime, host: &dyn Host) -> Result<Vec<Finding>> {
    let (kind, mut keys) = (host.kind(), BTreeSet::new());
    for query in samples(kind) {
        let names: Vec<_> =
            runtime.journal.select(query, |row| Ok(row.text(0)?.to_owned())).await?;
        keys.extend(names);
    }
    let checks =
        Vec::from_iter(keys.iter().map(|key| problem_of(runtime, host, Name::new(kind, key))));
    let results: Vec<_> = stream::iter(checks).buffered(CONCURRENCY).collect().await;
    let problems = results.into_iter().collect::<Result<Vec<_>>>()?;
    let problems = keys.iter().zip(problems).filter_map(|(key, problem)| Some((key, problem?)));
    let (warned, failed): (Vec<_>, Vec<_>) = problems.partition(|(_, it)| it.starts_with(WARNING));
    let groups = [(failed, Effect::Refused, "fail"), (warned, Effect::Changed, "be warned")];
    let findings = groups.into_iter().filter_map(|(group, effect, outcome)| {
        let ((key, problem), count, all) = (group.first()?, group.len(), keys.len());
        let first = format!("{key:?}: {}", problem.trim_start_matches(WARNING));
        let text = format!("{count} of {all} that were read would {outcome}, such as {first}");
        Some(Finding::new(effect, format!("entities of {kind}"), text))
    });
    Ok(findings.collect())
}

fn samples(kind: &str) -> [Statement; 3] {
    [
        sql!("SELECT name FROM mobula_actor WHERE kind = $1 ORDER BY id LIMIT $2", kind, SAMPLE),
        sql!(
            "SELECT name FROM mobula_actor WHERE kind = $1 ORDER BY id DESC LIMIT $2",
            kind,
            SAMPLE
        ),
        sql!(
            "SELECT DISTINCT name FROM mobula_message WHERE kind = $1 AND due_at IS NOT NULL LIMIT $2",
            kind,
            SAMPLE
        ),
    ]
}

async fn problem_of(runtime: &Runtime, host: &dyn Host, name: Name) -> Result<Option<String>> {
    let query = sql!(
        "SELECT body FROM mobula_message WHERE kind = $1 AND name = $2 AND due_at IS NOT NULL ORDER BY id LIMIT $3",
        &*name.kind,
        &*name.name,
        MESSAGES_MAX,
    );
    let mut messages = Vec::new();
    for row in runtime.journal.store.read(query).await? {
        messages
            .push(runtime.journal.sealer.unseal(&name, Slot::Message, row.bytes(0)?)?.into_owned());
    }
    let blank = Records { runtime, name: &name, id: 0, sequence: 0 };
    let records = Records::find(runtime, &name).await.unwrap_or(blank);
    Ok(host.verify(records, messages).await)
}
