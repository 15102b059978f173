//! Takes starts and signals while no node hosts their kind, and answers them as a host would.

use serde_bytes::ByteBuf;

use crate::codec::{Name, Slot};
use crate::error::Result;
use crate::journal::Journal;
use crate::runtime::Runtime;
use crate::store::sql;
use crate::workflow::format::Command;
use crate::workflow::history::History;
use crate::workflow::protocol::{WorkflowError, admit};
use crate::workflow::versions::unversioned;

/// Stores a start or a signal for the next host. Returns the input of the workflow if a start has another one.
pub(super) async fn store(
    runtime: &Runtime,
    workflow: Name,
    command: Command,
) -> Result<Option<ByteBuf>, WorkflowError> {
    let journal = &runtime.journal;
    let (workflow, mut history) = match journal.find(workflow.clone()).await {
        Ok(found) => (found.clone(), journal.history(&found).await?.1),
        Err(WorkflowError::NotFound) => {
            (stored_version(journal, &workflow).await?.unwrap_or(workflow), History::default())
        }
        Err(error) => return Err(error),
    };
    for earlier in stored_commands(journal, &workflow).await? {
        let entry = history.decide(earlier);
        history.extend(entry);
    }
    admit(&history, &command)?;
    match (&command, history.first_input()) {
        (Command::Start(start), Some(input)) => {
            return Ok((*input != start.input).then(|| input.clone()));
        }
        (Command::Start(_) | Command::Signal(_), _) => {
            journal.command(workflow.clone(), &command).await?
        }
        // The right `end` is checked only on the way to a host.
        _ => return Err(WorkflowError::Invalid("only a host takes this request".into())),
    }
    runtime.wake(workflow);
    Ok(None)
}

/// Returns the version of the kind for which the oldest request with this id waits.
async fn stored_version(journal: &Journal, Name { kind, name }: &Name) -> Result<Option<Name>> {
    let query = sql!(
        "SELECT kind FROM mobula_message WHERE name = $1 AND due_at IS NOT NULL ORDER BY id",
        &**name
    );
    let kinds: Vec<_> = journal.select(query, |row| Ok(row.text(0)?.to_owned())).await?;
    let version = kinds.iter().find(|other| unversioned(other) == unversioned(kind));
    Ok(version.map(|version| Name::new(version, name)))
}

async fn stored_commands(journal: &Journal, workflow: &Name) -> Result<Vec<Command>> {
    let query = sql!(
        "SELECT body FROM mobula_message WHERE kind = $1 AND name = $2 AND due_at IS NOT NULL ORDER BY id",
        &*workflow.kind,
        &*workflow.name,
    );
    let rows = journal.store.read(query).await?;
    rows.iter().map(|row| journal.sealer.open(workflow, Slot::Message, row.bytes(0)?)).collect()
}
