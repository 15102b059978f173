//! Makes an id name one workflow across the versions of its kind, such as `shop.refund/1` and `/2`.
//!
//! Each version is an actor of its own. A version that has not been started looks for the others before it
//! takes a request. Its own row is committed by then, so of two versions that are started at the same
//! time, at least one sees the other. That version deletes the other's row, which fences it, unless its
//! start has been committed first. A fenced version deletes nothing, or two could fence each other at every
//! attempt.

use mobula_keyed::limits::KEY_BYTES_MAX;
use mobula_keyed::sharding::{self, Directory};

use super::answers::View;
use super::protocol::{FlowMsg, SentCommand, WorkflowError};
use crate::codec::Name;
use crate::run::Run;
use crate::runtime::{Runtime, label};
use crate::store::{Row, Statement, sql};

/// Selects the kind and status of each other actor with a name, except idle entities that have records.
/// The only index begins with the kind, so this steps from one kind to the next.
const NAMESAKES: &str = "
    WITH RECURSIVE kinds(kind) AS (
        SELECT min(kind) FROM mobula_actor WHERE kind >= $3
        UNION ALL
        SELECT (SELECT min(a.kind) FROM mobula_actor a WHERE a.kind > k.kind) FROM kinds k
        WHERE k.kind <= $4 OR k.kind <= $5
    )
    SELECT kind, coalesce((
        SELECT status FROM mobula_actor a WHERE a.kind = k.kind AND a.name = $2
        AND (status <> 'idle' OR NOT EXISTS (SELECT 1 FROM mobula_record WHERE actor = a.id))
    ), '')
    FROM kinds k WHERE kind <> $1";

/// Returns the other version under which the id of this run has been started, if there is one.
pub(super) async fn started_as(run: &Run) -> Option<Name> {
    let (Name { kind, name }, committer) = (&run.name, &run.runtime.committer);
    loop {
        let rows = committer.read(namesakes(&run.name)).await;
        let versions: Vec<_> = rows.iter().filter_map(|row| version(row, kind)).collect();
        if let Some((other, _)) = versions.iter().find(|(_, status)| *status != "idle") {
            return Some(Name::new(other, name));
        }
        let fence = |(other, _): &(&str, &str)| {
            sql!(
                "DELETE FROM mobula_actor WHERE kind = $1 AND name = $2 AND status = 'idle'
                 AND NOT EXISTS (SELECT 1 FROM mobula_record WHERE actor = mobula_actor.id)
                 AND EXISTS (SELECT 1 FROM mobula_actor own WHERE own.kind = $3 AND own.name = $2)",
                *other,
                &**name,
                &**kind,
            )
        };
        if versions.is_empty() || run.check().await.is_err() {
            return None;
        }
        committer.execute(versions.iter().map(fence).collect()).await;
    }
}

/// Returns the query whose rows [`version`] reads.
pub(crate) fn namesakes(Name { kind, name }: &Name) -> Statement {
    // Whatever the collation, the versions lie between their name and the greatest one with or without a `v`.
    let (first, nines) = (unversioned(kind), "9".repeat(KEY_BYTES_MAX));
    sql!(
        NAMESAKES,
        &**kind,
        &**name,
        first,
        format!("{first}/{nines}"),
        format!("{first}/v{nines}")
    )
}

/// Makes the signals due again that were set aside, under any version, before this workflow started.
pub(super) fn restore_early_signals(Name { kind, name }: &Name) -> Statement {
    sql!(
        "UPDATE mobula_message SET due_at = 0, error = '' WHERE name = $1 AND due_at IS NULL
         AND substr(kind || '/', 1, length($2)) = $2",
        &**name,
        format!("{}/", unversioned(kind)),
    )
}

/// Lets the version that has the id answer a request.
pub(super) async fn pass_on(runtime: &Runtime, workflow: Name, message: FlowMsg) {
    if let FlowMsg::Command(SentCommand::Start(_), reply) = message {
        return reply.send(Ok(()));
    }
    let Some(node) = runtime.node() else { return };
    let label = label(&workflow.kind);
    if matches!(message, FlowMsg::Start(..)) || Directory::of(&node, &label).view().hosts.is_empty()
    {
        return answer_from_journal(runtime, &workflow, message).await;
    }
    let actor = sharding::reference::<_, FlowMsg>(&node, &label, &workflow.name, None);
    // The client repeats a request whose reply is dropped.
    let _ = actor.cast(message);
}

async fn answer_from_journal(runtime: &Runtime, workflow: &Name, message: FlowMsg) {
    let Ok((summary, history)) = runtime.journal.history(workflow).await else { return };
    if history.end.is_none() && !matches!(message, FlowMsg::Input(_) | FlowMsg::Start(..)) {
        let kind = &workflow.kind;
        let reason = format!("it runs as {kind}, which no node hosts\nhost that version too");
        return message.refuse(WorkflowError::Stuck(reason));
    }
    let view = View { history: &history, status: summary.status, reason: &summary.reason };
    view.answer(message, runtime.clock.now());
}

/// Returns the kind and status in a row if it is that of another version of `kind`.
pub(crate) fn version<'a>(row: &'a Row, kind: &str) -> Option<(&'a str, &'a str)> {
    let (other, status) = (row.text(0).ok()?, row.text(1).ok()?);
    (!status.is_empty() && unversioned(other) == unversioned(kind)).then_some((other, status))
}

/// A version is a number after the last slash, such as `2`, `v2` or `2.1`.
pub(crate) fn unversioned(kind: &str) -> &str {
    let is_version = |text: &str| {
        let mut parts = text.trim_prefix('v').split('.');
        parts.all(|part| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit()))
    };
    kind.rsplit_once('/').filter(|(_, version)| is_version(version)).map_or(kind, |(name, _)| name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_number_after_the_last_slash_is_a_version() {
        let versions = ["shop/refund", "shop/refund/1", "shop/refund/v2", "shop/refund/2.10"];
        assert_eq!(versions.map(unversioned), ["shop/refund"; 4]);
        let others = ["shop/order", "shop/v", "shop/", "shop/1a"];
        assert_eq!(others.map(unversioned), others);
    }
}
